//! Committed offsets, and administrative requests for groups.
//!
//! A group's offsets are stored under the reader `kafka:<group>`. TessariQL reads and changes the same committed
//! offsets.

use super::consumer::ConsumerDescription;
use super::consumer_protocol;
use super::coordinator::{Coordinator, GroupLookup, LiveGroup};
use super::group::GroupSnapshot;
use super::member::{MemberClaim, NEVER};
use super::placement::{GroupAddress, reader_name};
use super::results::{GroupDescription, GroupError, GroupState, GroupType};
use super::storage_waits::{StorageWait, commit_timeout};
use broker::ConsumerOffsets;
use broker::{CommittedOffset, MemberRows, OffsetStoreError, ReaderChange, VERBATIM_COMMITS_VERSION};
use cluster::catalog::Topic;
use cluster::lease::Origin;
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{PartitionId, TopicId};
use tokio::time::timeout;

/// A partition in an OffsetCommit request.
#[derive(Clone, Debug)]
pub struct PartitionCommit {
    pub partition: PartitionId,
    /// The next offset to read. A negative one is stored too. Before [`VERBATIM_COMMITS_VERSION`], it deletes the
    /// committed offset instead.
    pub offset: Offset,
    /// The leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// Arbitrary text from the client.
    pub metadata: String,
    /// Whether the client named the topic without its database.
    pub has_short_name: bool,
    /// Replaces `GroupConfig::offsets_retention` for this offset, from [`VERBATIM_COMMITS_VERSION`] on.
    pub retention_seconds: Option<u32>,
}

impl Coordinator {
    /// Commits the offsets of an OffsetCommit request, for all partitions or for none. The caller must check
    /// `GroupConfig::max_offset_metadata`. If the request names a generation but the group does not exist, returns
    /// [`GroupError::UnknownGroup`].
    ///
    /// Returns the topics that were left out, because a forced recovery has lost their drop. Normally there are none.
    ///
    /// A group's offsets are charged to the user that last made them grow. Commits that need more memory than this user
    /// may have are refused.
    ///
    /// A member's commit that is not stored within half of its session fails, and may still be stored later.
    pub async fn commit(
        &self,
        address: &GroupAddress,
        claim: &MemberClaim,
        commits: Vec<PartitionCommit>,
    ) -> Result<BTreeSet<TopicId>, GroupError> {
        let begin = |live: &LiveGroup| {
            let limit = live
                .group
                .session_timeout(&claim.member_id)
                .map_or(NEVER, commit_timeout);
            // Each queued commit would delay the heartbeats behind it by another timeout.
            if live.storage_waits.longest() >= limit {
                return Err(GroupError::CoordinatorLoading);
            }
            Ok((live.storage_waits.begin(), limit))
        };
        let (wait, limit) = self.live(address, begin).transpose()?.unzip();
        let stored = self.store_commit(address, claim, commits, wait);
        let stored = timeout(Duration::from_millis(limit.unwrap_or(NEVER)), stored).await;
        stored.unwrap_or(Err(GroupError::CoordinatorNotAvailable))
    }

    async fn store_commit(
        &self,
        address: &GroupAddress,
        claim: &MemberClaim,
        mut commits: Vec<PartitionCommit>,
        wait: Option<StorageWait>,
    ) -> Result<BTreeSet<TopicId>, GroupError> {
        if address.is_too_long() {
            return Err(GroupError::InvalidGroupId);
        }
        let scope = address.group_scope.key();
        let term = self.coordinated(address.group_scope).await?;
        let pending_commit = self.commits.begin(scope, &address.group);
        self.check_commit(address, claim, &mut commits).await?;
        let now = self.broker.now_ms();
        let is_verbatim = self.broker.catalog().view().store_version() >= VERBATIM_COMMITS_VERSION;
        let changes = commits.into_iter().map(|c| match c.offset {
            Offset(..0) if !is_verbatim => ReaderChange::Delete(c.partition),
            offset => ReaderChange::Set(
                c.partition,
                CommittedOffset {
                    offset: offset.0,
                    leader_epoch: c.leader_epoch,
                    metadata: c.metadata,
                    commit_ms: now,
                    has_short_name: Some(c.has_short_name),
                    retention_seconds: c.retention_seconds.filter(|_| is_verbatim),
                },
            ),
        });
        let mut changes: Vec<ReaderChange> = changes.collect();
        if !changes.is_empty() {
            changes.push(ReaderChange::ChargeTo(address.account));
        }
        let reader = reader_name(&address.group);
        // Run the commit in its own task, so that a client's disconnect does not cancel it. Offset fetches then keep
        // waiting for the commit until it has really finished.
        let broker = self.broker.clone();
        let work = tokio::spawn(Origin::current().scope(async move {
            let changed = broker.committed_offsets.change_in(term, scope, &reader, changes).await;
            drop((pending_commit, wait));
            changed
        }));
        match work.await.map_err(|_| GroupError::CoordinatorNotAvailable)? {
            Ok(()) => Ok(BTreeSet::new()),
            Err(OffsetStoreError::LostDrop(topics)) => Ok(topics),
            Err(error) => Err(error.into()),
        }
    }

