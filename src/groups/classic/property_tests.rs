//! Random sequences of joins, crashes, restarts, leaves, stalls and time steps of many members.

use super::tests::claim;
use super::*;
use crate::{AssignmentProtocol, JoinRequest, SyncRequest};
use proptest::prelude::*;
use std::collections::HashSet;

const PARTITIONS: usize = 12;
const SESSION: u32 = 10_000;

#[derive(Clone, Copy, Debug)]
enum Act {
    /// The client sends its next regular request: join, sync or heartbeat.
    Go(usize),
    /// The client sends a heartbeat, and ignores the response.
    Stall(usize),
    /// The client joins again, whatever its state.
    JoinAgain(usize),
    /// The client disappears without LeaveGroup.
    Crash(usize),
    Leave(usize),
    Pass(u16),
}

fn acts() -> impl Strategy<Value = Act> {
    let client = 0..CLIENTS;
    prop_oneof![
        10 => client.clone().prop_map(Act::Go),
        2 => client.clone().prop_map(Act::Stall),
        1 => client.clone().prop_map(Act::JoinAgain),
        1 => client.clone().prop_map(Act::Crash),
        1 => client.prop_map(Act::Leave),
        3 => (0..8_000u16).prop_map(Act::Pass),
    ]
}

const CLIENTS: usize = 8;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    Out,
    Joining(WaiterId),
    Joined,
    Syncing(WaiterId),
    Member,
}

struct Client {
    instance: Option<Arc<str>>,
    modern: bool,
    id: Arc<str>,
    generation: i32,
    leads: Option<Vec<Arc<str>>>,
    phase: Phase,
}

struct World {
    group: ClassicGroup,
    now: Millis,
    next: u64,
    clients: Vec<Client>,
    open: HashSet<WaiterId>,
    leaders: HashMap<i32, Arc<str>>,
    /// The members that got a JoinGroup response for each generation.
    responded: HashMap<i32, HashSet<Arc<str>>>,
    durable: HashSet<i32>,
    rebalance_timeout: u32,
    /// The owner of each partition by generation. Static members count by their instance id, because a restarted static
    /// member inherits its predecessor's partitions.
    owners: HashMap<i32, HashMap<u8, Arc<str>>>,
    newest: i32,
}

impl World {
    fn new(delay: Millis, rebalance_timeout: u32) -> Self {
        let limits = GroupLimits {
            initial_rebalance_delay: delay,
            max_members: CLIENTS - 1,
            max_bytes: 1 << 20,
            free_bytes: usize::MAX,
        };
        let clients = (0..CLIENTS)
            .map(|n| Client {
                instance: (n % 3 == 0).then(|| Arc::from(format!("static-{n}"))),
                modern: n % 2 == 0,
                id: Arc::from(""),
                generation: -1,
                leads: None,
                phase: Phase::Out,
            })
            .collect();
        Self {
            group: ClassicGroup::new(limits, 0, None),
            now: 0,
            next: 0,
            clients,
            open: HashSet::new(),
            leaders: HashMap::new(),
            responded: HashMap::new(),
            durable: HashSet::new(),
            rebalance_timeout,
            owners: HashMap::new(),
            newest: 0,
        }
    }

