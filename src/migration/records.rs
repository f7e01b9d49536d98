//! Reads the records of topics that are migrating or fully migrated.

use crate::read::unreadable;
use crate::{MigrationService, Result, blocking, ended, unavailable};
use broker::{BatchQuery, BatchRun, OffsetQuery, PartitionQuery};
use bytes::Bytes;
use cluster::catalog::CatalogState;
use migration_api::{Bounds, MigrationError, ReadPart, ReadPosition, encode};
use record::{BatchLimits, Offset, RecordReader, filter_batch};
use storage::ids::TopicId;
use tokio::time::Instant;

/// A response takes no further partition once its batches have this size.
const RESPONSE_BYTES: usize = 8 << 20;
/// How much is read from a partition if it is the only one.
const SINGLE_READ_BYTES: usize = 1 << 20;
/// How much is read from each of several partitions. This is the size of the migrator's batches.
const SHARED_READ_BYTES: usize = 128 << 10;
/// How many partitions are read at a time.
const PARTITIONS_AT_ONCE: usize = 128;

/// The content of a response.
#[derive(Default)]
struct ReadResults {
    /// The offsets of each partition, and the size of its batches.
    parts: Vec<(Bounds, usize)>,
    batches: Vec<u8>,
}

impl MigrationService {
    pub(crate) async fn read_one(&self, state: &CatalogState, part: ReadPart) -> Result<Vec<u8>> {
        let mut results = ReadResults::default();
        self.read_parts(state, &[part], &mut results).await?;
        let (bounds, _) = results.parts[0];
        Ok([encode(&bounds), results.batches].concat())
    }

    pub(crate) async fn read_many(&self, state: &CatalogState, parts: &[ReadPart]) -> Result<Vec<u8>> {
        // On a slow disk, a partial response makes progress where a timeout would make none.
        let deadline = Instant::now() + self.broker.timing().request() / 3;
        let mut results = ReadResults::default();
        for parts in parts.chunks(PARTITIONS_AT_ONCE) {
            self.read_parts(state, parts, &mut results).await?;
            if results.batches.len() >= RESPONSE_BYTES || Instant::now() >= deadline {
                break;
            }
        }
        Ok([encode(&results.parts), results.batches].concat())
    }

    /// Adds the parts to `results` in order, until the response is full.
    async fn read_parts(&self, state: &CatalogState, parts: &[ReadPart], results: &mut ReadResults) -> Result<()> {
        let partitions = parts
            .iter()
            .map(|part| offsets_query(state, part))
            .collect::<Result<Vec<_>>>()?;
        // Ask the leader for the log end, because the read may use this member's replica, which may lag.
        let offsets = self.query_offsets(&partitions).await?;
        let max_bytes = if parts.len() == 1 {
            SINGLE_READ_BYTES
        } else {
            SHARED_READ_BYTES
        };
        let mut queries = Vec::new();
        for ((part, partition), offsets) in parts.iter().zip(partitions).zip(&offsets) {
            queries.push(BatchQuery {
                topic: partition.topic,
                index: partition.index,
                offset: Offset(match part.position {
                    ReadPosition::First => offsets.start,
                    ReadPosition::Last => offsets.end,
                    ReadPosition::From(offset) => offset,
                }),
                max_bytes,
                backwards: part.position == ReadPosition::Last,
            });
        }
        let runs = self.read_runs(&queries).await?;
        for (index, (mut run, offsets)) in runs.into_iter().zip(offsets).enumerate() {
            // The queries share their budget. If large batches have used it up, the later queries get nothing.
            if run.batches.is_empty() && !offsets.is_empty() {
                run = self.read_runs(&queries[index..=index]).await?.remove(0);
            }
            let start = offsets.start.max(run.offsets.log_start.0);
            let batches = match parts[index].position {
                ReadPosition::From(_) => run.batches.into_iter().map(|batch| batch.bytes).collect(),
                end => Vec::from_iter(blocking(move || single_record(run, Offset(start), end)).await?),
            };
            let bounds = Bounds {
                start,
                end: offsets.end,
            };
            results.parts.push((bounds, batches.iter().map(Bytes::len).sum()));
            for batch in batches {
                results.batches.extend_from_slice(&batch);
            }
            if results.batches.len() >= RESPONSE_BYTES {
                break;
            }
        }
        Ok(())
    }

    async fn read_runs(&self, queries: &[BatchQuery]) -> Result<Vec<BatchRun>> {
        let runs = self.broker.queries.read_batch_runs(queries.to_vec()).await;
        queries
            .iter()
            .zip(runs)
            .map(|(query, run)| run.map_err(|error| unreadable(&query.topic, query.index, &error)))
            .collect()
    }
}

fn offsets_query(state: &CatalogState, part: &ReadPart) -> Result<PartitionQuery> {
    let topic = state.topic_by_id(TopicId(part.topic));
    let topic = topic.filter(|topic| topic.migrated_from.is_some()).ok_or_else(ended)?;
    let index = part.partition;
    if index as usize >= topic.partitions.len() {
        return Err(MigrationError::Invalid(format!(
            "{} has no partition {index}",
            topic.name
        )));
    }
    Ok(PartitionQuery::new(topic, index, OffsetQuery::Offsets))
}

/// A batch that contains only the first or the last record of `run`. Records before `start` don't count.
fn single_record(mut run: BatchRun, start: Offset, position: ReadPosition) -> Result<Option<Bytes>> {
    if position == ReadPosition::Last {
        run.batches.reverse();
    }
    for batch in run.batches {
        let limit = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
        let mut reader = RecordReader::new(&batch.bytes, limit).map_err(unavailable)?;
        let mut wanted = None;
        while let Some(record) = reader.next().map_err(unavailable)? {
            if record.offset >= start && (wanted.is_none() || position == ReadPosition::Last) {
                wanted = Some(record.offset);
            }
        }
        if let Some(wanted) = wanted {
            let horizon_ms = reader.header().base_timestamp;
            return filter_batch(&batch.bytes, horizon_ms, |record| record.offset == wanted).map_err(unavailable);
        }
    }
    Ok(None)
}
