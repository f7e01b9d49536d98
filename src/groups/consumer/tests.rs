//! Tests each rule of the KIP-848 protocol with a small group, step by step.

mod assignors;
mod migration;

use super::*;
use crate::group::Group;
use crate::topics::TopicView;
use crate::writer::GroupWrite;
use auth::topic_names::TopicNames;
use cluster::catalog::{Acknowledge, CatalogCommand, CatalogState, GroupSettings, TopicChange, TopicSpec};
use storage::ids::NodeId;

const SESSION: Millis = 45_000;
const REBALANCE: u32 = 20_000;

const LIMITS: GroupLimits = GroupLimits {
    initial_rebalance_delay: 0,
    max_members: 50,
    max_bytes: 1 << 20,
    free_bytes: usize::MAX,
};

/// A group with a clock, a catalog and a copy of what is stored. The topic `t` has six partitions.
pub(super) struct Rig {
    pub(super) group: Group,
    pub(super) view: TopicView,
    pub(super) now: Millis,
    stored: GroupWrite,
    writes: usize,
}

impl Rig {
    pub(super) fn new() -> Self {
        let view = TopicView {
            state: Arc::new(CatalogState::default()),
            names: Arc::new(TopicNames::plain(None)),
            version: 0,
        };
        let stored = GroupWrite::default();
        let mut rig = Self {
            group: stored.restore(LIMITS, 0),
            view,
            now: 0,
            stored,
            writes: 0,
        };
        rig.declare(CatalogCommand::JoinNode { node: NodeId(1) });
        rig.declare(CatalogCommand::DefineNamespace {
            name: "main".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        });
        rig.declare(CatalogCommand::DefineDatabase {
            namespace: "main".into(),
            name: "main".into(),
            if_not_exists: false,
        });
        rig.define("t", 6);
        rig
    }

    fn declare(&mut self, command: CatalogCommand) {
        let mut state = CatalogState::clone(&self.view.state);
        state.apply(command).unwrap();
        self.view.update(Arc::new(state));
    }

    fn define(&mut self, name: &str, partitions: u32) {
        self.declare(CatalogCommand::DefineTopic {
            namespace: "main".into(),
            database: "main".into(),
            name: name.into(),
            if_not_exists: true,
            spec: TopicSpec {
                partitions,
                ..TopicSpec::default()
            },
            uuid: uuid::Uuid::new_v4(),
            now_ms: 0,
        });
    }

    /// Finishes a step as the coordinator would.
    pub(super) fn finish_step(&mut self) {
        self.group.tick(|| self.view.clone(), self.now);
        if let Some(write) = self.group.take_write() {
            self.stored.merge(write);
            self.writes += 1;
        }
        if let Some(group) = self.group.as_consumer()
            && let Some(job) = group.subscriptions.take_job()
        {
            group.finish_job(job.run());
        }
    }

    pub(super) fn send(&mut self, request: &ConsumerHeartbeat) -> Result<HeartbeatResult, GroupError> {
        let group = match request.epoch {
            0 => self.group.upgrade(&self.view, self.now)?,
            _ => self.group.as_consumer().ok_or(GroupError::UnknownMember)?,
        };
        let response = group.heartbeat(
            request,
            HeartbeatTiming::new(&GroupSettings::default(), 0),
            &self.view,
            self.now,
        );
        self.finish_step();
        response
    }

    /// Sends `member` as a full heartbeat, updates it from the response, and returns its partition indexes.
    fn heartbeat(&mut self, member: &mut ConsumerHeartbeat) -> Vec<u32> {
        let response = self.send(member).unwrap();
        member.epoch = response.epoch;
        member.owned = response.assignment.map(BTreeSet::from_iter);
        member.owned.iter().flatten().map(|id| id.index).collect()
    }

    fn settle(&mut self, members: &mut [&mut ConsumerHeartbeat]) {
        for _ in 0..4 {
            members.iter_mut().for_each(|member| drop(self.heartbeat(member)));
        }
        assert_eq!(self.group.state(), GroupState::Stable);
    }

    fn advance(&mut self, by: Millis) {
        self.now += by;
        self.finish_step();
    }

