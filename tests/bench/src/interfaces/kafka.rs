//! The features of the Kafka port, beside one Apache Kafka that syncs each batch. That setting also covers its topics
//! of committed offsets and of share groups.

mod compaction;
mod groups;
mod tls;

use super::Row;
use super::side::{KAFKA_PORT, Side};
use super::topic::{TIME_STEP, Topic};
use super::trial::{Clients, Trial, check_count, load};
use crate::apache::{SYNC, kafka_home, start_kafka};
use crate::groups::connection::Connection;
use crate::peer::Brokers;
use anyhow::Result;
use harness::requests::topic_name;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use std::rc::Rc;

const PEER: &str = "Kafka with sync";
const CLIENTS: usize = 8;

pub(super) const ROWS: &[Row] = &[
    // First, because its many requests make the JVM compile the request path. The bulk rows send too few for that.
    Row::new("commit", "commit", PEER, groups::commit),
    Row::new("time-lookup", "lookup", PEER, look_up_times),
    Row::new("rebalance", "rebalance", PEER, groups::rebalance),
    Row::new("tls-produce", "record", PEER, tls::produce),
    Row::new("tls-consume", "record", PEER, tls::consume),
    Row::new("share-group", "record", PEER, share),
    Row::new("compaction", "record", PEER, compaction::open),
];

/// Kafka, or a node with these flags.
fn broker(side: &Side, flags: &[&str]) -> Result<Rc<Brokers>> {
    if !side.is_peer {
        return side.node(flags);
    }
    side.shared.kafka(|dir| {
        // The cleaner's usual pause of 15 s would only lengthen the run.
        let settings = format!("{SYNC}log.cleaner.backoff.ms=500\n{}", tls::kafka_settings(side)?);
        start_kafka(&kafka_home(&std::env::current_dir()?)?, dir, 1, KAFKA_PORT, &settings)
    })
}

fn filled(side: &mut Side, records: u64) -> Result<Topic> {
    let mut topic = Topic::new(broker(side, &[])?, 1)?;
    topic.fill(&mut side.input, records)?;
    Ok(topic)
}

/// Each request asks for the offset at the time of a random record.
fn look_up_times(mut side: Side) -> Result<Trial> {
    let records = side.input.count(200_000, 40_000);
    let topic = filled(&mut side, records)?;
    let open = async |_| Connection::open(&topic.bootstrap).await;
    let mut clients = Clients::open(CLIENTS, &mut side.input, &topic.pids(), open)?;
    Ok(Trial::new(topic.pids(), move || {
        let topic = &topic;
        clients.repeat(async |connection, input| {
            let offset = input.below(records);
            let time = topic.first_ms + offset * TIME_STEP;
            let wanted = ListOffsetsTopic::default()
                .with_name(topic_name(&topic.name))
                .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(time as i64)]);
            let request = ListOffsetsRequest::default().with_replica_id((-1).into());
            let response = connection.call(7, &request.with_topics(vec![wanted])).await?;
            check_count("the offset", response.topics[0].partitions[0].offset as u64, offset)?;
            Ok(1)
        })
    }))
}

/// Java's share consumers of a new group work off a topic.
fn share(mut side: Side) -> Result<Trial> {
    // The workers' clock starts after a third of the records. Fewer could all arrive at once.
    let records = side.input.count(400_000, 40_000).max(6000);
    let topic = filled(&mut side, records)?;
    let options = format!("--mode=queue --workers={CLIENTS} --records={records}");
    Ok(Trial::new(topic.pids(), move || load(&topic, &options)))
}
