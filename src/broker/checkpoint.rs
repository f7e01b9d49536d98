//! Layout of a range's applied state in the metadata store.
//!
//! ```text
//!   table            key                                      value
//!   range_markers    range u32                                the range's marker
//!   partition_logs   range u32 | topic u64 | index u32        version u8 | log_start i64 | log_end i64 | segment i64 (-1: none)
//!                                                             | segment_len u64 | last_append_ms i64 | count u32 | count x (epoch i32 | offset i64)
//!                                                             | if it has extents: count u32 | count x (segment i64 | bytes u64)
//!   producers        range u32 | topic u64 | index u32        version u8 | producer table
//!   positions        range u32 | namespace u32 | reader       version u8 | the reader's positions and, for a group, its metadata
//!   dropped_topics   range u32 | topic u64                    nothing
//!   applied_ends     range u32 | topic u64 | index u32        version u8 | offset i64: the next append, while the log is ahead of it
//!   given_up         range u32                                u8: 0 removal in progress, 1 removed once
//! ```
//!
//! Each write is atomic, and its rows belong to the applied index in the range's marker. A row that a write leaves out
//! has not changed since the write before. All integers are big-endian.

use super::command::RangeCommand;
use super::encoding::{BinaryValue, Malformed, decode, get_bytes, put_bytes};
use super::positions::{Positions, Reader};
use super::producers::ProducerTable;
use bytes::Bytes;
use cluster::ids::{NamespaceId, PartitionId, RangeId, SYSTEM_RANGE, TopicId};
use cluster::meta::{Change, MetaError, MetaStore};
use cluster::raft::RangeHost;
use partition_log::{LogCheckpoint, Logs, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use tokio_util::sync::CancellationToken;

const MARKERS: &str = "range_markers";
const LOGS: &str = "partition_logs";
const PRODUCERS: &str = "producers";
const POSITIONS: &str = "positions";
const DROPPED: &str = "dropped_topics";
const APPLIED_ENDS: &str = "applied_ends";
const GIVEN_UP: &str = "given_up";
const VERSION: u8 = 1;
const SNAPSHOT_VERSION: u8 = 2;

/// The tables with a range's state, without its marker.
const STATE: [&str; 5] = [LOGS, PRODUCERS, POSITIONS, DROPPED, APPLIED_ENDS];

impl BinaryValue for LogCheckpoint {
    const MIN_LEN: usize = 48;

    fn put(&self, out: &mut Vec<u8>) {
        self.log_start.put(out);
        self.log_end.put(out);
        self.segment.put(out);
        self.segment_len.put(out);
        self.last_append_ms.put(out);
        self.epochs.put(out);
        self.extent_bytes.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self {
            log_start: BinaryValue::get(input)?,
            log_end: BinaryValue::get(input)?,
            segment: BinaryValue::get(input)?,
            segment_len: BinaryValue::get(input)?,
            last_append_ms: BinaryValue::get(input)?,
            epochs: BinaryValue::get(input)?,
            extent_bytes: BinaryValue::get(input)?,
        })
    }
}

/// A range's state, from the rows of a checkpoint.
#[derive(Default)]
pub(super) struct RangeState {
    /// Partitions that ever stored a record.
    pub(super) partitions: BTreeMap<PartitionId, (LogCheckpoint, ProducerTable)>,
    pub(super) positions: Positions,
    pub(super) dropped: BTreeSet<TopicId>,
    /// The offset of the next append, for the partitions whose logs were fetched beyond it.
    pub(super) applied_ends: BTreeMap<PartitionId, Offset>,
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

    fn add(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        let mut row = key.get(4..).ok_or(Malformed("a key without a range"))?;
        match table {
            LOGS => self.partitions.entry(decode(row)?).or_default().0 = versioned(value)?,
            PRODUCERS => self.partitions.entry(decode(row)?).or_default().1 = versioned(value)?,
            APPLIED_ENDS => drop(self.applied_ends.insert(decode(row)?, versioned(value)?)),
            POSITIONS => {
                let namespace = BinaryValue::get(&mut row)?;
                let reader = std::str::from_utf8(row).map_err(|_| Malformed("not UTF-8"))?;
                self.positions.restore(namespace, reader.to_owned(), versioned(value)?);
            }
            _ => {
                self.dropped.insert(decode(row)?);
            }
        }
        Ok(())
    }
}

