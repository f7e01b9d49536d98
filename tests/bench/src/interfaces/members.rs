//! Three members, and 32 producers that each have one record of 200 B in flight, on 12 partitions.

use super::Row;
use super::input::Size;
use super::side::{KAFKA_PORT, Side};
use super::topic::Topic;
use super::trial::{Trial, waiting_producers};
use crate::apache::{kafka_home, start_kafka};
use crate::peer::Brokers;
use anyhow::Result;
use std::rc::Rc;

pub(super) const ROWS: &[Row] = &[
    Row {
        sizes: &[Size::Small],
        ..Row::new("over-one-node", "record", "our single node", |side| {
            open(&side, |side| side.node(&[]))
        })
    },
    Row {
        sizes: &[Size::Small],
        ..Row::new("over-three-kafkas", "record", "Kafka without sync", |side| {
            open(&side, kafka)
        })
    },
];

fn kafka(side: &Side) -> Result<Rc<Brokers>> {
    let home = kafka_home(&std::env::current_dir()?)?;
    side.shared.kafka(|dir| start_kafka(&home, dir, 3, KAFKA_PORT, ""))
}

fn open(side: &Side, peer: fn(&Side) -> Result<Rc<Brokers>>) -> Result<Trial> {
    let brokers = if side.is_peer {
        peer(side)?
    } else {
        Rc::new(side.store(3, &[])?)
    };
    Ok(waiting_producers(
        Topic::new(brokers, 12)?,
        32,
        200,
        side.input.count(24_000, 0),
    ))
}
