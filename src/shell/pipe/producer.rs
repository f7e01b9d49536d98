//! Turns lines into the requests of an idempotent producer (KIP-98), which may be repeated after an unknown outcome.
//!
//! A partition recognises a repeated batch by its sequence numbers. So the client, and not the node, chooses the
//! partitions and cuts the batches.

use super::input::LineBatch;
use bytes::Bytes;
use ql::ast::Produce;
use ql::exec::partition_of;
use record::{CopiedBatch, CopiedRecord, Offset};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use uuid::Uuid;

/// What a producer must know about its topic. Each of its statements returns this.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) struct TopicLayout {
    pub(super) id: Uuid,
    partitions: u32,
    /// The size limit of a batch.
    max_bytes: usize,
}

/// The result of `PRODUCE INTO .. NEW PRODUCER`, and the state of that producer.
#[derive(Deserialize)]
pub(super) struct Producer {
    #[serde(rename = "producer")]
    id: i64,
    /// Ids can be guessed. If another writer has used this id, its batches must not pass for those of this producer,
    /// which would then be acknowledged without being stored. So the epoch is random.
    #[serde(skip, default = "random_epoch")]
    epoch: i16,
    #[serde(flatten)]
    pub(super) topic: TopicLayout,
    /// The sequence number of the next record of each partition.
    #[serde(skip)]
    sequences: BTreeMap<u32, i32>,
    /// The number of acknowledged requests with records.
    #[serde(skip)]
    requests: u64,
}

fn random_epoch() -> i16 {
    rand::random_range(1..=i16::MAX)
}

/// The batches of one statement. They hold consecutive lines.
#[derive(Default)]
pub(super) struct ProduceRequest {
    /// Each batch with its partition.
    pub(super) batches: Vec<(u32, Bytes)>,
    /// The number of lines, including those that are skipped.
    pub(super) count: usize,
    /// The line of each record, in the order of the batches.
    pub(super) lines: Vec<usize>,
    /// The sequence number that follows the request in each of its partitions.
    sequences: BTreeMap<u32, i32>,
}

/// A batch that is being filled, with the line of each record.
type OpenBatch = (CopiedBatch, Vec<usize>);

impl Producer {
    /// A request with as many of the first `lines` of `input` as fit. That is at least one.
    pub(super) fn request(&self, input: &[LineBatch], lines: Range<usize>) -> ProduceRequest {
        let (all, end) = self.partitioned(input, lines.clone());
        let mut request = ProduceRequest {
            count: end - lines.start,
            ..ProduceRequest::default()
        };
        for (partition, batches) in all {
            let mut sequence = self.sequences.get(&partition).copied().unwrap_or(0);
            for (mut batch, lines) in batches {
                batch.set_producer(self.id, self.epoch, sequence);
                // Sequence numbers wrap from `i32::MAX` to 0.
                sequence = sequence.wrapping_add(lines.len() as i32) & i32::MAX;
                request.batches.push((partition, batch.build()));
                request.lines.extend(lines);
            }
            request.sequences.insert(partition, sequence);
        }
        request
    }

    /// Call this once `request` is acknowledged.
    pub(super) fn advance(&mut self, request: &ProduceRequest) {
        self.sequences.extend(&request.sequences);
        self.requests += u64::from(!request.lines.is_empty());
    }

    /// The batches of each partition, and the first line that does not fit.
    fn partitioned(&self, input: &[LineBatch], lines: Range<usize>) -> (BTreeMap<u32, Vec<OpenBatch>>, usize) {
        let partitions = self.topic.partitions.max(1);
        let max_bytes = self.topic.max_bytes.min(Produce::MAX_SHARED_BATCH_BYTES);
        // The records without a key stay together, and each request has them in the next partition.
        let keyless = ((self.id.unsigned_abs() + self.requests) % u64::from(partitions)) as u32;
        let mut all = BTreeMap::<u32, Vec<OpenBatch>>::new();
        let mut count = 0;
        let end = LineBatch::visit(input, lines, |line, partition, mut record: CopiedRecord<'_>| {
            let by_key = || record.key.map(|key| partition_of(key, partitions));
            let partition = partition.or_else(by_key).unwrap_or(keyless);
            if let Some((batch, lines)) = all.get_mut(&partition).and_then(|batches| batches.last_mut()) {
                record.offset = Offset(lines.len() as i64);
                if batch.has_space(&record, max_bytes) && batch.try_push(&record) {
                    lines.push(line);
                    return ControlFlow::Continue(());
                }
            }
            let in_partition = all.get(&partition).map_or(0, Vec::len);
            if in_partition == Produce::MAX_BATCHES_PER_PARTITION || count == ql::parts::MAX_PARTS {
                return ControlFlow::Break(());
            }
            record.offset = Offset(0);
            let batch = (CopiedBatch::new(&record), vec![line]);
            all.entry(partition).or_default().push(batch);
            count += 1;
            ControlFlow::Continue(())
        });
        (all, end)
    }
}