    fn waiter(&mut self) -> WaiterId {
        self.next += 1;
        let waiter = WaiterId(self.next);
        self.open.insert(waiter);
        waiter
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Go(n) => self.go(n),
            Act::JoinAgain(n) => self.join(n),
            Act::Stall(n) => {
                let client = &self.clients[n];
                let instance = client.instance.as_deref();
                let _ = self
                    .group
                    .heartbeat(&claim(&client.id, instance, client.generation), self.now);
            }
            Act::Crash(n) => {
                let client = &mut self.clients[n];
                client.id = Arc::from("");
                client.phase = Phase::Out;
            }
            Act::Leave(n) => {
                let leaving = LeavingMember {
                    member_id: self.clients[n].id.clone(),
                    instance: self.clients[n].instance.clone(),
                };
                self.group.leave(&[leaving], self.now);
                self.take();
                self.clients[n].id = Arc::from("");
                self.clients[n].phase = Phase::Out;
            }
            Act::Pass(ms) => self.pass(Millis::from(ms)),
        }
        self.check();
    }

    fn pass(&mut self, ms: Millis) {
        let until = self.now + ms;
        let mut ticks = 0;
        while self.group.wake <= until {
            ticks += 1;
            assert!(ticks < 10_000, "the timer spins");
            self.now = self.now.max(self.group.wake);
            self.group.tick(self.now);
            self.take();
        }
        self.now = until;
    }

    fn go(&mut self, n: usize) {
        match self.clients[n].phase {
            Phase::Out => self.join(n),
            Phase::Joined => self.sync(n),
            Phase::Member => self.heartbeat(n),
            Phase::Joining(_) | Phase::Syncing(_) => {}
        }
    }

    fn join(&mut self, n: usize) {
        let waiter = self.waiter();
        let client = &mut self.clients[n];
        client.phase = Phase::Joining(waiter);
        let join = JoinRequest {
            member_id: client.id.clone(),
            fresh_id: Arc::from(format!("client-{n}-{}", waiter.0)),
            instance: client.instance.clone(),
            client: crate::Client {
                id: "c".into(),
                host: "h".into(),
                user: None,
            },
            session_timeout: SESSION,
            rebalance_timeout: self.rebalance_timeout,
            protocol_type: Arc::from("consumer"),
            protocols: vec![AssignmentProtocol::new(
                "range",
                Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t"),
            )],
            requires_known_id: client.modern,
            can_skip_assignment: client.modern,
        };
        self.group.join(join, waiter, self.now);
        self.take();
    }

    fn sync(&mut self, n: usize) {
        let waiter = self.waiter();
        let client = &mut self.clients[n];
        client.phase = Phase::Syncing(waiter);
        let members = client.leads.take().unwrap_or_default();
        let assignments = members
            .iter()
            .enumerate()
            .map(|(i, id)| {
                let share: Vec<u8> = (0..PARTITIONS)
                    .filter(|p| p % members.len() == i)
                    .map(|p| p as u8)
                    .collect();
                (id.clone(), Bytes::from(share))
            })
            .collect();
        let sync = SyncRequest {
            claim: claim(&client.id, client.instance.as_deref(), client.generation),
            protocol_type: Some(Arc::from("consumer")),
            protocol: Some(Arc::from("range")),
            assignments,
        };
        self.group.sync(sync, waiter, self.now);
        self.take();
    }

    fn heartbeat(&mut self, n: usize) {
        let client = &mut self.clients[n];
        let response = self.group.heartbeat(
            &claim(&client.id, client.instance.as_deref(), client.generation),
            self.now,
        );
        match response {
            Ok(()) => assert_eq!(client.generation, self.group.generation),
            Err(GroupError::UnknownMember) => {
                client.id = Arc::from("");
                client.phase = Phase::Out;
            }
            Err(GroupError::FencedInstance) => panic!("only one client uses each name"),
            Err(_) => client.phase = Phase::Out,
        }
    }

    fn take(&mut self) {
        if let Some(write) = self.group.take_write().filter(|write| !write.metadata.is_rebalancing) {
            self.durable.insert(write.metadata.generation);
        }
        for effect in std::mem::take(&mut self.group.effects) {
            match effect {
                GroupEffect::Joined(waiter, response) => {
                    assert!(self.open.remove(&waiter), "{waiter:?} got two responses");
                    self.joined(waiter, response);
                }
                GroupEffect::Synced(waiter, response) => {
                    assert!(self.open.remove(&waiter), "{waiter:?} got two responses");
                    self.synced(waiter, response);
                }
            }
        }
    }

    fn joined(&mut self, waiter: WaiterId, response: JoinResult) {
        if response.error.is_none() {
            assert!(response.generation >= self.newest, "a generation came back");
            self.newest = response.generation;
            if response.leader == response.member_id && !response.skip_assignment {
                let leader = self
                    .leaders
                    .entry(response.generation)
                    .or_insert_with(|| response.leader.clone());
                assert_eq!(*leader, response.leader, "two leaders in one generation");
                assert!(response.members.iter().any(|m| m.id == response.leader));
            }
            let responded = self.responded.entry(response.generation).or_default();
            responded.insert(response.member_id.clone());
        }
        let waiting = self.clients.iter_mut().find(|c| c.phase == Phase::Joining(waiter));
        let Some(client) = waiting else { return };
        match response.error {
            None => {
                client.id = response.member_id.clone();
                client.generation = response.generation;
                let leads = response.leader == response.member_id && !response.skip_assignment;
                client.leads = leads.then(|| response.members.into_iter().map(|m| m.id).collect());
                client.phase = Phase::Joined;
            }
            Some(GroupError::MemberIdRequired) => {
                client.id = response.member_id;
                client.phase = Phase::Out;
            }
            Some(GroupError::UnknownMember) => {
                client.id = Arc::from("");
                client.phase = Phase::Out;
            }
            Some(_) => client.phase = Phase::Out,
        }
    }

    fn synced(&mut self, waiter: WaiterId, response: SyncResult) {
        let waiting = self.clients.iter_mut().find(|c| c.phase == Phase::Syncing(waiter));
        let Some(client) = waiting else { return };
        match response.error {
            None => {
                client.phase = Phase::Member;
                assert!(
                    self.durable.contains(&client.generation),
                    "reported before it was stored"
                );
                assert_eq!(client.generation, self.group.generation);
                let owner = client.instance.clone().unwrap_or_else(|| client.id.clone());
                let owners = self.owners.entry(client.generation).or_default();
                for partition in response.assignment {
                    let had = owners.insert(partition, owner.clone());
                    assert!(
                        had.is_none_or(|h| h == owner),
                        "partition {partition} has two owners in one generation"
                    );
                }
            }
            Some(GroupError::UnknownMember) => {
                client.id = Arc::from("");
                client.phase = Phase::Out;
            }
            Some(_) => client.phase = Phase::Out,
        }
    }

    fn check(&self) {
        let group = &self.group;
        let joining = group.members.values().filter(|m| m.joining.is_some()).count();
        assert_eq!(joining, group.joining);
        let waiting = group
            .members
            .values()
            .flat_map(|m| [m.joining, m.syncing])
            .flatten()
            .count();
        assert_eq!(
            waiting,
            self.open.len(),
            "every request has a response or waits in a member"
        );
        assert_eq!(group.members.is_empty(), group.leader.is_none());
        if let Some(leader) = &group.leader {
            assert!(group.members.contains_key(leader));
        }
        for (instance, id) in &group.instances {
            assert_eq!(group.members[id].instance.as_ref(), Some(instance));
        }
        let bytes: usize = group.members.values().map(ClassicMember::bytes).sum();
        assert_eq!(bytes, group.bytes);
        match group.state {
            GroupState::Empty => assert!(group.members.is_empty()),
            GroupState::Stable | GroupState::CompletingRebalance => {
                assert!(!group.members.is_empty());
                assert_eq!(group.join_deadline, NEVER);
                let responded = &self.responded[&group.generation];
                let dynamic = group.members.values().filter(|m| m.instance.is_none());
                for member in dynamic {
                    assert!(
                        responded.contains(&member.id),
                        "{} never joined this generation",
                        member.id
                    );
                }
            }
            GroupState::PreparingRebalance => assert_ne!(group.join_deadline, NEVER, "nothing would end this"),
            _ => unreachable!(),
        }
        let earliest = group
            .members
            .values()
            .map(|m| m.deadline)
            .chain(group.pending.values().map(|p| p.deadline));
        let earliest = earliest
            .chain([group.join_deadline, group.sync_deadline])
            .min()
            .unwrap();
        assert!(group.wake <= earliest, "the timer would be late");
    }

    /// Lets the first `alive` clients behave correctly from now on. The group must become stable with exactly those
    /// members.
    fn settle(&mut self, alive: usize) {
        for _ in 0..120 {
            for n in 0..alive {
                self.act(Act::Go(n));
            }
            self.act(Act::Pass(1_000));
        }
        assert_eq!(self.group.state, GroupState::Stable);
        assert_eq!(self.group.members.len(), alive);
        let owned: HashSet<u8> = self.owners[&self.group.generation].keys().copied().collect();
        assert_eq!(owned.len(), PARTITIONS, "every partition has an owner");
        assert!(self.clients[..alive].iter().all(|c| c.phase == Phase::Member));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn random_member_behaviour_keeps_the_invariants(
        acts in prop::collection::vec(acts(), 1..250),
        delay in prop_oneof![Just(0u64), Just(3_000)],
        rebalance_timeout in prop_oneof![Just(5_000u32), Just(20_000)],
        alive in 1..CLIENTS,
    ) {
        let mut world = World::new(delay, rebalance_timeout);
        for act in acts {
            world.act(act);
        }
        // The other clients have crashed for good.
        for n in alive..CLIENTS {
            world.act(Act::Crash(n));
        }
        world.settle(alive);
        for n in 0..alive {
            world.act(Act::Leave(n));
        }
        world.act(Act::Pass(60_000));
        prop_assert!(world.open.is_empty());
        prop_assert_eq!(world.group.state, GroupState::Empty);
        prop_assert!(world.group.bytes() <= "consumer".len());
    }
}
