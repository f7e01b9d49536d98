//! PRODUCE for a client that may repeat a statement after an unknown outcome.
//!
//! Such a client is an idempotent producer as in Kafka (KIP-98). It chooses the partitions, and numbers its batches.
//! They are stored uncut, so that the partitions recognise a repeated batch by its sequence numbers.

use super::{ProduceBatcher, invalid, positions, refusal_at};
use crate::ast::Produce;
use crate::error::ErrorKind;
use crate::exec::leader_retry::{retry_without_leader, with_commit_timeout};
use crate::exec::start::partitions;
use crate::exec::{Engine, OBJECT_BYTES, Outcome, too_large};
use crate::value::Value;
use broker::AppendBatch;
use bytes::Bytes;
use cluster::catalog::Topic;
use record::{BatchHeader, RecordReader};
use std::collections::BTreeMap;
use uuid::Uuid;

/// Issues a producer id.
pub(super) async fn new_producer(engine: &Engine, topic: &Topic) -> Result<Outcome, ErrorKind> {
    let broker = &engine.broker;
    let issue = || async { Ok(with_commit_timeout(broker, broker.producer_ids.issue()).await??) };
    let id = retry_without_leader(broker, issue).await?;
    Ok(with_layout(engine, topic, ("producer", id.into())))
}

/// Appends `batches` to the topic, which must have the id `topic_id`.
pub(super) async fn append(
    engine: &Engine,
    mut batcher: ProduceBatcher,
    topic_id: Uuid,
    batches: Vec<(u32, Bytes)>,
) -> Result<Outcome, ErrorKind> {
    let topic = batcher.topic.clone();
    if topic.uuid != topic_id {
        let message = format!(
            "the topic {} has another id; it was dropped and created again",
            topic.name
        );
        return Err(ErrorKind::InvalidPosition(message));
    }
    let checked = storage::threads::blocking(move || {
        let checked = batcher.check_all(batches);
        checked.map_err(|error| refusal_at(batcher.count, error))
    });
    let batches = storage::threads::finished(checked).await?;
    if let Some(id) = batches.iter().map(|batch| batch.header.producer_id).max() {
        check_issued(engine, id).await?;
    }
    let appended = engine.writer.store(&batches).await?;
    Ok(with_layout(engine, &topic, ("each", positions(&batches, &appended))))
}

/// A result with `field`, and with what the client needs for its next batches.
fn with_layout(engine: &Engine, topic: &Topic, field: (&str, Value)) -> Outcome {
    Outcome::Value(Value::object([
        field,
        ("id", Value::Uuid(topic.uuid)),
        ("max_bytes", (engine.writer.max_message_bytes(topic) as u64).into()),
        ("partitions", (topic.partitions.len() as u64).into()),
    ]))
}

/// Refuses a producer id beyond those that the catalog has allocated, as the Kafka port does.
async fn check_issued(engine: &Engine, id: i64) -> Result<(), ErrorKind> {
    let catalog = engine.broker.catalog();
    // Another member may have just issued the id.
    if id < catalog.view().next_producer_id() || id < Box::pin(catalog.confirm()).await?.next_producer_id() {
        return Ok(());
    }
    Err(invalid(format_args!("producer id {id} was never issued by this store")))
}

impl ProduceBatcher {
    fn check_all(&mut self, batches: Vec<(u32, Bytes)>) -> Result<Vec<AppendBatch>, ErrorKind> {
        self.memory.try_reserve(batches.len() * OBJECT_BYTES)?;
        let mut counts = BTreeMap::<u32, usize>::new();
        let mut checked = Vec::new();
        for (index, bytes) in batches {
            partitions(&self.topic, Some(index))?;
            let count = counts.entry(index).or_default();
            *count += 1;
            if *count > Produce::MAX_BATCHES_PER_PARTITION {
                return Err(invalid(format_args!(
                    "a partition takes at most {} batches of a producer at a time",
                    Produce::MAX_BATCHES_PER_PARTITION
                )));
            }
            self.check_uncut(&bytes)?;
            checked.push(self.append_batch(index, bytes)?);
        }
        Ok(checked)
    }

    fn check_uncut(&mut self, batch: &[u8]) -> Result<(), ErrorKind> {
        let header = BatchHeader::parse(batch).map_err(invalid)?;
        if header.attributes != 0 || header.producer_id < 0 {
            return Err(invalid(
                "its batch must have a producer id, and no compression or other attribute",
            ));
        }
        let limit = self.writer.max_message_bytes(&self.topic);
        if batch.len() > limit {
            return Err(too_large(&self.topic, limit));
        }
        let valid = self.validate(batch)?;
        // Lookups by time rely on the header.
        if valid.len != batch.len() || valid.max_timestamp != header.max_timestamp {
            return Err(invalid("its batch has a wrong length or maximum timestamp"));
        }
        let mut records = RecordReader::new(batch, 0).map_err(invalid)?;
        while let Some(record) = records.next().map_err(invalid)? {
            self.check(record.key, record.timestamp)?;
            self.count += 1;
        }
        Ok(())
    }
}
