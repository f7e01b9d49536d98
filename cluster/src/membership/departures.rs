//! Members that give up their replicas. The member that proposes such a change decides whether the other one runs,
//! which the catalog can't know. The catalog then checks the command against concurrent changes.

use super::gossip::ClusterView;
use crate::catalog::{CatalogError, CatalogState, Departure, DropMode, Member, MemberCommand, MemberPhase, Roles};
use crate::routes::MemberStatus;
use storage::planted::{self, Bug};

/// The departure of a member that keeps its votes until successors have them. `None` for any other member.
pub(super) fn awaited_handover(member: &Member, seen: &ClusterView) -> Option<Departure> {
    let (node, departure) = member.node.zip(member.departure)?;
    let waits = match departure.mode {
        DropMode::Running => !seen.absent.contains(&node) && !member.is_lost,
        DropMode::Unreachable => seen.live.contains(&node),
        DropMode::Forced => false,
    };
    (waits && !planted::has(Bug::LeavesWithoutSuccessor)).then_some(departure)
}

fn runs(member: &Member, members: &MemberStatus) -> bool {
    !member.is_lost && member.node.is_some_and(|node| !members.unreachable.contains(&node))
}

/// The command for `DROP REPLICA`. With `is_forced`, the operator accepts that ranges end with fewer replicas.
///
/// # Errors
/// Before store version 3: the member runs, and no successor has joined. Later, the catalog does the check.
pub fn drop_command(
    state: &CatalogState,
    members: &MemberStatus,
    name: String,
    is_forced: bool,
) -> Result<MemberCommand, CatalogError> {
    let member = state.member_named(&name);
    let mode = match member {
        _ if is_forced => DropMode::Forced,
        Some(member) if !runs(member, members) => DropMode::Unreachable,
        _ => DropMode::Running,
    };
    if state.has_departures() {
        return Ok(MemberCommand::Decommission { name, mode });
    }
    // The old command waits only for successors that have joined.
    let has_joined = |member: &Member| member.phase == MemberPhase::Joined;
    if let Some(member) = member.filter(|member| mode == DropMode::Running && has_joined(member)) {
        state.check_drop(member, has_joined)?;
    }
    Ok(MemberCommand::Drop { name })
}

/// Checks that no range loses a replica if `member` gets `roles`. Returns a command with which the catalog repeats the
/// check, if one is needed and the store version has it.
///
/// # Errors
/// A running member would give up replicas that no other running member can take.
pub fn check_roles(
    state: &CatalogState,
    members: &MemberStatus,
    member: &Member,
    roles: Roles,
) -> Result<Option<MemberCommand>, CatalogError> {
    if roles.serving || !member.holds_data() || !runs(member, members) {
        return Ok(None);
    }
    state.check_stop_serving(member, |other| runs(other, members))?;
    let node = member.node.filter(|_| state.has_departures());
    Ok(node.map(|node| MemberCommand::StopServing { node, roles }))
}
