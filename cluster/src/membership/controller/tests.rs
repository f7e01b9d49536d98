mod departures;
mod lost_ranges;

use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
use super::super::redundancy::Replica;
use super::super::steps::{Step, next_step};
use super::*;
use crate::catalog::{Acknowledge, CatalogCommand, MemberSpec, ReportedAddresses, Roles, TopicSpec};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::RangeId;

/// A model of a store: the catalog, and the members of each range. All members that are not in `away` can reach each
/// other.
struct Cluster {
    state: CatalogState,
    ranges: BTreeMap<RangeId, (NodeId, BTreeMap<NodeId, bool>)>,
    /// Nodes that run and were contacted.
    nodes: BTreeSet<NodeId>,
    away: BTreeSet<NodeId>,
}

fn name(node: u128) -> String {
    format!("m{node}")
}

impl Cluster {
    fn of_one() -> Self {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        Self {
            state,
            ranges: [(SYSTEM_RANGE, (NodeId(1), [(NodeId(1), true)].into()))].into(),
            nodes: [NodeId(1)].into(),
            away: BTreeSet::new(),
        }
    }

    fn with(members: u128) -> Self {
        let mut cluster = Self::of_one();
        cluster.namespace("n", None);
        (1..=members).for_each(|node| cluster.define(node));
        cluster.settle();
        cluster
    }

    /// Like [`Self::with`], at the newest store version.
    fn current(members: u128) -> Self {
        let mut cluster = Self::with(members);
        let raise = cluster
            .state
            .version_to_raise(|_| Some(storage::version::SUPPORTED_STORE_VERSION));
        cluster.apply(CatalogCommand::Member(raise.unwrap()));
        cluster.settle();
        cluster
    }

    fn apply(&mut self, command: CatalogCommand) {
        self.state.apply(command).unwrap();
        self.ranges.retain(|range, _| !self.state.was_removed(*range));
        for row in self.state.ranges() {
            if let [first, ..] = &row.founders[..] {
                let voters = row.founders.iter().map(|node| (*node, true)).collect();
                self.ranges.entry(row.id).or_insert((*first, voters));
            }
        }
    }

    fn namespace(&mut self, name: &str, replication: Option<u8>) {
        self.apply(CatalogCommand::DefineNamespace {
            name: name.into(),
            if_not_exists: false,
            replication,
            acknowledge: Acknowledge::Majority,
        });
    }

    /// Declares a topic with 12 partitions in the database `d` of a namespace.
    fn topic(&mut self, namespace: &str, name: &str) {
        self.apply(CatalogCommand::DefineDatabase {
            namespace: namespace.into(),
            name: "d".into(),
            if_not_exists: true,
        });
        self.apply(CatalogCommand::DefineTopic {
            namespace: namespace.into(),
            database: "d".into(),
            name: name.into(),
            if_not_exists: false,
            spec: TopicSpec {
                partitions: 12,
                ..TopicSpec::default()
            },
            uuid: uuid::Uuid::from_u128(name.len() as u128),
            now_ms: 0,
        });
    }

    fn define(&mut self, node: u128) {
        let spec = MemberSpec {
            name: name(node),
            at: format!("m{node}:1"),
            node: Some(NodeId(node)),
            ..MemberSpec::default()
        };
        self.apply(CatalogCommand::Member(MemberCommand::Define {
            spec,
            if_not_exists: false,
        }));
        self.nodes.insert(NodeId(node));
    }

    fn drop(&mut self, node: u128) {
        self.apply(CatalogCommand::Member(MemberCommand::Drop { name: name(node) }));
    }

    fn seen(&self) -> ClusterView {
        let mut reports = BTreeMap::new();
        for node in self.nodes.difference(&self.away) {
            let led = self.ranges.iter().filter(|(_, (leader, _))| leader == node);
            let report = |members: &BTreeMap<NodeId, bool>| RangeReport {
                term: 1,
                usage: Default::default(),
                members: members
                    .iter()
                    .map(|(node, voter)| {
                        let report = ReplicaReport {
                            voter: *voter,
                            heard: !self.away.contains(node),
                            ..ReplicaReport::default()
                        };
                        (*node, report)
                    })
                    .collect(),
            };
            let status_report = StatusReport {
                client_addresses: ReportedAddresses {
                    listeners: [].into(),
                    rack: None,
                    kafka: Some((format!("k{}", node.0), 9092)),
                    serve: None,
                },
                led: led.map(|(range, (_, members))| (*range, report(members))).collect(),
                load: Some(proto::MemberLoad::default()),
                catalog: self.state.progress(),
                ..StatusReport::default()
            };
            reports.insert(*node, Arc::new(status_report));
        }
        ClusterView::new(reports, &self.nodes - &self.away)
    }

