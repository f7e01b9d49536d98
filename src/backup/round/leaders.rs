//! Sends the work for many partitions to their leaders, and combines the responses. A failed request affects only the
//! partitions in it.

use crate::Backup;
use crate::error::Result;
use crate::generated::{PartitionAddress, StartsRequest, Uploaded};
use crate::messages::Call;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NodeId, PartitionId, RangeId};

/// The log start offsets of the partitions at the beginning of a backup round.
#[derive(Default)]
pub(super) struct Starts {
    /// The log start of each partition; `None` if it could not be read.
    pub offsets: BTreeMap<PartitionId, Option<i64>>,
    /// The ranges that did not respond. Later steps of this backup round skip them, instead of waiting for another
    /// timeout.
    pub failed_ranges: BTreeSet<RangeId>,
    pub problem: Option<String>,
}

pub(super) async fn read_starts(backup: &Backup, partitions: Vec<PartitionAddress>) -> Starts {
    let mut starts = Starts::default();
    let items = partitions.into_iter().map(|partition| (partition, partition)).collect();
    for (partitions, response) in ask_leaders(backup, items, |partitions| StartsRequest { partitions }).await {
        starts
            .offsets
            .extend(partitions.iter().map(|partition| (partition.id(), None)));
        match response {
            Ok(list) => {
                starts
                    .offsets
                    .extend(list.starts.iter().map(|log| (log.partition.id(), Some(log.start))));
                starts.failed_ranges.extend(list.failed_ranges.into_iter().map(RangeId));
                starts.problem = starts.problem.or(list.problem);
            }
            Err(error) => {
                starts
                    .failed_ranges
                    .extend(partitions.iter().map(|partition| RangeId(partition.range)));
                starts.problem = Some(error.to_string());
            }
        }
    }
    starts
}

/// Sends each task to its partition's leader, and merges the results. `request` builds the request for one leader's
/// tasks.
pub(crate) async fn upload_on_leaders<T, C: Call<Response = Uploaded>>(
    backup: &Backup,
    tasks: Vec<(PartitionAddress, T)>,
    request: impl Fn(Vec<T>) -> C,
) -> Uploaded {
    let mut all = Uploaded::default();
    for (partitions, response) in ask_leaders(backup, tasks, request).await {
        match response {
            Ok(uploaded) => {
                all.updates.extend(uploaded.updates);
                all.lags.extend(uploaded.lags);
                all.overtaken.extend(uploaded.overtaken);
                all.damaged.extend(uploaded.damaged);
                all.term = all.term.max(uploaded.term);
                all.problem = all.problem.or(uploaded.problem);
                all.diverged = all.diverged.or(uploaded.diverged);
            }
            Err(error) => {
                partitions
                    .into_iter()
                    .for_each(|partition| all.note_lag(partition, None));
                all.problem = Some(error.to_string());
            }
        }
    }
    all
}

/// Groups `items` by the leader of their partition, and sends each leader one request with its items, in their original
/// order. Returns each response together with the partitions that its request covered.
async fn ask_leaders<T, C: Call>(
    backup: &Backup,
    items: Vec<(PartitionAddress, T)>,
    request: impl Fn(Vec<T>) -> C,
) -> Vec<(Vec<PartitionAddress>, Result<C::Response>)> {
    let ranges: BTreeSet<u32> = items.iter().map(|(partition, _)| partition.range).collect();
    let leaders = join_all(ranges.iter().map(|range| backup.leader_of(RangeId(*range)))).await;
    let leaders: BTreeMap<u32, Result<NodeId>> = ranges.into_iter().zip(leaders).collect();
    let mut responses = Vec::new();
    let mut by_leader: BTreeMap<NodeId, Vec<(PartitionAddress, T)>> = BTreeMap::new();
    for (partition, item) in items {
        match &leaders[&partition.range] {
            Ok(leader) => by_leader.entry(*leader).or_default().push((partition, item)),
            Err(error) => responses.push((vec![partition], Err(error.clone()))),
        }
    }
    let mut calls = Vec::new();
    for (leader, items) in by_leader {
        let (partitions, items): (Vec<_>, Vec<_>) = items.into_iter().unzip();
        let request = request(items);
        calls.push(async move { (partitions, backup.call(leader, request).await) });
    }
    responses.extend(join_all(calls).await);
    responses
}
