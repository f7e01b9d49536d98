//! A member of a share group. It takes a few records of one partition in each session, and accepts them.

use super::Clients;
use super::members::LEASE;
use crate::client::{Client, Failure, Route, group_id, topic_name};
use kafka_protocol::ResponseError::{FencedMemberEpoch, InvalidRecordState, RequestTimedOut, UnknownMemberId};
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{GroupId, ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest};
use storage::ids::PartitionId;

const MEMBER: &str = "sharer";
/// The session epoch that closes a session.
const CLOSE: i32 = -1;
const ACCEPT: i8 = 1;

/// Works until the faults are over.
pub async fn run(clients: &Clients, group: &str) {
    let mut client = Client::new(clients, MEMBER);
    let group = group_id(group);
    let mut heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id(MEMBER.into())
        .with_subscribed_topic_names(Some(vec![topic_name(&clients.topic)]));
    let coordinator = Route::Coordinator(group.clone());
    let removed = [UnknownMemberId, FencedMemberEpoch];
    let history = &clients.endpoints.history;
    let who = (MEMBER, 0);
    while !clients.is_over() {
        let sent = history.now();
        match client.send(&coordinator, &heartbeat, &removed).await {
            Ok(response) => {
                heartbeat.member_epoch = response.member_epoch;
                history.report(|i| i.owners.own(who, Default::default(), history.now(), sent + LEASE));
            }
            Err(Failure::Error(error)) if removed.contains(&error) => {
                heartbeat.member_epoch = 0;
                history.report(|i| i.owners.lose(who, history.now()));
            }
            Err(_) => continue,
        }
        // The only member has all partitions.
        let index = clients.endpoints.any(clients.plan.partitions.into()) as u32;
        work(&mut client, &group, index).await;
        clients.endpoints.pause(900).await;
    }
}

async fn work(client: &mut Client, group: &GroupId, index: u32) {
    let topic = client.clients.topic.clone();
    let history = client.clients.endpoints.history.clone();
    let route = Route::leader(&topic, index);
    let requested = history.now();
    let wanted = FetchPartition::default().with_partition_index(index as i32);
    let request = ShareFetchRequest::default()
        .with_group_id(Some(group.clone()))
        .with_member_id(Some(MEMBER.into()))
        .with_max_wait_ms(200)
        .with_max_records(10)
        .with_topics(vec![
            FetchTopic::default()
                .with_topic_id(topic.uuid)
                .with_partitions(vec![wanted]),
        ]);
    let response = client.complete(&route, &request).await;
    let spans = response.responses[0].partitions[0].acquired_records.iter();
    let offsets = spans.clone().flat_map(|span| span.first_offset..=span.last_offset);
    let records: Vec<_> = offsets
        .map(|offset| (PartitionId::new(topic.id.0, index), offset))
        .collect();
    history.report(|i| {
        records
            .iter()
            .try_for_each(|record| i.queues.deliver(*record, requested))
    });

    let batches = spans.map(|span| {
        AcknowledgementBatch::default()
            .with_first_offset(span.first_offset)
            .with_last_offset(span.last_offset)
            .with_acknowledge_types(vec![ACCEPT])
    });
    let accepted = AcknowledgePartition::default()
        .with_partition_index(index as i32)
        .with_acknowledgement_batches(batches.collect());
    let request = ShareAcknowledgeRequest::default()
        .with_group_id(Some(group.clone()))
        .with_member_id(Some(MEMBER.into()))
        .with_share_session_epoch(CLOSE)
        .with_topics(vec![
            AcknowledgeTopic::default()
                .with_topic_id(topic.uuid)
                .with_partitions(vec![accepted]),
        ]);
    history.record(|i| i.queues.try_accept(&records, 1));
    // A consumer reports these errors, and the records are delivered again.
    match client
        .send(&route, &request, &[InvalidRecordState, RequestTimedOut])
        .await
    {
        Ok(_) => drop(history.report(|i| {
            records
                .iter()
                .try_for_each(|record| i.queues.confirm(*record, history.now()))
        })),
        Err(failure) if failure.is_unknown() => {}
        Err(_) => history.record(|i| i.queues.try_accept(&records, -1)),
    }
}