    pub(super) fn fail_over(&mut self) {
        self.group = self.stored.restore(LIMITS, self.now);
    }

    /// Commits an offset for partition `index`. Returns whether the offset would be stored.
    fn commit(&mut self, member: &str, epoch: i32, index: u32) -> Result<bool, GroupError> {
        let topic = self.view.state.topic("main", "main", "t").unwrap().id;
        let mut commits = vec![crate::PartitionCommit {
            partition: PartitionId { topic, index },
            offset: Default::default(),
            leader_epoch: -1,
            metadata: String::new(),
            has_short_name: true,
            retention_seconds: None,
        }];
        self.group
            .check_commit(&claim(member, epoch), &mut commits, &self.view, self.now)?;
        Ok(!commits.is_empty())
    }
}

pub(super) fn claim(member: &str, generation: i32) -> MemberClaim {
    MemberClaim {
        member_id: member.into(),
        instance: None,
        generation,
    }
}

pub(super) fn joining(id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: id.into(),
        rebalance_timeout: Some(REBALANCE),
        topics: Some(["t".to_owned()].into()),
        owned: Some(BTreeSet::new()),
        ..ConsumerHeartbeat::default()
    }
}

fn with_instance(id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        instance: Some("one".into()),
        ..joining(id)
    }
}

/// A heartbeat that says that nothing has changed.
fn plain(member: &ConsumerHeartbeat) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: member.member_id.clone(),
        epoch: member.epoch,
        ..ConsumerHeartbeat::default()
    }
}

#[test]
fn a_partition_moves_only_after_its_owner_has_released_it() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    assert_eq!(rig.heartbeat(&mut a).len(), 6);
    assert!(rig.heartbeat(&mut b).is_empty());
    let epoch = a.epoch;
    assert_eq!((rig.heartbeat(&mut a), a.epoch), (vec![0, 1, 2], epoch));
    assert_eq!(rig.send(&plain(&a)).unwrap().assignment.unwrap().len(), 3);
    rig.fail_over();
    assert_eq!(
        (rig.heartbeat(&mut b), rig.group.state()),
        (vec![], GroupState::Reconciling)
    );
    assert_eq!((rig.heartbeat(&mut a), a.epoch), (vec![0, 1, 2], epoch + 1));
    assert_eq!(
        (rig.heartbeat(&mut b), rig.group.state()),
        (vec![3, 4, 5], GroupState::Stable)
    );
}

#[test]
fn a_failover_changes_nothing_and_heartbeats_write_nothing() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    b.pattern = Some("t.*".into());
    rig.settle(&mut [&mut a, &mut b]);
    let before = (rig.writes, a.epoch, a.owned.clone(), rig.group.bytes());
    rig.advance(SESSION - 1);
    rig.fail_over();
    rig.advance(SESSION - 1);
    rig.settle(&mut [&mut a, &mut b]);
    assert_eq!((rig.writes, a.epoch, a.owned, rig.group.bytes()), before);
}

#[test]
fn the_interval_is_short_after_a_change_and_then_grows() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    rig.heartbeat(&mut a);
    let intervals = [0, 2_000, 20_000].map(|pause| {
        rig.advance(pause);
        rig.send(&plain(&a)).unwrap().interval
    });
    assert_eq!(intervals, [250, 500, 1_000]);
}

/// Regression: librdkafka never gave up its partitions if the response that revoked them came too late.
#[test]
fn an_assignment_is_repeated_until_the_member_reports_it() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    let told =
        |rig: &mut Rig, member: &ConsumerHeartbeat| rig.send(&plain(member)).unwrap().assignment.map(|all| all.len());
    rig.settle(&mut [&mut a]);
    rig.heartbeat(&mut b);
    assert_eq!([told(&mut rig, &a), told(&mut rig, &a)], [Some(3); 2], "a revocation");
    rig.settle(&mut [&mut a, &mut b]);
    assert_eq!(told(&mut rig, &a), None);

    let mut c = joining("c");
    rig.heartbeat(&mut c);
    for _ in 0..2 {
        rig.heartbeat(&mut a);
        rig.heartbeat(&mut b);
    }
    assert_eq!([told(&mut rig, &c), told(&mut rig, &c)], [Some(2); 2], "new partitions");
    rig.fail_over();
    rig.advance(SESSION - 1);
    assert_eq!(told(&mut rig, &c), Some(2), "from the next coordinator");
    told(&mut rig, &a);
    told(&mut rig, &b);
    rig.advance(1);
    assert_eq!(told(&mut rig, &c), None, "but not for ever");
}