    /// Runs one round of all controllers. Returns whether anything changed.
    fn round(&mut self) -> bool {
        let seen = self.seen();
        let commands = Controller::new()
            .plan(&self.state, seen.clone(), &DiskHistory::default())
            .unwrap()();
        let mut changed = !commands.is_empty();
        for command in commands {
            self.apply(CatalogCommand::Member(command));
        }
        for range in self.ranges.keys().copied().collect::<Vec<_>>() {
            let goal = match range {
                SYSTEM_RANGE => system_goal(&self.state, &self.nodes, &seen),
                _ => range_goal(&self.state, range).unwrap(),
            };
            let away = self.away.clone();
            let (leader, members) = self.ranges.get_mut(&range).unwrap();
            if away.contains(leader) {
                // The remaining members elect a leader.
                let Some((next, _)) = members.iter().find(|(node, voter)| **voter && !away.contains(node)) else {
                    continue;
                };
                *leader = *next;
            }
            let replicas = members.iter().map(|(node, voter)| {
                let heard = !away.contains(node);
                let member = self.state.member(*node);
                let may_return = member.is_some_and(|member| awaited_handover(member, &seen).is_some());
                let replica = Replica {
                    voter: *voter,
                    is_caught_up: heard,
                    heard,
                    is_drained: member.is_some_and(|member| !member.coordinates()),
                    gone: !heard && self.state.is_banned(*node) && !may_return,
                    ..Replica::default()
                };
                (*node, replica)
            });
            let Some(step) = next_step(*leader, &goal, &replicas.collect()) else {
                continue;
            };
            changed = true;
            match step {
                Step::AddLearner(node) => drop(members.insert(node, false)),
                Step::RemoveLearner(node) => drop(members.remove(&node)),
                Step::Voters(voters) => members
                    .iter_mut()
                    .for_each(|(node, voter)| *voter = voters.contains(node)),
                Step::Transfer(to) => *leader = to,
                Step::Resign(_) => unreachable!("only the control loop resigns"),
            }
        }
        changed
    }

    fn settle(&mut self) {
        let mut rounds = 0;
        while self.round() {
            rounds += 1;
            assert!(rounds < 200, "it never settles: {:?}", self.ranges);
        }
    }

    fn voters(&self, range: RangeId) -> Vec<u128> {
        let (_, members) = &self.ranges[&range];
        members
            .iter()
            .filter(|(_, voter)| **voter)
            .map(|(node, _)| node.0)
            .collect()
    }

    fn member_phase(&self, node: u128) -> Option<MemberPhase> {
        self.state.member_named(&name(node)).map(|member| member.phase)
    }
}

#[test]
fn three_rows_make_three_voters_of_everything() {
    let cluster = Cluster::with(3);
    for range in cluster.ranges.keys() {
        assert_eq!(cluster.voters(*range), [1, 2, 3], "range {range}");
    }
    assert!((1..=3).all(|node| cluster.member_phase(node) == Some(MemberPhase::Joined)));
    let leaders: BTreeSet<NodeId> = cluster.ranges.iter().skip(1).map(|(_, (leader, _))| *leader).collect();
    assert_eq!(leaders.len(), 2, "two ranges, two leaders");
    let reported = cluster.state.member_named("m2").unwrap().kafka_address(None).cloned();
    assert_eq!(reported, Some(("k2".into(), 9092)));
}

#[test]
fn a_row_alone_changes_nothing_until_its_node_was_met() {
    let mut cluster = Cluster::with(1);
    cluster.define(2);
    cluster.nodes.remove(&NodeId(2));
    cluster.settle();
    assert_eq!(cluster.voters(SYSTEM_RANGE), [1]);
    assert_eq!(cluster.member_phase(2), Some(MemberPhase::Declared));
}

