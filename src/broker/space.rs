//! Frees space on a full disk at once.
//!
//! Deletions reach a copy through its range's log, and its files go after the next checkpoint. But a follower with a
//! full disk takes no records, so it never gets to the deletions behind them. It therefore deletes what is known to be
//! deleted for good: the topics that its catalog lists as dropped, and the records below its leaders' log starts.

use super::{Broker, OffsetQuery, PartitionQuery};
use partition_log::Offset;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Longest pause between two looks at the disk.
const INTERVAL: Duration = Duration::from_secs(2);

/// Most partitions in one query.
const QUERIES: usize = 1000;

/// Runs until it is dropped. Also tells the logs which topics are compacted, which keeps room for their compaction.
pub(super) async fn run(broker: Weak<Broker>) {
    let Some((catalog, interval)) = broker
        .upgrade()
        .map(|b| (b.catalog.clone(), b.config.retention_interval))
    else {
        return;
    };
    let (mut changed, mut known) = (catalog.changed(), Arc::default());
    while let Some(broker) = broker.upgrade() {
        let view = catalog.view();
        if !view.has_topics_of(&known) {
            let compacted = view.topics().filter(|topic| topic.cleanup.policy.compacts());
            broker.logs.set_compacted(compacted.map(|topic| topic.id).collect());
            known = view;
        }
        if broker.is_disk_full() {
            broker.delete_ahead().await;
        }
        drop(broker);
        if let Ok(Err(_)) = tokio::time::timeout(interval.min(INTERVAL), changed.changed()).await {
            return;
        }
    }
}

impl Broker {
    pub(super) fn is_disk_full(&self) -> bool {
        self.ranges
            .all()
            .values()
            .next()
            .is_some_and(|held| held.range.space().full)
    }

    async fn delete_ahead(self: &Arc<Self>) {
        let (catalog, mut followed) = (self.catalog.view(), Vec::new());
        for log in self.logs.all().into_iter().filter(|log| log.size() > 0) {
            let id = log.id();
            match catalog.topic_by_id(id.topic) {
                Some(topic) => {
                    let (topic, index, query) = (topic.clone(), id.index, OffsetQuery::Marks);
                    followed.push((log, PartitionQuery { topic, index, query }));
                }
                None if catalog.was_dropped(id.topic) => log.trim(Offset::MAX),
                None => {}
            }
        }
        for partitions in followed.chunks(QUERIES) {
            let answers = self
                .query_offsets(partitions.iter().map(|(_, query)| query.clone()).collect())
                .await;
            for ((log, _), answer) in partitions.iter().zip(answers) {
                // A partition without a leader waits for the next look.
                if let Ok(answer) = answer {
                    log.trim(answer.marks.log_start);
                }
            }
        }
    }
}