#[test]
fn a_member_that_has_lost_several_responses_is_not_fenced() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    rig.heartbeat(&mut a);
    for other in ["b", "c"] {
        rig.heartbeat(&mut ConsumerHeartbeat {
            topics: Some(BTreeSet::new()),
            ..joining(other)
        });
        assert!(rig.send(&a).unwrap().epoch > a.epoch);
    }
    assert_eq!(rig.send(&plain(&a)).unwrap().assignment.unwrap().len(), 6);
    a.epoch += 100;
    assert_eq!(rig.send(&a), Err(GroupError::FencedEpoch));
}

#[test]
fn an_old_epoch_with_released_partitions_is_fenced() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    rig.heartbeat(&mut a);
    let old = a.clone();
    rig.settle(&mut [&mut a, &mut b]);
    assert_eq!(rig.send(&old), Err(GroupError::FencedEpoch));
}

/// Checks the rule of KIP-1251.
#[test]
fn an_older_epoch_commits_the_partitions_that_it_had() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    rig.heartbeat(&mut a);
    let first = a.epoch;
    rig.settle(&mut [&mut a, &mut b]);
    assert_eq!(rig.commit("a", first, 0), Ok(true));
    assert_eq!(rig.commit("a", first, 5), Err(GroupError::StaleEpoch));
    assert_eq!(rig.commit("b", first, 5), Err(GroupError::StaleEpoch));
    assert_eq!(rig.commit("a", a.epoch + 1, 0), Err(GroupError::StaleEpoch));
    assert_eq!(rig.commit("", -1, 0), Err(GroupError::UnknownMember));
}

#[test]
fn a_member_that_does_not_release_its_partitions_is_removed_also_after_a_failover() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    rig.heartbeat(&mut a);
    rig.heartbeat(&mut b);
    rig.send(&plain(&a)).unwrap();
    rig.fail_over();
    rig.advance(REBALANCE.into());
    assert_eq!(rig.send(&plain(&a)), Err(GroupError::UnknownMember));
    assert_eq!(rig.heartbeat(&mut b).len(), 6);
}

/// Regression: librdkafka reported no partitions while it waited for the topic's name, and then took all six.
#[test]
fn a_report_from_before_the_assignment_releases_nothing() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    a.epoch = rig.send(&a).unwrap().epoch;
    rig.heartbeat(&mut b);
    for _ in 0..2 {
        assert_eq!(rig.send(&a).unwrap().epoch, a.epoch);
        assert!(rig.heartbeat(&mut b).is_empty());
    }
    rig.settle(&mut [&mut a, &mut b]);
}

/// Guards against the bug that Kafka had in KAFKA-16147.
#[test]
fn a_partition_that_returns_during_its_revocation_keeps_one_holder() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    let mut b = joining("b");
    let mut c = joining("c");
    rig.heartbeat(&mut a);
    rig.heartbeat(&mut b);
    rig.send(&plain(&a)).unwrap();
    rig.send(&ConsumerHeartbeat { epoch: -1, ..b }).unwrap();
    rig.send(&a).unwrap();
    assert!(rig.heartbeat(&mut c).is_empty());
}

#[test]
fn a_static_member_inherits_its_partitions_without_a_rebalance() {
    let mut rig = Rig::new();
    let mut old = with_instance("old");
    let mut new = with_instance("new");
    rig.heartbeat(&mut old);
    assert_eq!(rig.send(&new), Err(GroupError::UnreleasedInstance));
    assert!(rig.send(&with_instance("old")).is_ok(), "it may repeat its own join");
    let epoch = std::mem::replace(&mut old.epoch, STATIC_LEAVE_EPOCH);
    rig.send(&old).unwrap();
    rig.fail_over();
    assert_eq!((rig.heartbeat(&mut new).len(), new.epoch), (6, epoch));
    assert_eq!(
        rig.send(&ConsumerHeartbeat { epoch, ..old }),
        Err(GroupError::FencedInstance)
    );
}

