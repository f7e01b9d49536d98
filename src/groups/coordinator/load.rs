//! Loads stored groups into memory, and creates new groups.

use super::empty_bytes;
use super::{Coordinator, GroupKey, LiveGroup, LiveGroups};
use crate::consumer::as_share;
use crate::group::Group;
use crate::inherited_sessions::InheritedSessions;
use crate::member::NEVER;
use crate::placement::{CoordinatorTerm, GroupAddress, reader_name};
use crate::results::GroupError;
use crate::storage_waits::StorageWaits;
use crate::writer::GroupWriter;
use broker::ConsumerOffsets;
use broker::{GroupMetadata, MemberRows};
use cluster::catalog::{Account, Scope, limit_for_new_groups};
use std::collections::HashMap;
use storage::ids::SYSTEM_RANGE;

impl Coordinator {
    /// Loads a group into memory, unless it is already there or has no members. Returns the term in which this node
    /// coordinates the group.
    pub(crate) fn load(&self, groups: &mut LiveGroups, key: &GroupKey) -> Result<CoordinatorTerm, GroupError> {
        if groups.closed {
            return Err(GroupError::NotCoordinator);
        }
        let term = self.placement.leadership(key.0);
        match groups.by_key.get(key) {
            Some(live) if term == Ok(live.term) => return term,
            // The group was loaded in a term that has ended. Discard it, because another coordinator may have changed
            // it since.
            Some(_) => drop(groups.remove(key)),
            None => {}
        }
        let term = term?;
        let (range, number) = term;
        if range == SYSTEM_RANGE {
            return Ok(term);
        }
        if groups.confirmed.get(&range).is_none_or(|last| last.term != number) {
            return Err(GroupError::CoordinatorLoading);
        }
        if let Some((metadata, members, account)) = self.stored(key).filter(|(_, members, _)| !members.is_empty()) {
            self.add(groups, key, term, account, self.restore(metadata, members));
        }
        Ok(term)
    }

    fn stored(&self, (group_scope, group): &GroupKey) -> Option<(GroupMetadata, MemberRows, Account)> {
        let select = |reader: &ConsumerOffsets| Some((reader.group.clone()?, reader.members.clone(), reader.account));
        self.broker
            .committed_offsets
            .local_reader(group_scope.key(), &reader_name(group), select)?
    }

    /// The metadata of a group in this node's replica; `None` if the group does not exist. A share group exists as long
    /// as it has a queue.
    pub(super) fn stored_metadata(&self, group_scope: Scope, group: &str) -> Option<GroupMetadata> {
        let stored = self
            .broker
            .committed_offsets
            .local_reader(group_scope.key(), &reader_name(group), |reader| {
                reader.group.clone().unwrap_or_default()
            });
        if self.has_queues(group_scope, group) {
            return Some(as_share(stored.unwrap_or_default()));
        }
        stored
    }

    /// Puts a group into memory, unless it is already there. `new` is the metadata to use if none is stored.
    pub(crate) fn create(&self, address: &GroupAddress, new: GroupMetadata) -> Result<(), GroupError> {
        let mut groups = self.groups.lock();
        let key = (address.group_scope, address.group.clone());
        let term = self.load(&mut groups, &key)?;
        if groups.by_key.contains_key(&key) {
            return Ok(());
        }
        let stored = self.stored_metadata(address.group_scope, &address.group);
        let limit = match stored {
            Some(_) => self.config.max_bytes as u64,
            None => limit_for_new_groups(self.config.max_bytes as u64),
        };
        let group = self.restore(stored.unwrap_or(new), MemberRows::new());
        if empty_bytes(&key) + group.bytes() as u64 > groups.charges.remaining_capacity(address.account, limit) {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        self.add(&mut groups, &key, term, address.account, group);
        Ok(())
    }

    /// Puts a group into memory, and starts its timer.
    fn add(&self, groups: &mut LiveGroups, key: &GroupKey, term: CoordinatorTerm, account: Account, mut group: Group) {
        let live = LiveGroup {
            inherited: InheritedSessions::mark(&mut group),
            storage_waits: StorageWaits::new(self.clock),
            group,
            account,
            waiting: HashMap::new(),
            last_waiter: 0,
            writer: self.writer(key, term),
            term,
            scheduled: NEVER,
            forget_at: NEVER,
        };
        groups.insert(key.clone(), live);
        self.run(groups, key, None, |_, _| ());
    }

    fn writer(&self, (group_scope, group): &GroupKey, (range, term): CoordinatorTerm) -> Option<GroupWriter> {
        (range != SYSTEM_RANGE).then(|| GroupWriter::new(self.broker.clone(), group_scope.key(), group, term))
    }

    pub(crate) fn restore(&self, metadata: GroupMetadata, members: MemberRows) -> Group {
        Group::restore(self.limits, metadata, members, self.clock.now())
    }
}
