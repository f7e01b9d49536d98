//! Reads the offsets of topics that are migrating or fully migrated.

use crate::review::Destination;
use crate::{MigrationService, Result, unavailable};
use broker::{AccessError, OffsetQuery, PartitionQuery};
use cluster::catalog::{CatalogState, Cleanup, Topic};
use migration_api::{Bounds, MigratedTopic, MigrationError, MigrationScope};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum number of partitions in one query for offsets.
const MAX_QUERIES: usize = 1000;
const RETRY_DELAY: Duration = Duration::from_millis(50);

fn bounds(offsets: &Range<i64>) -> Bounds {
    Bounds {
        start: offsets.start,
        end: offsets.end,
    }
}

fn tombstone_ms(cleanup: &Cleanup) -> Option<u64> {
    let retention_ms = cleanup.tombstone_ms.unwrap_or(Cleanup::TOMBSTONE_MS);
    cleanup.policy.compacts().then_some(retention_ms)
}

pub(crate) fn unreadable(topic: &Topic, index: u32, error: &AccessError) -> MigrationError {
    unavailable(format!(
        "partition {index} of {} can't be read: {error}; INFO FOR HEALTH says why",
        topic.full_name()
    ))
}

impl MigrationService {
    pub(crate) async fn status(&self, state: &CatalogState, scope: &MigrationScope) -> Result<Vec<MigratedTopic>> {
        let database = Destination::new(scope, &self.kafka.names)?.id(state);
        let (topics, sources): (Vec<_>, Vec<_>) = state
            .migrated_topics()
            .filter(|(topic, source)| Some(topic.database) == database && source.cluster == scope.cluster)
            .map(|(topic, source)| (topic.clone(), source))
            .unzip();
        let stored = self.stored_offsets(&topics).await?;
        let migrated = topics
            .iter()
            .zip(sources)
            .zip(stored)
            .map(|((topic, source), stored)| MigratedTopic {
                id: topic.id.0,
                name: topic.name.clone(),
                uuid: source.uuid,
                is_finished: !topic.is_restoring,
                round_ms: source.round_ms,
                tombstone_ms: tombstone_ms(&topic.cleanup),
                declared: source.offsets.iter().map(bounds).collect(),
                stored: stored.iter().take(source.offsets.len()).map(bounds).collect(),
            });
        Ok(migrated.collect())
    }

    /// The offsets from log start to log end of each partition of each topic, confirmed by the partition's leader.
    pub(crate) async fn stored_offsets(&self, topics: &[Arc<Topic>]) -> Result<Vec<Vec<Range<i64>>>> {
        let mut queries = Vec::new();
        for topic in topics {
            let indexes = 0..topic.partitions.len() as u32;
            queries.extend(indexes.map(|index| PartitionQuery::new(topic, index, OffsetQuery::Offsets)));
        }
        let mut offsets = Vec::new();
        for queries in queries.chunks(MAX_QUERIES) {
            offsets.extend(self.query_offsets(queries).await?);
        }
        let mut offsets = offsets.into_iter();
        let of_topic = |topic: &Arc<Topic>| offsets.by_ref().take(topic.partitions.len()).collect();
        Ok(topics.iter().map(of_topic).collect())
    }

    pub(crate) async fn query_offsets(&self, queries: &[PartitionQuery]) -> Result<Vec<Range<i64>>> {
        // A store creates its data ranges only when it gets its first topic, so they may have no leaders yet.
        let deadline = Instant::now() + self.broker.timing().failover();
        loop {
            let responses = self.broker.queries.query_offsets(queries.to_vec()).await;
            let offsets: Result<Vec<_>> = queries
                .iter()
                .zip(responses)
                .map(|(query, response)| match response {
                    Ok(found) => Ok(found.offsets.log_start.0..found.offsets.log_end.0),
                    Err(error) => Err(unreadable(&query.topic, query.index, &error)),
                })
                .collect();
            if offsets.is_ok() || Instant::now() >= deadline {
                return offsets;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
