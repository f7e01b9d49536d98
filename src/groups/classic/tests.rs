//! Tests each rule of the classic protocol with a small group, step by step.

use super::*;
use crate::group::Group;
use crate::writer::GroupWrite;
use crate::{AssignmentProtocol, JoinRequest, SyncRequest};

const SESSION: u32 = 10_000;
const REBALANCE: u32 = 60_000;

fn limits() -> GroupLimits {
    GroupLimits {
        initial_rebalance_delay: 0,
        max_members: 100,
        max_bytes: 1 << 20,
        free_bytes: usize::MAX,
    }
}

pub(super) fn claim(id: &str, instance: Option<&str>, generation: i32) -> MemberClaim {
    MemberClaim {
        member_id: id.into(),
        instance: instance.map(Arc::from),
        generation,
    }
}

/// A group under test, with a manual clock and the responses that the group has produced.
struct Rig {
    group: ClassicGroup,
    now: Millis,
    waiters: u64,
    joins: HashMap<WaiterId, JoinResult>,
    syncs: HashMap<WaiterId, SyncResult>,
    /// The group as last stored.
    stored: GroupWrite,
}

impl Rig {
    fn new(limits: GroupLimits) -> Self {
        Self {
            group: ClassicGroup::new(limits, 0, None),
            now: 1_000,
            waiters: 0,
            joins: HashMap::new(),
            syncs: HashMap::new(),
            stored: GroupWrite::default(),
        }
    }

    fn waiter(&mut self) -> WaiterId {
        self.waiters += 1;
        WaiterId(self.waiters)
    }

    fn take(&mut self) {
        for effect in std::mem::take(&mut self.group.effects) {
            match effect {
                GroupEffect::Joined(t, a) => assert!(self.joins.insert(t, a).is_none(), "{t:?} got two responses"),
                GroupEffect::Synced(t, a) => assert!(self.syncs.insert(t, a).is_none(), "{t:?} got two responses"),
            }
        }
        if let Some(write) = self.group.take_write() {
            self.stored.merge(write);
        }
    }

    /// Continues with the stored group, as the next coordinator does.
    fn fail_over(&mut self) {
        let Group::Classic(group) = self.stored.restore(self.group.limits, self.now) else {
            panic!("another type was stored");
        };
        self.group = group;
    }

    fn join(&mut self, join: JoinRequest) -> WaiterId {
        let waiter = self.waiter();
        self.group.join(join, waiter, self.now);
        self.take();
        waiter
    }

    fn sync(&mut self, id: &str, assign: &[(&str, &str)]) -> WaiterId {
        let waiter = self.waiter();
        let assignments = assign
            .iter()
            .map(|(m, a)| (Arc::from(*m), Bytes::copy_from_slice(a.as_bytes())))
            .collect();
        let sync = SyncRequest {
            claim: claim(id, None, self.group.generation),
            protocol_type: None,
            protocol: None,
            assignments,
        };
        self.group.sync(sync, waiter, self.now);
        self.take();
        waiter
    }

    fn leave(&mut self, id: &str, instance: Option<&str>) -> Result<(), GroupError> {
        let leaving = [LeavingMember {
            member_id: id.into(),
            instance: instance.map(Arc::from),
        }];
        let results = self.group.leave(&leaving, self.now);
        self.take();
        results[0]
    }

    fn advance(&mut self, by: Millis) {
        let until = self.now + by;
        while self.group.wake <= until {
            self.now = self.now.max(self.group.wake);
            self.group.tick(self.now);
            self.take();
        }
        self.now = until;
    }

    fn heartbeat(&mut self, id: &str) -> Result<(), GroupError> {
        self.group.heartbeat(&claim(id, None, self.group.generation), self.now)
    }

    fn joined(&self, t: WaiterId) -> &JoinResult {
        self.joins.get(&t).expect("the join should have a response")
    }