    async fn check_commit(
        &self,
        address: &GroupAddress,
        claim: &MemberClaim,
        commits: &mut Vec<PartitionCommit>,
    ) -> Result<(), GroupError> {
        let topics = self.topics();
        let checked = self.step(address, None, |live, now| {
            live.group.check_commit(claim, commits, &topics, now)
        });
        match checked.await? {
            GroupLookup::Live(checked) => self
                .confirm_refusal(address.group_scope, checked.err())
                .await
                .and(checked),
            GroupLookup::Stored(Some(stored)) if stored.is_share => Err(GroupError::WrongType),
            // A group without members accepts only commits without a generation, as sent by admin tools and by
            // consumers that assign partitions manually.
            GroupLookup::Stored(_) if claim.generation < 0 => Ok(()),
            GroupLookup::Stored(None) => Err(GroupError::UnknownGroup),
            GroupLookup::Stored(Some(_)) => Err(GroupError::UnknownMember),
        }
    }

    /// The group's committed offsets, including all commits accepted before this call. Empty for an unknown group. If
    /// the offsets can't be read, returns an error, never an empty result.
    pub async fn offsets(&self, address: &GroupAddress) -> Result<BTreeMap<PartitionId, CommittedOffset>, GroupError> {
        let Some(scope) = self.placement.storage(address.group_scope) else {
            return Ok(BTreeMap::new());
        };
        self.commits.settled(scope, &address.group).await;
        let reader = reader_name(&address.group);
        let committed_offsets = self.broker.committed_offsets.of_reader(scope, &reader).await?;
        Ok(committed_offsets.into_iter().collect())
    }

    /// Applies `select` to the group's stored state in this node's replica. `None` if nothing is stored.
    fn local<T>(&self, address: &GroupAddress, select: impl FnOnce(&ConsumerOffsets) -> T) -> Option<T> {
        let scope = address.group_scope.key();
        self.broker
            .committed_offsets
            .local_reader(scope, &reader_name(&address.group), select)
    }

    /// Whether a commit from a non-member looks like an administrator's offset reset, rather than the progress of a
    /// consumer that assigns its own partitions. True if the group has had members, or if an offset moves back.
    pub fn is_reset(&self, address: &GroupAddress, commits: &[PartitionCommit]) -> bool {
        let is_reset = |stored: &ConsumerOffsets| {
            let moves_back = |commit: &PartitionCommit| {
                stored
                    .committed_offsets
                    .get(&commit.partition)
                    .is_some_and(|before| commit.offset.0 < before.offset)
            };
            stored.group.is_some() || commits.iter().any(moves_back)
        };
        self.local(address, is_reset).unwrap_or(false)
    }

    /// Whether the group's last commit in `topic` named the topic without its database. `None` if that is not known.
    pub fn has_short_name(&self, address: &GroupAddress, topic: TopicId) -> Option<bool> {
        self.local(address, |stored| stored.in_topic(topic).next()?.1.has_short_name)?
    }

    /// About how many bytes [`Self::offsets`] returns.
    pub fn offsets_bytes(&self, address: &GroupAddress) -> usize {
        self.local(address, ConsumerOffsets::offset_bytes).unwrap_or(0)
    }

    /// About how many bytes a description of the group takes.
    pub fn description_bytes(&self, address: &GroupAddress) -> usize {
        self.live(address, |live| live.group.bytes()).unwrap_or(0)
    }

