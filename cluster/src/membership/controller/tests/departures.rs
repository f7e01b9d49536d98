//! Drops that wait for a successor.

use super::*;
use crate::catalog::{CatalogError, MemberChange};
use crate::membership::{check_roles, drop_command};
use crate::routes::MemberStatus;

impl Cluster {
    fn of_version(members: u128, version: u32) -> Self {
        let mut cluster = Self::with(members);
        let raise = cluster.state.version_to_raise(|_| Some(version)).unwrap();
        cluster.apply(CatalogCommand::Member(raise));
        cluster.topic("n", "t");
        cluster.settle();
        cluster
    }

    /// The command that a member would propose now for `DROP REPLICA`.
    fn drop_command(&self, node: u128, is_forced: bool) -> Result<MemberCommand, CatalogError> {
        let members = MemberStatus {
            unreachable: self.away.clone(),
            ..MemberStatus::default()
        };
        drop_command(&self.state, &members, name(node), is_forced)
    }

    fn commit(&mut self, command: MemberCommand) -> Result<(), CatalogError> {
        self.state.apply(CatalogCommand::Member(command))?;
        self.settle();
        Ok(())
    }

    fn drop_replica(&mut self, node: u128) -> Result<(), CatalogError> {
        self.commit(self.drop_command(node, false)?)
    }

    fn define_unstarted(&mut self, node: u128) {
        self.define(node);
        self.nodes.remove(&NodeId(node));
    }

    /// Checks the voters of the catalog, and of each range that is in use.
    #[track_caller]
    fn assert_voters(&self, expected: &[u128]) {
        let in_use = self.state.ranges().filter(|row| !row.is_empty());
        for range in in_use.map(|row| row.id).chain([SYSTEM_RANGE]) {
            assert_eq!(self.voters(range), expected, "range {range}");
        }
    }
}

/// Member 1 is dropped, and its successor 4 has not started.
fn waiting() -> Cluster {
    let mut cluster = Cluster::of_version(3, 3);
    cluster.define_unstarted(4);
    cluster.drop_replica(1).unwrap();
    cluster.assert_voters(&[1, 2, 3]);
    cluster
}

#[test]
fn a_dropped_member_leaves_only_when_its_successor_votes() {
    let mut cluster = waiting();
    cluster.nodes.insert(NodeId(4));
    while cluster.round() {
        let in_use = cluster.state.ranges().filter(|row| !row.is_empty());
        let mut ranges = in_use.map(|row| row.id).chain([SYSTEM_RANGE]);
        assert!(ranges.all(|range| cluster.voters(range).len() >= 3));
    }
    cluster.assert_voters(&[2, 3, 4]);
    assert_eq!(cluster.member_phase(1), None);
}

#[test]
fn a_store_below_its_factor_needs_one_successor_for_one_member() {
    let mut cluster = Cluster::of_version(2, 3);
    cluster.drop_replica(1).unwrap_err();
    cluster.define_unstarted(3);
    cluster.drop_replica(1).unwrap();
    cluster.assert_voters(&[1, 2]);
    cluster.nodes.insert(NodeId(3));
    cluster.settle();
    cluster.assert_voters(&[2, 3]);
}

#[test]
fn one_successor_does_not_replace_two_members() {
    waiting().drop_replica(2).unwrap_err();
}

#[test]
fn the_catalog_refuses_the_second_of_two_concurrent_changes() {
    let stop_serving = |cluster: &Cluster, node| {
        let member = cluster.state.member(NodeId(node)).unwrap();
        let command = check_roles(&cluster.state, &MemberStatus::default(), member, Roles::NONE);
        command.unwrap().unwrap()
    };
    let drop = |cluster: &Cluster, node| cluster.drop_command(node, false).unwrap();
    let changes: [fn(&Cluster, u128) -> MemberCommand; 2] = [drop, stop_serving];
    for first in changes {
        for second in changes {
            let mut cluster = Cluster::of_version(4, 3);
            let (first, second) = (first(&cluster, 1), second(&cluster, 2));
            cluster.apply(CatalogCommand::Member(first));
            cluster.commit(second).unwrap_err();
        }
    }
}

