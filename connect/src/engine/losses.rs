//! Detects records that retention or DeleteRecords removed before they were read.
//!
//! A gap in the offsets proves no loss, because compaction and transaction markers leave gaps too. Only a fetch below
//! the log start offset does. librdkafka then continues at the log start offset, and says so only in its log.

use super::group::ConnectorConsumer;
use super::partition::Partition;
use crate::observe::Observer;
use rdkafka::consumer::Consumer;
use std::ops::Range;

/// librdkafka's report that it could not continue to read a partition at `offset`.
#[derive(Debug)]
pub(super) struct OffsetReset {
    pub topic: String,
    pub number: i32,
    pub offset: i64,
}

impl OffsetReset {
    /// Parses a log message such as `orders [3]: offset reset (at offset 100 (leader epoch 0), broker 1) to ..`.
    pub fn parse(message: &str) -> Option<Self> {
        let (partition, rest) = message.split_once("]: offset reset (at offset ")?;
        let (topic, number) = partition.rsplit_once(" [")?;
        Some(Self {
            topic: topic.rsplit(' ').next()?.to_owned(),
            number: number.parse().ok()?,
            offset: rest.split(' ').next()?.parse().ok()?,
        })
    }
}

/// What is known about the start of one partition's log.
#[derive(Debug, Default)]
pub(super) struct LogStart {
    /// Whether offset 0 only stands for the oldest record, whose offset is not known yet.
    is_pending: bool,
    /// The log start offset after the last reset. No later fetch returns a record below it.
    pub resumed_at: i64,
    /// The offset of a reset that is not evaluated yet.
    reset_at: Option<i64>,
}

impl LogStart {
    /// The state of a partition that is read from its oldest record, wherever that is.
    pub fn pending() -> Self {
        Self {
            is_pending: true,
            ..Self::default()
        }
    }

    /// Whether offset 0 is a real position. If it only stands for the oldest record, it must not be committed, because
    /// the next owner would take the offsets before that record for lost.
    pub fn is_zero(&self) -> bool {
        !self.is_pending && self.resumed_at == 0
    }

    pub fn on_reset(&mut self, offset: i64) {
        self.reset_at.get_or_insert(offset);
    }

    /// Takes the log start offset of the last fetch response, and returns the offsets that are lost.
    fn update(&mut self, start: i64) -> Option<Range<i64>> {
        self.is_pending &= start > 0;
        let from = self.reset_at.take()?.max(self.resumed_at);
        let was_pending = std::mem::take(&mut self.is_pending);
        self.resumed_at = start;
        (from < start && !(was_pending && from == 0)).then_some(from..start)
    }
}

/// Reports the records that `partition` has lost since the last call. Does not block.
pub(super) fn report(partition: &mut Partition, consumer: &ConnectorConsumer, observer: &Observer) {
    let topic = &partition.topic;
    let number = partition.number;
    let log_start = &mut partition.log_start;
    if (log_start.is_pending || log_start.reset_at.is_some())
        && let Some(start) = librdkafka::log_start_offset(consumer.client(), topic, number)
        && let Some(lost) = log_start.update(start)
    {
        let count = lost.end.abs_diff(lost.start);
        observer.metrics.lost_records.inc_by(count);
        tracing::warn!(
            "{topic} {number}: up to {count} records are lost: retention or DeleteRecords removed the offsets {} to {} \
             before they were read",
            lost.start,
            lost.end - 1
        );
    }
}
