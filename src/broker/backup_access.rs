//! The backup's access to the broker: it reads logs and committed offsets on their leaders, and restores them.

use super::command::{RangeCommand, RangeResponse, RestoreBatches};
use super::committed_offsets::store::{changed, command};
use super::ranges::{LocalRange, Ranges, not_leader};
use super::{CommittedOffset, ConsumerOffsets, OffsetStoreError, ReaderChange, encode_clock};
use cluster::catalog::{Account, Cleanup, ScopeKey, Topic};
use cluster::raft::ProposeError;
use partition_log::{AppendClock, Offset, PartitionLog, StampedBatch};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};
use storage::machine::Payload;

/// Approximate limit on the memory of a [`ReaderJournal`]. Beyond it, changes are no longer tracked, and the backup's
/// next round reads all readers of the range.
const MAX_JOURNAL_BYTES: usize = 4 << 20;
/// The lower bound on a topic's `segment.ms` while its records are migrated from Kafka. It prevents a flood of tiny
/// segments.
const MIN_SEGMENT_MS: u64 = 60_000;

/// Tracks which readers in a range have changed since the backup last read the range's readers.
#[derive(Default)]
pub(super) struct ReaderJournal {
    /// Identifies the backup's last call of `changed_readers` for this range. The field `changed` lists the changes
    /// since that call. While the token is `None`, no changes are recorded.
    token: Option<u64>,
    changed: BTreeSet<(ScopeKey, String)>,
    bytes: usize,
}

impl ReaderJournal {
    pub(super) fn note(&mut self, scope: ScopeKey, reader: String) {
        let bytes = size_of::<(ScopeKey, String)>() + reader.len();
        if self.token.is_some() && self.changed.insert((scope, reader)) {
            self.bytes += bytes;
            if self.bytes > MAX_JOURNAL_BYTES {
                *self = Self::default();
            }
        }
    }
}

/// The result of [`LedRange::changed_readers`].
pub struct ChangedReaders {
    /// Whether `readers` lists all readers of the range, and not only the changed readers.
    pub is_all: bool,
    /// The readers with their committed offsets, but without the members of their groups. A deleted reader is listed
    /// with no offsets. Losing the offsets of a dropped topic does not count as a change of a reader.
    pub readers: Vec<(ScopeKey, String, ConsumerOffsets)>,
}

/// A range that this node leads. Its replica has every write that was acknowledged before [`BackupAccess::led_range`]
/// was called.
pub struct LedRange {
    pub(super) replica: Arc<LocalRange>,
    /// The Raft term in which this node leads the range.
    pub term: u64,
}

impl LedRange {
    /// The log of a partition, if the partition has ever stored a record. The log looks empty once the partition has
    /// left this replica of the range. So trust its offsets only if [`Self::still_has`] returns true afterwards.
    pub fn log(&self, id: PartitionId) -> Option<Arc<PartitionLog>> {
        self.replica.view.logs.lock().get(&id).cloned()
    }

    /// Whether this node still leads the range in the same term, and the partition was neither dropped nor split off.
    pub fn still_has(&self, id: PartitionId) -> bool {
        let view = &self.replica.view;
        let now = self.replica.leadership();
        let has_left = view.moved.load().contains(&id) || view.dropped.lock().contains(&id.topic);
        now.serves_here && now.term == self.term && !has_left
    }

    /// Returns the readers that have changed since the previous call. The caller picks a new `token` for each call, and
    /// passes it as `since` next time. If `since` is not the previous call's token, all readers are returned.
    pub fn changed_readers(&self, since: u64, token: u64) -> ChangedReaders {
        let committed_offsets = self.replica.view.committed_offsets.lock();
        let next = ReaderJournal {
            token: Some(token),
            ..ReaderJournal::default()
        };
        let journal = std::mem::replace(&mut *self.replica.view.journal.lock(), next);
        let is_all = journal.token != Some(since);
        let names = if is_all {
            committed_offsets.all()
        } else {
            Vec::from_iter(journal.changed)
        };
        let readers = names.into_iter().map(|(scope, name)| {
            let reader = committed_offsets.reader(scope, &name).map(|reader| ConsumerOffsets {
                committed_offsets: reader.committed_offsets.clone(),
                account: reader.account,
                ..ConsumerOffsets::default()
            });
            (scope, name, reader.unwrap_or_default())
        });
        ChangedReaders {
            is_all,
            readers: readers.collect(),
        }
    }
}

/// Reads and writes ranges for the backup. The caller must limit the time of each call.
pub struct BackupAccess {
    pub(super) ranges: Arc<Ranges>,
}

