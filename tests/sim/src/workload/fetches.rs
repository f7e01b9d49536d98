//! What all consumers share: their requests, and the checks of a response.

use super::Clients;
use crate::client::{Client, topic_name};
use crate::invariants::fetches::Expected;
use cluster::catalog::Topic;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use record::split_batches;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};

/// A fetch without a session. `from` has partitions and their offsets, and `max_bytes` holds for each.
pub fn fetch_request(
    topic: &Topic,
    epoch: i32,
    max_bytes: i32,
    from: impl IntoIterator<Item = (u32, i64)>,
) -> FetchRequest {
    let wanted = from.into_iter().map(|(partition, offset)| {
        FetchPartition::default()
            .with_partition(partition as i32)
            .with_current_leader_epoch(epoch)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(max_bytes)
    });
    let wanted = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(wanted.collect());
    FetchRequest::default()
        .with_max_wait_ms(200)
        .with_min_bytes(1)
        .with_topics(vec![wanted])
}

/// What a fetch of the plain topic must reflect if it is sent now.
pub fn expected(clients: &Clients, partition: u32) -> Expected {
    let mut expected = Expected {
        partition,
        start: 0,
        end: 0,
    };
    if !has_deposed_leader(clients, partition) {
        clients.endpoints.history.record(|i| {
            expected.start = i.watermarks.starts(partition)[0];
            expected.end = i.watermarks.acknowledged(partition);
        });
    }
    expected
}

/// Whether a node takes itself for the leader of a range that has or had the partition, although it has a successor.
fn has_deposed_leader(clients: &Clients, partition: u32) -> bool {
    let lives = clients.endpoints.open();
    let mut ranges = BTreeSet::new();
    for life in &lives {
        let view = life.node().broker.catalog().view();
        if let Some(topic) = view.topic_by_id(clients.topic.id) {
            ranges.insert(topic.partitions[partition as usize]);
        }
    }
    lives.iter().map(|life| life.node()).any(|node| {
        ranges.iter().filter_map(|id| node.host.range(*id)).any(|range| {
            let own = *range.leadership().borrow();
            let latest = clients
                .endpoints
                .history
                .report(|i| Ok(i.leaders.latest_term(range.id())));
            own.leader == Some(node.id) && Some(own.term) < latest
        })
    })
}

/// Checks a response without an error, for a partition of the plain topic. Returns the next offset to fetch.
pub fn check_response(client: &Client, expected: Expected, from: i64, response: &PartitionData) -> i64 {
    let history = &client.clients.endpoints.history;
    let partition = expected.partition;
    let mut next = from;
    for batch in split_batches(response.records.clone().unwrap_or_default()) {
        let (header, batch) = batch.expect("whole batches");
        let offsets = header.base_offset.0..header.base_offset.0 + header.offset_count();
        if !offsets.contains(&next) {
            client.wrong(format!(
                "partition {partition}: {offsets:?} is served in place of {next}"
            ));
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(&batch);
        history.report(|i| i.offsets.stamp(partition, offsets.start, header.leader_epoch));
        history.report(|i| i.offsets.read(partition, offsets.start, hasher.finish()));
        next = offsets.end;
    }
    history.report(|i| {
        i.watermarks
            .show(partition, response.high_watermark, response.log_start_offset)
    });
    history.report(|_| expected.served(from..next, response.high_watermark));
    next
}
