//! `tessaridb unsafe-recover`: continues a store from a single node after a majority was lost for good.
//!
//! ```text
//!   data directory -> local state of each range: voters, last entry
//!     --lost A,B -> every range without a majority or another surviving voter: continue with this node alone
//! ```
//!
//! All changes are made, or none. If a range of this node has another surviving voter, the command fails: if both
//! continued alone, there would be two stores.
//!
//! The operator may be wrong, and the data directory may be a copy taken from a store that still runs. So the recovered
//! ranges must never communicate with the members that were declared lost:
//!
//! * If the catalog continues alone, the store begins a new incarnation, which members of the old incarnation refuse.
//! * Otherwise the catalog's majority must ban the lost members first. The next start does that: see [`pending`].

mod pending;

pub(crate) use pending::finish_pending;

use crate::config::UnsafeRecover;
use crate::data_dir::adoption;
use crate::data_dir::{DataDir, META, existing_node_id, metadata_store};
use crate::runtime;
use anyhow::{Context, anyhow, bail, ensure};
use broker::{range_marker, recover_child};
use cluster::catalog::{CatalogCommand, CatalogMachine, CatalogState, KafkaAddress, MemberCommand, RangeRow};
use cluster::raft::{HostConfig, RangeHost, SurvivingReplica};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use storage::clock::own_ms;
use storage::fs::{FileSystem, Overlay};
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::machine::Machine;
use storage::meta::{self, MetaStore};
use storage::planted::{self, Bug};
use storage::wal;
use uuid::Uuid;

/// Runs the forced recovery, and returns a report with one line per range.
///
/// # Errors
/// The data directory is in use, has no node, or can't be read or written; a member is unknown; this node is listed as
/// lost; or a range without a majority has another surviving voter.
pub fn recover(what: &UnsafeRecover) -> anyhow::Result<String> {
    let data_dir = DataDir::claim_existing(&what.path)?;
    runtime()?.block_on(async {
        if what.accept_files {
            // Do a dry run on a copy-on-write overlay first, so that a refused recovery leaves the data directory
            // unchanged. This is needed because `--accept-files` overwrites `wal.anchor` and `meta.anchor` before the
            // recovery runs its checks.
            recover_in(
                Arc::new(Overlay::new(data_dir.files.clone())),
                what,
                HostConfig::default(),
            )
            .await?;
        }
        recover_in(data_dir.files.clone(), what, HostConfig::default()).await
    })
}

/// Like [`recover`], for a data directory on any file system. The caller must hold the directory's lock.
pub async fn recover_in(
    files: Arc<dyn FileSystem>,
    what: &UnsafeRecover,
    config: HostConfig,
) -> anyhow::Result<String> {
    let dir = &what.path;
    if what.accept_files {
        wal::reset_anchor(&*files, &dir.join("wal"))?;
        meta::reset_anchor(&files, &dir.join(META)).context(META)?;
    }
    let node = existing_node_id(&*files, dir)?;
    let host = RangeHost::open(files.clone(), &dir.join("wal"), node, config).await?;
    let report = async {
        let meta = metadata_store(files.clone(), dir, &host, node)?;
        let mut catalog = CatalogMachine::open(meta.clone())?;
        let marker = catalog.recovered();
        host.apply_all(SYSTEM_RANGE, &mut catalog)?;
        let recovery = Recovery {
            files: &*files,
            dir,
            host: &host,
            node,
            meta: &meta,
            catalog,
            marker,
        };
        let mut report = recovery.continue_alone(what).await?;
        if what.accept_files {
            recovery.raise_terms().await?;
        }
        if what.from_snapshot {
            host.skip_terms(own_ms()).await?;
            report += "leader epochs continue above all that were used since the snapshot\n";
        }
        Ok(report)
    };
    let report = report.await;
    host.shutdown().await;
    report
}

struct Recovery<'a> {
    files: &'a dyn FileSystem,
    dir: &'a Path,
    host: &'a RangeHost,
    node: NodeId,
    meta: &'a MetaStore,
    /// The catalog as this node knows it.
    catalog: CatalogMachine,
    /// The Raft log id and the membership as of the catalog's last checkpoint, in encoded form. `None` without a
    /// checkpoint.
    marker: Option<Vec<u8>>,
}

