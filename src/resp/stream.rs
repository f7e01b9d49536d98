//! Reads stream entries from a partition's stored batches, on whichever member leads it.

use super::call::RespCall;
use super::entries;
use super::entry_memory::{Allowance, EncodeError, are_light};
use super::errors::RespError;
use super::id;
use super::keys::Key;
use super::reply::array;
use broker::entry_ids::{EntryId, entry_id};
use broker::{BatchQuery, Broker, OffsetQuery, OffsetQueryResult, PartitionOffsets, StoredBatch};
use cluster::catalog::Topic;
use connections::SMALL_RESPONSE_BYTES;
use partition_log::Offset;
use record::{BatchLimits, RecordReader};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::PartitionId;

/// How many bytes of stored batches one read from a stream's partition asks for.
const RUN_BYTES: usize = 1 << 20;
/// How many bytes of stored batches the first read for a command requests. If the command wants few entries, all its
/// reads have this size.
pub(super) const SMALL_READ_BYTES: usize = SMALL_RESPONSE_BYTES / 2;
/// If a command wants at most this many entries, each of its reads requests only `SMALL_READ_BYTES`.
const SMALL_READ_ENTRIES: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct StreamPartition {
    pub topic: Arc<Topic>,
    pub index: u32,
}

/// Which entries to read: those at the offsets `from..to`, within limits on their count and size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryRange {
    pub from: Offset,
    pub to: Offset,
    /// Entries with lower ids are left out.
    pub min_id: EntryId,
    pub count: usize,
    pub bytes: usize,
    /// If true, the first entry is returned even if it exceeds the byte limit.
    pub first_whole: bool,
}

/// Stream entries that are encoded for a reply.
#[derive(Debug, Default)]
pub(crate) struct EncodedEntries {
    bytes: Vec<u8>,
    /// Start of each entry in `bytes`.
    starts: Vec<usize>,
    /// The id of the first entry.
    pub first_id: Option<EntryId>,
    /// The offset after the last offset that was read.
    pub next: Offset,
    /// True if the byte limit or [`RespPeer::check_load`](super::call::RespPeer::check_load) ended the read.
    pub is_cut: bool,
}

impl EncodedEntries {
    /// Adds an encoded entry.
    pub(crate) fn push(&mut self, entry: &[u8]) {
        self.starts.push(self.bytes.len());
        self.bytes.extend_from_slice(entry);
    }

    /// Adds the entries of a read that continued this one.
    fn append(&mut self, later: Self) {
        if self.starts.is_empty() {
            *self = later;
            return;
        }
        self.starts
            .extend(later.starts.iter().map(|start| self.bytes.len() + start));
        self.bytes.extend_from_slice(&later.bytes);
        self.next = later.next;
        self.is_cut = later.is_cut;
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        array(out, self.starts.len());
        out.extend_from_slice(&self.bytes);
    }

    /// Writes the entries as an array in reverse order.
    pub(crate) fn write_backwards(&self, out: &mut Vec<u8>) {
        array(out, self.starts.len());
        let mut end = self.bytes.len();
        for start in self.starts.iter().rev() {
            out.extend_from_slice(&self.bytes[*start..end]);
            end = *start;
        }
    }

    pub(crate) fn first(&self) -> Option<&[u8]> {
        let end = self.starts.get(1).copied().unwrap_or(self.bytes.len());
        self.starts.first().map(|start| &self.bytes[*start..end])
    }
}

/// Waits briefly until the partition has a leader. A new topic may have no leader for a moment.
pub(crate) async fn wait_for_leader(broker: &Broker, topic: &Topic, index: u32) -> Result<(), RespError> {
    let range = topic.partitions.get(index as usize);
    let range = range.ok_or_else(|| RespError::try_again("the topic has changed"))?;
    broker.ranges.leader(*range).await?;
    Ok(())
}

impl StreamPartition {
    /// The partition of `topic` that the Redis key `key` names.
    pub(crate) fn new(key: &Key<'_>, topic: Arc<Topic>) -> Result<Self, RespError> {
        key.stream_of(&topic).map(|index| Self { topic, index })
    }

    pub(crate) fn partition(&self) -> PartitionId {
        PartitionId::new(self.topic.id.0, self.index)
    }

    /// The memory to reserve before a read of `max_bytes` of stored batches.
    pub(crate) fn load_bytes(&self, call: &RespCall<'_>, max_bytes: usize) -> usize {
        BatchQuery::memory(max_bytes, call.shared.writer.max_message_bytes(&self.topic))
    }