    fn synced(&self, t: WaiterId) -> &SyncResult {
        self.syncs.get(&t).expect("the sync should have a response")
    }

    /// Creates a stable group of the members a and b, led by a. Each member's assignment is its own name.
    fn two(limits: GroupLimits) -> Self {
        let mut rig = Rig::new(limits);
        rig.join(fresh("a"));
        let b = rig.join(fresh("b"));
        let a = rig.join(known("a"));
        assert_eq!(rig.joined(a).generation, rig.joined(b).generation);
        assert_eq!(&*rig.joined(b).leader, "a");
        rig.sync("b", &[]);
        rig.sync("a", &[("a", "a"), ("b", "b")]);
        assert_eq!(rig.group.state, GroupState::Stable);
        rig
    }
}

/// A join without a member id, in a protocol version that does not require a known id.
fn fresh(name: &str) -> JoinRequest {
    JoinRequest {
        member_id: Arc::from(""),
        fresh_id: Arc::from(name),
        instance: None,
        client: crate::Client {
            id: "client".into(),
            host: "/127.0.0.1".into(),
            user: None,
        },
        session_timeout: SESSION,
        rebalance_timeout: REBALANCE,
        protocol_type: Arc::from("consumer"),
        protocols: protocols(&["range"]),
        requires_known_id: false,
        can_skip_assignment: false,
    }
}

fn known(id: &str) -> JoinRequest {
    JoinRequest {
        member_id: Arc::from(id),
        fresh_id: Arc::from("unused"),
        ..fresh("unused")
    }
}

fn named(instance: &str, fresh_id: &str) -> JoinRequest {
    JoinRequest {
        instance: Some(Arc::from(instance)),
        ..fresh(fresh_id)
    }
}

fn protocols(names: &[&str]) -> Vec<AssignmentProtocol> {
    names.iter().map(|n| protocol(n, &["t"])).collect()
}

fn protocol(name: &str, topics: &[&str]) -> AssignmentProtocol {
    let mut metadata = vec![0, 1];
    metadata.extend((topics.len() as i32).to_be_bytes());
    for t in topics {
        metadata.extend((t.len() as i16).to_be_bytes());
        metadata.extend(t.as_bytes());
    }
    AssignmentProtocol::new(name, metadata.into())
}

#[test]
fn first_member_leads_and_gets_a_response_at_once_without_a_delay() {
    let mut rig = Rig::new(limits());
    let a = rig.join(fresh("a"));
    let response = rig.joined(a).clone();
    assert_eq!((response.error, response.generation), (None, 1));
    assert_eq!((&*response.leader, &*response.member_id), ("a", "a"));
    assert_eq!(response.members.len(), 1);
    assert_eq!(response.protocol.as_deref(), Some("range"));
    assert_eq!(response.protocol_type.as_deref(), Some("consumer"));
    let s = rig.sync("a", &[("a", "all"), ("stranger", "x")]);
    assert_eq!(&rig.synced(s).assignment[..], b"all");
    assert_eq!(rig.group.state, GroupState::Stable);
    let subscribed = rig.group.subscriptions.and_then(consumer_protocol::all_topics);
    assert_eq!(subscribed, Some(std::collections::BTreeSet::from(["t".to_owned()])));
}

#[test]
fn the_initial_delay_gathers_members_and_is_extended_by_each_up_to_the_rebalance_timeout() {
    let delay = GroupLimits {
        initial_rebalance_delay: 3_000,
        ..limits()
    };
    let mut rig = Rig::new(delay);
    let a = rig.join(fresh("a"));
    rig.advance(2_999);
    let b = rig.join(fresh("b"));
    rig.advance(1);
    assert!(rig.joins.is_empty(), "b's arrival extends the delay");
    rig.advance(3_000);
    assert_eq!(rig.joined(a).generation, 1);
    assert_eq!(rig.joined(b).generation, 1);
    assert_eq!(rig.joined(a).members.len(), 2);

    let mut rig = Rig::new(delay);
    let first = JoinRequest {
        rebalance_timeout: 5_000,
        ..fresh("m0")
    };
    rig.join(first);
    for n in 1..10 {
        rig.advance(1_000);
        rig.join(JoinRequest {
            rebalance_timeout: 5_000,
            ..fresh(&format!("m{n}"))
        });
        if !rig.joins.is_empty() {
            break;
        }
    }
    assert!(rig.now <= 1_000 + 6_000, "the delays end with the rebalance timeout");
}