impl Recovery<'_> {
    fn lost(&self, members: &[String]) -> anyhow::Result<BTreeSet<NodeId>> {
        let mut lost = BTreeSet::new();
        for member in members {
            let id = match self.catalog.state().member_named(member) {
                Some(row) => row
                    .node
                    .with_context(|| format!("{member} is declared, but has no node"))?,
                None => member
                    .parse()
                    .with_context(|| format!("{member} is neither a member nor a node id"))?,
            };
            ensure!(id != self.node, "{member} is this node");
            lost.insert(id);
        }
        Ok(lost)
    }

    /// Raises the Raft term of each range, after the end of the write-ahead log was lost. The lost part may have
    /// recorded a newer term. Kafka clients see terms as leader epochs, so no term may be used twice.
    ///
    /// # Errors
    /// Fails if a range has a voter besides this node. This node may have lost acknowledged writes, so it may continue
    /// only as a range's sole voter.
    async fn raise_terms(&self) -> anyhow::Result<()> {
        for range in self.host.ranges_in_log() {
            let marker = self.marker(range)?;
            let voters = self.host.surviving_replica(range, marker.as_deref())?.voters;
            if let Some(other) = voters.iter().flatten().find(|voter| **voter != self.node) {
                bail!(
                    "{} also has a replica on {}, so this is not the last replica. Start this node on an empty data \
                     directory, or name the members that are lost permanently with --lost. Nothing was changed",
                    title(range),
                    self.name(*other)
                );
            }
            if voters.iter().any(|set| !set.is_empty()) {
                self.host.force_sole_voter(range, marker.as_deref()).await?;
            }
        }
        Ok(())
    }

    async fn continue_alone(&self, request: &UnsafeRecover) -> anyhow::Result<String> {
        let lost = &self.lost(&request.lost)?;
        let mut report = format!("node {}\n", self.node);
        let mut ranges = Vec::new();
        for range in self.host.ranges_in_log() {
            ranges.push(self.host.surviving_replica(range, self.marker(range)?.as_deref())?);
        }
        let state = self.catalog.state();
        let votes = |id| {
            ranges
                .iter()
                .flat_map(|range| &range.voters)
                .any(|set| set.contains(id))
        };
        if let Some(stranger) = lost.iter().find(|id| !votes(*id) && state.member(**id).is_none()) {
            bail!("this node knows no member with node id {stranger}");
        }
        // With `--incarnation`, the catalog was already recovered on another node, so leave out this node's replica of
        // it.
        ranges.retain(|range| range.range != SYSTEM_RANGE || request.incarnation.is_none());
        let alone = alone(self.node, &ranges, lost).map_err(|(range, others)| {
            let others: Vec<String> = others.into_iter().map(|other| self.name(other)).collect();
            anyhow!(
                "{} also has a replica on {}. Recover on the node with its latest entry, list the other nodes there \
                 with --lost, and give them empty data directories. Nothing was changed",
                title(range),
                others.join(" and "),
            )
        })?;
        for range in &ranges {
            let what = match (lost.is_empty(), alone.contains(&range.range)) {
                (false, true) => "continues with this node alone",
                (false, false) if range.has_quorum_without(lost) => "is left as it is: a majority survives",
                (false, false) => "is left as it is: this node has no vote",
                (true, _) => "is held",
            };
            let last = range
                .last
                .map_or_else(|| "nothing".to_owned(), |(term, index)| format!("{term}.{index}"));
            let voters: BTreeSet<NodeId> = range.voters.iter().flatten().copied().collect();
            let voters: Vec<String> = voters.into_iter().map(|voter| self.name(voter)).collect();
            writeln!(
                report,
                "{} {what}; last entry {last}; voters {}",
                title(range.range),
                voters.join(", ")
            )?;
        }
        let here: BTreeSet<RangeId> = ranges.iter().map(|range| range.range).collect();
        for row in self.catalog.state().ranges().filter(|row| !here.contains(&row.id)) {
            let what = if follows_parent(state, row, &alone) {
                "is being split off, and continues with this node alone"
            } else {
                "is not held by this node"
            };
            writeln!(report, "{} {what}", title(row.id))?;
        }
        let is_lost = |node| node == self.node || lost.contains(&node);
        let is_last = state.members().filter_map(|member| member.node).all(is_lost);
        let is_new = !alone.is_empty() || lost.iter().any(|node| !state.is_excluded(*node));
        if let Some(incarnation) = request.incarnation {
            adoption::record(self.files, self.dir, incarnation)?;
            writeln!(report, "this node joins incarnation {incarnation} of the store")?;
        } else if !lost.is_empty() && is_new && (is_last || alone.contains(&SYSTEM_RANGE)) {
            return Ok(report + &self.begin_incarnation(lost, &alone).await?);
        }
        if !lost.is_empty() && !alone.is_empty() {
            if request.incarnation.is_none() && !request.give_up_only_replicas {
                self.check_other_replicas(lost, &alone)?;
            }
            pending::set(self.meta, lost)?;
            writeln!(
                report,
                "this takes effect at the next start, unless a lost member still responds"
            )?;
        }
        Ok(report)
    }

    /// Fails if a range has all its replicas on the `lost` members, and is not in `recovered`. Once these members are
    /// declared lost, the store refuses their data directories forever. That range's data could then never be brought
    /// back.
    fn check_other_replicas(&self, lost: &BTreeSet<NodeId>, recovered: &BTreeSet<RangeId>) -> anyhow::Result<()> {
        let state = self.catalog.state();
        let at_risk: Vec<String> = state
            .ranges()
            .filter(|row| !row.lost && !row.is_empty() && !recovered.contains(&row.id))
            .filter(|row| row.voters.iter().all(|voter| lost.contains(voter)))
            .map(|row| title(row.id))
            .collect();
        ensure!(
            at_risk.is_empty(),
            "only the lost members have a replica of {}, and the store would refuse their data directories \
             permanently. If these data directories can't be recovered, add --give-up-only-replicas. Nothing was \
             changed",
            at_risk.join(", ")
        );
        Ok(())
    }

    /// Makes this node the only voter of `ranges` and of the catalog, and starts a new incarnation of the store.
    /// Returns a text with the operator's next steps.
    async fn begin_incarnation(&self, lost: &BTreeSet<NodeId>, ranges: &BTreeSet<RangeId>) -> anyhow::Result<String> {
        let state = self.catalog.state();
        if planted::has(Bug::KeepsIncarnation) {
            self.host.force_sole_voter(SYSTEM_RANGE, self.marker.as_deref()).await?;
            force_data_ranges(self.host, self.meta, state, ranges).await?;
            return Ok(String::new());
        }
        let id = Uuid::new_v4();
        // Record the new incarnation first. Even if the recovery is interrupted, this node then can't connect to
        // members of the old incarnation.
        adoption::record(self.files, self.dir, id)?;
        pending::set(self.meta, &BTreeSet::new())?;
        force_data_ranges(self.host, self.meta, state, ranges).await?;
        self.host.force_sole_voter(SYSTEM_RANGE, self.marker.as_deref()).await?;
        let nodes = lost.iter().copied().collect();
        for command in [
            MemberCommand::BeginIncarnation { id },
            MemberCommand::DeclareLost { nodes },
        ] {
            self.host
                .force_command(SYSTEM_RANGE, CatalogCommand::Member(command).encode()?)
                .await?;
        }

        let mut steps = format!("the store begins incarnation {id}, which members of the old one refuse\n");
        for member in state.members() {
            let Some(name) = member.label() else { continue };
            if member
                .node
                .is_some_and(|node| node != self.node && !lost.contains(&node))
            {
                writeln!(
                    steps,
                    "to keep {name}, stop it and run this command there with --incarnation {id}"
                )?;
            }
            for declared in member.listeners.values().chain([&member.kafka]) {
                let KafkaAddress::At((host, port)) = declared else {
                    continue;
                };
                writeln!(
                    steps,
                    "KAFKA AT of {name} is removed; it had host {host} and port {port}"
                )?;
            }
        }
        Ok(steps)
    }

    fn marker(&self, range: RangeId) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(match range {
            SYSTEM_RANGE => self.marker.clone(),
            range => range_marker(self.meta, range)?,
        })
    }

    fn name(&self, node: NodeId) -> String {
        let name = self.catalog.state().member_name(node);
        if node == self.node {
            format!("{name} (this node)")
        } else {
            name
        }
    }
}

