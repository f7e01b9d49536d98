//! Committed offsets, and administrative requests for groups.
//!
//! A group's offsets are the positions of the reader `kafka:<group>`. TessariQL reads and changes the same positions.

use super::answer::{GroupDescription, GroupError, GroupState, GroupType};
use super::consumer::ConsumerDescription;
use super::consumer_protocol;
use super::coordinator::{Coordinator, GroupLookup, LiveGroups};
use super::group::GroupSnapshot;
use super::member::MemberClaim;
use super::placement::{GroupAddress, group_of_reader, reader_name};
use broker::{Account, MemberRows, Position, ReaderChange};
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{NamespaceId, PartitionId};

/// A partition in an OffsetCommit request.
#[derive(Clone, Debug)]
pub struct PartitionCommit {
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to read; negative to delete the position.
    pub offset: Offset,
    /// The leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// Arbitrary text from the client.
    pub metadata: String,
    /// Whether the client named the topic without its database.
    pub has_short_name: bool,
}

/// A group in a ListGroups response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group id.
    pub group: Arc<str>,
    /// The namespace of the group; `None` if not decided yet.
    pub namespace: Option<NamespaceId>,
    /// The group's type.
    pub group_type: GroupType,
    /// The group's state.
    pub state: GroupState,
    /// The protocol type; empty for a group that only committed offsets.
    pub protocol_type: Arc<str>,
}

impl LiveGroups {
    fn list(&self, scope: Option<NamespaceId>) -> Vec<ListedGroup> {
        let in_scope = self.by_key.iter().filter(|(key, _)| scope.is_none() || scope == key.0);
        let rows = in_scope.map(|(key, live)| ListedGroup {
            group: key.1.clone(),
            namespace: key.0,
            group_type: live.group.group_type(),
            state: live.group.state(),
            protocol_type: live.group.protocol_type(),
        });
        rows.collect()
    }
}

impl Coordinator {
    /// OffsetCommit for all partitions or none. The caller must check `GroupConfig::max_offset_metadata`. For an
    /// unknown group, returns [`GroupError::UnknownGroup`], unless the request has no generation.
    ///
    /// A group's offsets are charged to the user that commits its first ones. Commits that need more memory than this
    /// user may have are refused.
    pub async fn commit(
        &self,
        address: &GroupAddress,
        claim: &MemberClaim,
        mut commits: Vec<PartitionCommit>,
    ) -> Result<(), GroupError> {
        if address.is_too_long() {
            return Err(GroupError::InvalidGroupId);
        }
        let namespace = self.placement.resolve_namespace(address).await?;
        let term = self.coordinated(namespace).await?;
        let begun = namespace.map(|namespace| self.commits.begin(namespace, &address.group));
        let topics = self.topics();
        let checked = self.step(address, namespace, |live, now| {
            live.group.check_commit(claim, &mut commits, &topics, now)
        });
        match checked.await? {
            GroupLookup::Live(checked) => self.confirm_refusal(namespace, checked.err()).await.and(checked)?,
            // A group without members accepts only commits that claim no membership.
            GroupLookup::Stored(_) if claim.generation < 0 => {}
            GroupLookup::Stored(None) => return Err(GroupError::UnknownGroup),
            GroupLookup::Stored(Some(_)) => return Err(GroupError::UnknownMember),
        }
        // The request has no partitions, so there is nothing to write.
        let Some(namespace) = namespace else { return Ok(()) };
        let now = self.broker.now_ms();
        let changes = commits.into_iter().map(|c| match c.offset {
            Offset(..0) => ReaderChange::Delete(c.partition),
            offset => ReaderChange::Set(
                c.partition,
                Position {
                    offset: offset.0,
                    leader_epoch: c.leader_epoch,
                    metadata: c.metadata,
                    commit_ms: now,
                    has_short_name: Some(c.has_short_name),
                },
            ),
        });
        let mut changes: Vec<ReaderChange> = changes.collect();
        if !changes.is_empty() {
            changes.push(ReaderChange::ChargeTo(Account::for_groups(address.user)));
        }
        let reader = reader_name(&address.group);
        // Run the change in its own task: it must finish, and stay pending until then, even if the client disconnects.
        let broker = self.broker.clone();
        let work = tokio::spawn(async move {
            let changed = broker.positions.change_in(term, namespace, &reader, changes).await;
            drop(begun);
            changed
        });
        Ok(work.await.map_err(|_| GroupError::CoordinatorNotAvailable)??)
    }

    /// The group's committed offsets, including all commits accepted before. Empty for an unknown group. If they can't
    /// be read, this is an error, never an empty result.
    pub async fn offsets(&self, address: &GroupAddress) -> Result<BTreeMap<PartitionId, Position>, GroupError> {
        let Some(namespace) = self.placement.namespace(address).or(address.topic_namespace) else {
            return Ok(BTreeMap::new());
        };
        self.commits.settled(namespace, &address.group).await;
        let reader = reader_name(&address.group);
        let positions = self.broker.positions.of_reader(namespace, &reader).await?;
        Ok(positions.into_iter().collect())
    }