#[test]
fn a_dropped_member_is_emptied_and_then_goes() {
    let mut cluster = Cluster::with(3);
    cluster.drop(1);
    cluster.settle();
    assert_eq!(cluster.member_phase(1), None);
    assert!(cluster.state.is_banned(NodeId(1)));
    for range in cluster.ranges.keys() {
        assert_eq!(cluster.voters(*range), [2, 3], "range {range}");
    }
}

/// Regression test: a dropped member that led a range lost its replica of the catalog before it had transferred the
/// leadership. The member then did not know the range's new leader, and never left.
#[test]
fn a_leaving_member_keeps_the_catalog_until_no_range_reports_it() {
    let mut cluster = Cluster::with(3);
    cluster.drop(1);
    for row in cluster.state.ranges().cloned().collect::<Vec<_>>() {
        let place = MemberCommand::Place {
            range: row.id,
            voters: vec![NodeId(2), NodeId(3)],
            leader: Some(NodeId(2)),
        };
        cluster.apply(CatalogCommand::Member(place));
    }
    let goal = |cluster: &Cluster| system_goal(&cluster.state, &cluster.nodes, &cluster.seen());
    assert!(goal(&cluster).learners.contains(&NodeId(1)));
    cluster.settle();
    assert!(!goal(&cluster).learners.contains(&NodeId(1)));
}

/// At every moment the store would survive the loss of one more member.
#[test]
fn a_member_that_lost_its_disk_is_filled_again_as_another_node() {
    let mut cluster = Cluster::with(3);
    cluster.away.insert(NodeId(3));
    cluster.settle();
    let broker = cluster.state.member_named("m3").unwrap().broker;
    let node = NodeId(4);
    let lost = NodeId(3);
    cluster.apply(CatalogCommand::Member(MemberCommand::Unbind { broker, node: lost }));
    // The new node appears at once, before any range has noticed the loss of the disk.
    cluster.apply(CatalogCommand::Member(MemberCommand::Bind { broker, node }));
    cluster.nodes.insert(node);
    while cluster.round() {
        for range in cluster.ranges.keys() {
            let voters = cluster.voters(*range);
            assert!(
                !(voters.contains(&3) && voters.contains(&4)),
                "range {range}: {voters:?}"
            );
        }
    }
    for range in cluster.ranges.keys() {
        assert_eq!(cluster.voters(*range), [1, 2, 4], "range {range}");
    }
    assert_eq!(cluster.state.member(node).map(|member| member.broker), Some(broker));
}

#[test]
fn a_member_that_is_dead_can_be_dropped_too() {
    let mut cluster = Cluster::with(3);
    cluster.away.insert(NodeId(3));
    cluster.drop(3);
    cluster.settle();
    assert_eq!(cluster.member_phase(3), None);
    assert_eq!(cluster.voters(SYSTEM_RANGE), [1, 2]);
}

/// Regression test: a lost range has no leader to confirm which members don't hold it.
#[test]
fn members_can_be_dropped_despite_a_lost_range() {
    let mut cluster = Cluster::with(3);
    let roles = Roles {
        serving: false,
        ..Roles::ALL
    };
    cluster.apply(CatalogCommand::Member(MemberCommand::NodeRoles {
        node: NodeId(3),
        roles,
    }));
    cluster.settle();
    cluster.namespace("single", Some(1));
    cluster.topic("single", "t");
    cluster.settle();
    // Node 1 becomes the only voter of its ranges. Some ranges existed on node 2 only.
    cluster.away = [NodeId(2), NodeId(3)].into();
    for (leader, members) in cluster.ranges.values_mut() {
        if members.contains_key(&NodeId(1)) {
            members.retain(|node, _| *node == NodeId(1));
            *leader = NodeId(1);
        }
    }
    cluster.drop(2);
    cluster.drop(3);
    cluster.settle();
    assert_eq!(
        cluster.member_phase(2),
        Some(MemberPhase::Leaving),
        "it may come back with what it held"
    );
    assert_eq!(cluster.member_phase(3), None);
}

#[test]
fn an_empty_range_that_was_about_to_move_does_not_keep_a_dead_member() {
    let mut cluster = Cluster::with(3);
    cluster.namespace("single", Some(1));
    cluster.apply(CatalogCommand::DropNamespace { name: "single".into() });
    cluster.settle();
    cluster.drop(2);
    // The dropped member is not yet known to be dead, so its ranges are assigned to other voters.
    for command in commands(&cluster.state, &cluster.seen()) {
        cluster.apply(CatalogCommand::Member(command));
    }
    cluster.away.insert(NodeId(2));
    cluster.settle();
    assert_eq!(cluster.member_phase(2), None);
}

