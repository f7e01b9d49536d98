//! Derives which members can reach each other from their reports about broken links.

use super::gossip::ClusterView;
use crate::routes::BrokenLink;
use std::collections::BTreeSet;
use storage::ids::NodeId;

/// Whether `from` reports that it can't call `to`, not even through other members.
fn lacks_path(seen: &ClusterView, from: NodeId, to: NodeId) -> bool {
    seen.recent(from)
        .is_some_and(|report| report.broken_links.cut_off.contains(&to))
}

/// Whether two members can call each other. This is assumed unless one of them has recently reported that it can't.
pub(super) fn are_connected(seen: &ClusterView, one: NodeId, other: NodeId) -> bool {
    !lacks_path(seen, one, other) && !lacks_path(seen, other, one)
}

/// Whether `me` is cut off from a majority of `voters`, which may then continue without it. That is the case if `me`
/// can't call a majority, or if a majority can't call `me`.
///
/// There is no need to check that both majorities consist of the same voters, because members relay calls for each
/// other. If `me` can call one member of a connected majority, it can call them all. The same holds for calls to `me`.
pub(super) fn is_isolated(seen: &ClusterView, me: NodeId, voters: &[NodeId]) -> bool {
    let outgoing = voters.iter().filter(|voter| lacks_path(seen, me, **voter));
    let incoming = voters.iter().filter(|voter| lacks_path(seen, **voter, me));
    outgoing.count().max(incoming.count()) * 2 > voters.len()
}

/// The broken links between live members.
pub(super) fn broken_links(seen: &ClusterView) -> BTreeSet<BrokenLink> {
    let mut links = BTreeSet::new();
    for &from in &seen.live {
        let Some(report) = seen.recent(from) else { continue };
        let relayed = report.broken_links.relayed.iter();
        let to_live = relayed.filter(|(to, _)| seen.live.contains(to));
        links.extend(to_live.map(|(&to, &relay)| BrokenLink { from, to, relay }));
    }
    links
}