#[test]
fn a_static_member_that_returns_to_a_smaller_share_gets_an_epoch() {
    let mut rig = Rig::new();
    let mut old = with_instance("old");
    let mut new = with_instance("new");
    rig.heartbeat(&mut old);
    old.epoch = STATIC_LEAVE_EPOCH;
    rig.send(&old).unwrap();
    let mut other = joining("other");
    rig.heartbeat(&mut other);
    assert_eq!((rig.heartbeat(&mut new).len(), new.epoch), (3, other.epoch));
}

#[test]
fn topics_that_come_grow_and_go_change_the_assignment() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    a.topics = Some(["t".to_owned(), "u".to_owned()].into());
    rig.heartbeat(&mut a);
    rig.define("u", 1);
    assert_eq!(rig.heartbeat(&mut a).len(), 7);
    let topic = rig.view.state.topic("main", "main", "u").unwrap().id;
    let changes = vec![TopicChange::Partitions(3)];
    rig.declare(CatalogCommand::AlterTopic { topic, changes });
    rig.fail_over();
    assert_eq!(rig.heartbeat(&mut a).len(), 9);
    rig.declare(CatalogCommand::DropTopic { topic });
    assert_eq!(rig.heartbeat(&mut a).len(), 6);
}

#[test]
fn a_full_group_refuses_members_and_bytes() {
    let mut rig = Rig::new();
    let names = (0..20_000).map(|n| n.to_string());
    let large = ConsumerHeartbeat {
        topics: Some(names.collect()),
        ..joining("large")
    };
    assert_eq!(rig.send(&large), Err(GroupError::GroupFull));
    (0..LIMITS.max_members).for_each(|n| drop(rig.heartbeat(&mut joining(&n.to_string()))));
    assert_eq!(rig.send(&joining("late")), Err(GroupError::GroupFull));
    rig.advance(SESSION);
    assert_eq!((rig.group.state(), rig.group.bytes()), (GroupState::Empty, 0));
}

#[test]
fn a_subscription_is_charged_for_each_member_that_stores_it() {
    let mut rig = Rig::new();
    let names: BTreeSet<String> = (0..500).map(|n| format!("{n:0200}")).collect();
    let mut join = |n: usize| {
        rig.send(&ConsumerHeartbeat {
            topics: Some(names.clone()),
            ..joining(&n.to_string())
        })
    };
    assert!((1..10).contains(&(0..20).filter(|n| join(*n).is_ok()).count()));
}

#[test]
fn a_full_coordinator_refuses_only_what_grows() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    rig.heartbeat(&mut a);
    rig.group.set_free_bytes(0);
    assert!(rig.send(&joining("a")).is_ok());
    a.topics = Some(["t".to_owned(), "more".to_owned()].into());
    assert_eq!(rig.send(&a), Err(GroupError::CoordinatorNotAvailable));
}

#[test]
fn commits_for_a_dropped_topic_succeed_and_do_not_reach_its_successor() {
    let mut rig = Rig::new();
    let mut a = joining("a");
    rig.heartbeat(&mut a);
    let topic = rig.view.state.topic("main", "main", "t").unwrap().id;
    rig.declare(CatalogCommand::DropTopic { topic });
    rig.define("t", 6);
    for _ in 0..2 {
        assert_eq!(rig.commit("a", a.epoch, 0), Ok(false));
        rig.heartbeat(&mut a);
    }
    assert_eq!(rig.commit("a", a.epoch, 0), Ok(true));
}

#[test]
fn intervals_are_long_for_a_while_after_a_slow_response() {
    let mut responses = SlowResponses::default();
    let timing = HeartbeatTiming::new(&GroupSettings::default(), 1);
    assert_eq!(responses.interval(250, timing, 0, 499), 250);
    assert_eq!(responses.interval(250, timing, 1_000, 1_500), 5_000);
    assert_eq!(responses.interval(1_000, timing, 31_499, 31_499), 5_000);
    assert_eq!(responses.interval(1_000, timing, 31_500, 31_500), 1_000);
}
