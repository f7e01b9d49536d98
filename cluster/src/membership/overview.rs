//! The overview of the members for operators.

use super::controller::is_due_to_vote;
use super::gossip::{ClusterView, ReplicaReport};
use super::holders::may_hold;
use crate::catalog::{CatalogState, Member, MemberPhase, RangeRow};
use proto::MemberLoad;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

/// The state of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member is declared, but its node has not joined the store yet. The value is the reason, if something
    /// prevents it from joining.
    Joining(Option<String>),
    /// The member is copying missing data. The value is the number of bytes left, as far as the leaders know.
    CatchingUp(u64),
    /// The member is a voter in every range that it should hold. That includes the system range, if it should vote
    /// there.
    Voting,
    /// The member leads nothing, because it lacks the role `coordinating`. It votes wherever it should.
    Following,
    /// The member has not reported recently. If another node is at its address, the value says why that node can't
    /// replace the member.
    Unreachable(Option<String>),
    /// The member is giving up its replicas or leaderships, because its roles changed or it was dropped.
    Draining,
}

/// A member, as operators see it.
#[derive(Clone, Debug)]
pub struct Overview {
    pub member: Arc<Member>,
    pub state: MemberState,
    /// Whether the member sends status reports. `state` does not show this for a member that joins or leaves.
    pub is_alive: bool,
    /// The data ranges that are assigned to the member. For a dropped member, those that it may not have handed over.
    /// Empty ranges are left out.
    pub ranges: Vec<RangeId>,
    /// Why the member serves no clients, although it sends status reports.
    pub not_ready: Option<String>,
    /// The largest number of log entries that the member lacks in any range.
    pub lag: u64,
    /// The number of ranges that the member leads, including the system range.
    pub leading: usize,
    /// The number of partitions in the ranges that the member leads.
    pub led_partitions: u64,
    /// The number of data ranges of which the member has a complete replica.
    pub replicas: usize,
    /// The bytes of records in the member's complete replicas, as measured by the leaders of these ranges. `None` if
    /// the store has only this member, because a sole member sends no status reports.
    pub bytes: Option<u64>,
    /// The member's activity and resource usage from its last report; `None` if the member is silent.
    pub load: Option<MemberLoad>,
}

/// The number of replicas that each range should have.
type Wanted = BTreeMap<RangeId, usize>;

pub(super) fn overview(state: &CatalogState, me: NodeId, seen: &ClusterView) -> Vec<Overview> {
    let wanted = state.replicas_wanted();
    let lags = |node| seen.replicas(node).map(|replica| replica.lag_entries).max();
    let voting_ranges = |member: &Member| {
        let reports = state.ranges().filter_map(|row| seen.range(row.id));
        let node = member.node;
        reports.filter(move |report| report.voters().any(|voter| Some(voter) == node))
    };
    let led = |member: &Member| {
        let led = state
            .ranges()
            .filter(|row| seen.leading(row.id).is_some_and(|node| member.node == Some(node)));
        led.map(|row| u64::from(row.partitions)).sum()
    };
    let ranges = |member: &Member| {
        let holds = |row: &RangeRow, node| match member.phase {
            MemberPhase::Leaving => may_hold(seen, row, node),
            _ => row.voters.contains(&node),
        };
        let rows = state.ranges().filter(|row| !row.is_empty());
        let held = rows.filter(|row| member.node.is_some_and(|node| holds(row, node)));
        held.map(|row| row.id).collect()
    };
    let overview = |member: &Arc<Member>| Overview {
        is_alive: member.node.is_some_and(|node| node == me || seen.live.contains(&node)),
        ranges: ranges(member),
        led_partitions: led(member),
        replicas: voting_ranges(member).count(),
        bytes: Some(voting_ranges(member).map(|report| report.usage.bytes).sum()),
        member: member.clone(),
        state: member_state(state, member, me, seen, &wanted),
        not_ready: member
            .node
            .filter(|node| *node != me)
            .and_then(|node| not_ready(seen, node)),
        lag: member.node.and_then(lags).unwrap_or(0),
        leading: member.node.map_or(0, |node| seen.led(node)),
        load: member.node.and_then(|node| seen.load(node).cloned()),
    };
    let mut all: Vec<Overview> = state.members().map(overview).collect();
    if let [lone] = &mut all[..] {
        let ranges = || state.ranges().filter(|row| row.voters.contains(&me));
        lone.replicas = ranges().count();
        lone.leading = ranges().count() + 1;
        lone.bytes = None;
        lone.led_partitions = ranges().map(|row| u64::from(row.partitions)).sum();
    }
    all
}

