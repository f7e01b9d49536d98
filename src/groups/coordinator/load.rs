//! Brings groups into memory: stored ones, new ones, and those that have got a namespace.

use super::{Coordinator, GroupKey, LiveGroup, LiveGroups};
use crate::answer::GroupError;
use crate::group::Group;
use crate::member::NEVER;
use crate::placement::{GroupAddress, reader_name};
use crate::writer::GroupWriter;
use broker::{GroupMetadata, MemberRows};
use std::collections::HashMap;
use storage::ids::NamespaceId;

impl Coordinator {
    /// The key of the group. If the group has members, it is in memory afterwards.
    pub(super) fn find(
        &self,
        groups: &mut LiveGroups,
        address: &GroupAddress,
        namespace: Option<NamespaceId>,
    ) -> Result<GroupKey, GroupError> {
        let key: GroupKey = (namespace, address.group.clone());
        let term = self.load(groups, &key)?;
        // If the user's scope decides the namespace, a group of this name without a namespace is a different group.
        let moves = namespace.is_some() && address.scope.is_none() && !groups.by_key.contains_key(&key);
        if let Some(mut live) = moves.then(|| groups.remove(&(None, address.group.clone()))).flatten() {
            // The group has used its first topic. Move it, with its members, to the topic's namespace.
            live.group.mark_unsaved();
            // The timer has the old key.
            (live.term, live.writer, live.scheduled) = (term, self.writer(&key, term), NEVER);
            groups.insert(key.clone(), live);
        }
        Ok(key)
    }

    /// Loads a group that has members, unless it is in memory. Returns the term in which this node coordinates it.
    pub(crate) fn load(&self, groups: &mut LiveGroups, key: &GroupKey) -> Result<u64, GroupError> {
        if groups.closed {
            return Err(GroupError::NotCoordinator);
        }
        let term = self.placement.term(key.0);
        match groups.by_key.get(key) {
            Some(live) if term == Ok(live.term) => return term,
            // Another coordinator may have run the group since this state was created.
            Some(_) => drop(groups.remove(key)),
            None => {}
        }
        let (term, Some(namespace)) = (term?, key.0) else {
            return term;
        };
        if groups.confirmed.get(&namespace).is_none_or(|last| last.term != term) {
            return Err(GroupError::CoordinatorLoading);
        }
        let stored = self.broker.positions.local_group(namespace, &reader_name(&key.1));
        if let Some((metadata, members)) = stored.filter(|(_, members)| !members.is_empty()) {
            self.add(groups, key, term, self.restore(metadata, members));
        }
        Ok(term)
    }

    /// Creates a group in memory, unless it is there.
    pub(crate) fn create(&self, address: &GroupAddress, namespace: Option<NamespaceId>) -> Result<(), GroupError> {
        let mut groups = self.groups.lock();
        let key = (namespace, address.group.clone());
        let term = self.load(&mut groups, &key)?;
        if groups.by_key.contains_key(&key) {
            return Ok(());
        }
        if groups.by_key.len() >= self.config.max_groups {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let stored = namespace.and_then(|namespace| self.broker.positions.local_group(namespace, &reader_name(&key.1)));
        let (metadata, members) = stored.unwrap_or_default();
        self.add(&mut groups, &key, term, self.restore(metadata, members));
        Ok(())
    }

    /// Puts a group into memory, and starts its timer.
    fn add(&self, groups: &mut LiveGroups, key: &GroupKey, term: u64, group: Group) {
        let live = LiveGroup {
            group,
            waiting: HashMap::new(),
            last_ticket: 0,
            writer: self.writer(key, term),
            term,
            scheduled: NEVER,
            forget_at: NEVER,
        };
        groups.insert(key.clone(), live);
        self.run(groups, key, |_, _| ());
    }

    fn writer(&self, (namespace, group): &GroupKey, term: u64) -> Option<GroupWriter> {
        namespace.map(|namespace| GroupWriter::new(self.broker.clone(), namespace, group, term))
    }

    pub(crate) fn restore(&self, metadata: GroupMetadata, members: MemberRows) -> Group {
        Group::restore(self.limits, metadata, members, self.clock.now())
    }
}