/// The marker of a data range's last checkpoint, as in [`Machine::recovered`](cluster::machine::Machine::recovered).
pub fn range_marker(meta: &MetaStore, range: RangeId) -> Result<Option<Vec<u8>>, MetaError> {
    meta.get(MARKERS, &range.0.to_be_bytes())
}

/// Values of [`GIVEN_UP`].
const REMOVING: [u8; 1] = [0];
const REMOVED: [u8; 1] = [1];

/// Marks the range for removal from this node. The removal takes several steps; a restart resumes it.
pub(super) fn give_up(meta: &MetaStore, range: RangeId) -> Result<(), MetaError> {
    meta.write(vec![Change::put(GIVEN_UP, range.0.to_be_bytes(), REMOVING)])
}

/// Ranges whose removal from this node is not finished.
pub fn given_up(meta: &MetaStore) -> Result<Vec<RangeId>, MetaError> {
    let rows = meta.scan(GIVEN_UP, &[])?.into_iter();
    rows.filter(|(_, value)| *value == REMOVING)
        .map(|(key, _)| decode(&key).map(RangeId).map_err(MetaError::corrupt))
        .collect()
}

/// Whether this node ever gave up the range. Such a range is never bootstrapped here again, even if an older catalog
/// state says so.
pub(super) fn was_given_up(meta: &MetaStore, range: RangeId) -> Result<bool, MetaError> {
    Ok(meta.get(GIVEN_UP, &range.0.to_be_bytes())?.is_some())
}

/// Removes all rows of a range that was given up, after its log was removed, and returns its partitions. Their files
/// are deleted by the next start at the latest. The range stays marked as given up.
pub fn forget_range(meta: &MetaStore, range: RangeId) -> Result<Vec<PartitionId>, MetaError> {
    let prefix = range.0.to_be_bytes();
    let mut changes = vec![Change::put(GIVEN_UP, prefix, REMOVED)];
    let mut partitions = Vec::new();
    for table in STATE.into_iter().chain([MARKERS]) {
        for (key, _) in meta.scan(table, &prefix)? {
            if table == LOGS {
                partitions.push(partition_of(&key)?);
            }
            changes.push(Change::delete(table, key));
        }
    }
    meta.write(changes)?;
    Ok(partitions)
}

/// The checkpoints of all partition logs of the node, for [`Logs::open`](partition_log::Logs::open). Read them before any
/// machine is created.
pub fn log_checkpoints(meta: &MetaStore) -> Result<Vec<(PartitionId, LogCheckpoint)>, MetaError> {
    let rows = meta.scan(LOGS, &[])?.into_iter();
    rows.map(|(key, value)| Ok((partition_of(&key)?, versioned(&value).map_err(MetaError::corrupt)?)))
        .collect()
}