impl BackupAccess {
    /// Confirms that this node leads a range.
    ///
    /// # Errors
    /// This node does not lead the range, or can't confirm its leadership.
    pub async fn led_range(&self, range: RangeId) -> Result<LedRange, ProposeError> {
        let replica = self.ranges.get(range).ok_or_else(|| not_leader(range, None))?;
        let term = replica.leadership().term;
        replica.range.read_barrier().await?;
        Ok(LedRange { replica, term })
    }

    /// Submits batches from the backup to a partition that is being restored. They are appended after the batches of
    /// earlier calls. `start` is the partition's log start. The future returns the partition's end offset. Batches that
    /// do not begin at the partition's end offset are skipped.
    ///
    /// # Errors
    /// Any [`ProposeError`]. `NotLeader` is also returned while the range's term is not above `min_term`.
    pub async fn restore_batches(
        &self,
        id: PartitionId,
        start: Offset,
        min_term: u64,
        clock: &AppendClock,
        batches: Vec<StampedBatch>,
    ) -> Result<impl Future<Output = Result<Offset, ProposeError>> + Send + use<>, ProposeError> {
        let command = RestoreBatches {
            start: start.0,
            min_term,
            clock: Some(encode_clock(clock)),
            ..RestoreBatches::default()
        };
        self.submit_batches(id, command, batches).await
    }

    /// Like [`Self::restore_batches`], but for batches that are migrated from Kafka. If a batch has an earlier append
    /// time than the previous batch, it gets the previous batch's time.
    ///
    /// # Errors
    /// Any [`ProposeError`].
    pub async fn migrate_batches(
        &self,
        topic: &Topic,
        index: u32,
        batches: Vec<StampedBatch>,
    ) -> Result<impl Future<Output = Result<Offset, ProposeError>> + Send + use<>, ProposeError> {
        // Roll segments by the topic's `segment.ms`, as Kafka did. Retention deletes only whole segments, so the
        // migrated records then expire at about the same time as in Kafka.
        let expires = topic.cleanup.policy.deletes() && topic.retain_ms.is_some();
        let segment_ms = topic
            .cleanup
            .segment_ms
            .unwrap_or(Cleanup::SEGMENT_MS)
            .max(MIN_SEGMENT_MS);
        let command = RestoreBatches {
            segment_ms: expires.then_some(segment_ms),
            ..RestoreBatches::default()
        };
        self.submit_batches(PartitionId::new(topic.id.0, index), command, batches)
            .await
    }

    async fn submit_batches(
        &self,
        id: PartitionId,
        command: RestoreBatches,
        batches: Vec<StampedBatch>,
    ) -> Result<impl Future<Output = Result<Offset, ProposeError>> + Send + use<>, ProposeError> {
        let range = self
            .ranges
            .current(id)
            .ok_or(ProposeError::Unknown("the topic was dropped"))?;
        let command = RangeCommand::Restore(RestoreBatches {
            topic: id.topic.0,
            index: id.index,
            append_ms: batches.iter().map(|batch| batch.append_ms).collect(),
            ..command
        });
        let parts: Vec<_> = batches.into_iter().flat_map(|batch| [batch.head, batch.rest]).collect();
        let response = self.ranges.submit(range, Payload::new(command.encode(), parts)).await?;
        Ok(async move {
            RangeResponse::decode(&response.await?)
                .restored_end
                .ok_or_else(|| not_leader(range, None))
        })
    }

    /// Gives a reader its first committed offsets in restored partitions, even if its account is over its limit. Does
    /// nothing if the reader already has an offset in any of these partitions, so a late retry can't undo a commit.
    ///
    /// # Errors
    /// The proposal failed, or the database was dropped.
    pub async fn restore_offsets(
        &self,
        scope: ScopeKey,
        reader: String,
        account: Account,
        committed_offsets: Vec<(PartitionId, CommittedOffset)>,
    ) -> Result<(), OffsetStoreError> {
        let set = |(id, committed)| ReaderChange::SetIf(id, None, committed);
        let changes = committed_offsets.into_iter().map(set).collect();
        match self.change_offsets(scope, reader, account, changes).await {
            Err(OffsetStoreError::Conflict) => Ok(()),
            result => result,
        }
    }

    /// Changes a reader's committed offsets, even if its account is over its limit.
    ///
    /// # Errors
    /// The proposal failed, a condition of a change does not hold, or the database was dropped.
    pub async fn change_offsets(
        &self,
        scope: ScopeKey,
        reader: String,
        account: Account,
        mut changes: Vec<ReaderChange>,
    ) -> Result<(), OffsetStoreError> {
        let range = self
            .ranges
            .catalog
            .view()
            .coordinator_range(scope)
            .ok_or(OffsetStoreError::NoDatabase)?;
        changes.push(ReaderChange::ChargeTo(account));
        let command = command(&self.ranges.catalog, scope, &reader, changes, u64::MAX, None)?;
        changed(&RangeResponse::decode(&self.ranges.propose(range, command).await?))
    }
}
