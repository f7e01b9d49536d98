//! Ranges without a leader, and the statement that gives them up.

use super::{Problem, ProblemCode, Subject, at_most, range_name};
use crate::exec::permissions::StatementPermissions;
use cluster::catalog::RangeRow;
use cluster::routes::{MemberStatus, Table};
use storage::ids::{NodeId, SYSTEM_RANGE};

const MAX_RANGES: usize = 20;

/// Lists no range while the store has no majority, because no range can be given up then. `recovery` is the
/// advice for members that run without their data.
pub(super) fn range_problems(
    permissions: &StatementPermissions<'_>,
    routes: &Table,
    recovery: Option<&str>,
) -> Vec<Problem> {
    let members = routes.members();
    // A leader may keep its role after it has lost its majority, but it commits nothing.
    let works = |row: &RangeRow| {
        let voters = members.actual_voters(row.id, &row.voters);
        let silent = voters.iter().filter(|node| members.unreachable.contains(node)).count();
        // A replica that is still empty never campaigns, and so keeps naming a leader that has died.
        let leader = routes.range(row.id);
        leader.is_some_and(|leader| !members.unreachable.contains(&leader.node)) && 2 * silent < voters.len()
    };
    let leaderless = permissions
        .state
        .ranges()
        .filter(|row| members.no_majority.is_none() && !row.is_empty() && !works(row));
    let problems = leaderless.map(|row| problem(permissions, row, members, recovery));
    at_most(MAX_RANGES, problems, "range", "They have no leader either.")
}

/// Reports a catalog that elects no leader, although enough of its voters seem to run. One of them may hold an
/// unfinished change of the voters, which makes it wait for the lost one.
pub(super) fn catalog_problem(routes: &Table) -> Option<Problem> {
    let members = routes.members();
    let is_silent = |node: &NodeId| members.unreachable.contains(node);
    let has_leader = routes
        .range(SYSTEM_RANGE)
        .is_some_and(|leader| !is_silent(&leader.node));
    let is_stuck = !has_leader && members.no_majority.is_none() && members.catalog_voters.iter().any(is_silent);
    let what = "the catalog has no leader, so nothing can be declared, and no member can join";
    let advice = "An election takes seconds. If this lasts, start the members that do not respond. If their data is \
                  lost, recover from a lost majority with `tessaridb unsafe-recover`: see docs/operate/disasters.md.";
    is_stuck.then(|| {
        Problem::new(
            ProblemCode::CatalogWithoutLeader,
            Subject::Store,
            what.to_owned(),
            advice,
        )
    })
}

fn problem(
    permissions: &StatementPermissions<'_>,
    row: &RangeRow,
    members: &MemberStatus,
    recovery: Option<&str>,
) -> Problem {
    let state = permissions.state;
    let nodes = state.members().filter_map(|member| member.node);
    let holders = nodes.filter(|node| row.may_have_replica(*node) && !state.is_excluded(*node));
    let (without_data, others): (Vec<_>, Vec<_>) = holders.partition(|node| members.missing_data.contains_key(node));
    let names = Vec::from_iter(others.into_iter().map(|node| state.member_name(node)));
    let give_up = format!(
        "accept the loss of its records and offsets: ALTER STORE GIVE UP RANGE {}",
        row.id
    );
    let mut code = ProblemCode::RangeLost;
    let advice = if names.is_empty() && !without_data.is_empty() {
        format!("Its members run without their data. Put their old files back if they still exist, or {give_up}")
    } else if names.is_empty() {
        format!("All its replicas are lost. To continue without them, {give_up}")
    } else if let Some(recovery) = recovery.filter(|_| !without_data.is_empty()) {
        code = ProblemCode::RangeWithoutLeader;
        recovery.to_owned()
    } else if let Some(node) = state.remaining_replica(row, |node| !members.unreachable.contains(&node)) {
        code = ProblemCode::RangeWithoutLeader;
        format!(
            "Start its members that do not respond. If their data is lost, run `tessaridb unsafe-recover` on {}.",
            state.member_name(node)
        )
    } else {
        format!(
            "Its replicas may be on {}. Start these members, which loses nothing. If only some have their data, run \
             `tessaridb unsafe-recover` there. If none has, {give_up}",
            names.join(", ")
        )
    };
    let what = format!("{} has no leader with a majority", range_name(permissions, row.id));
    Problem::new(code, Subject::Range(row.id), what, &advice).with_members(names)
}
