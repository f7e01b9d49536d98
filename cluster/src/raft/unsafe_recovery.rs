//! Manual recovery of a range that has lost its majority for good. The range continues with this node as its only
//! member. This gives up Raft's guarantees on purpose: entries that only the lost members held are gone, even
//! acknowledged ones.
//!
//! The range must be stopped first. The recovery appends a membership entry that names only this node, with a term in
//! which no lost member can have led. After a restart, the node elects itself and commits its whole log.

use super::host::{HostError, RangeHost};
use super::state_machine::{decode_marker, encode_marker, quorum};
use super::store::{decode, durable, encode};
use super::{Entry, SnapshotMeta, StoredMembership, from_raft, to_raft};
use crate::peer::{Class, PeerError, Peers};
use catalog_state::CatalogState;
use openraft::{EntryPayload, Membership};
use proto::raft_client::RaftClient;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use storage::ids::{NodeId, RangeId};
use storage::machine::{EntryPosition, LogIndex, Machine, Payload};
use storage::wal::{self, GroupLog};
use tokio::time::timeout;
use tonic::Code;

/// A forced recovery raises terms by at least this much. Lost members may have led in terms that this node never saw,
/// and reusing such a term would give it two leaders. Each restore that the node has missed has added 1,000.
const SKIPPED_TERMS: u64 = 20_000;
/// The start of 2026, in milliseconds since 1970. Terms that are derived from the time count the seconds since then.
const TERM_EPOCH_MS: i64 = 1_767_225_600_000;
/// Leader epochs have 31 bits. A clock that is far ahead must leave half of them for later elections.
const MAX_TERM_BY_TIME: i64 = 1 << 30;
/// How many bytes of the Raft log are read at a time.
const READ_BYTES: usize = 1 << 20;

/// What this node's log and checkpoint say about a range that may have lost its majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurvivingReplica {
    pub range: RangeId,
    /// The range's voters, as far as this node knows. There are two sets during a change of voters.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Term and index of the last entry on this node; `None` if there is none.
    pub last: Option<(u64, u64)>,
}

impl SurvivingReplica {
    /// Voters that are not lost.
    pub fn survivors(&self, lost: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let voters = self.voters.iter().flatten();
        voters.filter(|node| !lost.contains(node)).copied().collect()
    }

    /// Whether the range can elect a leader without these nodes.
    pub fn has_quorum_without(&self, lost: &BTreeSet<NodeId>) -> bool {
        let lives = |voters: &BTreeSet<NodeId>| voters.difference(lost).count() * 2 > voters.len();
        self.voters.iter().all(lives)
    }
}

/// The term and index of the last entry of each range whose log is not empty.
pub type LastEntries = BTreeMap<RangeId, (u64, u64)>;

/// Asks another member where its logs end. It responds even while it is starting. A release that lacks this call counts
/// as having no logs.
///
/// # Errors
/// The member can't be reached, or does not respond in time.
pub async fn last_entries(peers: &Peers, node: NodeId) -> Result<LastEntries, PeerError> {
    let ranges = describe_logs(peers, node).await?.ranges.into_iter();
    let entries = ranges.map(|(range, last)| (RangeId(range), (last.term, last.index)));
    Ok(entries.collect())
}

/// Asks another member for its [`RangeHost::voting_replicas`].
pub(crate) async fn voting_replicas(peers: &Peers, node: NodeId) -> Result<BTreeSet<RangeId>, PeerError> {
    let voting = describe_logs(peers, node).await?.voting;
    Ok(voting.into_iter().map(RangeId).collect())
}

async fn describe_logs(peers: &Peers, node: NodeId) -> Result<proto::LastEntriesResponse, PeerError> {
    let mut client = RaftClient::new(peers.channel(node, Class::Urgent)?);
    let call = client.last_entries(proto::LastEntriesRequest {});
    match timeout(peers.timing().response(), call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(Default::default()),
        Ok(Err(status)) => Err(status.into()),
        Err(_) => Err(PeerError::Unreachable("no response".into())),
    }
}