#[test]
fn a_member_whose_successor_is_dropped_waits_until_its_drop_is_forced() {
    let mut cluster = waiting();
    cluster.drop_replica(4).unwrap();
    cluster.drop_replica(1).unwrap();
    cluster.assert_voters(&[1, 2, 3]);
    assert!(cluster.state.lacks_successor(cluster.state.member(NodeId(1)).unwrap()));
    cluster.commit(cluster.drop_command(1, true).unwrap()).unwrap();
    cluster.assert_voters(&[2, 3]);
}

#[test]
fn a_range_that_is_created_while_a_drop_waits_gets_all_its_replicas() {
    let mut cluster = waiting();
    cluster.namespace("later", Some(3));
    cluster.topic("later", "new");
    cluster.settle();
    cluster.assert_voters(&[1, 2, 3]);
    cluster.nodes.insert(NodeId(4));
    cluster.settle();
    cluster.assert_voters(&[2, 3, 4]);
}

#[test]
fn a_member_that_stops_serving_keeps_its_replicas_if_its_successor_is_lost() {
    for is_dropped in [false, true] {
        let mut cluster = Cluster::of_version(3, 3);
        cluster.define(4);
        while cluster.member_phase(4) != Some(MemberPhase::Joined) {
            cluster.round();
        }
        cluster.away.insert(NodeId(4));
        let (node, roles) = (NodeId(1), Roles::NONE);
        cluster.commit(MemberCommand::StopServing { node, roles }).unwrap();
        if is_dropped {
            cluster.drop_replica(1).unwrap();
        }
        cluster.drop_replica(4).unwrap();
        for row in cluster.state.ranges().filter(|row| !row.is_empty()) {
            assert_eq!(cluster.voters(row.id), [1, 2, 3], "{is_dropped}");
        }
    }
}

#[test]
fn a_forced_drop_does_not_wait_in_the_place_of_another_member() {
    let mut cluster = Cluster::of_version(3, 3);
    cluster.define_unstarted(4);
    cluster.drop_replica(2).unwrap();
    cluster.commit(cluster.drop_command(1, true).unwrap()).unwrap();
    cluster.assert_voters(&[2, 3]);
}

#[test]
fn a_waiting_member_that_falls_silent_stays_until_it_is_dropped_again() {
    let mut cluster = waiting();
    cluster.away.insert(NodeId(1));
    cluster.settle();
    cluster.assert_voters(&[1, 2, 3]);
    cluster.drop_replica(1).unwrap();
    cluster.assert_voters(&[2, 3]);
}

#[test]
fn a_cancelled_drop_restores_the_roles_and_lifts_the_ban() {
    let mut cluster = Cluster::of_version(3, 3);
    let roles = Roles {
        writable: false,
        ..Roles::ALL
    };
    let change = MemberChange::Roles(roles);
    cluster.commit(MemberCommand::Alter { name: name(1), change }).unwrap();
    cluster.define_unstarted(4);
    cluster.drop_replica(1).unwrap();
    cluster.commit(MemberCommand::CancelDrop { name: name(1) }).unwrap();
    let member = cluster.state.member(NodeId(1)).unwrap();
    assert_eq!((member.phase, member.roles), (MemberPhase::Joined, roles));
    assert!(!cluster.state.is_banned(NodeId(1)));
}

#[test]
fn the_drop_of_a_lost_node_cannot_be_cancelled() {
    let mut cluster = waiting();
    let nodes = vec![NodeId(1)];
    cluster.apply(CatalogCommand::Member(MemberCommand::DeclareLost { nodes }));
    cluster.commit(MemberCommand::CancelDrop { name: name(1) }).unwrap_err();
}

#[test]
fn the_catalog_keeps_three_voters_although_no_namespace_is_replicated() {
    let mut cluster = Cluster::of_version(3, 3);
    cluster.apply(CatalogCommand::AlterNamespace {
        name: "n".into(),
        replication: Some(Some(1)),
        acknowledge: None,
    });
    cluster.drop_replica(1).unwrap_err();
}

#[test]
fn at_store_version_2_the_successor_must_have_joined() {
    let mut cluster = Cluster::of_version(3, 2);
    cluster.define_unstarted(4);
    let why = cluster.drop_command(1, false).unwrap_err().to_string();
    assert!(why.contains("wait until it has joined"), "{why}");
    assert_eq!(cluster.drop_command(1, true), Ok(MemberCommand::Drop { name: name(1) }));
    cluster.nodes.insert(NodeId(4));
    cluster.settle();
    assert_eq!(
        cluster.drop_command(1, false),
        Ok(MemberCommand::Drop { name: name(1) })
    );
}
