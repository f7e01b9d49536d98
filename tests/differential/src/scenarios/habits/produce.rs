//! How clients build batches, and ask for producer ids.

use super::{call_as, topic};
use crate::batch::{Batch, Codec};
use crate::normal::Projection;
use crate::scenarios::requests::*;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::ProducerId;

/// The step's name, the version of Produce, and how the client's batch differs from the Java client's.
type Habit = (&'static str, i16, fn(&mut Batch));

const HABITS: &[Habit] = &[
    ("brod: the first record is not the oldest", 7, |batch| {
        batch.records[1].timestamp_delta = -500;
    }),
    ("brod: null for an empty key or value, in raw snappy", 7, |batch| {
        batch.records[0].key = None;
        batch.records[1].value = None;
        batch.codec = Codec::SnappyRaw;
    }),
    ("kafka_ex: no timestamps", 3, |batch| same_time(batch, -1)),
    ("kafka_ex: only the first record has no timestamp", 3, |batch| {
        let time = batch.base_timestamp;
        same_time(batch, -1);
        batch.records[1].timestamp_delta = time + 1;
        batch.records[2].timestamp_delta = time + 1;
    }),
    ("older kayrock: every offset delta is 0", 3, unnumbered),
    ("older kayrock: every offset delta is 0, in gzip", 3, |batch| {
        unnumbered(batch);
        batch.codec = Codec::Gzip;
    }),
    ("ruby-kafka: an epoch and a sequence without a producer", 3, |batch| {
        batch.leader_epoch = 0;
        batch.producer_epoch = 0;
        batch.base_sequence = 12;
    }),
    ("older ruby-kafka: timestamp deltas in seconds", 3, deltas_in_seconds),
    ("older ruby-kafka: timestamp deltas in seconds, in gzip", 3, |batch| {
        deltas_in_seconds(batch);
        batch.codec = Codec::Gzip;
    }),
    ("phpkafka: the first timestamp as the largest", 8, |batch| {
        batch.max_timestamp = Some(batch.base_timestamp);
        batch.base_sequence = 0;
    }),
    ("kafka-sharp: an lz4 block that is not compressed", 3, |batch| {
        let plain = batch.plain();
        let descriptor = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
        let block_size = (plain.len() as u32 | 1 << 31).to_le_bytes();
        batch.payload = Some([&descriptor[..], &block_size, &plain, &[0; 4]].concat());
        batch.codec = Codec::Lz4;
    }),
    ("hs-kafka: every timestamp is 0", 7, |batch| {
        same_time(batch, 0);
        batch.leader_epoch = 0;
    }),
    ("samsa: zstd in a version that lacks it", 3, |batch| {
        batch.codec = Codec::Zstd
    }),
    ("platformatic: epochs and sequence 0 without a producer", 11, |batch| {
        batch.leader_epoch = 0;
        batch.producer_epoch = 0;
        batch.base_sequence = 0;
    }),
];

fn same_time(batch: &mut Batch, timestamp: i64) {
    batch.base_timestamp = timestamp;
    batch.records.iter_mut().for_each(|record| record.timestamp_delta = 0);
}

fn unnumbered(batch: &mut Batch) {
    batch
        .records
        .iter_mut()
        .for_each(|record| record.offset_delta = Some(0));
}

/// The header's largest timestamp is right, so it is later than that of any record.
fn deltas_in_seconds(batch: &mut Batch) {
    batch.max_timestamp = Some(batch.base_timestamp + 2000);
}

/// Sends each batch twice to a partition of its own: a batch without a producer id is never a duplicate. Then reads the
/// partition, and searches it by time.
pub(super) fn batches(s: &mut Session) -> Result<()> {
    let topic = topic(s, "t", HABITS.len() as i32)?;
    s.look(Projection {
        decoded: true,
        ..Projection::default()
    });
    for (partition, (habit, version, change)) in (0..).zip(HABITS) {
        let batch = Batch::of(s.time(), &["a", "b", "c"]).with(change);
        let request = produce(&topic, partition, batch.encode()?);
        s.call(*habit, *version, &request)?;
        s.call(format!("{habit}: again"), *version, &request)?;
        s.call(format!("{habit}: read"), 11, &fetch(&topic, partition, 0))?;
        for (what, time) in [("0", 0), ("T+1", s.time() + 1), ("T+9", s.time() + 9)] {
            let search = list_offsets(&topic.name, &[(partition, time)]);
            s.call(format!("{habit}: search for {what}"), 5, &search)?;
        }
    }
    Ok(())
}

/// The fields of Produce and InitProducerId around the batch.
pub(super) fn producers(s: &mut Session) -> Result<()> {
    let topic = topic(s, "t", 1)?;
    let batch = Batch::of(s.time(), &["a"]);
    let plain = produce(&topic, 0, batch.encode()?);
    let empty_id = plain.clone().with_transactional_id(Some(text("").into()));
    s.call("brod, wolff: an empty transactional id", 7, &empty_id)?;
    call_as(s, None, "phpkafka: a null client id", 8, &plain)?;

    let zeros = init_producer().with_producer_id(ProducerId(0)).with_producer_epoch(0);
    let no_timeout = init_producer().with_transaction_timeout_ms(0);
    // Kafka refuses the first request while it fetches a block of ids.
    s.until("producer ids are issued", |s| {
        Ok(s.quiet(4, &init_producer())?.error_code == 0)
    })?;
    for (habit, request) in [
        ("platformatic: a new producer claims id 0 and epoch 0", zeros),
        ("kafka-ts: a transaction timeout of 0", no_timeout),
    ] {
        let issued = s.call(habit, 4, &request)?;
        let first = batch
            .clone()
            .from_producer(issued.producer_id.0, issued.producer_epoch, 0);
        s.call(format!("{habit}: produce"), 11, &produce(&topic, 0, first.encode()?))?;
    }
    s.call("read", 11, &fetch(&topic, 0, 0))?;
    Ok(())
}
