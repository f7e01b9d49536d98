//! The reader of a partition: reads all of it, from the beginning on, each time through another node.

use super::{Clients, Stage};
use broker::{AccessError, BatchRun};
use partition_log::Offset;
use partition_log::ReadError;
use record::{BatchHeader, RecordReader};
use std::hash::{DefaultHasher, Hasher};

/// Most bytes of one read.
const BYTES: usize = 4 << 10;

/// Reads until all is produced and read.
pub async fn run(clients: Clients, partition: u32) {
    let endpoints = clients.endpoints.clone();
    let mut position = 0;
    loop {
        let last = *clients.stage.borrow() == Stage::Produced;
        let node = endpoints.some();
        let topic = clients.topic.clone();
        let before = endpoints
            .history
            .report(|i| Ok(i.watermarks.before(partition)))
            .unwrap_or_default();
        // Some look at what they have read already.
        let from = match endpoints.any(4) {
            0 => (position - 10).max(0),
            _ => position,
        };
        let run = endpoints.ask(node, move |life| async move {
            let broker = life.node().broker.clone();
            broker
                .queries
                .read_batches(&topic, partition, Offset(from), BYTES)
                .await
        });
        match run.await {
            Ok(Ok(run)) => {
                let offsets = run.offsets;
                endpoints.history.report(|i| {
                    let (high, start) = (offsets.high_watermark, offsets.log_start);
                    i.watermarks
                        .show(partition, &before, offsets.leader_epoch, high.0, start.0)
                });
                let to = take(&clients, partition, node, &run, position);
                if to > position {
                    endpoints
                        .history
                        .note(format_args!("partition {partition} read to {to} through {node}"));
                }
                position = to;
                clients.shared.read.lock().insert(partition, position);
                if last && position >= offsets.high_watermark.0 && ends(&clients, partition, position) {
                    return;
                }
            }
            Ok(Err(AccessError::Read(ReadError::Storage {
                file,
                position: at,
                why,
            }))) if !clients.plan.damages() => {
                clients.wrong(
                    "reader",
                    format!("partition {partition} from {from}: {file} at {at}: {why}"),
                );
            }
            // Not led there; or a leader that was replaced and does not know it has not all that was read.
            Ok(Err(_)) | Err(_) => {}
        }
        endpoints.pause(100).await;
    }
}

/// Whether all that was acknowledged was read: the end may be that of a leader that was replaced and does not know it.
fn ends(clients: &Clients, partition: u32, position: i64) -> bool {
    let history = &clients.endpoints.history;
    let end = history.report(|i| Ok(i.watermarks.acknowledged(partition)));
    end.is_some_and(|end| position >= end)
}

/// Takes in what was read; how far it goes.
fn take(clients: &Clients, partition: u32, node: usize, run: &BatchRun, mut position: i64) -> i64 {
    let history = &clients.endpoints.history;
    for (_, batch) in &run.batches {
        let mut hasher = DefaultHasher::new();
        hasher.write(batch);
        let sum = hasher.finish();
        let base = match BatchHeader::parse(batch) {
            Ok(header) => {
                history.report(|i| i.offsets.stamp(partition, header.base_offset.0, header.leader_epoch));
                header.base_offset
            }
            Err(error) => {
                clients.wrong("reader", format!("partition {partition}: {error}"));
                return position;
            }
        };
        history.report(|i| i.offsets.read(partition, base.0, sum, node as u128 + 1));
        let Ok(mut records) = RecordReader::new(batch, 1 << 20) else {
            clients.wrong(
                "reader",
                format!("partition {partition}: the batch at {base} can't be read"),
            );
            return position;
        };
        loop {
            match records.next() {
                Ok(Some(record)) => {
                    if record.offset < Offset(position) {
                        continue;
                    }
                    let text = String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned();
                    let Some((producer, number)) = parse(&text) else {
                        clients.wrong(
                            "reader",
                            format!("partition {partition}: {text:?} at {}", record.offset),
                        );
                        return position;
                    };
                    let offset = record.offset;
                    if history
                        .report(|i| i.acknowledged.read(partition, offset.0, producer, number))
                        .is_none()
                    {
                        return position;
                    }
                    position = (offset + 1).0;
                }
                Ok(None) => break,
                Err(error) => {
                    clients.wrong("reader", format!("partition {partition}: {error}"));
                    return position;
                }
            }
        }
    }
    position
}

fn parse(text: &str) -> Option<(u32, u64)> {
    let (producer, number) = text.split_once(' ')?;
    Some((producer.parse().ok()?, number.parse().ok()?))
}