fn not_ready(seen: &ClusterView, node: NodeId) -> Option<String> {
    let report = seen.recent(node)?;
    match &report.load {
        _ if report.stopping => Some("the node is stopping".to_owned()),
        Some(load) => load.starting.clone(),
        // A node reports no load until it has the current catalog.
        None => Some("the node is starting".to_owned()),
    }
}

fn member_state(state: &CatalogState, member: &Member, me: NodeId, seen: &ClusterView, wanted: &Wanted) -> MemberState {
    let join_error = || seen.join_error(member.broker).cloned();
    let Some(node) = member.node else {
        return MemberState::Joining(join_error());
    };
    let catalog = seen.replica(SYSTEM_RANGE, node);
    let votes = catalog.is_some_and(|replica| replica.voter);
    let should_vote = || is_due_to_vote(state, seen, node);
    let holds = || state.ranges().any(|row| row.voters.contains(&node));
    let catching_up = || {
        let lag = |range| seen.replica(range, node).map_or(0, |replica| replica.lag_bytes);
        let assigned = state.ranges().filter(|row| row.voters.contains(&node));
        let left: u64 = assigned.map(|row| seen.bytes_left(row.id, node).max(lag(row.id))).sum();
        MemberState::CatchingUp(left + lag(SYSTEM_RANGE))
    };
    if node == me && state.members().count() == 1 {
        MemberState::Voting
    } else if member.phase == MemberPhase::Leaving {
        MemberState::Draining
    } else if member.phase == MemberPhase::Declared && catalog.is_none() {
        MemberState::Joining(join_error())
    } else if node != me && !seen.live.contains(&node) {
        MemberState::Unreachable(join_error())
    } else if (!member.roles.serving && holds())
        || (!member.coordinates() && (votes && !should_vote() || seen.led(node) > 0))
    {
        MemberState::Draining
    } else if !seen.replicas(node).all(ReplicaReport::is_caught_up)
        || !votes_wherever_given(state, seen, member, node, wanted)
        || member.phase != MemberPhase::Joined
        || !votes && (catalog.is_none() || should_vote())
    {
        catching_up()
    } else if member.coordinates() {
        MemberState::Voting
    } else {
        MemberState::Following
    }
}