impl RangeHost {
    /// The ranges that have entries on this node, and may count it as a voter. Of a range that has not started yet, the
    /// voters are unknown. The first entry does not count, because each founder writes it by itself.
    pub(crate) fn voting_replicas(&self) -> impl Iterator<Item = RangeId> {
        let may_vote = |id: &RangeId| self.range(*id).is_none_or(|range| range.votes());
        let has_entries = |id: &RangeId| self.last(*id) > Some((0, 0));
        self.ranges_in_log().into_iter().filter(has_entries).filter(may_vote)
    }

    /// Reads the voters and the last entry of a range that is not running. `marker` is the encoded log id and
    /// membership of the range's last checkpoint, as [`Machine::recovered`](storage::machine::Machine::recovered)
    /// returns it. Blocks on file I/O.
    ///
    /// # Errors
    /// The log or the marker can't be read.
    pub fn surviving_replica(&self, range: RangeId, marker: Option<&[u8]>) -> Result<SurvivingReplica, HostError> {
        let newest = newest(&self.group(range), marker)?;
        Ok(SurvivingReplica {
            range,
            voters: newest.last_membership.get_joint_config().clone(),
            last: newest.last_log_id.map(from_raft).map(|last| (last.term, last.index)),
        })
    }

    /// Applies all log entries after the last checkpoint to `machine`, committed or not, so that the caller can inspect
    /// the data. Blocks on file I/O.
    ///
    /// # Errors
    /// The Raft log or the checkpoint's marker (its last entry and membership) can't be read, or a newer version wrote
    /// it.
    pub fn apply_all(&self, range: RangeId, machine: &mut dyn Machine) -> Result<(), HostError> {
        let marker = machine.recovered();
        self.each_command(range, marker.as_deref(), |at, command| {
            machine.apply(at, command).map(drop).map_err(io::Error::other)
        })?;
        machine.applied();
        Ok(())
    }

