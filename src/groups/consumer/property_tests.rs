//! Random members of both protocols in one group, with lost responses and changes of the coordinator.

use super::tests::{Rig, claim, joining};
use super::*;
use crate::consumer_protocol::{assigned, encode_assignment};
use crate::member::{AssignmentProtocol, Client, JoinRequest, SyncRequest, WaiterId};
use crate::results::GroupEffect;
use bytes::Bytes;
use proptest::prelude::*;

/// The number of clients. The first three use the classic protocol, and revoke eagerly.
const CLIENTS: usize = 7;
const CLASSIC: usize = 3;

/// A JoinGroup for the topic `t`.
pub(super) fn classic_join(id: &str, fresh_id: &str, protocol: &str, owned: &[i32]) -> JoinRequest {
    let owned = encode_assignment([("t", owned)].into_iter());
    let metadata = [b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff", &owned[2..]].concat();
    JoinRequest {
        member_id: id.into(),
        fresh_id: fresh_id.into(),
        instance: None,
        client: Client::default(),
        session_timeout: 45_000,
        rebalance_timeout: 20_000,
        protocol_type: "consumer".into(),
        protocols: vec![AssignmentProtocol::new(protocol, metadata.into())],
        requires_known_id: false,
        can_skip_assignment: false,
    }
}

pub(super) fn classic_sync(id: &str, generation: i32, assignments: Vec<(Arc<str>, Bytes)>) -> SyncRequest {
    SyncRequest {
        claim: claim(id, generation),
        protocol_type: None,
        protocol: None,
        assignments,
    }
}

#[derive(Clone, Copy, Debug)]
enum Act {
    /// The client sends its next request.
    Go(usize),
    /// The client sends a KIP-848 heartbeat, and the response is lost.
    Lose(usize),
    Leave(usize),
    FailOver,
}

fn acts() -> impl Strategy<Value = Act> {
    prop_oneof![
        20 => (0..CLIENTS).prop_map(Act::Go),
        4 => (CLASSIC..CLIENTS).prop_map(Act::Lose),
        4 => (0..CLIENTS).prop_map(Act::Leave),
        2 => Just(Act::FailOver),
    ]
}

#[derive(Clone, Default, PartialEq)]
enum Phase {
    #[default]
    MustJoin,
    Waiting,
    /// The client must send SyncGroup next. If it is the leader, the list has the ids of all members.
    MustSync(Vec<Arc<str>>),
    Member,
}

#[derive(Clone, Default)]
struct Consumer {
    id: Arc<str>,
    epoch: i32,
    owned: Vec<i32>,
    phase: Phase,
}

struct World {
    rig: Rig,
    clients: Vec<Consumer>,
    ids: usize,
}

impl World {
    fn act(&mut self, act: Act) {
        match act {
            Act::Go(n) if n < CLASSIC => self.classic_request(n),
            Act::Go(n) => {
                let response = self.heartbeat(n);
                self.clients[n].epoch = response.epoch;
                self.clients[n].owned = response.assignment.unwrap().iter().map(|id| id.index as i32).collect();
            }
            Act::Lose(n) => drop(self.heartbeat(n)),
            Act::Leave(n) if self.clients[n].phase != Phase::Waiting => {
                let member_id = std::mem::take(&mut self.clients[n]).id;
                let instance = None;
                self.rig
                    .group
                    .leave(&[LeavingMember { member_id, instance }], self.rig.now);
            }
            Act::Leave(_) => {}
            Act::FailOver => {
                self.rig.fail_over();
                let waiting = self.clients.iter_mut().filter(|client| client.phase == Phase::Waiting);
                waiting.for_each(|client| client.phase = Phase::MustJoin);
            }
        }
        self.finish_step();
        let owned: Vec<i32> = self.clients.iter().flat_map(|client| client.owned.clone()).collect();
        assert_eq!(
            BTreeSet::from_iter(&owned).len(),
            owned.len(),
            "a partition has two owners"
        );
    }

    fn fresh_id(&mut self) -> String {
        self.ids += 1;
        format!("m{}", self.ids)
    }

    /// Sends a heartbeat of client `n`. No failover and no lost response may cost the member its partitions.
    fn heartbeat(&mut self, n: usize) -> HeartbeatResult {
        if self.clients[n].id.is_empty() {
            self.clients[n].id = self.fresh_id().into();
        }
        let client = &self.clients[n];
        let topic = self.rig.view.state.topic("main", "main", "t").unwrap().id;
        let owned = client
            .owned
            .iter()
            .map(|index| PartitionId::new(topic.0, *index as u32));
        let request = ConsumerHeartbeat {
            epoch: client.epoch,
            owned: Some(owned.collect()),
            ..joining(&client.id)
        };
        self.rig.send(&request).unwrap()
    }

    fn classic_request(&mut self, n: usize) {
        let fresh_id = self.fresh_id();
        let client = &mut self.clients[n];
        let Rig { group, view, now, .. } = &mut self.rig;
        match std::mem::replace(&mut client.phase, Phase::Waiting) {
            Phase::MustJoin => {
                client.owned.clear();
                group.join(
                    classic_join(&client.id, &fresh_id, "range", &[]),
                    WaiterId(n as u64),
                    view,
                    *now,
                );
            }
            Phase::MustSync(members) => {
                let share = |at| {
                    (0..6)
                        .filter(|index| *index as usize % members.len() == at)
                        .collect::<Vec<_>>()
                };
                let shares = members.iter().enumerate();
                let shares =
                    shares.map(|(at, id)| (id.clone(), encode_assignment([("t", &share(at)[..])].into_iter())));
                group.sync(
                    classic_sync(&client.id, client.epoch, shares.collect()),
                    WaiterId(n as u64),
                    view,
                    *now,
                );
            }
            Phase::Member => {
                client.phase = match group.heartbeat(&claim(&client.id, client.epoch), view, *now) {
                    Ok(()) => Phase::Member,
                    Err(GroupError::RebalanceInProgress) => Phase::MustJoin,
                    Err(error) => panic!("a member loses its partitions: {error}"),
                };
            }
            Phase::Waiting => {}
        }
    }

    fn finish_step(&mut self) {
        self.rig.finish_step();
        for effect in self.rig.group.take_effects().0 {
            let (GroupEffect::Joined(waiter, _) | GroupEffect::Synced(waiter, _)) = &effect;
            let client = &mut self.clients[waiter.0 as usize];
            client.phase = Phase::MustJoin;
            match effect {
                GroupEffect::Joined(_, response) if response.error.is_none() => {
                    client.id = response.member_id;
                    client.epoch = response.generation;
                    client.phase = Phase::MustSync(response.members.into_iter().map(|member| member.id).collect());
                }
                GroupEffect::Joined(_, response) if response.error == Some(GroupError::UnknownMember) => {
                    client.id = "".into()
                }
                GroupEffect::Synced(_, response) if response.error.is_none() => {
                    let topics = assigned(&response.assignment).unwrap_or_default().into_iter();
                    client.owned = topics.flat_map(|(_, indexes)| indexes).collect();
                    client.phase = Phase::Member;
                }
                _ => {}
            }
        }
    }

    /// Lets the clients work for two minutes. Members whose clients have gone expire.
    fn settle(&mut self, clients: std::ops::Range<usize>) {
        for _ in 0..40 {
            for _ in 0..3 {
                clients.clone().for_each(|n| self.act(Act::Go(n)));
            }
            self.rig.now += 3_000;
            self.finish_step();
        }
        assert_eq!(
            (self.rig.group.state(), self.rig.group.size()),
            (GroupState::Stable, clients.len())
        );
        assert_eq!(self.clients.iter().map(|client| client.owned.len()).sum::<usize>(), 6);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn no_partition_has_two_owners_and_the_group_settles(acts in prop::collection::vec(acts(), 1..200)) {
        let mut world = World { rig: Rig::new(), clients: vec![Consumer::default(); CLIENTS], ids: 0 };
        acts.into_iter().for_each(|act| world.act(act));
        (CLASSIC + 1..CLIENTS).for_each(|n| world.act(Act::Leave(n)));
        world.settle(0..CLASSIC + 1);
        world.act(Act::Leave(CLASSIC));
        world.settle(0..CLASSIC);
    }
}
