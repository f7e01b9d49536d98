//! Hands the records of dead letters to the handler. A record that fails stays a dead letter, so nothing is written.

use crate::config::{Batch, Order, Retry};
use crate::deliver::{Gate, Payload, PayloadBuilder, Verdict};
use crate::engine::{Traced, Work};
use crate::event::{self, Event};
use crate::record::Record;
use crate::scheduler::OrderingKey;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use tessaridb_registry::DecodeError;
use tokio_util::sync::CancellationToken;

/// How often a delivery is tried while the handler is busy or unavailable.
const MAX_ATTEMPTS: u8 = 5;

/// A partition of the dead-letter topic, and the offsets there that are finished together with one dead letter.
pub(super) type Location = (i32, Range<i64>);

/// What has happened to a dead letter, or to the redrive.
pub(super) enum Report {
    Accepted(Location),
    /// The record with this id has failed again, for this reason.
    Failed(String, String),
    /// The handler or the registry is unavailable, so further deliveries are pointless.
    Unavailable(String),
}

pub(super) struct Deliveries {
    pub work: Work,
    pub order: Order,
    pub concurrency: usize,
    pub batch: Batch,
    pub retry: Retry,
    /// Once this is cancelled, no further delivery begins.
    pub stop: CancellationToken,
}

impl Deliveries {
    /// Delivers the records in the order that `source.order` demands. Batches of a partition go one at a time.
    pub async fn deliver(self: Arc<Self>, records: Vec<(Location, Record)>, reports: Sender<Report>) {
        let order = if self.batch.records > 1 {
            Order::Partition
        } else {
            self.order
        };
        let mut queues: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (location, record) in records {
            let key = OrderingKey::of(order, record.offset, record.key.as_deref().map(crc_fast::crc32_iscsi));
            let queue = (record.topic.clone(), record.partition, key);
            queues.entry(queue).or_default().push((location, record));
        }
        let queues = Vec::from_iter(queues.into_values());
        let deliveries = stream::iter(queues).for_each_concurrent(self.concurrency, |mut queue| async {
            queue.sort_by_key(|(_, record)| record.offset);
            if let Err(reason) = self.deliver_queue(queue, &reports).await {
                self.stop.cancel();
                let _ = reports.send(Report::Unavailable(reason));
            }
        });
        deliveries.await;
    }

    /// Delivers records one after another, or in batches. A batch that fails is halved.
    async fn deliver_queue(&self, queue: Vec<(Location, Record)>, reports: &Sender<Report>) -> Result<(), String> {
        let report = |report| drop(reports.send(report));
        let mut events = Vec::new();
        for (location, record) in queue {
            match self.stop.run_until_cancelled(self.event(&record)).await.transpose()? {
                Some(Ok(event)) => events.push((location, event)),
                Some(Err(reason)) => report(Report::Failed(event::id(&record), reason)),
                None => return Ok(()),
            }
        }
        let mut pending = vec![&events[..]];
        while let Some(events) = pending.pop().filter(|_| !self.stop.is_cancelled()) {
            let mut payload = PayloadBuilder::new(self.work.max_batch_bytes);
            let candidates = events.iter().take(self.batch.records);
            let (sent, rest) = events.split_at(candidates.take_while(|(_, event)| payload.push(event.clone())).count());
            let Some(payload) = payload.finish() else { continue };
            pending.push(rest);
            let verdict = self.send(&payload).await;
            match (&verdict, verdict.failure()) {
                (_, None) => sent.iter().for_each(|(at, _)| report(Report::Accepted(at.clone()))),
                (Verdict::Unavailable(failure), _) => {
                    return Err(format!("the run is unavailable: {}", failure.reason));
                }
                (_, Some(failure)) if sent.len() == 1 => report(Report::Failed(payload.id, failure.reason.clone())),
                _ => pending.extend(sent.chunks(sent.len().div_ceil(2)).rev()),
            }
        }
        Ok(())
    }

    /// Decodes a record. The outer error is the registry's fault, and the inner one the record's.
    async fn event(&self, record: &Record) -> Result<Result<Event, String>, String> {
        loop {
            match self.work.event(record, &mut Traced::default()).await {
                Ok(event) => return Ok(Ok(event)),
                Err(DecodeError::Record(reason)) => return Ok(Err(reason)),
                Err(DecodeError::Missing(schema)) => {
                    (Box::pin(self.work.decoder.fetch(&schema)).await).map_err(|e| e.to_string())?;
                }
            }
        }
    }

    async fn send(&self, payload: &Payload) -> Verdict {
        let mut attempt = 1;
        loop {
            let verdict = self.work.run.deliver(payload, attempt.into(), &Gate::default()).await;
            let (Verdict::Busy(failure) | Verdict::Unavailable(failure)) = &verdict else {
                return verdict;
            };
            let pause = self
                .retry
                .pause(attempt - 1)
                .max(failure.retry_after.unwrap_or_default());
            if attempt == MAX_ATTEMPTS || self.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return verdict;
            }
            attempt += 1;
        }
    }
}
