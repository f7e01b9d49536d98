//! The members of two consumer groups, one of each type. They join, commit what they own, and now and then leave or
//! crash. Each stays with a coordinator until a request fails, and then tries any node.

use super::Clients;
use bytes::Bytes;
use consumer_groups::{
    AssignmentProtocol, Client, ConsumerHeartbeat, Coordinator, GroupAddress, GroupError, GroupType, JoinRequest,
    LeavingMember, MemberClaim, PartitionCommit, SyncRequest,
};
use partition_log::Offset;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;
use uuid::Uuid;

/// The members of each group.
pub const MEMBERS: u32 = 2;
/// Milliseconds.
pub const SESSION_TIMEOUT: u32 = 6_000;
/// A member uses its partitions so long after it has sent a heartbeat that was answered. A replaced coordinator may
/// answer for another second.
const LEASE: u64 = SESSION_TIMEOUT as u64 - 1_100;
/// Longer than a simulation.
const REBALANCE_TIMEOUT: u32 = 3_600_000;

struct Member {
    clients: Clients,
    group_type: GroupType,
    number: u32,
    /// The node that it takes for the coordinator.
    node: usize,
    claim: MemberClaim,
    /// `None`: it must join.
    owned: Option<BTreeSet<u32>>,
}

/// Takes part until the faults are over and a coordinator has answered. Then checks the group's offsets.
pub async fn run(clients: Clients, group_type: GroupType, number: u32) {
    let endpoints = clients.endpoints.clone();
    let mut member = Member {
        clients,
        group_type,
        number,
        node: 0,
        claim: new_claim(group_type),
        owned: None,
    };
    loop {
        let is_over = member.clients.is_over();
        match member.heartbeat().await {
            Ok(()) if is_over => break,
            Ok(()) => member.work().await,
            Err(GroupError::UnknownMember | GroupError::IllegalGeneration | GroupError::FencedEpoch) => {
                let (who, now) = (member.who(), endpoints.history.now());
                endpoints.history.report(|i| i.owners.lose(who, now));
                member.restart();
            }
            Err(GroupError::RebalanceInProgress) => member.release(),
            Err(GroupError::NotCoordinator | GroupError::CoordinatorLoading | GroupError::CoordinatorNotAvailable) => {}
            Err(error) => return member.clients.wrong("member", format!("{:?}: {error}", member.who())),
        }
        endpoints.pause(300).await;
    }
    member.leave().await;
    for index in 0..member.clients.plan.partitions {
        while member.offset(index).await.is_none() {
            endpoints.pause(200).await;
        }
    }
}

fn new_claim(group_type: GroupType) -> MemberClaim {
    let member_id = match group_type {
        GroupType::Classic => String::new(),
        GroupType::Consumer | GroupType::Share => Uuid::new_v4().to_string(),
    };
    MemberClaim {
        member_id: member_id.into(),
        instance: None,
        generation: 0,
    }
}

impl Member {
    fn who(&self) -> (&'static str, u32) {
        (self.group_type.name(), self.number)
    }

    /// Sends a request to the coordinator.
    async fn ask<T, F>(
        &mut self,
        request: impl FnOnce(Arc<Coordinator>, GroupAddress) -> F + Send + 'static,
    ) -> Result<T, GroupError>
    where
        F: Future<Output = Result<T, GroupError>> + Send + 'static,
        T: Send + 'static,
    {
        let address = GroupAddress {
            group: self.group_type.name().into(),
            topic_database: Some(self.clients.topic.database),
            ..GroupAddress::default()
        };
        let endpoints = &self.clients.endpoints;
        let answer = endpoints.ask(self.node, |life| request(life.node().groups.clone(), address));
        let answer = answer.await.unwrap_or(Err(GroupError::NotCoordinator));
        if let Err(GroupError::NotCoordinator | GroupError::CoordinatorLoading | GroupError::CoordinatorNotAvailable) =
            answer
        {
            self.node = endpoints.some();
        }
        answer
    }

    /// Joins if it must, and renews its lease.
    async fn heartbeat(&mut self) -> Result<(), GroupError> {
        let (sent, claim) = (self.clients.endpoints.history.now(), self.claim.clone());
        let owned = match (self.group_type, self.owned.clone()) {
            (GroupType::Consumer | GroupType::Share, owned) => {
                self.consumer_heartbeat(owned.unwrap_or_default()).await?
            }
            (GroupType::Classic, None) => self.join().await?,
            (GroupType::Classic, Some(owned)) => {
                self.ask(async move |groups, at| groups.heartbeat(&at, &claim).await)
                    .await?;
                owned
            }
        };
        let history = &self.clients.endpoints.history;
        if self.owned.replace(owned.clone()).as_ref() != Some(&owned) {
            history.note(format_args!("{:?} owns {owned:?}", self.who()));
        }
        history.report(|i| i.owners.own(self.who(), owned, history.now(), sent + LEASE));
        Ok(())
    }

