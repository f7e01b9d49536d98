//! Reports members that serve no clients, although their replicas show no problem.

use super::{ObservedMember, Problem, ProblemCode, Subject};
use cluster::catalog::MemberPhase;
use cluster::membership::MemberState;
use cluster::routes::MemberStatus;

pub(super) fn readiness_problems(members: &[ObservedMember], status: &MemberStatus) -> Vec<Problem> {
    let lacks_address = members.iter().any(|one| one.member.at.is_none());
    let advice = if lacks_address {
        "It needs the address of the store's first member. Declare that member with DEFINE REPLICA .. AT."
    } else {
        "If this persists, look at its /ready and its log, and check that it can reach the other members' addresses."
    };
    let problem = |ObservedMember { member, observed, .. }: &ObservedMember| {
        let name = member.label()?;
        let warn = |code, what, advice| Problem::new(code, Subject::Member(name.to_owned()), what, advice);
        let Some(observed) = observed else {
            let what = format!("{name} can't join, because this node has no port for other members");
            let advice = "Restart this node with --cluster-address and the other cluster flags, or run DROP REPLICA.";
            return (member.phase == MemberPhase::Declared).then(|| warn(ProblemCode::MemberJoining, what, advice));
        };
        // An unreachable or joining member is reported as such, and a dropped member need not serve.
        if member.phase != MemberPhase::Joined || matches!(observed.state, MemberState::Unreachable(_)) {
            return None;
        }
        let is_hidden = status.unreachable.contains(&member.node?);
        let hidden = is_hidden.then_some("it has stopped, or is cut off from the majority");
        let why = hidden.or(observed.not_ready.as_deref())?;
        Some(warn(
            ProblemCode::MemberNotReady,
            format!("{name} is not ready: {why}"),
            advice,
        ))
    };
    members.iter().filter_map(problem).collect()
}
