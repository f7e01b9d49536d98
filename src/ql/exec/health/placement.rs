//! Problems with the placement of replicas: members and racks that the store depends on, and paused reassignments.

use super::{Problem, ProblemCode, Subject, contents, megabytes};
use crate::exec::permissions::StatementPermissions;
use cluster::membership::{Membership, ranges_at_risk};
use cluster::routes::MemberStatus;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{RangeId, SYSTEM_RANGE};

pub(super) fn placement_problems(permissions: &StatementPermissions<'_>, members: &MemberStatus) -> Vec<Problem> {
    let state = permissions.state;
    let mut problems = rack_problems(permissions, members);
    let at_risk = ranges_at_risk(state, members);
    if !at_risk.is_empty() && members.no_majority.is_none() {
        let what = format!(
            "one more failure would leave no majority for {}",
            contents(permissions, &at_risk)
        );
        let advice = "Do not stop another member. Start those that are down, and wait for those that are catching up. \
                      At least three members need the role serving.";
        problems.push(Problem::new(ProblemCode::MajorityAtRisk, Subject::Store, what, advice).with_ranges(&at_risk));
    }
    if state.reassignments().is_paused {
        let what = "reassignments are paused, so lost replicas are not replaced".to_owned();
        problems.push(Problem::new(
            ProblemCode::MovesPaused,
            Subject::Store,
            what,
            "Run ALTER STORE RESUME MOVES.",
        ));
    }
    problems
}

/// Reports the replicas of missing or leaving members that no other member has the disk space for.
pub(super) fn space_problem(
    permissions: &StatementPermissions<'_>,
    membership: Option<&Membership>,
) -> Option<Problem> {
    let shortfall = membership?.space_shortfall(permissions.state);
    (!shortfall.ranges.is_empty()).then(|| {
        let what = format!(
            "replicas of {} cannot be rebuilt: they need {}, which would make the other members' disks too full",
            contents(permissions, &shortfall.ranges),
            megabytes(shortfall.bytes)
        );
        let advice = "Start the missing member, add a member, enlarge the disks, or delete records. Rebuilding stops \
                      when a disk is 90 % full, so that writes can go on.";
        Problem::new(ProblemCode::NoSpaceForReplicas, Subject::Store, what, advice).with_ranges(&shortfall.ranges)
    })
}

/// Reports each rack whose failure would leave a range without a quorum, and members without a rack. Reports nothing if
/// all members are in one rack, because such a store is not meant to survive that rack's failure.
fn rack_problems(permissions: &StatementPermissions<'_>, members: &MemberStatus) -> Vec<Problem> {
    let state = permissions.state;
    let holders = || state.members().filter(|member| member.holds_data());
    let racks: BTreeSet<Option<&str>> = holders().map(|member| member.rack()).collect();
    if racks.len() < 2 {
        return Vec::new();
    }
    // For each rack: the ranges that would lose their quorum if that rack failed.
    let mut crowded: BTreeMap<&str, Vec<RangeId>> = BTreeMap::new();
    for row in state.ranges().filter(|row| !row.is_empty()) {
        let voters = members.actual_voters(row.id, &row.voters);
        if let Some(rack) = state.crowded_rack(&voters) {
            crowded.entry(rack).or_default().push(row.id);
        }
    }
    if let Some(rack) = state.crowded_rack(&members.catalog_voters) {
        crowded.entry(rack).or_default().push(SYSTEM_RANGE);
    }
    let problem = |(rack, ranges): (&str, Vec<RangeId>)| {
        let parts = contents(permissions, &ranges);
        let what = format!("a failure of rack {rack} would leave no majority for {parts}");
        let advice = "Run members in three racks or more. With three, wait for reassignments, or free disk space.";
        Problem::new(ProblemCode::RackAtRisk, Subject::Rack(rack.to_owned()), what, advice).with_ranges(&ranges)
    };
    let mut problems: Vec<Problem> = crowded.into_iter().map(problem).collect();
    let without = holders().filter(|member| member.rack().is_none());
    problems.extend(without.filter_map(|member| member.label()).map(|name| {
        let what = format!("{name} has no rack, but other members have one");
        let advice = "Start it with --rack, or set one with ALTER REPLICA .. RACK.";
        Problem::new(ProblemCode::NoRack, Subject::Member(name.to_owned()), what, advice)
    }));
    problems
}
