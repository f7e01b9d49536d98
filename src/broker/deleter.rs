//! Deletes records and topics on a client's request.

use super::declare::Declarations;
use super::ranges::Ranges;
use super::{AccessError, DeleteError, OffsetQuery};
use crate::reads::queries::Queries;
use cluster::catalog::{
    Catalog, CatalogCommand, CatalogError, CatalogFailure, CatalogReply, GAPS_VERSION, MemberCommand, Requester, Scope,
    Topic,
};
use cluster::liveness::LivenessState;
use futures::future::join_all;
use partition_log::Offset;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};

/// The successor of a range that was given up begins this many terms above all known ones. Nobody knows the last term
/// of the lost range, to which a forced recovery may have added 20,000. Clients ignore a leader whose epoch is below
/// one that they have seen.
const SKIPPED_TERMS: u64 = 100_000;

/// Deletes records and topics, whichever members lead them.
pub struct Deleter {
    pub(super) catalog: Catalog,
    pub(super) ranges: Arc<Ranges>,
    pub(super) queries: Queries,
    pub(super) declarations: Arc<Declarations>,
}

impl Deleter {
    /// Raises the log start to `to`, or to the high watermark if `to` is `None`, and returns the new log start. An
    /// offset above the high watermark fails with `ReadError::OutOfRange`. Once the call returns, no replica serves the
    /// deleted records.
    pub async fn delete_records(
        &self,
        topic: &Arc<Topic>,
        index: u32,
        to: Option<Offset>,
    ) -> Result<Offset, DeleteError> {
        let ask = |query| self.queries.query_offset(topic, index, query);
        let mut offsets = ask(OffsetQuery::Unconfirmed).await?.offsets;
        // The high watermark in `offsets` may be stale. It never falls, so any `to` up to it is valid. Ask for the
        // current high watermark only if `to` is higher or absent.
        if to.is_none_or(|to| to > offsets.high_watermark) {
            offsets = ask(OffsetQuery::Offsets).await?.offsets;
        }
        let to = to.unwrap_or(offsets.high_watermark);
        if to < Offset(0) || to > offsets.high_watermark {
            return Err(offsets.out_of_range(to).into());
        }
        self.delete_below(PartitionId { topic: topic.id, index }, to).await
    }

    /// Like [`Self::delete_records`], but for a caller that knows that `to` is at most the high watermark. This saves
    /// the request that checks the bound.
    pub async fn delete_below(&self, partition: PartitionId, to: Offset) -> Result<Offset, DeleteError> {
        let range = self.ranges.current(partition).ok_or(AccessError::NotLeader)?;
        let (entry, log_starts) = self.ranges.trim(range, vec![(partition, to)]).await?;
        let log_start = log_starts[0].ok_or(AccessError::NotLeader)?;
        let log_start = log_start.max(self.ranges.first_offset(partition));
        let follower_reads = &self.queries.follower_reads;
        Box::pin(follower_reads.announce_deletion(range, entry, partition, log_start)).await;
        Ok(log_start)
    }

    /// Drops a topic: first its catalog row, then its records and committed offsets in each range. If a range can't be
    /// reached, its leader removes them later, even after a crash. Returns once no live member knows the topic any
    /// more. While the backup is on, the data stays until it is saved.
    ///
    /// `by` is the user that the caller has authorized. The drop is refused if that user's permissions have changed
    /// since. If `by` is `None`, no permissions are checked.
    pub async fn drop_topic(&self, topic: Arc<Topic>, by: Option<Requester>) -> Result<(), CatalogFailure> {
        let view = self.catalog.view();
        let group_scopes = view.scopes_around(Scope::Database(topic.database));
        let coordinators: Vec<_> = group_scopes
            .filter_map(|group_scope| view.coordinator_range(group_scope.key()))
            .collect();
        let command = CatalogCommand::DropTopic { topic: topic.id };
        // Use the topic's final row from the reply, because the caller's row may be outdated and have fewer partitions.
        let (reply, declared) = self.declarations.declare_local(command.on_behalf_of(by)).await?;
        let last = match reply {
            CatalogReply::Topic(last) => last,
            _ => topic,
        };
        let ranges: BTreeSet<RangeId> = last.partitions.iter().copied().chain(coordinators).collect();
        let drops = ranges
            .into_iter()
            .map(|range| self.ranges.drop_in_range(range, last.id));
        tokio::join!(join_all(drops), self.declarations.wait_for_members(declared));
        Ok(())
    }