    async fn query(&self, broker: &Broker, query: OffsetQuery) -> Result<OffsetQueryResult, RespError> {
        wait_for_leader(broker, &self.topic, self.index).await?;
        Ok(broker.queries.query_offset(&self.topic, self.index, query).await?)
    }

    /// The partition's offsets, according to its leader.
    pub(crate) async fn offsets(&self, call: &RespCall<'_>) -> Result<PartitionOffsets, RespError> {
        Ok(self.query(&call.shared.broker, OffsetQuery::Offsets).await?.offsets)
    }

    /// The number of entries at `offsets`. Where compaction may have left gaps, this reads the batches.
    pub(crate) async fn count(&self, call: &RespCall<'_>, offsets: Range<Offset>) -> Result<i64, RespError> {
        let queries = &call.shared.broker.queries;
        if queries.may_have_gaps(&self.topic, self.index) {
            call.peer.check_load()?;
            call.reserve(self.load_bytes(call, RUN_BYTES)).await;
        }
        Ok(queries.count_records(&self.topic, self.index, offsets).await?)
    }

    /// The first offset whose id is at least `id`, or the end. Also returns the partition's offsets.
    pub(crate) async fn find(&self, call: &RespCall<'_>, id: EntryId) -> Result<(Offset, PartitionOffsets), RespError> {
        let result = self.query(&call.shared.broker, OffsetQuery::FromId(id)).await?;
        Ok((result.found.map_or(Offset(0), |found| found.offset), result.offsets))
    }

    /// Finds the first offset whose entry id is at least `id`, without a read barrier. An outdated leader may therefore
    /// return an offset that is too low. The result is never too high: all entries before it have ids below `id`.
    pub(crate) async fn lower_bound(&self, broker: &Broker, id: EntryId) -> Result<Offset, RespError> {
        if id.ms == 0 {
            return Ok(Offset(0));
        }
        let result = self.query(broker, OffsetQuery::UnconfirmedFromId(id)).await?;
        Ok(result.found.map_or(Offset(0), |found| found.offset))
    }

    /// The id of the last entry before an offset, or `0-0`. Also returns the partition's offsets.
    pub(crate) async fn id_before(
        &self,
        call: &RespCall<'_>,
        end: Offset,
    ) -> Result<(EntryId, PartitionOffsets), RespError> {
        let result = self.query(&call.shared.broker, OffsetQuery::IdBefore(end)).await?;
        let id = result
            .found
            .and_then(|found| Some(entry_id(found.timestamp?, found.offset)));
        Ok((id.unwrap_or(id::MIN), result.offsets))
    }

    /// Reads the entries in `span`, and reserves response memory for them. `before` is the number of bytes that the
    /// reply already has.
    pub(crate) async fn read_entries(
        &self,
        call: &RespCall<'_>,
        span: EntryRange,
        before: usize,
    ) -> Result<EncodedEntries, RespError> {
        let queries = &call.shared.broker.queries;
        let mut taken = EncodedEntries {
            next: span.from,
            ..EncodedEntries::default()
        };
        // Start with a small read. Most reads find few entries, and should not wait for the memory that a large read
        // needs. Any read returns one batch, which is enough for one entry.
        let is_single = span.count == 1 || span.to <= span.from + 1;
        let mut bytes_wanted = if is_single { 1 } else { SMALL_READ_BYTES };
        while taken.next < span.to && taken.len() < span.count {
            match call.peer.check_load() {
                Err(_) if taken.len() > 0 => return Ok(EncodedEntries { is_cut: true, ..taken }),
                checked => checked?,
            }
            call.reserve(before + taken.size() + self.load_bytes(call, bytes_wanted))
                .await;
            let run = queries
                .read_batches(&self.topic, self.index, taken.next, bytes_wanted)
                .await?;
            // Skip offsets that retention has removed.
            taken.next = taken.next.max(run.from);
            if run.batches.is_empty() {
                break;
            }
            let used = before + taken.size() + run.bytes();
            if !call.try_reserve(used) {
                drop(run);
                call.reserve(used).await;
                continue;
            }
            let begun = taken.next;
            let rest = EntryRange {
                from: begun,
                count: span.count - taken.len(),
                bytes: span.bytes.saturating_sub(taken.size()),
                first_whole: span.first_whole && taken.len() == 0,
                ..span
            };
            let is_light = are_light(&run.batches);
            let attempt = move |allowance| EncodedEntries::encode(&run.batches, rest, allowance);
            taken.append(call.encode_entries(used, is_light, attempt).await?);
            if taken.is_cut {
                break;
            }
            if taken.next == begun {
                tracing::error!(
                    topic = self.topic.full_name(),
                    partition = self.index,
                    offset = %begun,
                    "no readable entry at this offset"
                );
                return Err(RespError::invalid("the stored entries cannot be read"));
            }
            bytes_wanted = match span.count {
                ..=SMALL_READ_ENTRIES => SMALL_READ_BYTES,
                _ => RUN_BYTES.min(span.bytes.max(SMALL_READ_BYTES)),
            };
        }
        Ok(taken)
    }
}

