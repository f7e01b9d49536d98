//! The invariants that hold after every command. See [`storage::CHECKS_INVARIANTS`].

use super::CatalogState;

/// The invariants are checked for only this many of the newest topics, so that commands do not get slower as the
/// catalog grows.
const CHECKED_TOPICS: usize = 8;

impl CatalogState {
    /// Panics if this state violates an invariant. `before` is the state before the last command.
    pub(super) fn assert_invariants(&self, before: &Self) {
        assert_eq!(
            [self.namespaces.len(), self.databases.len(), self.topics.len()],
            [
                self.namespace_names.len(),
                self.databases_by_id.len(),
                self.topics_by_id.len()
            ],
            "each row is in its index"
        );
        assert!(
            before.store.is_none() || self.store == before.store,
            "a store keeps its id"
        );
        let next = self.next;
        let earlier = before.next;
        assert!(
            next.namespace >= earlier.namespace
                && next.database >= earlier.database
                && next.topic >= earlier.topic
                && next.broker >= earlier.broker
                && next.range >= earlier.range
                && next.producer_id >= earlier.producer_id
                && next.user >= earlier.user,
            "ids are never used again: {next:?} follows {earlier:?}"
        );
        for topic in self.topics_by_id.values().rev().take(CHECKED_TOPICS) {
            let name = &topic.name;
            assert!(topic.id.0 < next.topic, "the id of {name} was allocated");
            let namespace = self.database_by_id(topic.database).map(|database| database.namespace);
            assert_eq!(namespace, Some(topic.namespace), "the database of {name} exists");
            let has_ranges = topic.partitions.iter().all(|range| self.ranges.contains_key(range));
            assert!(has_ranges, "the ranges of {name} exist");
        }
    }
}