    /// Describes the group; `None` if it does not exist.
    pub async fn describe(&self, address: &GroupAddress) -> Result<Option<GroupDescription>, GroupError> {
        Ok(Box::pin(self.snapshot(address))
            .await?
            .map(GroupSnapshot::into_description))
    }

    /// Describes a group of KIP-848 or KIP-932; `None` if it does not exist or has another type.
    pub async fn describe_as(
        &self,
        address: &GroupAddress,
        group_type: GroupType,
    ) -> Result<Option<ConsumerDescription>, GroupError> {
        Ok(match (self.snapshot(address).await?, group_type) {
            (Some(GroupSnapshot::Consumer(group)), GroupType::Consumer)
            | (Some(GroupSnapshot::Share(group)), GroupType::Share) => Some(group),
            _ => None,
        })
    }

    async fn snapshot(&self, address: &GroupAddress) -> Result<Option<GroupSnapshot>, GroupError> {
        let topics = self.topics();
        let group_scope = address.group_scope;
        self.coordinated_now(group_scope).await?;
        let taken = self.step(address, None, |live, _| live.group.snapshot(&topics));
        Ok(match taken.await? {
            GroupLookup::Live(snapshot) => Some(snapshot),
            GroupLookup::Stored(stored) => {
                stored.map(|stored| self.restore(stored, MemberRows::new()).snapshot(&topics))
            }
        })
    }

    /// The topics in which [`Self::delete`] would delete offsets or queues. Works on any member.
    pub async fn topics_with_progress(&self, address: &GroupAddress) -> Result<Vec<Arc<Topic>>, GroupError> {
        let committed_offsets = self.offsets(address).await?;
        let state = self.broker.catalog().view();
        let mut ids: BTreeSet<TopicId> = committed_offsets.keys().map(|partition| partition.topic).collect();
        let queues = state.share_queues(address.group_scope, &address.group);
        ids.extend(queues.map(|queue| queue.topic));
        Ok(ids
            .into_iter()
            .filter_map(|id| state.topic_by_id(id))
            .cloned()
            .collect())
    }

    /// Deletes a group with its offsets or queues. The group must have no members.
    pub async fn delete(&self, address: &GroupAddress) -> Result<(), GroupError> {
        let group_scope = address.group_scope;
        let term = self.coordinated_now(group_scope).await?;
        let found = self.step(address, None, |_, _| ()).await?;
        let is_unknown = matches!(found, GroupLookup::Stored(None));
        self.groups.lock().unload(&(group_scope, address.group.clone()))?;
        if is_unknown {
            return Err(GroupError::UnknownGroup);
        }
        if let Some(scope) = self.placement.storage(group_scope) {
            self.drop_queues(group_scope, &address.group, |_| true).await?;
            let name = reader_name(&address.group);
            let changes = vec![ReaderChange::DeleteAll];
            self.broker
                .committed_offsets
                .change_in(term, scope, &name, changes)
                .await?;
        }
        Ok(())
    }

    /// The topics that the group's members subscribe to, named as in their subscriptions. The committed offsets of
    /// these topics can't be deleted. `None` means that the subscriptions are unknown, and the members might read any
    /// topic.
    pub async fn subscribed(&self, address: &GroupAddress) -> Result<Option<BTreeSet<String>>, GroupError> {
        let group = self.describe(address).await?.ok_or(GroupError::UnknownGroup)?;
        match group.subscribed {
            _ if group.state == GroupState::Empty => Ok(Some(BTreeSet::new())),
            _ if &*group.protocol_type != consumer_protocol::CONSUMER => Err(GroupError::NonEmptyGroup),
            topics => Ok(topics),
        }
    }

    /// Deletes the group's offsets in these partitions.
    pub async fn delete_offsets(&self, address: &GroupAddress, partitions: Vec<PartitionId>) -> Result<(), GroupError> {
        let scope = address.group_scope.key();
        let term = self.coordinated(address.group_scope).await?;
        let changes = partitions.into_iter().map(ReaderChange::Delete).collect();
        let committed_offsets = &self.broker.committed_offsets;
        let reader = reader_name(&address.group);
        Ok(committed_offsets.change_in(term, scope, &reader, changes).await?)
    }
}
