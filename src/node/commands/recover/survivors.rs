//! Decides which survivor continues a range that has no majority.
//!
//! A replica knows the range's voters only as of its own last entry. If the range has moved since, two survivors may
//! each take themselves for the last one. So they compare their logs, and only the newest replica continues. Its term
//! then jumps, so a survivor that compares later comes to the same result.

use cluster::catalog::CatalogState;
use cluster::membership::StoreHandles;
use cluster::raft::{LastEntries, SurvivingReplica, last_entries};
use futures::future::join_all;
use http_api::NotReadyReason;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use tokio::time::{Instant, sleep};

/// How long to wait for a member that has no replica according to the catalog, which may have missed a move.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the ranges that continue with this node's replica alone, and where the logs of the other members end.
pub(super) async fn choose(
    store: &StoreHandles,
    state: &CatalogState,
    mut replicas: Vec<SurvivingReplica>,
    reason: &NotReadyReason,
) -> (BTreeSet<RangeId>, Vec<(NodeId, LastEntries)>) {
    let me = store.peers.node();
    replicas.retain(|replica| {
        let gone = replica
            .voters
            .iter()
            .flatten()
            .copied()
            .filter(|node| is_gone(state, *node));
        // This replica may have missed that the range has moved to other members. Until a move has ended, the new
        // voters may have less than a replica that an earlier move has left here.
        let row = state
            .range(replica.range)
            .filter(|row| row.former_voters.iter().all(BTreeSet::is_empty));
        let has_moved =
            row.is_some_and(|row| !row.may_have_replica(me) && row.has_majority(|node| !is_gone(state, node)));
        !has_moved && !state.was_given_up(replica.range) && !replica.has_quorum_without(&gone.collect())
    });
    if replicas.is_empty() {
        return Default::default();
    }
    let others = ask_others(store, state, &replicas, reason).await;
    let is_newest = |replica: &&SurvivingReplica| {
        // Equal logs have equal voters, so all survivors break a tie in the same way.
        let rank = |node: NodeId, last| (last, replica.voters.iter().any(|set| set.contains(&node)), node);
        let own = rank(me, store.host.last(replica.range));
        let mut ranks = others
            .iter()
            .filter_map(|(node, entries)| Some(rank(*node, Some(*entries.get(&replica.range)?))));
        ranks.all(|other| other < own)
    };
    let ranges = replicas.iter().filter(is_newest).map(|replica| replica.range).collect();
    (ranges, others)
}

fn is_gone(state: &CatalogState, node: NodeId) -> bool {
    state.is_excluded(node) || state.member(node).is_none()
}

/// Waits for each member that may have one of the ranges, until it responds, or another recovery names it as lost.
async fn ask_others(
    store: &StoreHandles,
    state: &CatalogState,
    replicas: &[SurvivingReplica],
    reason: &NotReadyReason,
) -> Vec<(NodeId, LastEntries)> {
    let members = state.members().filter_map(|member| member.node);
    let mut silent = BTreeSet::from_iter(members.filter(|node| *node != store.peers.node() && !is_gone(state, *node)));
    let rows = Vec::from_iter(replicas.iter().filter_map(|replica| state.range(replica.range)));
    let deadline = Instant::now() + PATIENCE;
    let mut responses = Vec::new();
    loop {
        let calls = silent
            .iter()
            .map(|&node| async move { Some((node, last_entries(&store.peers, node).await.ok()?)) });
        responses.extend(join_all(calls).await.into_iter().flatten());
        let current = store.catalog.view();
        silent.retain(|node| !is_gone(&current, *node) && responses.iter().all(|(other, _)| other != node));
        match silent
            .iter()
            .find(|node| rows.iter().any(|row| row.may_have_replica(**node)))
        {
            Some(node) => reason.set(format!(
                "a forced recovery waits for {}, which may have newer replicas. Start that member, or stop this one \
                 and repeat `tessaridb unsafe-recover` with that member in --lost",
                state.member_name(*node)
            )),
            None if silent.is_empty() || Instant::now() >= deadline => return responses,
            None => {}
        }
        sleep(RETRY_INTERVAL).await;
    }
}
