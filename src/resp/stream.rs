//! Reads stream entries from a partition's stored batches, on whichever member leads it.

use super::call::RespCall;
use super::entries;
use super::errors::RespError;
use super::id::Ids;
use super::keys::Key;
use super::reply::array;
use broker::{OffsetQuery, PartitionOffsets};
use bytes::Bytes;
use cluster::catalog::Topic;
use connections::{ResponsePermit, SMALL_RESPONSE_BYTES};
use partition_log::Offset;
use record::{BatchLimits, RecordReader};
use std::sync::Arc;
use storage::ids::PartitionId;

/// Bytes of stored batches per read.
const RUN_BYTES: usize = 1 << 20;
/// The size of the first read, and of all reads if few entries are wanted.
pub(super) const SMALL_READ_BYTES: usize = SMALL_RESPONSE_BYTES / 2;
/// A read of up to so many entries is small.
const SMALL_READ_ENTRIES: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct StreamPartition {
    pub topic: Arc<Topic>,
    pub index: u32,
}

/// A range of offsets, `to` exclusive, and limits for the entries read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryRange {
    pub from: Offset,
    pub to: Offset,
    pub count: usize,
    pub bytes: usize,
    /// Return the first entry whatever its size.
    pub first_whole: bool,
}

/// Encoded entries.
#[derive(Debug, Default)]
pub(crate) struct EncodedEntries {
    bytes: Vec<u8>,
    /// Start of each entry in `bytes`.
    starts: Vec<usize>,
    /// The offset of the first entry.
    pub first_offset: Option<Offset>,
    /// The offset after the last one read.
    pub next: Offset,
    /// The byte limit ended the read.
    pub is_cut: bool,
}

impl EncodedEntries {
    /// Adds an encoded entry.
    pub(crate) fn push(&mut self, entry: &[u8]) {
        self.starts.push(self.bytes.len());
        self.bytes.extend_from_slice(entry);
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

/// Waits briefly until the partition has a leader: a new topic may have none for a moment.
pub(crate) async fn wait_for_leader(call: &RespCall<'_>, topic: &Topic, index: u32) -> Result<(), RespError> {
    let range = topic.partitions.get(index as usize);
    let range = range.ok_or_else(|| RespError::try_again("the topic has changed"))?;
    call.shared.broker.ranges.leader(*range).await?;
    Ok(())
}

impl StreamPartition {
    /// The stream that a key of `topic` stands for.
    pub(crate) fn new(key: &Key<'_>, topic: Arc<Topic>) -> Result<Self, RespError> {
        key.stream_of(&topic).map(|index| Self { topic, index })
    }

    pub(crate) fn partition(&self) -> PartitionId {
        PartitionId::new(self.topic.id.0, self.index)
    }

    pub(crate) fn ids(&self) -> Ids {
        Ids::new(&self.topic, self.index)
    }

    /// The partition's offsets, according to its leader.
    pub(crate) async fn offsets(&self, call: &RespCall<'_>) -> Result<PartitionOffsets, RespError> {
        wait_for_leader(call, &self.topic, self.index).await?;
        let queries = &call.shared.broker.queries;
        let found = queries
            .query_offset(&self.topic, self.index, OffsetQuery::Offsets)
            .await;
        Ok(found?.offsets)
    }

    /// Reads a span. `before` is the size of the response so far. The memory for the entries is added to `permit`.
    pub(crate) async fn read_entries(
        &self,
        call: &RespCall<'_>,
        span: EntryRange,
        before: usize,
        permit: &mut ResponsePermit,
    ) -> Result<EncodedEntries, RespError> {
        let (queries, quota) = (&call.shared.broker.queries, call.peer.quota());
        let max_bytes = call.shared.config.answer_bytes;
        let before = call.bytes_before() + before;
        let mut taken = EncodedEntries {
            next: span.from,
            ..EncodedEntries::default()
        };
        // Most reads find little and should not wait for the memory of a large one.
        let mut bytes_wanted = SMALL_READ_BYTES;
        while taken.next < span.to && taken.len() < span.count {
            quota
                .grow(permit, before + taken.size() + bytes_wanted, max_bytes)
                .await;
            let run = queries
                .read_batches(&self.topic, self.index, taken.next, bytes_wanted)
                .await?;
            // Skip offsets that retention has removed.
            taken.next = taken.next.max(run.from);
            if run.batches.is_empty() {
                break;
            }
            let begun = taken.next;
            let (ids, batches) = (self.ids(), run.batches);
            // Batches may have to be decompressed.
            let work = move || taken.add(ids, batches, span).map(|()| taken);
            taken = tokio::task::spawn_blocking(work)
                .await
                .map_err(|_| RespError::invalid("internal error: the read failed"))??;
            quota.grow(permit, before + taken.size(), max_bytes).await;
            if taken.is_cut {
                break;
            }
            if taken.next == begun {
                tracing::error!(
                    topic = self.topic.full_name(),
                    partition = self.index,
                    offset = %begun,
                    "nothing readable there"
                );
                return Err(RespError::invalid("the stored entries cannot be read"));
            }
            if span.count > SMALL_READ_ENTRIES {
                bytes_wanted = RUN_BYTES.min(span.bytes.max(SMALL_READ_BYTES));
            }
        }
        Ok(taken)
    }
}

impl EncodedEntries {
    fn add(&mut self, ids: Ids, batches: Vec<(i64, Bytes)>, span: EntryRange) -> Result<(), RespError> {
        let unreadable = |error: &dyn std::fmt::Display| {
            tracing::error!(?ids, %error, "can't read a stored batch");
            RespError::invalid("the stored entries cannot be read")
        };
        for (_, batch) in batches {
            let mut records = RecordReader::new(&batch, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)
                .map_err(|error| unreadable(&error))?;
            let header = *records.header();
            while let Some(record) = records.next().map_err(|error| unreadable(&error))? {
                if record.offset < self.next {
                    continue;
                }
                if record.offset >= span.to || self.len() == span.count {
                    // Compaction may have left a gap before this record.
                    self.next = record.offset;
                    return Ok(());
                }
                let start = self.bytes.len();
                let id = ids.of(record.offset);
                entries::write(&record, header.is_documents(), &id, &mut self.bytes);
                if self.bytes.len() > span.bytes && !(span.first_whole && start == 0) {
                    self.bytes.truncate(start);
                    self.is_cut = true;
                    return Ok(());
                }
                self.starts.push(start);
                self.first_offset.get_or_insert(record.offset);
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

    fn batch(values: &[&str]) -> (i64, Bytes) {
        let mut builder = BatchBuilder::new();
        for value in values {
            let record = NewRecord {
                value: Some(value.as_bytes()),
                ..NewRecord::default()
            };
            builder.push(record).unwrap();
        }
        (0, builder.build().unwrap())
    }

    const ALL: EntryRange = EntryRange {
        from: Offset(0),
        to: Offset::MAX,
        count: usize::MAX,
        bytes: usize::MAX,
        first_whole: false,
    };

    fn taken(span: EntryRange) -> EncodedEntries {
        let mut taken = EncodedEntries {
            next: span.from,
            ..EncodedEntries::default()
        };
        let batches = vec![batch(&["{}", "{}", "{}"])];
        taken.add(Ids::default(), batches, span).unwrap();
        taken
    }

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_span_is_respected_and_can_be_read_backwards() {
        let one = |position: u32| format!("*2\r\n$3\r\n{position}-0\r\n*0\r\n");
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