    /// The command that gives up the records and committed offsets of `ranges`, to be passed to
    /// [`Declarations::declare`]. Changes nothing. Waits a few seconds for the ranges to elect leaders.
    ///
    /// # Errors
    /// One of the ranges does not exist, works or has a running replica, or the store version is too low.
    pub async fn give_up_command(&self, ranges: &BTreeSet<RangeId>) -> Result<CatalogCommand, CatalogError> {
        let catalog = self.catalog.view();
        if catalog.store_version() < GAPS_VERSION {
            let why = "GIVE UP RANGE needs store version 4. Upgrade all members, and release the version. Drop those \
                       that are down or have no data with DROP REPLICA, and declare them again afterwards";
            return Err(CatalogError::InvalidValue(why.into()));
        }
        let remaining = Vec::from_iter(ranges.iter().copied().filter(|range| !catalog.was_given_up(*range)));
        for range in &remaining {
            catalog.find_range(*range)?;
        }
        self.check_lost(&remaining).await?;
        // The lost ranges report no term, but an earlier give-up may have raised theirs above all others.
        let min_term = self.ranges.highest_term().max(self.catalog.view().highest_min_term()) + SKIPPED_TERMS;
        let give_up = |range| CatalogCommand::Member(MemberCommand::GiveUpRange { range, min_term });
        Ok(CatalogCommand::Batch(remaining.into_iter().map(give_up).collect()))
    }

    /// Fails if one of the ranges has a leader, or a running member could continue it.
    async fn check_lost(&self, ranges: &[RangeId]) -> Result<(), CatalogError> {
        let refuse = |why: String| Err(CatalogError::InvalidValue(why + ". Nothing was given up"));
        // An empty trim is a no-op. A leader that has lost its majority can't commit it.
        let probes = join_all(ranges.iter().map(|range| self.ranges.trim(*range, Vec::new()))).await;
        if let Some((range, _)) = ranges.iter().zip(probes).find(|(_, probe)| probe.is_ok()) {
            return refuse(format!("range {range} has a leader, so it is not lost"));
        }
        let catalog = self.catalog.view();
        let nodes = Vec::from_iter(catalog.members().filter_map(|member| member.node));
        let replicas = join_all(nodes.iter().map(|node| self.ranges.forward.voting_replicas(*node))).await;
        for (&node, voting) in nodes.iter().zip(replicas) {
            let rows = ranges.iter().filter_map(|range| catalog.range(*range));
            let mut rows = rows.filter(|row| row.may_have_replica(node));
            let Some(voting) = voting else {
                // A member that was lost before this node's start is never reported as down.
                let is_up = self.ranges.forward.liveness().state(node) == LivenessState::Up;
                if let Some(row) = rows.next().filter(|_| is_up) {
                    return refuse(format!(
                        "{} may have a replica of range {}. It is up, but has not responded. Try again in a few \
                         seconds",
                        catalog.member_name(node),
                        row.id
                    ));
                }
                continue;
            };
            if let Some(row) = rows.find(|row| voting.contains(&row.id)) {
                return refuse(format!(
                    "{} has a replica of range {}. To continue with it, run `tessaridb unsafe-recover` there. To lose \
                     it all the same, stop that member first",
                    catalog.member_name(node),
                    row.id
                ));
            }
        }
        Ok(())
    }
}