/// Makes this node the only voter of the data ranges among `ranges`, and of the children that they are splitting off.
async fn force_data_ranges(
    host: &RangeHost,
    meta: &MetaStore,
    state: &CatalogState,
    ranges: &BTreeSet<RangeId>,
) -> anyhow::Result<()> {
    let here = host.ranges_in_log();
    for row in state
        .ranges()
        .filter(|row| !here.contains(&row.id) && follows_parent(state, row, ranges))
    {
        recover_child(meta, row.id)?;
    }
    for range in ranges.iter().copied().filter(|range| *range != SYSTEM_RANGE) {
        host.force_sole_voter(range, range_marker(meta, range)?.as_deref())
            .await?;
    }
    Ok(())
}

/// Whether the range `row` is a child that is being split off from one of `parents`.
fn follows_parent(state: &CatalogState, row: &RangeRow, parents: &BTreeSet<RangeId>) -> bool {
    row.ancestors.last().is_some_and(|parent| parents.contains(parent)) && state.awaits_split(row)
}

/// Returns the ranges that can't reach a quorum without the `lost` nodes. The recovery makes `node` their only voter.
/// Fails if such a range has other surviving voters: the error names the range and these voters.
fn alone(
    node: NodeId,
    ranges: &[SurvivingReplica],
    lost: &BTreeSet<NodeId>,
) -> Result<BTreeSet<RangeId>, (RangeId, BTreeSet<NodeId>)> {
    let without = ranges.iter().filter(|range| !range.has_quorum_without(lost));
    // Skip a range in which this node no longer votes, unless all of the range's voters are lost.
    let is_voter = |range: &&SurvivingReplica| range.voters.iter().any(|voters| voters.contains(&node));
    without
        .filter(|range| is_voter(range) || range.survivors(lost).is_empty())
        .map(|range| {
            let mut others = range.survivors(lost);
            others.remove(&node);
            if others.is_empty() {
                Ok(range.range)
            } else {
                Err((range.range, others))
            }
        })
        .collect()
}

