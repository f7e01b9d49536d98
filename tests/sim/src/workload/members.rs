//! The members of two consumer groups, one of each type. They join, commit what they own, and now and then leave or
//! crash.

use super::{Clients, groups};
use crate::client::{Client, Failure, ModelRequest, Outcome, Route, group_id, topic_name};
use bytes::{Bytes, BytesMut};
use consumer_groups::GroupType;
use kafka_protocol::ResponseError::{
    self, FencedMemberEpoch, GroupIdNotFound, IllegalGeneration, RebalanceInProgress, StaleMemberEpoch, UnknownMemberId,
};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use std::collections::BTreeSet;
use uuid::Uuid;

/// The members of each group.
pub const MEMBERS: u32 = 2;
/// Milliseconds.
pub const SESSION_TIMEOUT: u32 = 6_000;
/// How many milliseconds a group member keeps using its partitions after it sent a successful heartbeat. This is less
/// than the session timeout, because a replaced coordinator may respond for another second.
pub const LEASE: u64 = SESSION_TIMEOUT as u64 - 1_100;
/// Longer than a simulation.
const REBALANCE_TIMEOUT: i32 = 3_600_000;
/// The errors after which a member joins again.
const REJOIN: &[ResponseError] = &[
    UnknownMemberId,
    IllegalGeneration,
    FencedMemberEpoch,
    RebalanceInProgress,
];

struct Member {
    client: Client,
    group_type: GroupType,
    group: GroupId,
    number: u32,
    id: StrBytes,
    generation: i32,
    /// `None`: it must join.
    owned: Option<BTreeSet<u32>>,
}

/// Runs a group member until the faults are over and a coordinator has responded. Then checks the group's offsets.
pub async fn run(clients: Clients, group_type: GroupType, number: u32) {
    let endpoints = &clients.endpoints;
    let mut member = Member {
        client: Client::new(&clients, format!("{}{number}", group_type.name())),
        group_type,
        group: group_id(group_type.name()),
        number,
        id: StrBytes::default(),
        generation: 0,
        owned: None,
    };
    member.restart();
    loop {
        let is_over = clients.is_over();
        match member.heartbeat().await {
            Ok(()) if is_over => break,
            Ok(()) => member.work().await,
            Err(Failure::Error(RebalanceInProgress)) => member.release(),
            Err(Failure::Error(error)) if REJOIN.contains(&error) => {
                let who = member.who();
                let now = endpoints.history.now();
                endpoints.history.report(|i| i.owners.lose(who, now));
                member.restart();
            }
            Err(_) => {}
        }
        endpoints.pause(300).await;
    }
    member.leave().await;
    for index in 0..clients.plan.partitions {
        while member.offset(index).await.is_none() {}
    }
}

/// A subscription or an assignment, behind its version 0.
fn embed(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::zeroed(2);
    message.encode(&mut bytes, 0).expect("a valid message");
    bytes.freeze()
}

impl Member {
    fn who(&self) -> (&'static str, u32) {
        (self.group_type.name(), self.number)
    }

    async fn send<R: ModelRequest>(&mut self, request: R) -> Outcome<R> {
        self.client
            .send(&Route::Coordinator(self.group.clone()), &request, REJOIN)
            .await
    }

    /// Joins if it must, and renews its lease.
    async fn heartbeat(&mut self) -> Result<(), Failure> {
        let history = self.client.clients.endpoints.history.clone();
        let sent = history.now();
        let owned = match (self.group_type, self.owned.clone()) {
            (GroupType::Consumer | GroupType::Share, owned) => {
                self.consumer_heartbeat(owned.unwrap_or_default()).await?
            }
            (GroupType::Classic, None) => self.join().await?,
            (GroupType::Classic, Some(owned)) => {
                let request = HeartbeatRequest::default()
                    .with_group_id(self.group.clone())
                    .with_member_id(self.id.clone())
                    .with_generation_id(self.generation);
                self.send(request).await?;
                owned
            }
        };
        if self.owned.replace(owned.clone()).as_ref() != Some(&owned) {
            history.note(format_args!("{:?} owns {owned:?}", self.who()));
        }
        history.report(|i| i.owners.own(self.who(), owned, history.now(), sent + LEASE));
        Ok(())
    }

