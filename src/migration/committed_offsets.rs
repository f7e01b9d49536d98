//! Copies the groups' committed offsets from Kafka to the migrating topics, which are still hidden from clients. Also
//! deletes committed offsets in these topics that Kafka does not have. Those in other topics are not changed.

use crate::review::Review;
use crate::{MigrationService, PARALLEL_STEPS, Result, ended, not_stored, unavailable};
use broker::{CommittedOffset, OffsetStoreError, ReaderChange};
use cluster::catalog::{ScopeKey, Topic};
use consumer_groups::reader_name;
use futures::future::{join_all, try_join_all};
use migration_api::MigrationError;
use record::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::PartitionId;

/// Committed offsets by reader and partition.
type ReaderOffsets = BTreeMap<(String, PartitionId), CommittedOffset>;

impl MigrationService {
    pub(crate) async fn store_offsets(&self, review: &Review, topics: &[Arc<Topic>]) -> Result<()> {
        let group_scope = review.group_scope.key();
        let wanted = self.wanted_offsets(review, topics)?;
        let present = self.present_offsets(group_scope, topics).await?;
        // Check that the topics are still hidden from clients. If so, no client has committed the offsets that were
        // just read from the store, and it is safe to overwrite them.
        //
        // The writes below may be delayed until after the topics have become visible. Even then they can't undo a
        // client's commit, because each write applies only if the stored offset is unchanged.
        let state = self.current_catalog().await?;
        if topics.iter().any(|topic| state.migrating_topic(topic.id).is_none()) {
            return Err(ended());
        }
        let account = state.scope_account(review.group_scope);
        let mut readers = changes(present, wanted).into_iter();
        while readers.len() > 0 {
            let mut steps = Vec::new();
            for (reader, changes) in readers.by_ref().take(PARALLEL_STEPS) {
                steps.push(self.broker.backup.change_offsets(group_scope, reader, account, changes));
            }
            try_join_all(steps).await.map_err(|error| match error {
                OffsetStoreError::Propose(error) => not_stored(error),
                error => unavailable(error),
            })?;
        }
        Ok(())
    }

    fn wanted_offsets(&self, review: &Review, topics: &[Arc<Topic>]) -> Result<ReaderOffsets> {
        let by_name: BTreeMap<_, _> = topics.iter().map(|topic| (&topic.name, topic)).collect();
        // Use the current time as the commit time, so that the migrated offsets do not expire at once.
        let commit_ms = self.broker.now_ms();
        let mut wanted = ReaderOffsets::new();
        for (group, committed_offsets) in &review.source.groups {
            for found in committed_offsets {
                let Some(topic) = by_name.get(&found.topic) else {
                    continue;
                };
                if found.partition as usize >= topic.partitions.len() {
                    return Err(MigrationError::Invalid(format!(
                        "group {group}: topic {} has no partition {}; delete that offset in Kafka",
                        found.topic, found.partition
                    )));
                }
                let committed = CommittedOffset {
                    offset: found.offset,
                    // Drop Kafka's leader epoch, or a consumer would wait for a leader with that epoch.
                    leader_epoch: -1,
                    metadata: found.metadata.clone(),
                    commit_ms,
                    has_short_name: Some(true),
                    // Kafka does not report it.
                    retention_seconds: None,
                };
                wanted.insert(
                    (reader_name(group), PartitionId::new(topic.id.0, found.partition)),
                    committed,
                );
            }
        }
        Ok(wanted)
    }

    /// Returns the committed offsets that the store has for these topics. A topic that is still migrating normally has
    /// none, but an interrupted `Finish` request may have stored some.
    pub(crate) async fn present_offsets(&self, group_scope: ScopeKey, topics: &[Arc<Topic>]) -> Result<ReaderOffsets> {
        let group_scopes = BTreeSet::from([group_scope]);
        let mut present = ReaderOffsets::new();
        for topics in topics.chunks(PARALLEL_STEPS) {
            let lists = join_all(
                topics
                    .iter()
                    .map(|topic| self.broker.committed_offsets.in_scopes(&group_scopes, topic.id)),
            );
            for ((rows, error), topic) in lists.await.into_iter().zip(topics) {
                if let Some(error) = error {
                    return Err(unavailable(error));
                }
                for (_, reader, index, committed) in rows {
                    present.insert((reader, PartitionId::new(topic.id.0, index)), committed);
                }
            }
        }
        Ok(present)
    }
}

/// The changes that turn each reader's `present` offsets into the `wanted` offsets. The changes are conditional: they
/// fail if the reader's offsets no longer equal `present`.
fn changes(mut present: ReaderOffsets, wanted: ReaderOffsets) -> BTreeMap<String, Vec<ReaderChange>> {
    let mut changes = BTreeMap::<String, Vec<ReaderChange>>::new();
    for (key, committed) in wanted {
        let seen = present.remove(&key).map(|seen| Offset(seen.offset));
        let (reader, id) = key;
        changes
            .entry(reader)
            .or_default()
            .push(ReaderChange::SetIf(id, seen, committed));
    }
    for ((reader, id), seen) in present {
        // Delete the committed offset only if it is unchanged. `Delete` is unconditional, so put a `SetIf` before it as
        // a guard: the `SetIf` writes the same value back, and fails if the stored offset differs.
        let condition = ReaderChange::SetIf(id, Some(Offset(seen.offset)), seen);
        changes
            .entry(reader)
            .or_default()
            .extend([condition, ReaderChange::Delete(id)]);
    }
    changes
}