/// Repeats the deletions of records since the last checkpoints, without starting the ranges. Afterwards the logs have a
/// file for each of their offsets, unless it is lost.
pub fn replay_trims(host: &RangeHost, meta: &MetaStore, logs: &Logs) -> anyhow::Result<()> {
    for range in host.ranges_in_log().into_iter().filter(|range| *range != SYSTEM_RANGE) {
        host.each_command(range, range_marker(meta, range)?.as_deref(), |_, command| {
            if let Ok(RangeCommand::TrimLogStart(trims)) = RangeCommand::decode(&command.head) {
                let stored = trims.into_iter().filter_map(|(id, to)| Some((logs.get(id)?, to)));
                stored.for_each(|(log, to)| log.trim(to));
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Adds logs that were fetched ahead of the range's last checkpoint to it. They must be durable. Waits while the disk is
/// full, until `stop`.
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
            let found = meta.scan_when_space(table, &rows.key(id), stop, &format_args!("range {range}"));
            found.map(|mut found| found.pop().map(|(_, value)| value))
        };
        let end = match (stored(APPLIED_ENDS)?, stored(LOGS)?) {
            (Some(end), _) => versioned(&end)?,
            (None, Some(log)) => versioned::<LogCheckpoint>(&log)?.log_end,
            (None, None) => 0,
        };
        rows.log(*id, checkpoint);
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

    /// First deletes all earlier rows of the range's partitions and readers. Returns these partitions. Waits as
    /// [`Self::write`] does.
    pub(super) fn replace_all(&mut self, meta: &MetaStore, stop: &CancellationToken) -> io::Result<Vec<PartitionId>> {
        let mut partitions = Vec::new();
        let mut deletes = Vec::new();
        for table in [LOGS, PRODUCERS, POSITIONS, APPLIED_ENDS] {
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

    /// Makes the rows durable. Waits while the disk is full, until `stop`.
    pub(super) fn write(self, meta: &MetaStore, stop: &CancellationToken) -> io::Result<()> {
        meta.write_when_space(self.changes, stop, &format_args!("range {}", self.range))
    }

    pub(super) fn log(&mut self, id: PartitionId, checkpoint: &LogCheckpoint) {
        self.put(LOGS, &id, checkpoint);
    }

    pub(super) fn producers(&mut self, id: PartitionId, table: &ProducerTable) {
        self.put(PRODUCERS, &id, table);
    }

    pub(super) fn drop_partition(&mut self, id: PartitionId) {
        let key = self.key(&id);
        self.changes
            .extend([LOGS, PRODUCERS, APPLIED_ENDS].map(|table| Change::delete(table, key.clone())));
    }

    /// The offset of a partition's next append. It has a row only while the log is ahead of it.
    pub(super) fn applied_end(&mut self, id: PartitionId, end: Offset, log_end: Offset) {
        if end < log_end {
            self.put(APPLIED_ENDS, &id, &end);
        } else {
            self.changes.push(Change::delete(APPLIED_ENDS, self.key(&id)));
        }
    }

    pub(super) fn drop_topic(&mut self, topic: TopicId) {
        self.changes.push(Change::put(DROPPED, self.key(&topic), []));
    }

    /// `reader`: `None` to delete it.
    pub(super) fn reader(&mut self, namespace: NamespaceId, name: &str, reader: Option<&Reader>) {
        let key = [&self.key(&namespace), name.as_bytes()].concat();
        self.changes.push(match reader {
            Some(reader) => Change::put(POSITIONS, key, with_version(reader)),
            None => Change::delete(POSITIONS, key),
        });
    }

    fn put(&mut self, table: &'static str, row: &impl BinaryValue, value: &impl BinaryValue) {
        let change = Change::put(table, self.key(row), with_version(value));
        self.changes.push(change);
    }

    fn key(&self, row: &impl BinaryValue) -> Vec<u8> {
        let mut key = self.range.0.to_be_bytes().to_vec();
        row.put(&mut key);
        key
    }

    /// Encodes the rows for another member: version u8 | rows x (table u8 | key | value), each with its length u32.
    pub(super) fn into_snapshot(self) -> Bytes {
        let mut out = vec![SNAPSHOT_VERSION];
        for row in self.changes {
            if let (Some(table), Some(value)) = (STATE.iter().position(|table| *table == row.table), row.value) {
                out.push(table as u8);
                put_bytes(&mut out, &row.key);
                put_bytes(&mut out, &value);
            }
        }
        out.into()
    }

    /// Adds the rows of a snapshot, without the logs: these still have to be fetched. Returns the state.
    pub(super) fn add_snapshot(&mut self, snapshot: &[u8]) -> Result<RangeState, Malformed> {
        let mut state = RangeState::default();
        let [SNAPSHOT_VERSION, rows @ ..] = snapshot else {
            return Err(Malformed("written by another version"));
        };
        let input = &mut &rows[..];
        while !input.is_empty() {
            let table = *STATE
                .get(usize::from(u8::get(input)?))
                .ok_or(Malformed("an unknown table"))?;
            let (key, value) = (get_bytes(input)?, get_bytes(input)?);
            state.add(table, key, value)?;
            if table != LOGS {
                self.changes.push(Change::put(table, key, value));
            }
        }
        Ok(state)
    }
}

fn partition_of(key: &[u8]) -> Result<PartitionId, MetaError> {
    let (_, id): (u32, PartitionId) = decode(key).map_err(MetaError::corrupt)?;
    Ok(id)
}

fn with_version(value: &impl BinaryValue) -> Vec<u8> {
    let mut out = vec![VERSION];
    value.put(&mut out);
    out
}

fn versioned<T: BinaryValue>(value: &[u8]) -> Result<T, Malformed> {
    match value {
        [VERSION, value @ ..] => decode(value),
        _ => Err(Malformed("written by a newer version")),
    }
}
