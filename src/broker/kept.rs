//! Dropped topics that are kept until the backup has saved them.
//!
//! Dropping a topic only hides it in the catalog. A member with an outdated catalog may still submit records to it, so
//! its content is not final yet. Three steps follow:
//!
//! 1. The command `CloseTopic` makes each range refuse all further changes to the topic.
//! 2. The backup saves the topic's final content.
//! 3. The catalog releases the topic, and the command `DropTopic` deletes it in each range.

use crate::command::RangeCommand;
use crate::queues::QueuePartition;
use crate::{BackupAccess, ConsumerOffsets, LedRange};
use cluster::catalog::{BackupCommand, Catalog, CatalogFailure, ScopeKey};
use cluster::raft::ProposeError;
use futures::future::{join_all, try_join_all};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::TopicId;
use storage::machine::Payload;

/// A range's committed offsets and queue positions in dropped topics, read after the topics have stopped accepting
/// changes. The backup saves these offsets before the topics are deleted.
#[derive(Default)]
pub struct FinalOffsets {
    /// The readers, each with only its committed offsets in the dropped topics that the backup is saving.
    pub readers: Vec<(ScopeKey, String, ConsumerOffsets)>,
    /// For each queue and partition, the offset of the first unfinished record.
    pub queue_starts: Vec<(QueuePartition, i64)>,
    /// The latest append time in each topic, in milliseconds since the epoch.
    pub last_append_ms: BTreeMap<TopicId, i64>,
}

impl LedRange {
    /// Makes this range refuse all further changes to these kept topics, so that the backup can save their final state.
    /// Safe to repeat. The caller must limit the time of the call.
    ///
    /// # Errors
    /// Any [`ProposeError`].
    pub async fn close_topics(&self, topics: &BTreeSet<TopicId>) -> Result<(), ProposeError> {
        let mut submitted = Vec::new();
        for topic in topics {
            if !self.replica.view.is_closed(*topic) {
                let command = Payload::head(RangeCommand::CloseTopic(*topic).encode());
                submitted.push(self.replica.range.submit(command).await?);
            }
        }
        try_join_all(submitted).await.map(drop)
    }

    /// The committed offsets and queue positions in `topics`, which are dropped topics that are kept for the backup.
    /// `None` if one of them has meanwhile been released, and this range has deleted its data. The caller must limit
    /// the time of the call.
    ///
    /// # Errors
    /// This range has deleted one of the topics, and the catalog can't say whether it was released.
    pub async fn final_offsets(
        &self,
        topics: &BTreeSet<TopicId>,
        catalog: &Catalog,
    ) -> Result<Option<FinalOffsets>, CatalogFailure> {
        let found = self.offsets_in(topics);
        let dropped = &self.replica.view.dropped;
        let deleted = Vec::from_iter(topics.iter().filter(|topic| dropped.lock().contains(topic)));
        if !deleted.is_empty() {
            catalog.read_barrier().await?;
        }
        // If the catalog still keeps a deleted topic, a forced recovery has lost an earlier drop. This range has stored
        // no offset in the topic since that drop, so there is none to save.
        let catalog = catalog.view();
        let are_kept = deleted.iter().all(|topic| catalog.kept_topic(**topic).is_some());
        Ok(are_kept.then_some(found))
    }

    fn offsets_in(&self, topics: &BTreeSet<TopicId>) -> FinalOffsets {
        let view = &self.replica.view;
        let mut found = FinalOffsets::default();
        let committed_offsets = view.committed_offsets.lock();
        for scope in committed_offsets.scopes() {
            for (name, reader) in committed_offsets.readers(scope) {
                if let Some(reader) = reader.only_in(topics) {
                    found.readers.push((scope, name.clone(), reader));
                }
            }
        }
        drop(committed_offsets);
        let logs = view.logs.lock().clone();
        for (id, log) in logs.iter().filter(|(id, _)| topics.contains(&id.topic)) {
            let latest = found.last_append_ms.entry(id.topic).or_default();
            *latest = log.clock().last_ms.max(*latest);
        }
        for (target, window) in view.windows.lock().iter() {
            if topics.contains(&target.partition().topic) {
                let log_start = logs.get(&target.partition()).map_or(0, |log| log.log_start().0);
                found.queue_starts.push((target, window.first_unfinished(log_start)));
            }
        }
        found
    }
}

impl ConsumerOffsets {
    /// A copy of the reader with only its account and its committed offsets in `topics`. `None` if it has no offset in
    /// these topics.
    pub fn only_in(&self, topics: &BTreeSet<TopicId>) -> Option<Self> {
        let committed_offsets = self
            .committed_offsets
            .iter()
            .filter(|(id, _)| topics.contains(&id.topic));
        let reader = Self {
            committed_offsets: committed_offsets
                .map(|(id, committed)| (*id, committed.clone()))
                .collect(),
            account: self.account,
            ..Self::default()
        };
        (!reader.is_empty()).then_some(reader)
    }
}

impl BackupAccess {
    /// Permanently deletes kept topics: dropped topics that stayed on disk for the backup. If a range can't be reached
    /// now, its leader deletes the topics' data later.
    ///
    /// # Errors
    /// The catalog refused the command, or the proposal failed.
    pub async fn release(&self, topics: BTreeSet<TopicId>) -> Result<(), CatalogFailure> {
        let catalog = self.ranges.catalog.view();
        let mut drops = Vec::new();
        for kept in topics.iter().filter_map(|id| catalog.kept_topic(*id)) {
            for range in kept.ranges() {
                drops.push(self.ranges.drop_in_range(range, kept.topic.id));
            }
        }
        self.ranges
            .catalog
            .propose(BackupCommand::Release(topics).into())
            .await?;
        join_all(drops).await;
        Ok(())
    }
}