#[test]
fn from_version_4_on_a_member_first_gets_an_id() {
    let mut rig = Rig::new(limits());
    let modern = |join: JoinRequest| JoinRequest {
        requires_known_id: true,
        ..join
    };
    let first = rig.join(modern(fresh("a")));
    assert_eq!(rig.joined(first).error, Some(GroupError::MemberIdRequired));
    assert_eq!(&*rig.joined(first).member_id, "a");
    assert_eq!(rig.group.state, GroupState::Empty);
    let second = rig.join(modern(known("a")));
    assert_eq!(rig.joined(second).generation, 1);
    // An unused member id expires with the session timeout.
    rig.join(modern(fresh("b")));
    rig.sync("a", &[]);
    for _ in 0..3 {
        rig.advance(4_000);
        rig.heartbeat("a").unwrap();
    }
    assert_eq!(rig.group.size(), 1);
    let late = rig.join(modern(known("b")));
    assert_eq!(rig.joined(late).error, Some(GroupError::UnknownMember));
}

#[test]
fn a_rebalance_waits_for_pending_member_ids() {
    let mut rig = Rig::two(limits());
    rig.join(JoinRequest {
        requires_known_id: true,
        ..fresh("c")
    });
    let d = rig.join(fresh("d"));
    let a = rig.join(known("a"));
    let b = rig.join(known("b"));
    assert!(!rig.joins.contains_key(&d), "c is still to come");
    let c = rig.join(known("c"));
    for t in [a, b, c, d] {
        assert_eq!(rig.joined(t).generation, rig.group.generation);
    }
}

/// Regression: a client lost its connection before it got its member id, and joined without one. The other members then
/// waited for a whole session timeout.
#[test]
fn an_unused_member_id_delays_a_rebalance_only_briefly() {
    let mut rig = Rig::two(limits());
    let modern = |join: JoinRequest| JoinRequest {
        requires_known_id: true,
        ..join
    };
    rig.join(modern(fresh("lost")));
    rig.join(modern(fresh("c")));
    let waiting = [known("c"), known("a"), known("b")].map(|join| rig.join(join));
    assert!(waiting.iter().all(|waiter| !rig.joins.contains_key(waiter)));
    assert!(rig.group.wake <= rig.now + PENDING_TIMEOUT);
    rig.advance(PENDING_TIMEOUT);
    let generation = rig.group.generation;
    for waiter in waiting {
        assert_eq!(rig.joined(waiter).generation, generation);
    }
    // A slow client can still join.
    let late = rig.join(modern(known("lost")));
    for id in ["a", "b", "c"] {
        rig.join(known(id));
    }
    assert_eq!(rig.joined(late).generation, generation + 1);
}