fn title(range: RangeId) -> String {
    match range {
        SYSTEM_RANGE => "the catalog".to_owned(),
        range => format!("range {range}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_survivors_cannot_both_recover_alone() {
        let nodes = |nodes: &[u128]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let remains = |range, voters: &[u128]| SurvivingReplica {
            range: RangeId(range),
            voters: vec![nodes(voters)],
            last: None,
        };
        let ranges = [
            remains(0, &[1, 2, 3, 4, 5]),
            remains(1, &[1, 3, 4]),
            remains(2, &[1, 2, 3]),
        ];
        let refused = alone(NodeId(1), &ranges, &nodes(&[3, 4, 5])).unwrap_err();
        assert_eq!(refused, (RangeId(0), nodes(&[2])));
        let all = alone(NodeId(1), &ranges, &nodes(&[2, 3, 4, 5]));
        assert_eq!(all, Ok(BTreeSet::from([RangeId(0), RangeId(1), RangeId(2)])));
        let one = alone(NodeId(1), &ranges, &nodes(&[3, 4]));
        assert_eq!(one, Ok(BTreeSet::from([RangeId(1)])), "the others have a majority");

        let moved = [remains(3, &[2, 3])];
        assert_eq!(alone(NodeId(1), &moved, &nodes(&[3])), Ok(BTreeSet::new()));
        let last = alone(NodeId(1), &moved, &nodes(&[2, 3]));
        assert_eq!(last, Ok(BTreeSet::from([RangeId(3)])), "no voter survives");
    }
}
