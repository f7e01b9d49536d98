//! Layout of a range's applied state in the metadata store.
//!
//! ```text
//!   table            key                                      value
//!   range_markers    range u32                                the range's marker: its applied Raft position
//!   partition_logs   range u32 | topic u64 | index u32        LogRow
//!   producers        range u32 | topic u64 | index u32        ProducerRow
//!   positions        range u32 | database u32 | reader       ReaderRow
//!   windows          range u32 | topic u64 | index u32 | queue u64   WindowRow of queues/window.rs
//!   dropped_topics   range u32 | topic u64                    nothing; u8 1 while the data is kept for the backup;
//!                                                             u64: the last id of a span that begins at the key
//!   applied_ends     range u32 | topic u64 | index u32        Int64Value: the offset of the next append, while the log is ahead of it
//!   splits           range u32                                SplitRow
//!   given_up         range u32                                u8: 0 while this node removes its replica, 1 afterwards
//! ```
//!
//! The table `positions` holds the committed offsets. A checkpoint is one atomic write of the marker and of the rows
//! that have changed since the previous checkpoint. So all rows describe the state at the marker's applied index. Keys
//! are big-endian, and the values are messages of `ranges.proto`.

use super::command::RangeCommand;
use super::committed_offsets::{ConsumerOffsets, OffsetTable};
use super::dropped_topics::DroppedTopics;
use super::producers::ProducerTable;
use crate::queues::{QueuePartition, Window, WindowTable};
use bytes::{Buf, Bytes};
use cluster::catalog::ScopeKey;
use cluster::raft::RangeHost;
use partition_log::{AppendClock, LogCheckpoint, Logs, Offset};
use prost::Message;
use proto::{AppendClockRow, LogRow, RangeSnapshot, SplitRow, range_snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use storage::ids::{PartitionId, RangeId, SYSTEM_RANGE, TopicId};
use storage::meta::{Change, MetaError, MetaStore};
use storage::version::{DirectoryVersion, check_supported};
use tokio_util::sync::CancellationToken;

const MARKERS: &str = "range_markers";
const LOGS: &str = "partition_logs";
const PRODUCERS: &str = "producers";
const COMMITTED_OFFSETS: &str = "positions";
const WINDOWS: &str = "windows";
const DROPPED: &str = "dropped_topics";
const APPLIED_ENDS: &str = "applied_ends";
const SPLITS: &str = "splits";
const GIVEN_UP: &str = "given_up";
/// The value in the table [`DROPPED`] that marks a dropped topic whose data is still kept for the backup.
const CLOSED: [u8; 1] = [1];

/// The metadata tables that hold a range's checkpoint, except for `range_markers`, which holds the applied index.
const STATE: [&str; 7] = [
    LOGS,
    PRODUCERS,
    COMMITTED_OFFSETS,
    WINDOWS,
    DROPPED,
    APPLIED_ENDS,
    SPLITS,
];

/// A range's state, from the rows of a checkpoint.
#[derive(Default)]
pub(super) struct RangeState {
    /// Partitions that ever stored a record.
    pub(super) partitions: BTreeMap<PartitionId, (LogCheckpoint, ProducerTable)>,
    pub(super) committed_offsets: OffsetTable,
    pub(super) windows: WindowTable,
    pub(super) dropped: DroppedTopics,
    pub(super) closed: BTreeSet<TopicId>,
    /// For each partition whose log is ahead of the applied Raft index: the end offset that corresponds to that index.
    /// A log is ahead if its records were copied from another member before the Raft entries that append them were
    /// applied.
    pub(super) applied_ends: BTreeMap<PartitionId, Offset>,
    pub(super) splits: SplitRow,
}

impl RangeState {
    /// The state at the range's last checkpoint.
    pub(super) fn read(meta: &MetaStore, range: RangeId) -> Result<Self, MetaError> {
        let mut state = Self::default();
        for table in STATE {
            for (key, value) in meta.scan(table, &range.0.to_be_bytes())? {
                state.add(table, &key, &value).map_err(MetaError::corrupt)?;
            }
        }
        Ok(state)
    }

    fn add(&mut self, table: &str, key: &[u8], mut value: &[u8]) -> io::Result<()> {
        let mut row = key.get(4..).unwrap_or_default();
        match table {
            LOGS => self.partitions.entry(partition_of(key)?).or_default().0 = decode_log(value)?,
            PRODUCERS => self.partitions.entry(partition_of(key)?).or_default().1 = ProducerTable::decode(value)?,
            APPLIED_ENDS => drop(
                self.applied_ends
                    .insert(partition_of(key)?, Offset(i64::decode(value)?)),
            ),
            COMMITTED_OFFSETS => {
                let scope = ScopeKey(row.try_get_u32()?);
                let name = String::from_utf8(row.to_vec()).map_err(io::Error::other)?;
                self.committed_offsets
                    .restore(scope, name, ConsumerOffsets::decode(value)?);
            }
            WINDOWS => {
                let target = QueuePartition {
                    topic: row.try_get_u64()?,
                    index: row.try_get_u32()?,
                    queue: row.try_get_u64()?,
                };
                self.windows.insert(target, Window::decode(value)?);
            }
            SPLITS => self.splits = SplitRow::decode(value)?,
            DROPPED if value == CLOSED => drop(self.closed.insert(TopicId(row.try_get_u64()?))),
            _ => {
                let first = row.try_get_u64()?;
                let last = if value.is_empty() { first } else { value.try_get_u64()? };
                if last < first {
                    return Err(io::Error::other(format!(
                        "the dropped topics {first} to {last} are no span"
                    )));
                }
                self.dropped.insert(TopicId(first)..=TopicId(last));
            }
        }
        Ok(())
    }
}

/// The marker of a data range's last checkpoint: the encoded Raft position up to which the state is saved. See
/// [`Machine::recovered`](storage::machine::Machine::recovered).
pub fn range_marker(meta: &MetaStore, range: RangeId) -> Result<Option<Vec<u8>>, MetaError> {
    meta.get(MARKERS, &range.0.to_be_bytes())
}

/// The data ranges that have a checkpoint.
pub(super) fn checkpointed_ranges(meta: &MetaStore) -> Result<BTreeSet<RangeId>, MetaError> {
    meta.scan(MARKERS, &[])?.iter().map(|(key, _)| range_of(key)).collect()
}

fn range_of(mut key: &[u8]) -> Result<RangeId, MetaError> {
    key.try_get_u32().map(RangeId).map_err(MetaError::corrupt)
}

/// The value in the table [`GIVEN_UP`] that marks a range whose removal from this node has begun but not finished.
const REMOVING: [u8; 1] = [0];
/// The value in the table [`GIVEN_UP`] that marks a range as completely removed from this node.
const REMOVED: [u8; 1] = [1];

/// Marks the range for removal from this node. The removal takes several steps; a restart resumes it.
pub(super) fn give_up(meta: &MetaStore, range: RangeId) -> Result<(), MetaError> {
    meta.write(vec![Change::put(GIVEN_UP, range.0.to_be_bytes(), REMOVING)])
}

/// Ranges whose removal from this node is not finished.
pub fn given_up(meta: &MetaStore) -> Result<Vec<RangeId>, MetaError> {
    let rows = meta.scan(GIVEN_UP, &[])?.into_iter();
    rows.filter(|(_, value)| *value == REMOVING)
        .map(|(key, _)| range_of(&key))
        .collect()
}

/// Whether this node ever began to remove its replica of the range. If so, the node never creates the range's Raft
/// group again, even if an outdated catalog assigns the range to it.
pub(super) fn was_given_up(meta: &MetaStore, range: RangeId) -> Result<bool, MetaError> {
    Ok(meta.get(GIVEN_UP, &range.0.to_be_bytes())?.is_some())
}

/// Finishes the removal of this node's replica of a range: deletes its checkpoint rows, and returns its partitions.
/// Call this after the range's Raft log was removed. The partitions' files are deleted by the node's next start at the
/// latest. A row remains that marks the range as removed.
pub fn forget_range(meta: &MetaStore, range: RangeId) -> Result<Vec<PartitionId>, MetaError> {
    let prefix = range.0.to_be_bytes();
    let mut changes = vec![Change::put(GIVEN_UP, prefix, REMOVED)];
    let mut partitions = Vec::new();
    for table in STATE.into_iter().chain([MARKERS]) {
        for (key, _) in meta.scan(table, &prefix)? {
            if table == LOGS {
                partitions.push(partition_of(&key).map_err(MetaError::corrupt)?);
            }
            changes.push(Change::delete(table, key));
        }
    }
    meta.write(changes)?;
    Ok(partitions)
}

/// The checkpoints of all partition logs of the node, for [`Logs::open`](partition_log::Logs::open). Read them before
/// any state machine is created.
pub fn log_checkpoints(meta: &MetaStore) -> Result<Vec<(PartitionId, LogCheckpoint)>, MetaError> {
    let decode = |(key, value): (Vec<u8>, Vec<u8>)| Ok((partition_of(&key)?, decode_log(&value)?));
    let rows: io::Result<_> = meta.scan(LOGS, &[])?.into_iter().map(decode).collect();
    rows.map_err(MetaError::corrupt)
}

/// Replays only the commands that raise log starts, from each range's last checkpoint on, without starting the ranges.
/// Afterwards, `logs` no longer expects the segments that were deleted on purpose, so a missing segment file means that
/// data was lost.
pub fn replay_trims(host: &RangeHost, meta: &MetaStore, logs: &Logs) -> anyhow::Result<()> {
    for range in host.ranges_in_log().into_iter().filter(|range| *range != SYSTEM_RANGE) {
        host.each_command(range, range_marker(meta, range)?.as_deref(), |_, command| {
            if let Some(RangeCommand::TrimLogStart(trims)) = RangeCommand::decode(&command.head) {
                let stored = trims.into_iter().filter_map(|(id, to)| Some((logs.get(id)?, to)));
                stored.for_each(|(log, to)| log.trim(to));
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Updates the range's last checkpoint with partition logs that were copied from another member. These logs may contain
/// records beyond the checkpoint's applied index. They must already be durable. Waits while the disk is full, until
/// `stop` is cancelled.
pub(super) fn save_fetched_logs(
    meta: &MetaStore,
    range: RangeId,
    logs: &[(PartitionId, LogCheckpoint)],
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut rows = CheckpointRows {
        range,
        changes: Vec::new(),
    };
    for (id, checkpoint) in logs {
        let stored = |table| {
            let found = meta.scan_when_space(table, &rows.partition_key(*id), stop, &format_args!("range {range}"));
            found.map(|mut found| found.pop().map(|(_, value)| value))
        };
        let applied = stored(LOGS)?
            .map(|row| decode_log(&row))
            .transpose()?
            .unwrap_or_default();
        let end = match stored(APPLIED_ENDS)? {
            Some(end) => Offset(i64::decode(&end[..])?),
            None => applied.log_end,
        };
        // Keep the checkpoint's state for assigning append times (`clock`), not the newer state of the copied log.
        // Recovery replays the Raft log from the checkpoint, and must assign the same times again.
        let fetched = LogCheckpoint {
            clock: applied.clock,
            ..checkpoint.clone()
        };
        rows.log(*id, &fetched);
        rows.applied_end(*id, end, checkpoint.log_end);
    }
    rows.write(meta, stop)
}

/// Collects the rows of one checkpoint.
pub(super) struct CheckpointRows {
    range: RangeId,
    changes: Vec<Change>,
}

impl CheckpointRows {
    pub(super) fn new(range: RangeId, marker: Vec<u8>) -> Self {
        let changes = vec![Change::put(MARKERS, range.0.to_be_bytes(), marker)];
        Self { range, changes }
    }

    /// Makes the next [`Self::write`] begin by deleting all stored rows of the range's partitions and readers. Returns
    /// the partitions that had rows. Waits while the disk is full.
    pub(super) fn replace_all(&mut self, meta: &MetaStore, stop: &CancellationToken) -> io::Result<Vec<PartitionId>> {
        let mut partitions = Vec::new();
        let mut deletes = Vec::new();
        for table in [LOGS, PRODUCERS, COMMITTED_OFFSETS, WINDOWS, DROPPED, APPLIED_ENDS] {
            let what = format_args!("range {}", self.range);
            for (key, _) in meta.scan_when_space(table, &self.range.0.to_be_bytes(), stop, &what)? {
                if table == LOGS {
                    partitions.push(partition_of(&key)?);
                }
                deletes.push(Change::delete(table, key));
            }
        }
        self.changes.splice(0..0, deletes);
        Ok(partitions)
    }

    /// Makes the rows durable. Waits while the disk is full, until `stop` is cancelled.
    pub(super) fn write(self, meta: &MetaStore, stop: &CancellationToken) -> io::Result<()> {
        meta.write_when_space(self.changes, stop, &format_args!("range {}", self.range))
    }

    pub(super) fn log(&mut self, id: PartitionId, checkpoint: &LogCheckpoint) {
        self.put(LOGS, id, encode_log(checkpoint));
    }

    pub(super) fn producers(&mut self, id: PartitionId, table: &ProducerTable) {
        self.put(PRODUCERS, id, table.encode());
    }

    pub(super) fn drop_partition(&mut self, id: PartitionId) {
        let key = self.partition_key(id);
        self.changes
            .extend([LOGS, PRODUCERS, APPLIED_ENDS].map(|table| Change::delete(table, key.clone())));
    }

    /// Stores `end`, the partition's end offset as of the last applied Raft entry, if it is below `log_end`. Otherwise
    /// deletes any stored value. The partition's log can be ahead of the applied entries if records were copied from
    /// another member.
    pub(super) fn applied_end(&mut self, id: PartitionId, end: Offset, log_end: Offset) {
        if end < log_end {
            self.put(APPLIED_ENDS, id, end.0.encode_to_vec());
        } else {
            self.changes.push(Change::delete(APPLIED_ENDS, self.partition_key(id)));
        }
    }

    pub(super) fn close_topic(&mut self, topic: TopicId) {
        self.changes
            .push(Change::put(DROPPED, self.key(&[&topic.0.to_be_bytes()]), CLOSED));
    }

    /// Stores the span of dropped topics from `first` to `last`, or deletes the row of `first` if `last` is `None`.
    pub(super) fn dropped_span(&mut self, first: TopicId, last: Option<TopicId>) {
        let key = self.key(&[&first.0.to_be_bytes()]);
        self.changes.push(match last {
            Some(last) if last == first => Change::put(DROPPED, key, []),
            Some(last) => Change::put(DROPPED, key, last.0.to_be_bytes()),
            None => Change::delete(DROPPED, key),
        });
    }

    pub(super) fn splits(&mut self, splits: &SplitRow) {
        self.changes
            .push(Change::put(SPLITS, self.key(&[]), splits.encode_to_vec()));
    }

    /// Adds the rows of another range, so that both are written together.
    pub(super) fn append(&mut self, other: Self) {
        self.changes.extend(other.changes);
    }

    /// Stores a reader's row, or deletes the row if `reader` is `None`.
    pub(super) fn reader(&mut self, scope: ScopeKey, name: &str, reader: Option<&ConsumerOffsets>) {
        let key = self.key(&[&scope.0.to_be_bytes(), name.as_bytes()]);
        self.changes.push(match reader {
            Some(reader) => Change::put(COMMITTED_OFFSETS, key, reader.encode()),
            None => Change::delete(COMMITTED_OFFSETS, key),
        });
    }

    /// Stores a window's row, or deletes the row if `window` is `None`.
    pub(super) fn window(&mut self, target: QueuePartition, window: Option<&Window>) {
        let mut key = self.partition_key(target.partition());
        key.extend(target.queue.to_be_bytes());
        self.changes.push(match window {
            Some(window) => Change::put(WINDOWS, key, window.encode()),
            None => Change::delete(WINDOWS, key),
        });
    }

    fn put(&mut self, table: &'static str, id: PartitionId, value: Vec<u8>) {
        self.changes.push(Change::put(table, self.partition_key(id), value));
    }

    fn partition_key(&self, id: PartitionId) -> Vec<u8> {
        self.key(&[&id.topic.0.to_be_bytes(), &id.index.to_be_bytes()])
    }

    fn key(&self, fields: &[&[u8]]) -> Vec<u8> {
        [&self.range.0.to_be_bytes()[..], &fields.concat()].concat()
    }

    /// Encodes the rows as a snapshot for another member.
    pub(super) fn into_snapshot(self, version: &DirectoryVersion) -> Bytes {
        let state = self.changes.into_iter().filter(|row| STATE.contains(&row.table));
        let rows = state.filter_map(|row| {
            let table = row.table.into();
            let key = row.key.into();
            let value = row.value?.into();
            Some(range_snapshot::Row { table, key, value })
        });
        let snapshot = RangeSnapshot {
            rows: rows.collect(),
            store_version: version.get(),
        };
        snapshot.encode_to_vec().into()
    }

    /// Adds the rows of a snapshot to this checkpoint, and returns the state that they describe. The rows of partition
    /// logs are not added, because the records must first be copied from another member.
    pub(super) fn add_snapshot(&mut self, snapshot: &[u8], version: &DirectoryVersion) -> io::Result<RangeState> {
        let mut state = RangeState::default();
        let RangeSnapshot { rows, store_version } = RangeSnapshot::decode(snapshot)?;
        if store_version == 0 {
            return Err(io::Error::other("a snapshot has no store version"));
        }
        check_supported("a snapshot", store_version).map_err(io::Error::other)?;
        version.require(store_version);
        for row in rows {
            let table = STATE.into_iter().find(|table| *table == row.table);
            let table =
                table.ok_or_else(|| io::Error::other(format!("a snapshot has the unknown table {}", row.table)))?;
            state.add(table, &row.key, &row.value)?;
            if table != LOGS {
                self.changes.push(Change::put(table, row.key, row.value));
            }
        }
        Ok(state)
    }
}

fn partition_of(mut key: &[u8]) -> io::Result<PartitionId> {
    let _range = key.try_get_u32()?;
    Ok(PartitionId::new(key.try_get_u64()?, key.try_get_u32()?))
}

fn encode_log(log: &LogCheckpoint) -> Vec<u8> {
    let row = LogRow {
        log_start: log.log_start.0,
        log_end: log.log_end.0,
        segment: log.segment.map(|base| base.0),
        segment_len: log.segment_len,
        last_append_ms: log.last_append_ms,
        epochs: log.epochs.iter().map(|(epoch, start)| (*epoch, start.0)).collect(),
        extent_bytes: log.extent_bytes.iter().map(|(base, bytes)| (base.0, *bytes)).collect(),
        clock: Some(encode_clock(&log.clock)),
    };
    row.encode_to_vec()
}

fn decode_log(row: &[u8]) -> io::Result<LogCheckpoint> {
    let row = LogRow::decode(row)?;
    Ok(LogCheckpoint {
        log_start: Offset(row.log_start),
        log_end: Offset(row.log_end),
        segment: row.segment.map(Offset),
        segment_len: row.segment_len,
        last_append_ms: row.last_append_ms,
        epochs: row.epochs.iter().map(|(epoch, at)| (*epoch, Offset(*at))).collect(),
        extent_bytes: row.extent_bytes.iter().map(|(at, n)| (Offset(*at), *n)).collect(),
        clock: decode_clock(&row.clock.unwrap_or_default()),
    })
}

/// Encodes a partition's append clock (the state from which its append times are assigned) for a checkpoint or a
/// backup.
pub fn encode_clock(clock: &AppendClock) -> AppendClockRow {
    AppendClockRow {
        last_ms: clock.last_ms,
        setbacks: clock.setbacks.iter().map(|(first, ms)| (first.0, *ms)).collect(),
    }
}

/// The reverse of [`encode_clock`].
pub fn decode_clock(row: &AppendClockRow) -> AppendClock {
    AppendClock {
        last_ms: row.last_ms,
        setbacks: row.setbacks.iter().map(|(first, ms)| (Offset(*first), *ms)).collect(),
    }
}
