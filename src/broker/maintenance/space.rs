//! Frees space on a full disk at once.
//!
//! Normally, a deletion reaches a replica through the Raft log, and the files are removed after the next checkpoint.
//! But a follower with a full disk can't append to its Raft log, so it never gets to the deletions that would free
//! space. It therefore deletes data on its own if the deletion is certain: the topics that its catalog lists as
//! dropped, and the records below its leaders' log starts.
//!
//! It also stops keeping deleted records and dropped topics for the backup, even if they are not saved yet.

use crate::{BackupAccess, OffsetQuery, PartitionQuery, Queries, Ranges};
use cluster::catalog::Catalog;
use partition_log::{Logs, Offset};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::next_tick;
use tokio::time::{timeout, timeout_at};

/// The longest pause between two checks of the disk.
const INTERVAL: Duration = Duration::from_secs(2);

/// The maximum number of partitions whose offsets are requested from their leaders at a time.
const MAX_QUERIES: usize = 1000;

/// Watches the disk of this member.
pub(crate) struct SpaceWatch {
    pub catalog: Catalog,
    pub ranges: Arc<Ranges>,
    pub logs: Arc<Logs>,
    pub queries: Queries,
}

impl SpaceWatch {
    /// Watches the disk's free space until the future is dropped. Also tells `Logs` which topics are compacted, so that
    /// it reserves space for their compaction.
    pub async fn run(self, interval: Duration) {
        let mut changed = self.catalog.changed();
        let mut known = Arc::default();
        loop {
            let view = self.catalog.view();
            if !view.has_topics_of(&known) {
                let migrated = view.migrated_topics().map(|(topic, _)| topic);
                let compacted = view
                    .topics()
                    .chain(migrated)
                    .filter(|topic| topic.cleanup.policy.compacts());
                self.logs.set_compacted(compacted.map(|topic| topic.id).collect());
                known = view;
            }
            if self.ranges.is_disk_full() {
                self.release_kept().await;
                self.delete_ahead().await;
            }
            if let Ok(Err(_)) = timeout_at(next_tick(interval.min(INTERVAL)), changed.changed()).await {
                return;
            }
        }
    }

    /// Deletes the kept topics that take space on this full disk, although the backup has not saved them yet. If that
    /// fails, the next check tries again.
    async fn release_kept(&self) {
        let catalog = self.catalog.view();
        let mut topics = BTreeSet::new();
        for log in self.logs.all() {
            if log.size() > 0
                && let Some(kept) = catalog.kept_topic(log.id().topic)
                && topics.insert(kept.topic.id)
            {
                let topic = kept.topic.full_name();
                tracing::warn!(
                    topic,
                    "the disk is full: deleting a dropped topic before the backup has saved it"
                );
            }
        }
        if !topics.is_empty() {
            let backup = BackupAccess {
                ranges: self.ranges.clone(),
            };
            let _ = timeout(INTERVAL, backup.release(topics)).await;
        }
    }

    async fn delete_ahead(&self) {
        let catalog = self.catalog.view();
        let mut followed = Vec::new();
        for log in self.logs.all().into_iter().filter(|log| log.size() > 0) {
            log.delete_held();
            let id = log.id();
            match catalog.topic_by_id(id.topic) {
                Some(topic) => followed.push((log, PartitionQuery::new(topic, id.index, OffsetQuery::Unconfirmed))),
                None if catalog.is_deleted(id.topic) => log.trim(Offset::MAX),
                None => {}
            }
        }
        for partitions in followed.chunks(MAX_QUERIES) {
            let responses = self
                .queries
                .query_offsets(partitions.iter().map(|(_, query)| query.clone()).collect())
                .await;
            for ((log, _), response) in partitions.iter().zip(responses) {
                // Delete up to the leader's log start. If the leader did not respond, try again at the next disk check.
                if let Ok(response) = response {
                    log.trim(response.offsets.log_start);
                }
            }
        }
    }
}