    async fn consumer_heartbeat(&mut self, owned: BTreeSet<u32>) -> Result<BTreeSet<u32>, Failure> {
        let topic = &self.client.clients.topic;
        let partitions = TopicPartitions::default()
            .with_topic_id(topic.uuid)
            .with_partitions(owned.iter().map(|index| *index as i32).collect());
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_member_epoch(self.generation)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT)
            .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
            .with_topic_partitions(Some(if owned.is_empty() { Vec::new() } else { vec![partitions] }));
        let response = self.send(request).await?;
        self.generation = response.member_epoch;
        let Some(assignment) = response.assignment else {
            return Ok(owned);
        };
        let partitions = assignment
            .topic_partitions
            .into_iter()
            .flat_map(|topic| topic.partitions);
        Ok(partitions.map(|index| index as u32).collect())
    }

    /// JoinGroup and SyncGroup.
    async fn join(&mut self) -> Result<BTreeSet<u32>, Failure> {
        let topic = topic_name(&self.client.clients.topic);
        let subscription = ConsumerProtocolSubscription::default().with_topics(vec![topic.0.clone()]);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name("rotating".into())
            .with_metadata(embed(&subscription));
        let join = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT as i32)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        if self.id.is_empty() {
            self.id = self.send(join.clone()).await?.member_id;
        }
        let joined = self.send(join.with_member_id(self.id.clone())).await?;
        self.generation = joined.generation_id;
        let members = joined.members.len() as i32;
        let partitions = 0..self.client.clients.plan.partitions as i32;
        let shares = joined.members.into_iter().zip(0..).map(|(member, at)| {
            let own = partitions
                .clone()
                .filter(|index| (index + joined.generation_id) % members == at);
            let own = TopicPartition::default()
                .with_topic(topic.clone())
                .with_partitions(own.collect());
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id)
                .with_assignment(embed(
                    &ConsumerProtocolAssignment::default().with_assigned_partitions(vec![own]),
                ))
        });
        let sync = SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(shares.collect());
        let mut assignment = self.send(sync).await?.assignment.slice(2..);
        let assignment = ConsumerProtocolAssignment::decode(&mut assignment, 0).expect("the leader's assignment");
        Ok(assignment.assigned_partitions[0]
            .partitions
            .iter()
            .map(|index| *index as u32)
            .collect())
    }

    async fn work(&mut self) {
        let owned: Vec<u32> = self.owned.iter().flatten().copied().collect();
        let endpoints = self.client.clients.endpoints.clone();
        match endpoints.any(60) {
            0 => self.restart(),
            1..5 => self.leave().await,
            5..25 if !owned.is_empty() => {
                let index = endpoints.pick(&owned);
                while self.offset(index).await.is_none() {}
                self.commit(index).await;
                while self.client.must_retry() {
                    self.commit(index).await;
                }
            }
            _ => {}
        }
    }

    /// The key of a partition's offset in the invariant of committed offsets. Keys below 1000 belong to other clients.
    fn committed(&self, index: u32) -> u32 {
        1000 * (1 + self.group_type as u32) + index
    }

    /// The committed offset, if the coordinator responds.
    async fn offset(&mut self, index: u32) -> Option<i64> {
        let key = self.committed(index);
        groups::check_offset(&mut self.client, &self.group, index, key).await
    }

    /// Commits once. Each attempt has an offset of its own, so that a read shows which one was stored.
    async fn commit(&mut self, index: u32) {
        let history = self.client.clients.endpoints.history.clone();
        let key = self.committed(index);
        let offset = history
            .report(|i| Ok(i.committed_offsets.try_next(key)))
            .unwrap_or_default();
        let request = groups::commit(&self.group, &self.client.clients.topic, index, offset)
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation);
        // The next heartbeat shows whether the member was removed too early.
        let fenced = [REJOIN, &[StaleMemberEpoch, GroupIdNotFound]].concat();
        let route = Route::Coordinator(self.group.clone());
        match self.client.send(&route, &request, &fenced).await {
            Ok(_) => history.record(|i| i.committed_offsets.acknowledge(key, offset)),
            Err(failure) if failure.is_unknown() => {}
            Err(_) => history.record(|i| i.committed_offsets.refuse(key, offset)),
        }
    }

    /// If the request fails, the member's session ends.
    async fn leave(&mut self) {
        let group = self.group.clone();
        let id = self.id.clone();
        self.restart();
        if self.group_type == GroupType::Classic {
            let _ = self
                .send(LeaveGroupRequest::default().with_group_id(group).with_member_id(id))
                .await;
        } else {
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group)
                .with_member_id(id);
            let _ = self.send(request.with_member_epoch(-1)).await;
        }
    }

    fn release(&mut self) {
        self.owned = None;
        self.client
            .clients
            .endpoints
            .history
            .record(|i| i.owners.release(self.who()));
    }

    /// Goes on as a new member.
    fn restart(&mut self) {
        self.release();
        self.generation = 0;
        self.id = match self.group_type {
            GroupType::Classic => StrBytes::default(),
            GroupType::Consumer | GroupType::Share => Uuid::new_v4().to_string().into(),
        };
    }
}