/// Whether the node already votes in every range that needs it: the ranges that are assigned to it, and, if it may hold
/// data, the ranges that have too few voters. Until then, it is not safe to remove a member that this node replaces.
fn votes_wherever_given(
    state: &CatalogState,
    seen: &ClusterView,
    member: &Member,
    node: NodeId,
    wanted: &Wanted,
) -> bool {
    let lacks = |row: &RangeRow| row.voters.len() < wanted[&row.id];
    let given = |row: &RangeRow| {
        let works = seen.range(row.id).is_some() || row.may_elect(|node| seen.live.contains(&node));
        works && !state.awaits_split(row) && (row.voters.contains(&node) || (member.holds_data() && lacks(row)))
    };
    let votes = |row: &RangeRow| seen.replica(row.id, node).is_some_and(|replica| replica.voter);
    state.ranges().all(|row| !given(row) || votes(row))
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{RangeReport, StatusReport};
    use super::*;
    use crate::catalog::{Acknowledge, CatalogCommand, MemberCommand, MemberSpec, Roles};
    use storage::ids::BrokerId;

    fn store() -> CatalogState {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        for (node, name) in [(1, "one"), (2, "two")] {
            let spec = MemberSpec {
                name: name.into(),
                at: format!("{name}:1"),
                node: Some(NodeId(node)),
                ..MemberSpec::default()
            };
            let define = MemberCommand::Define {
                spec,
                if_not_exists: false,
            };
            state.apply(CatalogCommand::Member(define)).unwrap();
        }
        state
    }

    fn change(state: &mut CatalogState, command: MemberCommand) {
        state.apply(CatalogCommand::Member(command)).unwrap();
    }

    /// A view in which member 1 leads the catalog, and reports `two` as the replica of member 2. `reports_itself` says
    /// whether member 2 sends its own report.
    fn seen(two: Option<ReplicaReport>, reports_itself: bool) -> ClusterView {
        let one = ReplicaReport {
            voter: true,
            heard: true,
            ..ReplicaReport::default()
        };
        let mut report = RangeReport {
            usage: Default::default(),
            term: 1,
            members: [(NodeId(1), one)].into(),
        };
        report.members.extend(two.map(|two| (NodeId(2), two)));
        let status_report = StatusReport {
            led: [(SYSTEM_RANGE, report)].into(),
            ..StatusReport::default()
        };
        let mut reports = BTreeMap::from([(NodeId(1), Arc::new(status_report))]);
        reports.extend(reports_itself.then(|| (NodeId(2), Arc::default())));
        let live = reports.keys().copied().collect();
        ClusterView::new(reports, live)
    }

    fn two(state: &CatalogState, seen: &ClusterView) -> MemberState {
        let members = overview(state, NodeId(1), seen);
        members[1].state.clone()
    }

    #[test]
    fn the_state_of_a_member_follows_its_life() {
        let mut state = store();
        assert_eq!(two(&state, &seen(None, false)), MemberState::Joining(None));
        let mut report = ReplicaReport {
            is_stalled: false,
            lag_entries: 1 << 20,
            lag_bytes: 5000,
            heard: true,
            voter: false,
            is_copying: false,
            lacks_committed: false,
        };
        assert_eq!(two(&state, &seen(Some(report), true)), MemberState::CatchingUp(5000));
        change(&mut state, MemberCommand::Joined { node: NodeId(2) });
        report = ReplicaReport {
            voter: true,
            heard: true,
            ..ReplicaReport::default()
        };
        assert_eq!(two(&state, &seen(Some(report), true)), MemberState::Voting);
        assert_eq!(two(&state, &seen(Some(report), false)), MemberState::Unreachable(None));
        let roles = Roles {
            coordinating: false,
            ..Roles::ALL
        };
        change(&mut state, MemberCommand::NodeRoles { node: NodeId(2), roles });
        assert_eq!(two(&state, &seen(Some(report), true)), MemberState::Draining);
        report.voter = false;
        assert_eq!(two(&state, &seen(Some(report), true)), MemberState::Following);
        change(&mut state, MemberCommand::Drop { name: "two".into() });
        assert_eq!(two(&state, &seen(Some(report), true)), MemberState::Draining);
    }

    #[test]
    fn a_lone_member_leads_although_it_sends_no_reports() {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        let lone = &overview(&state, NodeId(1), &ClusterView::default())[0];
        assert_eq!((lone.leading, lone.bytes), (1, None));
    }

    #[test]
    fn a_member_is_voting_once_it_votes_in_every_range_it_was_given() {
        let mut state = store();
        for node in [NodeId(1), NodeId(2)] {
            change(&mut state, MemberCommand::Joined { node });
        }
        let define = CatalogCommand::DefineNamespace {
            name: "n".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        };
        state.apply(define).unwrap();
        let given = state.ranges().filter(|row| row.voters.contains(&NodeId(2)));
        let given: Vec<_> = given.map(|row| row.id).collect();
        assert!(!given.is_empty());
        let votes = ReplicaReport {
            voter: true,
            heard: true,
            ..ReplicaReport::default()
        };
        let mut seen = seen(Some(votes), true);
        assert_eq!(two(&state, &seen), MemberState::CatchingUp(0));
        let leads = Arc::make_mut(seen.reports.get_mut(&NodeId(1)).unwrap());
        let report = leads.led[&SYSTEM_RANGE].clone();
        leads.led.extend(given.into_iter().map(|range| (range, report.clone())));
        let seen = ClusterView::new(seen.reports, seen.live);
        assert_eq!(two(&state, &seen), MemberState::Voting);
    }

    /// Regression test: only the catalog's leader showed the reason, and operators don't know which member that is.
    #[test]
    fn every_member_shows_why_another_cannot_join() {
        let mut seen = seen(None, false);
        let leads = Arc::make_mut(seen.reports.get_mut(&NodeId(1)).unwrap());
        leads.join_errors.insert(BrokerId(2), "no node responds".into());
        for requested in [NodeId(1), NodeId(3)] {
            let members = overview(&store(), requested, &seen);
            assert_eq!(members[1].state, MemberState::Joining(Some("no node responds".into())));
            assert_eq!(members[0].state, MemberState::Voting);
        }
    }
}
