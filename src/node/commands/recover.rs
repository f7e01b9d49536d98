//! `tessaridb unsafe-recover`: continues a store from a single node after a majority was lost for good.
//!
//! ```text
//!   data directory -> local state of each range: voters, last entry
//!     --lost A,B -> every range without a majority or another surviving voter: continue with this node alone
//! ```
//!
//! All changes are made, or none. If the catalog has another surviving voter, the command fails: if both continued
//! alone, there would be two stores. The exception is a voter that `--keep` names. It discards its catalog with
//! `--incarnation`. The survivors of a data range [compare their logs](survivors) at their next start.
//!
//! The operator may be wrong, and the data directory may be a copy taken from a store that still runs. So the recovered
//! ranges must never communicate with the members that were declared lost:
//!
//! * If the catalog continues alone, the store begins a new incarnation, which members of the old incarnation refuse.
//! * Otherwise the catalog's majority must ban the lost members first. The next start does that: see [`pending`].

mod incarnation;
mod pending;
mod survivors;

pub(crate) use pending::finish_pending;

use crate::config::UnsafeRecover;
use crate::data_dir::adoption;
use crate::data_dir::{DataDir, META, existing_node_id, metadata_store};
use crate::runtime;
use anyhow::{Context, bail, ensure};
use broker::{Survey, range_marker, recover_child};
use cluster::catalog::{CatalogCommand, CatalogMachine, CatalogState, KafkaAddress, MemberCommand, RangeRow};
use cluster::raft::{HostConfig, LastEntries, RangeHost, SurvivingReplica};
use std::collections::{BTreeMap, BTreeSet};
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
/// lost; or the catalog has no majority, but another surviving voter.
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
        host.begin_recovery(catalog.state().highest_min_term());
        let recovery = Recovery {
            files: &*files,
            dir,
            host: &host,
            node,
            survey: Survey::read(&host, &meta)?,
            meta: &meta,
            catalog,
            marker,
        };
        let mut report = recovery.continue_alone(what).await?;
        if what.accept_files {
            recovery.raise_terms().await?;
            if what.lost.is_empty() {
                recovery.leave_to_next_start(&BTreeSet::new())?;
            }
        }
        if what.from_snapshot {
            host.skip_terms(own_ms(), recovery.catalog.state()).await?;
            pending::set_restored(&meta)?;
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
    survey: Survey,
    /// The catalog as this node knows it.
    catalog: CatalogMachine,
    /// The Raft log id and the membership as of the catalog's last checkpoint, in encoded form. `None` without a
    /// checkpoint.
    marker: Option<Vec<u8>>,
}