    /// Describes the group; `None` if it does not exist.
    pub async fn describe(&self, address: &GroupAddress) -> Result<Option<GroupDescription>, GroupError> {
        Ok(Box::pin(self.snapshot(address))
            .await?
            .map(GroupSnapshot::into_description))
    }

    /// Describes a group of KIP-848; `None` if it does not exist or is classic.
    pub async fn describe_consumers(&self, address: &GroupAddress) -> Result<Option<ConsumerDescription>, GroupError> {
        Ok(match self.snapshot(address).await? {
            Some(GroupSnapshot::Consumer(description)) => Some(description),
            Some(GroupSnapshot::Classic(..)) | None => None,
        })
    }

    async fn snapshot(&self, address: &GroupAddress) -> Result<Option<GroupSnapshot>, GroupError> {
        let (topics, namespace) = (self.topics(), self.placement.namespace(address));
        let taken = self.step(address, namespace, |live, _| live.group.snapshot(&topics));
        Ok(match taken.await? {
            GroupLookup::Live(snapshot) => Some(snapshot),
            GroupLookup::Stored(stored) => {
                stored.map(|stored| self.restore(stored, MemberRows::new()).snapshot(&topics))
            }
        })
    }

    /// The groups that this node coordinates, in one namespace or in all.
    pub async fn list(&self, scope: Option<NamespaceId>) -> Result<Vec<ListedGroup>, GroupError> {
        let keyed = |row: ListedGroup| ((row.namespace, row.group.clone()), row);
        let mut listed = BTreeMap::new();
        let mut namespaces: Vec<NamespaceId> = self.broker.catalog().view().namespaces().map(|n| n.id).collect();
        namespaces.retain(|id| scope.is_none_or(|scope| scope == *id));
        for namespace in namespaces {
            match self.stored_groups(namespace).await {
                Ok(groups) => listed.extend(groups.into_iter().map(keyed)),
                // Another member coordinates the namespace, maybe only since a moment ago.
                Err(GroupError::NotCoordinator) => {}
                // The namespace has no coordinator until its members return. List the other groups anyway.
                Err(_) if !self.placement.can_be_coordinated(namespace) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        // There can be many groups: do as little as possible under their lock.
        let mut in_memory = self.groups.lock().list(scope);
        in_memory.retain(|row| self.placement.term(row.namespace).is_ok());
        listed.extend(in_memory.into_iter().map(keyed));
        Ok(listed.into_values().collect())
    }

    /// The groups of a namespace with stored offsets. Fails if this node does not coordinate it.
    async fn stored_groups(&self, namespace: NamespaceId) -> Result<Vec<ListedGroup>, GroupError> {
        self.placement.term(Some(namespace))?;
        // A group with members is never listed as empty, also just after a takeover.
        self.load_all(namespace).await?;
        let readers = self.broker.positions.readers(namespace).await?.into_iter();
        let groups = readers.filter_map(|(reader, metadata)| {
            let metadata = metadata.unwrap_or_default();
            Some(ListedGroup {
                group_type: GroupType::of(&metadata),
                group: group_of_reader(&reader)?.into(),
                namespace: Some(namespace),
                state: GroupState::Empty,
                protocol_type: metadata.protocol_type.into(),
            })
        });
        Ok(groups.collect())
    }

    /// Deletes a group and its offsets. The group must have no members.
    pub async fn delete(&self, address: &GroupAddress) -> Result<(), GroupError> {
        let namespace = self.placement.namespace(address);
        let term = self.coordinated(namespace).await?;
        let found = self.step(address, namespace, |_, _| ()).await?;
        let is_unknown = matches!(found, GroupLookup::Stored(None));
        self.groups.lock().unload(&(namespace, address.group.clone()))?;
        if let Some(namespace) = namespace {
            if !is_unknown {
                let (name, changes) = (reader_name(&address.group), vec![ReaderChange::DeleteAll]);
                self.broker.positions.change_in(term, namespace, &name, changes).await?;
            }
            self.forget_namespace(&address.group, namespace).await;
        }
        if is_unknown {
            return Err(GroupError::UnknownGroup);
        }
        Ok(())
    }

    /// The topics that the members read, by the names they use. Their offsets can't be deleted. `None`: unknown, so
    /// they may read any topic.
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
        let Some(namespace) = self.placement.namespace(address) else {
            return Ok(());
        };
        let term = self.coordinated(Some(namespace)).await?;
        let changes = partitions.into_iter().map(ReaderChange::Delete).collect();
        let (positions, reader) = (&self.broker.positions, reader_name(&address.group));
        Ok(positions.change_in(term, namespace, &reader, changes).await?)
    }
}
