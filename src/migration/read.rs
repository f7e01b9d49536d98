//! Reads the offsets and the records of topics that are migrating or fully migrated.

use crate::review::Destination;
use crate::{MigrationService, Result, blocking, ended, unavailable};
use broker::{AccessError, BatchQuery, BatchRun, OffsetQuery, PartitionQuery};
use bytes::Bytes;
use cluster::catalog::{CatalogState, Cleanup, Topic};
use futures::FutureExt;
use migration_api::{Bounds, MigratedTopic, MigrationError, MigrationScope, encode};
use record::{BatchLimits, Offset, RecordReader, filter_batch};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::TopicId;
use tokio::time::{Instant, sleep};

/// Maximum number of partitions in one query for offsets.
const MAX_QUERIES: usize = 1000;
/// The approximate limit on the total size of the batches in one response, in bytes.
const READ_BYTES: usize = 1 << 20;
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

fn unreadable(topic: &Topic, index: u32, error: &AccessError) -> MigrationError {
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

    async fn query_offsets(&self, queries: &[PartitionQuery]) -> Result<Vec<Range<i64>>> {
        // A store creates its data ranges only when it gets its first topic, so they may have no leaders yet.
        let deadline = Instant::now() + self.broker.timing().failover();
        loop {
            let responses = self.broker.queries.query_offsets(queries.to_vec()).boxed().await;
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

    pub(crate) async fn read(
        &self,
        state: &CatalogState,
        topic: u64,
        index: u32,
        from: Option<i64>,
    ) -> Result<Vec<u8>> {
        let topic = state.topic_by_id(TopicId(topic));
        let topic = topic.filter(|topic| topic.migrated_from.is_some()).ok_or_else(ended)?;
        if index as usize >= topic.partitions.len() {
            return Err(MigrationError::Invalid(format!(
                "{} has no partition {index}",
                topic.name
            )));
        }
        // Ask the leader for the log end, because the read may use this member's replica, which may lag.
        let query = [PartitionQuery::new(topic, index, OffsetQuery::Offsets)];
        let Range { start, end } = self.query_offsets(&query).await?.remove(0);
        let query = BatchQuery {
            topic: topic.clone(),
            index,
            offset: Offset(from.unwrap_or(end)),
            max_bytes: if from.is_some() { READ_BYTES } else { 1 },
            backwards: from.is_none(),
        };
        let run = self.broker.queries.read_batch_runs(vec![query]).boxed().await.remove(0);
        let run = run.map_err(|error| unreadable(topic, index, &error))?;
        let start = start.max(run.offsets.log_start.0);
        let mut body = encode(&Bounds { start, end });
        if from.is_some() {
            run.batches
                .iter()
                .for_each(|batch| body.extend_from_slice(&batch.bytes));
        } else if let Some(last) = blocking(move || last_record(&run, Offset(start))).await? {
            body.extend_from_slice(&last);
        }
        Ok(body)
    }
}

/// A batch that contains only the last record of the batches in `run`. `None` if they have no record, or if that record
/// lies before `start`.
fn last_record(run: &BatchRun, start: Offset) -> Result<Option<Bytes>> {
    for batch in run.batches.iter().rev() {
        let limit = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
        let mut reader = RecordReader::new(&batch.bytes, limit).map_err(unavailable)?;
        let mut last = None;
        while let Some(record) = reader.next().map_err(unavailable)? {
            last = Some(record.offset);
        }
        if let Some(last) = last {
            let horizon_ms = reader.header().base_timestamp;
            return filter_batch(&batch.bytes, horizon_ms, |record| record.offset >= last.max(start))
                .map_err(unavailable);
        }
    }
    Ok(None)
}