impl Recovery<'_> {
    /// The nodes of other members, which are given by name or by node id. A lost member has no node while it is being
    /// replaced, which may begin as soon as another survivor has been recovered.
    fn nodes(&self, members: &[String]) -> anyhow::Result<BTreeSet<NodeId>> {
        let mut nodes = BTreeSet::new();
        for member in members {
            let id = match self.catalog.state().member_named(member) {
                Some(row) => row.node,
                None => Some(
                    member
                        .parse()
                        .with_context(|| format!("{member} is neither a member nor a node id"))?,
                ),
            };
            ensure!(id != Some(self.node), "{member} is this node");
            nodes.extend(id);
        }
        Ok(nodes)
    }

    /// The nodes that `request` names as lost, and the voters of `ranges` that can't take part any more anyway.
    fn lost(&self, request: &UnsafeRecover, ranges: &[SurvivingReplica]) -> anyhow::Result<BTreeSet<NodeId>> {
        let state = self.catalog.state();
        // An earlier run with `--incarnation` may have discarded the catalog, which has the names.
        if request.lost.is_empty() || request.incarnation.is_some() && state.store().is_none() {
            return Ok(BTreeSet::new());
        }
        let mut lost = self.nodes(&request.lost)?;
        let mut voters = BTreeSet::from_iter(ranges.iter().flat_map(|range| &range.voters).flatten().copied());
        voters.remove(&self.node);
        if let Some(stranger) = lost
            .iter()
            .find(|id| !voters.contains(id) && state.member(**id).is_none())
        {
            bail!("this node knows no member with node id {stranger}");
        }
        lost.extend(voters.iter().filter(|node| state.is_excluded(**node)));
        // If this catalog continues, it admits no node whose join it has missed.
        let mut catalog = ranges.iter().filter(|range| range.range == SYSTEM_RANGE);
        if request.incarnation.is_none() && catalog.any(|range| !range.has_quorum_without(&lost)) {
            lost.extend(voters.iter().filter(|node| state.member(**node).is_none()));
        }
        Ok(lost)
    }

    /// The ranges that continue with this node alone, unless the next start finds a newer replica. Fails if one of them
    /// has another surviving voter, and can't leave the choice to that start.
    fn alone(
        &self,
        request: &UnsafeRecover,
        ranges: &[SurvivingReplica],
        lost: &BTreeSet<NodeId>,
        kept: &BTreeSet<NodeId>,
    ) -> anyhow::Result<BTreeSet<RangeId>> {
        let mut alone = BTreeSet::new();
        for replica in ranges {
            let range = replica.range;
            let (others, remedy) = match fate(self.node, replica, lost) {
                Fate::Unchanged => continue,
                Fate::Shared(others) if range == SYSTEM_RANGE && !others.is_subset(kept) => (others, "--keep"),
                Fate::Shared(others) if range != SYSTEM_RANGE && request.accept_files => {
                    (others, "--lost, and give them empty data directories")
                }
                Fate::Alone | Fate::Shared(_) => {
                    alone.insert(range);
                    continue;
                }
            };
            let others = Vec::from_iter(others.into_iter().map(|other| self.name(other)));
            bail!(
                "{} also has a replica on {}. Recover on the node with its latest entry, and list the other nodes \
                 there with {remedy}. Nothing was changed",
                title(range),
                others.join(" and "),
            );
        }
        Ok(alone)
    }

    fn leave_to_next_start(&self, lost: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        let drops = self.survey.missed_drops(self.catalog.state()).map(|topic| topic.id);
        Ok(pending::set(self.meta, lost, &Vec::from_iter(drops))?)
    }

    fn is_sole_catalog_voter(&self) -> anyhow::Result<bool> {
        let replica = self.host.surviving_replica(SYSTEM_RANGE, self.marker.as_deref())?;
        Ok(replica.voters == [BTreeSet::from([self.node])])
    }

    /// Names the records that a recovery from this node's catalog deletes.
    fn deletions(&self) -> String {
        let state = self.catalog.state();
        let drops = self.survey.missed_drops(state).map(|topic| {
            let name = topic.full_name();
            format!("this catalog has missed the drop of {name}, which a recovery completes\n")
        });
        let topics = self.survey.missed_topics(state).into_iter().map(|topic| {
            format!("this catalog has missed the topic with id {topic}, so a recovery from it deletes its records\n")
        });
        drops.chain(topics).collect()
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
        let mut report = format!("node {}\n", self.node);
        let mut ranges = vec![self.host.surviving_replica(SYSTEM_RANGE, self.marker.as_deref())?];
        ranges.extend(surviving_replicas(self.host, self.meta, &self.survey)?);
        let state = self.catalog.state();
        let lost = &self.lost(request, &ranges)?;
        let kept = self.nodes(&request.keep)?;
        ensure!(kept.is_disjoint(lost), "--keep names a member that is lost");
        // With `--incarnation`, the catalog was already recovered on another node, so leave out this node's replica of
        // it.
        ranges.retain(|range| range.range != SYSTEM_RANGE || request.incarnation.is_none());
        let alone = self.alone(request, &ranges, lost, &kept)?;
        for range in &ranges {
            let what = match (lost.is_empty(), alone.contains(&range.range)) {
                (false, true) if range.range != SYSTEM_RANGE && range.survivors(lost).len() > 1 => {
                    "continues with its newest surviving replica"
                }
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
            writeln!(report, "{} {what}{}", title(row.id), contents(state, row))?;
        }
        if state.store().is_some() && request.incarnation.is_none() {
            report += &self.deletions();
        }
        let is_lost = |node| node == self.node || lost.contains(&node);
        let is_last = state.members().filter_map(|member| member.node).all(is_lost);
        let is_new = !alone.is_empty() || lost.iter().any(|node| !state.is_excluded(*node));
        if let Some(incarnation) = request.incarnation {
            report += &incarnation::missed_topics(incarnation, state);
            self.join_incarnation(incarnation).await?;
            writeln!(report, "this node joins incarnation {incarnation} of the store")?;
            return Ok(report);
        }
        if !lost.is_empty() && is_new && (is_last || alone.contains(&SYSTEM_RANGE)) {
            self.check_other_replicas(request, lost, &ranges)?;
            // Another survivor may have a newer replica, which only the next start can find out.
            let forced = if is_last || request.accept_files {
                alone
            } else {
                BTreeSet::new()
            };
            return Ok(report + &self.begin_incarnation(lost, &forced).await?);
        }
        // The command was repeated, so its output may have been lost.
        if let Some(id) = state.incarnation()
            && !kept.is_empty()
            && self.is_sole_catalog_voter()?
        {
            writeln!(
                report,
                "run this command on the other survivors with --incarnation {id}"
            )?;
        }
        // A replica without a vote may be the newest one.
        let lacks_quorum = ranges.iter().any(|range| !range.has_quorum_without(lost));
        if !lost.is_empty() && (lacks_quorum || request.give_up_only_replicas) {
            self.check_other_replicas(request, lost, &ranges)?;
            self.leave_to_next_start(lost)?;
            writeln!(
                report,
                "this takes effect at the next start, unless a lost member still responds"
            )?;
        }
        Ok(report)
    }

    /// Makes this node a member of an incarnation that began on another node. Its own catalog may have entries that
    /// the incarnation has lost, so it gets the catalog anew.
    async fn join_incarnation(&self, id: Uuid) -> anyhow::Result<()> {
        ensure!(
            self.catalog.state().incarnation() == Some(id) || !self.is_sole_catalog_voter()?,
            "this node is the only voter of its catalog, which --incarnation would discard. Nothing was changed"
        );
        pending::set(self.meta, &BTreeSet::new(), &[])?;
        adoption::record(self.files, self.dir, id)?;
        if self.catalog.state().incarnation() != Some(id) {
            self.host.forget(SYSTEM_RANGE).await?;
            CatalogMachine::discard(self.meta)?;
        }
        Ok(())
    }

    /// Fails if a range has all its replicas on the `lost` members, unless `request` accepts that. Once these members
    /// are declared lost, the store refuses their data directories forever. A replica that has moved away from this
    /// node, or has no vote yet, does not count, because it may lack records.
    fn check_other_replicas(
        &self,
        request: &UnsafeRecover,
        lost: &BTreeSet<NodeId>,
        replicas: &[SurvivingReplica],
    ) -> anyhow::Result<()> {
        let state = self.catalog.state();
        let has_lost_all_voters = |row: &RangeRow| {
            let own = replicas.iter().find(|replica| replica.range == row.id);
            row.may_have_replica(self.node)
                && own.is_some_and(|own| own.last.is_some() && own.survivors(lost).is_empty())
        };
        let at_risk: Vec<String> = state
            .ranges()
            // A dropped member may still return with its ranges, unless an earlier recovery has excluded it.
            .filter(|row| !row.is_empty() && !row.holders().all(|node| state.is_excluded(node)))
            .filter(|row| row.holders().all(|node| lost.contains(&node)) || has_lost_all_voters(row))
            .map(|row| title(row.id) + &contents(state, row))
            .collect();
        ensure!(
            at_risk.is_empty() || request.give_up_only_replicas,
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
            force_data_ranges(self.host, self.meta, state, &self.survey, ranges, &[]).await?;
            return Ok(String::new());
        }
        let id = incarnation::new_id(state);
        // Record the new incarnation first. Even if the recovery is interrupted, this node then can't connect to
        // members of the old incarnation.
        adoption::record(self.files, self.dir, id)?;
        self.leave_to_next_start(&BTreeSet::new())?;
        force_data_ranges(self.host, self.meta, state, &self.survey, ranges, &[]).await?;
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

/// The data ranges that have a checkpoint or a log on this node.
fn surviving_replicas(host: &RangeHost, meta: &MetaStore, survey: &Survey) -> anyhow::Result<Vec<SurvivingReplica>> {
    let stored = survey.ranges().filter(|(_, parent)| parent.is_none());
    let read = |(range, _)| Ok(host.surviving_replica(range, range_marker(meta, range)?.as_deref())?);
    stored.map(read).collect()
}

/// Makes this node the only voter of the data ranges among `ranges`, and of the children that they are splitting off.
/// Leaves out the children that already exist on one of the `others`.
async fn force_data_ranges(
    host: &RangeHost,
    meta: &MetaStore,
    state: &CatalogState,
    survey: &Survey,
    ranges: &BTreeSet<RangeId>,
    others: &[(NodeId, LastEntries)],
) -> anyhow::Result<()> {
    host.begin_recovery(state.highest_min_term());
    let mut parents = BTreeMap::from_iter(survey.ranges());
    for row in state.ranges().filter(|row| state.awaits_split(row)) {
        parents.entry(row.id).or_insert_with(|| row.ancestors.last().copied());
    }
    for (child, parent) in parents {
        let is_elsewhere = others.iter().any(|(_, entries)| entries.contains_key(&child));
        if !is_elsewhere && parent.is_some_and(|parent| ranges.contains(&parent)) {
            recover_child(meta, child)?;
        }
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

/// What the loss of some nodes means for a replica on this node.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    /// A majority survives, or a data range is left to its surviving voters, of which this node is none.
    Unchanged,
    /// This node becomes the only voter.
    Alone,
    /// These other voters survive too, but without a majority.
    Shared(BTreeSet<NodeId>),
}

fn fate(node: NodeId, replica: &SurvivingReplica, lost: &BTreeSet<NodeId>) -> Fate {
    let mut others = replica.survivors(lost);
    let is_voter = others.remove(&node);
    match (replica.has_quorum_without(lost), others.is_empty()) {
        (false, true) => Fate::Alone,
        // The catalog's newest entries may be on a member whose vote they have taken. The voters then can't elect a
        // leader, but may not know why.
        (false, false) if is_voter || replica.range == SYSTEM_RANGE => Fate::Shared(others),
        _ => Fate::Unchanged,
    }
}

/// The topics and the groups of a range, in brackets. Empty if it has none.
fn contents(state: &CatalogState, row: &RangeRow) -> String {
    let topics = state.topics().filter(|topic| topic.partitions.contains(&row.id));
    let mut names = Vec::from_iter(topics.map(|topic| topic.full_name()));
    let namespaces = state.namespaces().filter(|namespace| namespace.coordinator == row.id);
    names.extend(namespaces.map(|namespace| format!("the groups of {}", namespace.name)));
    names.extend(row.coordinates_store.then(|| "the store's groups".to_owned()));
    if names.is_empty() {
        return String::new();
    }
    format!(" [{}]", names.join(", "))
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
        let fate = |voters: &[u128], lost: &[u128]| {
            let replica = SurvivingReplica {
                range: RangeId(1),
                voters: vec![nodes(voters)],
                last: None,
            };
            fate(NodeId(1), &replica, &nodes(lost))
        };
        assert_eq!(fate(&[1, 2, 3, 4, 5], &[3, 4, 5]), Fate::Shared(nodes(&[2])));
        assert_eq!(fate(&[1, 3, 4], &[3, 4, 5]), Fate::Alone);
        assert_eq!(fate(&[1, 2, 3], &[3, 4, 5]), Fate::Unchanged, "a majority survives");
        assert_eq!(fate(&[2, 3], &[3]), Fate::Unchanged, "another voter survives");
        assert_eq!(fate(&[2, 3], &[2, 3]), Fate::Alone, "no voter survives");
    }

    #[test]
    fn the_catalog_can_continue_on_a_member_without_a_vote() {
        let replica = SurvivingReplica {
            range: SYSTEM_RANGE,
            voters: vec![[NodeId(2), NodeId(3)].into()],
            last: Some((1, 9)),
        };
        let kept = [NodeId(2)].into();
        assert_eq!(fate(NodeId(1), &replica, &[NodeId(3)].into()), Fate::Shared(kept));
    }
}