    /// Calls `visit` for each command in a range's log after a checkpoint, committed or not. `marker` is that
    /// checkpoint's encoded log id and membership. Blocks on file I/O.
    ///
    /// # Errors
    /// The log or the marker can't be read, or `visit` fails.
    pub fn each_command(
        &self,
        range: RangeId,
        marker: Option<&[u8]>,
        mut visit: impl FnMut(EntryPosition, Payload) -> io::Result<()>,
    ) -> Result<(), HostError> {
        let checkpoint = marker.map(decode_marker).transpose()?;
        let checkpoint = checkpoint.unwrap_or_default();
        let mut replicas = quorum(checkpoint.last_membership.get_joint_config());
        each(&self.group(range), checkpoint.last_log_id.map(from_raft), |entry| {
            let at = EntryPosition {
                term: entry.id.term,
                index: LogIndex(entry.id.index),
                quorum: replicas,
            };
            match decode(entry)?.payload {
                EntryPayload::Normal(command) => visit(at, command)?,
                EntryPayload::Membership(membership) => replicas = quorum(membership.get_joint_config()),
                EntryPayload::Blank => {}
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Fixes the term above which this process's forced recoveries continue. It is the highest term of this node's
    /// ranges, or `known_term` if a range elsewhere has that. Only the first call has an effect.
    pub fn begin_recovery(&self, known_term: u64) {
        let term = || self.highest_term().max(known_term);
        self.inner.term_before_recovery.get_or_init(term);
    }

    /// The term that [`Self::begin_recovery`] has fixed. Without that call, it is fixed now.
    fn term_before_recovery(&self) -> u64 {
        *self.inner.term_before_recovery.get_or_init(|| self.highest_term())
    }

    /// Makes this node the only voter of a stopped range. The range keeps all data that this node has of it. The change
    /// is durable when this returns. `marker` is the encoded log id and membership of the range's last checkpoint.
    ///
    /// # Errors
    /// The log or `marker` can't be read, or the log can't be written. In that case nothing has changed except possibly
    /// this node's vote.
    pub async fn force_sole_voter(&self, range: RangeId, marker: Option<&[u8]>) -> Result<(), HostError> {
        let group = self.group(range);
        let last = newest(&group, marker)?.last_log_id.map(from_raft);
        let node = self.inner.node;
        let voted = group.state().vote.map_or(0, |vote| vote.term);
        // A restore or an earlier recovery that this replica has missed may show in the terms of other ranges.
        let highest = self.term_before_recovery();
        let term = highest.max(voted).max(last.map_or(0, |last| last.term)) + SKIPPED_TERMS;
        self.vote_for_self(&group, term).await?;
        // If the node crashed just after installing a snapshot, its checkpoint may be ahead of the end of its log.
        // Purge the log up to the checkpoint, so that the next entry follows without a gap.
        if let Some(covered) = last.filter(|last| group.state().last < Some(*last)) {
            group.purge(covered);
        }
        let index = last.map_or(0, |last| last.index + 1);
        let alone = Membership::new_with_defaults(vec![BTreeSet::from([node])], [node]);
        let entry = encode(Entry {
            log_id: to_raft(wal::LogId { term, index }),
            payload: EntryPayload::Membership(alone),
        })?;
        durable(|done| group.append(vec![entry], done)).await?;
        Ok(())
    }

    /// The marker for a checkpoint that replaces the whole log of a stopped range. `None` unless this node is the
    /// range's only member, whose entries are all certain to commit. Blocks on file I/O.
    ///
    /// The marker lies one entry beyond the log. Raft then discards the log when it starts, as after a snapshot. So
    /// every later replica begins with a snapshot, and the checkpoint may have changes that no entry describes.
    ///
    /// # Errors
    /// The log or `marker`, which belongs to the last checkpoint, can't be read.
    pub fn marker_beyond_log(&self, range: RangeId, marker: Option<&[u8]>) -> Result<Option<Vec<u8>>, HostError> {
        let group = self.group(range);
        let me = self.inner.node;
        if group.state().vote.is_none_or(|vote| vote.node != me) {
            return Ok(None);
        }
        let mut position = newest(&group, marker)?;
        if let Some(last) = &mut position.last_log_id {
            last.index += 1;
        }
        let is_alone = position.last_membership.nodes().map(|(node, _)| *node).eq([me]);
        Ok(is_alone.then(|| encode_marker(&position)))
    }

    /// Raises the terms of all ranges beyond any that the store may have used since this data directory was copied.
    /// Kafka clients see terms as leader epochs, and notice the loss of records only if no epoch is used twice. No
    /// range may be running. Durable when this returns.
    ///
    /// Every term rises above the highest known one, because a topic's restore lifts a range to that term.
    /// It also reaches the number of seconds from the start of 2026 to `now_ms`, so a second restore of the same copy
    /// gets higher terms than the first.
    ///
    /// A child's term must stay above its parent's, so a range rises further for each of its ancestors in `catalog`.
    /// That lead does not depend on the old terms, so it is the same if an older copy is restored next.
    ///
    /// # Errors
    /// The log can't be written. The call may be repeated.
    pub async fn skip_terms(&self, now_ms: i64, catalog: &CatalogState) -> Result<(), HostError> {
        let seconds = ((now_ms - TERM_EPOCH_MS) / 1000).clamp(0, MAX_TERM_BY_TIME) as u64;
        let highest = self.term_before_recovery().max(self.highest_term());
        let lowest = seconds.max(highest + SKIPPED_TERMS);
        // This node's catalog may lag behind a split.
        let of_unknown = catalog.ranges().map(|row| row.ancestors.len() + 1).max().unwrap_or(0);
        for range in self.ranges_in_log() {
            let group = self.group(range);
            if group.state().vote.is_some() {
                let ancestors = catalog.range(range).map_or(of_unknown, |row| row.ancestors.len());
                let term = lowest + ancestors as u64 * catalog_state::SKIPPED_TERMS;
                self.vote_for_self(&group, term).await?;
            }
        }
        Ok(())
    }

    fn highest_term(&self) -> u64 {
        let votes = self
            .ranges_in_log()
            .into_iter()
            .map(|range| self.group(range).state().vote);
        votes.flatten().map(|vote| vote.term).max().unwrap_or(0)
    }

    async fn vote_for_self(&self, group: &GroupLog, term: u64) -> io::Result<()> {
        let vote = wal::Vote {
            term,
            node: self.inner.node,
            committed: false,
        };
        durable(|done| {
            group.save_vote(vote, done);
            Ok(())
        })
        .await
    }

    /// Appends a command directly to a range's log, bypassing Raft. Call it after [`Self::force_sole_voter`], while the
    /// range is not running. Durable when this returns.
    ///
    /// # Errors
    /// The log is empty, or can't be written.
    pub async fn force_command(&self, range: RangeId, command: Payload) -> Result<(), HostError> {
        let group = self.group(range);
        let mut id = group.state().last.ok_or(HostError::Missing(range))?;
        id.index += 1;
        let body = wal::Body::Normal(command);
        Ok(durable(|done| group.append(vec![wal::Entry { id, body }], done)).await?)
    }
}

fn each(
    group: &GroupLog,
    after: Option<wal::LogId>,
    mut visit: impl FnMut(wal::Entry) -> io::Result<()>,
) -> io::Result<()> {
    let state = group.state();
    let mut next = after.max(state.purged).map_or(0, |last| last.index + 1);
    let end = state.last.map_or(0, |last| last.index + 1);
    while next < end {
        let entries = group.read(next, end, READ_BYTES)?;
        let Some(last) = entries.last() else { break };
        next = last.id.index + 1;
        entries.into_iter().try_for_each(&mut visit)?;
    }
    Ok(())
}

/// Returns the log id of a range's last entry, and the range's newest Raft membership configuration.
fn newest(group: &GroupLog, marker: Option<&[u8]>) -> io::Result<SnapshotMeta> {
    let mut newest = marker.map(decode_marker).transpose()?.unwrap_or_default();
    newest.last_log_id = newest.last_log_id.max(group.state().last.map(to_raft));
    each(group, None, |entry| {
        if let wal::Body::Membership(_) = entry.body
            && let Entry { log_id, payload } = decode(entry)?
            && let EntryPayload::Membership(membership) = payload
            && Some(log_id) > *newest.last_membership.log_id()
        {
            newest.last_membership = StoredMembership::new(Some(log_id), membership);
        }
        Ok(())
    })?;
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remains(voters: &[&[u128]]) -> SurvivingReplica {
        let set = |nodes: &&[u128]| nodes.iter().copied().map(NodeId).collect();
        SurvivingReplica {
            range: RangeId(1),
            voters: voters.iter().map(set).collect(),
            last: None,
        }
    }

    #[test]
    fn a_majority_of_each_set_of_voters_is_needed() {
        let lost = |nodes: &[u128]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let three = remains(&[&[1, 2, 3]]);
        assert!(three.has_quorum_without(&lost(&[3])));
        assert!(!three.has_quorum_without(&lost(&[2, 3])));
        assert_eq!(three.survivors(&lost(&[2, 3])), lost(&[1]));
        let changing = remains(&[&[1, 2, 3], &[1, 4, 5]]);
        assert!(
            !changing.has_quorum_without(&lost(&[4, 5])),
            "the new voters are no majority"
        );
        assert_eq!(changing.survivors(&lost(&[4, 5])), lost(&[1, 2, 3]));
    }
}
