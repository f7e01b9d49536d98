//! Problems with the placement of replicas: racks that the store depends on, and paused reassignments.

use super::{Problem, WARNING, counted};
use cluster::catalog::CatalogState;
use cluster::routes::MemberStatus;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn placement_problems(state: &CatalogState, members: &MemberStatus) -> Vec<Problem> {
    let mut problems = rack_problems(state, members);
    if state.reassignments().is_paused {
        let what = "reassignments are paused, so lost replicas are not replaced".to_owned();
        problems.push(Problem::new(WARNING, "store", what, "Run ALTER STORE RESUME MOVES."));
    }
    problems
}

/// Reports each rack whose failure would leave a range without a quorum, and members without a rack. Reports nothing if
/// all members are in one rack, because such a store is not meant to survive that rack's failure.
fn rack_problems(state: &CatalogState, members: &MemberStatus) -> Vec<Problem> {
    let holders = || state.members().filter(|member| member.holds_data());
    let racks: BTreeSet<Option<&str>> = holders().map(|member| member.rack()).collect();
    if racks.len() < 2 {
        return Vec::new();
    }
    // For each rack: how many partitions, and how many namespaces' coordinator ranges, would lose their quorum if that
    // rack failed.
    let mut crowded: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    for row in state.ranges().filter(|row| !row.is_empty()) {
        let voters = members.actual_voters(row.id, &row.voters);
        if let Some(rack) = state.crowded_rack(&voters) {
            let (partitions, namespaces) = crowded.entry(rack).or_default();
            *partitions += row.partitions;
            *namespaces += row.coordinated_namespaces;
        }
    }
    let catalog = state.crowded_rack(&members.catalog_voters);
    if let Some(rack) = catalog {
        crowded.entry(rack).or_default();
    }
    let problem = |(rack, (partitions, namespaces)): (&str, (u32, u32))| {
        let parts = [
            (catalog == Some(rack)).then(|| "the catalog".to_owned()),
            counted(partitions as usize, "partition"),
            counted(namespaces as usize, "namespace").map(|namespaces| format!("the groups of {namespaces}")),
        ];
        let parts = parts.into_iter().flatten().collect::<Vec<_>>().join(", ");
        let what = format!("a failure of rack {rack} would leave no majority for {parts}");
        let advice = "Run members in three racks or more. With three, wait for reassignments, or free disk space.";
        Problem::new(WARNING, &format!("rack {rack}"), what, advice)
    };
    let mut problems: Vec<Problem> = crowded.into_iter().map(problem).collect();
    let without = holders().filter(|member| member.rack().is_none());
    problems.extend(without.filter_map(|member| member.label()).map(|name| {
        let what = format!("{name} has no rack, but other members have one");
        let advice = "Start it with --rack, or set one with ALTER REPLICA .. RACK.";
        Problem::new(WARNING, &format!("member {name}"), what, advice)
    }));
    problems
}