    async fn consumer_heartbeat(&mut self, owned: BTreeSet<u32>) -> Result<BTreeSet<u32>, GroupError> {
        let topic = &self.clients.topic;
        let request = ConsumerHeartbeat {
            member_id: self.claim.member_id.clone(),
            epoch: self.claim.generation,
            rebalance_timeout: Some(REBALANCE_TIMEOUT),
            topics: Some([topic.full_name()].into()),
            owned: Some(owned.iter().map(|index| PartitionId::new(topic.id.0, *index)).collect()),
            ..ConsumerHeartbeat::default()
        };
        let answer = self
            .ask(async move |groups, at| groups.consumer_heartbeat(&at, &request).await)
            .await?;
        self.claim.generation = answer.epoch;
        Ok(answer
            .assignment
            .map_or(owned, |all| all.iter().map(|id| id.index).collect()))
    }

    /// JoinGroup and SyncGroup. An assignment has a byte for each partition.
    async fn join(&mut self) -> Result<BTreeSet<u32>, GroupError> {
        let join = JoinRequest {
            member_id: self.claim.member_id.clone(),
            fresh_id: Uuid::new_v4().to_string().into(),
            instance: None,
            client: Client::default(),
            session_timeout: SESSION_TIMEOUT,
            rebalance_timeout: REBALANCE_TIMEOUT,
            protocol_type: "bytes".into(),
            protocols: vec![AssignmentProtocol::new("rotating", Bytes::new())],
            requires_known_id: false,
            can_skip_assignment: false,
        };
        let joined = self.ask(async move |groups, at| {
            let answer = groups.join(&at, join).await;
            answer.error.map_or(Ok(answer), Err)
        });
        let joined = joined.await?;
        (self.claim.member_id, self.claim.generation) = (joined.member_id, joined.generation);
        let (members, partitions) = (joined.members.len(), 0..self.clients.plan.partitions as u8);
        let shares = joined.members.into_iter().enumerate().map(|(at, member)| {
            let is_own = |index: &u8| (*index as usize + joined.generation as usize) % members == at;
            (member.id, partitions.clone().filter(is_own).collect())
        });
        let sync = SyncRequest {
            claim: self.claim.clone(),
            protocol_type: None,
            protocol: None,
            assignments: shares.collect(),
        };
        let synced = self.ask(async move |groups, at| {
            let answer = groups.sync(&at, sync).await;
            answer.error.map_or(Ok(answer.assignment), Err)
        });
        Ok(synced.await?.into_iter().map(u32::from).collect())
    }

    async fn work(&mut self) {
        let owned: Vec<u32> = self.owned.iter().flatten().copied().collect();
        let endpoints = self.clients.endpoints.clone();
        match endpoints.any(60) {
            0 => self.restart(),
            1..5 => self.leave().await,
            5..25 if !owned.is_empty() => self.commit(owned[endpoints.any(owned.len() as u64) as usize]).await,
            _ => {}
        }
    }

    /// The key of a partition's offset in the invariant of positions. Lower ones belong to other clients.
    fn position(&self, index: u32) -> u32 {
        1000 * (1 + self.group_type as u32) + index
    }

    /// The committed offset, if the coordinator answers.
    async fn offset(&mut self, index: u32) -> Option<i64> {
        let (history, key) = (self.clients.endpoints.history.clone(), self.position(index));
        let before = history.report(|i| Ok(i.positions.acknowledged(key)))?;
        let offsets = self.ask(async |groups, at| groups.offsets(&at).await).await.ok()?;
        let position = offsets.get(&PartitionId::new(self.clients.topic.id.0, index));
        let offset = position.map_or(0, |position| position.offset);
        history.report(|i| i.positions.read(key, before, offset));
        Some(offset)
    }

    /// Raises a partition's offset by one.
    async fn commit(&mut self, index: u32) {
        let Some(offset) = self.offset(index).await else { return };
        let (history, key) = (self.clients.endpoints.history.clone(), self.position(index));
        let commit = PartitionCommit {
            partition: PartitionId::new(self.clients.topic.id.0, index),
            offset: Offset(offset + 1),
            leader_epoch: -1,
            metadata: String::new(),
            has_short_name: false,
        };
        history.record(|i| i.positions.tried(key, offset + 1));
        let claim = self.claim.clone();
        if self
            .ask(async move |groups, at| groups.commit(&at, &claim, vec![commit]).await)
            .await
            .is_ok()
        {
            history.record(|i| i.positions.acknowledge(key, offset + 1));
        }
    }

    async fn leave(&mut self) {
        let leaving = [LeavingMember {
            member_id: self.claim.member_id.clone(),
            instance: None,
        }];
        self.restart();
        // If this fails, its session ends.
        let _ = self
            .ask(async move |groups, at| groups.leave(&at, &leaving).await)
            .await;
    }

    fn release(&mut self) {
        self.owned = None;
        self.clients.endpoints.history.record(|i| i.owners.release(self.who()));
    }

    /// Goes on as a new member.
    fn restart(&mut self) {
        self.release();
        self.claim = new_claim(self.group_type);
    }
}
