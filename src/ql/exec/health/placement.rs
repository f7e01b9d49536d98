//! Problems with the placement of copies: racks that the store depends on, and moves that are paused.

use super::{Problem, WARNING};
use cluster::catalog::CatalogState;
use cluster::routes::MemberStatus;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn placement_problems(state: &CatalogState, members: &MemberStatus) -> Vec<Problem> {
    let mut problems = rack_problems(state, members);
    if state.moves().is_paused {
        problems.push(Problem {
            severity: WARNING,
            subject: "store".to_owned(),
            what: "moves are paused, so lost copies are not made again".to_owned(),
            advice: "Run ALTER STORE RESUME MOVES.",
        });
    }
    problems
}

/// A store within one rack is not meant to survive its failure.
fn rack_problems(state: &CatalogState, members: &MemberStatus) -> Vec<Problem> {
    let racks: BTreeSet<Option<&str>> = state
        .members()
        .filter(|member| member.holds_data())
        .map(|member| member.rack())
        .collect();
    if racks.len() < 2 {
        return Vec::new();
    }
    // By rack: the number of partitions, and of namespaces whose groups depend on it.
    let mut crowded: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    for row in state.ranges().filter(|row| !row.is_empty()) {
        let mut voters = members.replicas(row.id, &row.voters);
        voters.retain(|node| {
            members
                .moves
                .get(&row.id)
                .is_none_or(|moving| !moving.adding.contains(node))
        });
        if let Some(rack) = state.crowded_rack(&voters) {
            let (partitions, namespaces) = crowded.entry(rack).or_default();
            *partitions += row.partitions;
            *namespaces += row.coordinated_namespaces;
        }
    }
    let catalog = state.crowded_rack(&members.catalog_voters);
    crowded.extend(
        catalog
            .filter(|rack| !crowded.contains_key(rack))
            .map(|rack| (rack, (0, 0))),
    );
    let problem = |(rack, (partitions, namespaces)): (&str, (u32, u32))| {
        let count = |count: u32, what: &str| {
            (count > 0).then(|| format!("{count} {what}{}", if count == 1 { "" } else { "s" }))
        };
        let parts = [
            (catalog == Some(rack)).then(|| "the catalog".to_owned()),
            count(partitions, "partition"),
            count(namespaces, "namespace").map(|namespaces| format!("the groups of {namespaces}")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        Problem {
            severity: WARNING,
            subject: format!("rack {rack}"),
            what: format!(
                "a failure of rack {rack} would leave no majority for {}",
                parts.join(", ")
            ),
            advice: "Run members in three racks or more. If there are three, wait for the moves, or free disk space.",
        }
    };
    let mut problems: Vec<Problem> = crowded.into_iter().map(problem).collect();
    let without = state
        .members()
        .filter(|member| member.holds_data() && member.rack().is_none());
    problems.extend(without.filter_map(|member| member.name.as_ref()).map(|name| Problem {
        severity: WARNING,
        subject: format!("member {name}"),
        what: format!("{name} has no rack, but other members have one"),
        advice: "Start it with --rack, or set one with ALTER REPLICA .. RACK.",
    }));
    problems
}