impl EncodedEntries {
    fn encode(batches: &[StoredBatch], span: EntryRange, allowance: Allowance) -> Result<Self, EncodeError> {
        let mut entries = Self {
            next: span.from,
            ..Self::default()
        };
        entries.add(batches, span, allowance)?;
        Ok(entries)
    }

    fn add(&mut self, batches: &[StoredBatch], span: EntryRange, allowance: Allowance) -> Result<(), EncodeError> {
        for batch in batches {
            let mut records = RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            let header = *records.header();
            while let Some(record) = records.next_within(|bytes| bytes <= allowance.decompression)? {
                if record.offset < self.next {
                    continue;
                }
                if record.offset >= span.to || self.len() == span.count {
                    // This record is past the requested offsets or count, so stop. The next read continues at this
                    // record, and so skips any gap that compaction left before it.
                    self.next = record.offset;
                    return Ok(());
                }
                let start = self.bytes.len();
                let id = id::of_record(batch.id_ms, record.offset)?;
                if id < span.min_id {
                    continue;
                }
                allowance.check_entries(start + entries::max_size(&record))?;
                entries::write(&record, header.is_documents(), &id::text(id), &mut self.bytes);
                if self.bytes.len() > span.bytes && !(span.first_whole && start == 0) {
                    self.bytes.truncate(start);
                    self.is_cut = true;
                    return Ok(());
                }
                self.starts.push(start);
                self.first_id.get_or_insert(id);
                self.next = record.offset + 1;
            }
            self.next = self.next.max(header.base_offset + header.offset_count());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use record::{BatchBuilder, NewRecord};

    fn batch(values: &[&str]) -> StoredBatch {
        let mut builder = BatchBuilder::new();
        for value in values {
            let record = NewRecord {
                value: Some(value.as_bytes()),
                ..NewRecord::default()
            };
            builder.push(record).unwrap();
        }
        StoredBatch {
            append_ms: 7,
            id_ms: Some(7),
            bytes: builder.build().unwrap(),
        }
    }

    const ALL: EntryRange = EntryRange {
        from: Offset(0),
        to: Offset::MAX,
        min_id: id::MIN,
        count: usize::MAX,
        bytes: usize::MAX,
        first_whole: false,
    };

    fn taken(span: EntryRange) -> EncodedEntries {
        let allowance = Allowance {
            decompression: 0,
            entries: usize::MAX,
        };
        EncodedEntries::encode(&[batch(&["{}", "{}", "{}"])], span, allowance).unwrap()
    }

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_span_is_respected_and_can_be_read_backwards() {
        let one = |position: u32| format!("*2\r\n$3\r\n7-{position}\r\n*0\r\n");
        let all = taken(ALL);
        assert_eq!((all.len(), all.next, all.is_cut), (3, Offset(3), false));
        assert_eq!(
            text(|out| all.write(out)),
            format!("*3\r\n{}{}{}", one(1), one(2), one(3))
        );
        assert_eq!(
            text(|out| all.write_backwards(out)),
            format!("*3\r\n{}{}{}", one(3), one(2), one(1))
        );
        assert_eq!(all.first(), Some(one(1).as_bytes()));
        let middle = taken(EntryRange {
            from: Offset(1),
            to: Offset(2),
            ..ALL
        });
        assert_eq!(text(|out| middle.write(out)), format!("*1\r\n{}", one(2)));
        let counted = taken(EntryRange { count: 2, ..ALL });
        assert_eq!((counted.len(), counted.next), (2, Offset(2)));
    }

    #[test]
    fn only_the_first_entry_may_exceed_the_limit() {
        let size = taken(ALL).first().unwrap().len();
        let two = taken(EntryRange { bytes: 2 * size, ..ALL });
        assert_eq!((two.len(), two.next, two.is_cut), (2, Offset(2), true));
        let none = taken(EntryRange { bytes: 1, ..ALL });
        assert_eq!(
            (none.len(), none.next, none.is_cut, none.size()),
            (0, Offset(0), true, 0)
        );
        let first = taken(EntryRange {
            bytes: 1,
            first_whole: true,
            ..ALL
        });
        assert_eq!((first.len(), first.is_cut), (1, true));
    }
}