/// Regression test: topics that were declared again to replace lost topics were placed on the lost ranges again.
#[test]
fn lost_ranges_get_no_new_partitions() {
    let mut cluster = Cluster::current(3);
    cluster.namespace("single", Some(1));
    cluster.topic("single", "old");
    cluster.settle();
    cluster.away.insert(NodeId(2));
    cluster.settle();
    assert!(
        cluster.state.ranges().all(|row| !row.lost),
        "who is silent may come back"
    );
    cluster.drop(2);
    cluster.settle();
    let lost: Vec<_> = cluster.state.ranges().filter(|row| row.lost).collect();
    assert!(!lost.is_empty() && lost.iter().all(|row| row.voters == [NodeId(2)]));
    cluster.topic("single", "t");
    let topic = cluster.state.topic("single", "d", "t").unwrap();
    assert_eq!(topic.partitions.len(), 12);
    assert!(
        topic
            .partitions
            .iter()
            .all(|range| cluster.ranges[range].0 != NodeId(2))
    );

    cluster.away.clear();
    cluster.settle();
    assert!(cluster.state.ranges().all(|row| !row.lost), "it brought them back");
    assert_eq!(cluster.member_phase(2), None);
}

#[test]
fn two_members_stay_two_if_one_is_dead() {
    let mut cluster = Cluster::with(2);
    cluster.away.insert(NodeId(2));
    cluster.settle();
    assert_eq!(cluster.voters(SYSTEM_RANGE), [1, 2]);
}

#[test]
fn a_drained_member_leads_nothing_and_votes_if_the_catalog_needs_it() {
    assert_eq!(voters_after_drain(2), [2]);
    assert_eq!(voters_after_drain(3), [1, 2, 3]);
    assert_eq!(voters_after_drain(4), [2, 3, 4]);
    assert_eq!(voters_after_drain(5), [1, 2, 3, 4, 5]);
    assert_eq!(voters_after_drain(6), [2, 3, 4, 5, 6]);
}

/// Drains member 1, checks that it leads nothing, and returns the catalog's voters.
fn voters_after_drain(members: u128) -> Vec<u128> {
    let mut cluster = Cluster::with(members);
    let roles = Roles {
        coordinating: false,
        ..Roles::ALL
    };
    cluster.apply(CatalogCommand::Member(MemberCommand::NodeRoles {
        node: NodeId(1),
        roles,
    }));
    cluster.settle();
    assert!(cluster.ranges[&SYSTEM_RANGE].1.contains_key(&NodeId(1)));
    for (range, (leader, _)) in &cluster.ranges {
        assert_ne!(*leader, NodeId(1), "range {range}");
    }
    cluster.voters(SYSTEM_RANGE)
}

#[test]
fn leadership_comes_back_to_a_member_that_returns() {
    let mut cluster = Cluster::with(3);
    let leaders = |cluster: &Cluster| -> Vec<NodeId> {
        let data = cluster.ranges.iter().filter(|(range, _)| **range != SYSTEM_RANGE);
        data.map(|(_, (leader, _))| *leader).collect()
    };
    let before = leaders(&cluster);
    cluster.away.insert(before[0]);
    cluster.settle();
    assert_ne!(leaders(&cluster), before);
    cluster.away.clear();
    cluster.settle();
    assert_eq!(leaders(&cluster), before);
}

#[test]
fn the_store_version_is_raised_on_recent_reports_only() {
    let cluster = Cluster::with(3);
    let mut seen = ClusterView::default();
    for node in (1..=3).map(NodeId) {
        let report = StatusReport {
            supported_store_version: 2,
            ..StatusReport::default()
        };
        seen.reports.insert(node, Arc::new(report));
        seen.live.insert(node);
    }
    let raises = |seen: &ClusterView| {
        let is_raise = |command: &MemberCommand| matches!(command, MemberCommand::RaiseVersion { to: 2, .. });
        commands(&cluster.state, seen).iter().any(is_raise)
    };
    assert!(raises(&seen));
    seen.live.remove(&NodeId(3));
    assert!(!raises(&seen));
}
