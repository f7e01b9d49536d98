//! A consumer that assigns its partition itself. It commits rising offsets, and reads them back. No generation fences
//! its commits, so a late one would set the offset back.

use super::Clients;
use crate::client::{Client, Route, group_id, topic_name};
use cluster::catalog::Topic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};

/// Commits until the faults are over.
pub async fn run(clients: Clients, number: u32) {
    let Clients {
        endpoints, plan, topic, ..
    } = &clients;
    let mut client = Client::new(&clients, format!("group{number}"));
    let group = group_id(&client.name);
    let partition = number % plan.partitions;
    let history = &endpoints.history;
    for offset in (1..).take_while(|_| !clients.is_over()) {
        let mut request = commit(&group, topic, partition, offset);
        // Like a pipeline, this consumer commits after records were written. A restore with this committed offset must
        // have those records.
        let written = history
            .report(|i| Ok(i.watermarks.acknowledged(partition)))
            .unwrap_or(0);
        request.topics[0].partitions[0].committed_metadata = Some(written.to_string().into());
        history.record(|i| i.committed_offsets.tried(number, offset));
        client.complete(&Route::Coordinator(group.clone()), &request).await;
        history.record(|i| i.committed_offsets.acknowledge(number, offset));
        client.may_restart(30);
        endpoints.pause(2 * plan.pause).await;
        if clients.is_over() || endpoints.any(2) == 0 {
            while check_offset(&mut client, &group, partition, number).await.is_none() {}
        }
    }
}

/// A commit without a member.
pub fn commit(group: &GroupId, topic: &Topic, partition: u32, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition as i32)
        .with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group.clone())
        .with_topics(vec![topic])
}

pub fn fetch(group: &GroupId, topic: &Topic, partition: u32) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![partition as i32]);
    OffsetFetchRequest::default()
        .with_group_id(group.clone())
        .with_topics(Some(vec![topic]))
}

/// Fetches a committed offset once, and checks it. `key` identifies the offset in the invariant of committed offsets. A
/// missing offset counts as 0.
pub async fn check_offset(client: &mut Client, group: &GroupId, partition: u32, key: u32) -> Option<i64> {
    let history = client.clients.endpoints.history.clone();
    let before = history.report(|i| Ok(i.committed_offsets.acknowledged(key)))?;
    let request = fetch(group, &client.clients.topic, partition);
    let response = client
        .send(&Route::Coordinator(group.clone()), &request, &[])
        .await
        .ok()?;
    let offset = response.topics[0].partitions[0].committed_offset.max(0);
    history.report(|i| i.committed_offsets.read(key, before, offset));
    Some(offset)
}