#[test]
fn unknown_members_and_old_generations() {
    let mut rig = Rig::two(limits());
    let generation = rig.group.generation;
    let now = rig.now;
    assert_eq!(
        rig.group.heartbeat(&claim("x", None, generation), now),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(
        rig.group.heartbeat(&claim("a", None, generation - 1), now),
        Err(GroupError::IllegalGeneration)
    );
    assert_eq!(
        rig.group.heartbeat(&claim("a", Some("i"), generation), now),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(
        rig.group.check_commit(&claim("a", None, -1), now),
        Err(GroupError::IllegalGeneration)
    );
    assert_eq!(
        rig.group.check_commit(&claim("x", None, -1), now),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(
        rig.group.check_commit(&claim("", None, -1), now),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(rig.group.check_commit(&claim("a", None, generation), now), Ok(()));
    let s = rig.sync("x", &[]);
    assert_eq!(rig.synced(s).error, Some(GroupError::UnknownMember));
}

#[test]
fn commits_to_an_empty_group_need_no_member() {
    let mut group = ClassicGroup::new(limits(), 7, None);
    assert_eq!(group.check_commit(&claim("", None, -1), 0), Ok(()));
    assert_eq!(
        group.check_commit(&claim("old", None, 7), 0),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(
        group.check_commit(&claim("", None, 7), 0),
        Err(GroupError::UnknownMember)
    );
}

#[test]
fn a_commit_during_a_rebalance_gets_a_retriable_error() {
    let mut rig = Rig::new(limits());
    rig.join(fresh("a"));
    assert_eq!(
        rig.group.check_commit(&claim("a", None, 1), rig.now),
        Err(GroupError::RebalanceInProgress)
    );
    assert_eq!(rig.heartbeat("a"), Ok(()));
}

#[test]
fn commits_during_a_rebalance_are_taken_from_members_of_the_last_generation() {
    let mut rig = Rig::two(limits());
    rig.join(fresh("c"));
    assert_eq!(rig.group.state, GroupState::PreparingRebalance);
    let generation = rig.group.generation;
    assert_eq!(rig.group.check_commit(&claim("a", None, generation), rig.now), Ok(()));
    assert_eq!(rig.heartbeat("a"), Err(GroupError::RebalanceInProgress));
}

#[test]
fn protocols_must_agree() {
    let mut rig = Rig::new(limits());
    for bad in [
        JoinRequest {
            protocol_type: Arc::from(""),
            ..fresh("a")
        },
        JoinRequest {
            protocols: vec![],
            ..fresh("a")
        },
    ] {
        let t = rig.join(bad);
        assert_eq!(rig.joined(t).error, Some(GroupError::InconsistentProtocol));
    }
    rig.join(fresh("a"));
    for bad in [
        JoinRequest {
            protocol_type: Arc::from("connect"),
            ..fresh("b")
        },
        JoinRequest {
            protocols: protocols(&["sticky"]),
            ..fresh("b")
        },
    ] {
        let t = rig.join(bad);
        assert_eq!(rig.joined(t).error, Some(GroupError::InconsistentProtocol));
    }
    let sync = |protocol_type: Option<&str>, protocol: Option<&str>| SyncRequest {
        claim: claim("a", None, 1),
        protocol_type: protocol_type.map(Arc::from),
        protocol: protocol.map(Arc::from),
        assignments: vec![],
    };
    rig.group.sync(sync(Some("connect"), None), WaiterId(90), 0);
    rig.group.sync(sync(None, Some("sticky")), WaiterId(91), 0);
    assert_eq!(rig.group.effects.len(), 2);
    assert!(rig.group.effects.iter().all(|o| matches!(
        o,
        GroupEffect::Synced(_, a) if a.error == Some(GroupError::InconsistentProtocol)
    )));
}

#[test]
fn the_protocol_is_chosen_by_majority_from_the_common_ones() {
    let with = |name: &str, p: &[&str]| JoinRequest {
        protocols: protocols(p),
        ..fresh(name)
    };
    let mut rig = Rig::new(GroupLimits {
        initial_rebalance_delay: 10,
        ..limits()
    });
    let a = rig.join(with("a", &["only-a", "range", "sticky"]));
    rig.join(with("b", &["sticky", "range"]));
    rig.join(with("c", &["sticky", "range"]));
    rig.advance(1_000);
    assert_eq!(rig.joined(a).protocol.as_deref(), Some("sticky"));
}

#[test]
fn a_tie_goes_to_the_leaders_preference() {
    let mut rig = Rig::new(GroupLimits {
        initial_rebalance_delay: 10,
        ..limits()
    });
    let a = rig.join(JoinRequest {
        protocols: protocols(&["range", "sticky"]),
        ..fresh("a")
    });
    rig.join(JoinRequest {
        protocols: protocols(&["sticky", "range"]),
        ..fresh("b")
    });
    rig.advance(1_000);
    assert_eq!(&*rig.joined(a).leader, "a");
    assert_eq!(rig.joined(a).protocol.as_deref(), Some("range"));
}

#[test]
fn a_protocol_named_twice_counts_once() {
    let mut rig = Rig::new(limits());
    rig.join(JoinRequest {
        protocols: protocols(&["range", "range"]),
        ..fresh("a")
    });
    let b = rig.join(fresh("b"));
    let a = rig.join(known("a"));
    assert_eq!(rig.joined(a).error, None);
    assert_eq!(rig.joined(b).error, None);
}

#[test]
fn leaving_during_a_rebalance_completes_it() {
    let mut rig = Rig::two(limits());
    let c = rig.join(fresh("c"));
    let b = rig.join(known("b"));
    assert!(!rig.joins.contains_key(&c));
    assert_eq!(rig.leave("a", None), Ok(()));
    assert_eq!(rig.joined(c).error, None);
    assert_eq!(rig.joined(b).error, None);
    assert_eq!(rig.joined(b).leader, rig.joined(c).leader);
}

#[test]
fn dying_during_a_rebalance_completes_it() {
    let mut rig = Rig::two(limits());
    let c = rig.join(fresh("c"));
    let b = rig.join(known("b"));
    rig.advance(Millis::from(SESSION));
    assert_eq!(
        rig.joined(b).error,
        None,
        "a's session ended, no other member is missing"
    );
    assert_eq!(rig.joined(c).generation, rig.joined(b).generation);
}

#[test]
fn members_that_miss_the_rebalance_deadline_are_removed() {
    let mut rig = Rig::two(limits());
    let c = rig.join(fresh("c"));
    let b = rig.join(known("b"));
    for _ in 0..12 {
        rig.advance(5_000);
        let _ = rig.heartbeat("a");
    }
    assert_eq!(rig.joined(c).error, None, "the rebalance timeout has passed");
    assert_eq!(rig.joined(b).error, None);
    assert_eq!(rig.heartbeat("a"), Err(GroupError::UnknownMember));
}

#[test]
fn the_last_to_leave_empties_the_group_and_the_generation_goes_on() {
    let mut rig = Rig::two(limits());
    let generation = rig.group.generation;
    rig.leave("a", None).unwrap();
    rig.leave("b", None).unwrap();
    assert_eq!(rig.group.state, GroupState::Empty);
    assert_eq!(rig.group.bytes(), "consumer".len());
    assert_eq!(rig.leave("b", None), Err(GroupError::UnknownMember));
    rig.advance(10_000_000);
    assert_eq!(rig.group.wake, NEVER, "an empty group needs no timer");
    let c = rig.join(fresh("c"));
    assert!(rig.joined(c).generation > generation + 1);
}

#[test]
fn a_member_that_never_syncs_is_given_up() {
    let mut rig = Rig::new(limits());
    rig.join(fresh("a"));
    rig.join(fresh("b"));
    rig.join(known("a"));
    rig.sync("a", &[("a", "x")]);
    assert_eq!(rig.group.state, GroupState::Stable);
    for _ in 0..13 {
        rig.advance(5_000);
        let _ = rig.heartbeat("a");
        let _ = rig.heartbeat("b");
    }
    assert_eq!(rig.heartbeat("b"), Err(GroupError::UnknownMember));
    assert_eq!(rig.heartbeat("a"), Err(GroupError::RebalanceInProgress));
}

#[test]
fn a_removed_member_is_reported_with_the_reason() {
    let removed = |rig: &Rig| -> Vec<(String, &'static str)> {
        let removed = rig.group.removed.iter();
        removed.map(|member| (member.id.to_string(), member.reason)).collect()
    };
    let mut rig = Rig::two(limits());
    rig.leave("b", None).unwrap();
    rig.advance(Millis::from(SESSION));
    let reasons = [("b".to_owned(), "it left"), ("a".to_owned(), "its session timed out")];
    assert_eq!(removed(&rig), reasons);

    let mut rig = Rig::two(limits());
    rig.join(known("a"));
    for _ in 0..12 {
        rig.advance(5_000);
        let _ = rig.heartbeat("b");
    }
    assert_eq!(removed(&rig), [("b".to_owned(), "it did not rejoin in time")]);
}

#[test]
fn a_waiting_member_needs_no_heartbeats() {
    let mut rig = Rig::two(limits());
    rig.join(fresh("c"));
    let b = rig.join(known("b"));
    for _ in 0..10 {
        rig.advance(5_000);
        let _ = rig.heartbeat("a");
    }
    assert!(!rig.joins.contains_key(&b));
    rig.join(known("a"));
    assert_eq!(rig.joined(b).error, None);
    rig.sync("b", &[]);
    for _ in 0..5 {
        rig.advance(5_000);
        rig.heartbeat("a").unwrap();
        rig.heartbeat("c").unwrap();
    }
    rig.sync("a", &[("b", "mine")]);
    assert_eq!(rig.heartbeat("b"), Ok(()));
    rig.advance(Millis::from(SESSION) - 1);
    assert_eq!(rig.heartbeat("b"), Ok(()), "counted from the response on");
}

#[test]
fn a_repeated_join_returns_the_current_generation() {
    let mut rig = Rig::two(limits());
    let generation = rig.group.generation;
    let b = rig.join(known("b"));
    assert_eq!(rig.joined(b).generation, generation);
    assert!(rig.joined(b).members.is_empty());
    let a = rig.join(known("a"));
    assert!(!rig.joins.contains_key(&a), "the leader's join starts a rebalance");
    rig.join(known("b"));
    assert_eq!(rig.joined(a).generation, generation + 1);
    // In CompletingRebalance, the leader gets the member list again.
    let again = rig.join(known("a"));
    assert_eq!(rig.joined(again).generation, generation + 1);
    assert_eq!(rig.joined(again).members.len(), 2);
}

#[test]
fn a_second_join_of_a_waiting_member_takes_the_place_of_the_first() {
    let mut rig = Rig::two(limits());
    let first = rig.join(known("a"));
    let second = rig.join(known("a"));
    assert_eq!(rig.joined(first).error, Some(GroupError::RebalanceInProgress));
    rig.join(known("b"));
    assert_eq!(rig.joined(second).error, None);
}

#[test]
fn a_join_during_completing_rebalance_restarts_the_rebalance() {
    let mut rig = Rig::new(limits());
    rig.join(fresh("a"));
    rig.join(fresh("b"));
    rig.join(known("a"));
    let s = rig.sync("b", &[]);
    rig.join(fresh("c"));
    assert_eq!(rig.synced(s).error, Some(GroupError::RebalanceInProgress));
    let s = rig.sync("a", &[]);
    assert_eq!(rig.synced(s).error, Some(GroupError::RebalanceInProgress));
}

#[test]
fn removing_a_member_completes_what_it_waits_for() {
    let mut rig = Rig::new(limits());
    rig.join(fresh("a"));
    rig.join(fresh("b"));
    rig.join(known("a"));
    let s = rig.sync("b", &[]);
    rig.leave("b", None).unwrap();
    assert_eq!(rig.synced(s).error, Some(GroupError::UnknownMember));
    let a = rig.join(known("a"));
    let c = rig.join(fresh("c"));
    rig.leave("c", None).unwrap();
    assert_eq!(rig.joined(c).error, Some(GroupError::UnknownMember));
    assert_eq!(rig.joined(a).error, None);
}

mod static_members;

mod failover;

mod limits;
