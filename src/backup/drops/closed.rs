//! The *closed* topics of a restore point: dropped topics whose last records are being saved. They are stored apart
//! from the restore point's declarations, because new topics may have the same names.

use crate::declarations;
use crate::error::{BackupError, Result};
use crate::generated::{ClosedTopic, DroppedTopic, Manifest, PartitionLag, TopicCommittedOffsets};
use crate::restore_point::RestorePoint;
use broker::ConsumerOffsets;
use cluster::catalog::{CatalogState, SavedRows, ScopeKey, Topic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::TopicId;

impl ClosedTopic {
    /// Whether this entry describes `topic`. Compares the uuid as well as the id, because a store that was restarted
    /// from an old copy of its data directory can assign the same id to another topic.
    pub(super) fn is(&self, topic: &Topic) -> bool {
        self.topic == topic.id.0 && self.uuid == topic.uuid.to_string()
    }

    /// This entry with the committed offsets that a later backup round has `found`. `None` if it has them all already.
    ///
    /// A saved offset stays even if `found` lacks it. Its range may not have responded, or may have deleted the topic
    /// before a forced recovery lost the drop.
    pub(super) fn updated(&self, found: TopicCommittedOffsets) -> Option<Self> {
        let readers = merge(&self.readers, found.readers, |of| (of.database, of.name.clone()));
        let queue_starts = merge(&self.queue_starts, found.queue_starts, |start| start.target);
        (readers != self.readers || queue_starts != self.queue_starts).then(|| Self {
            readers,
            queue_starts,
            ..self.clone()
        })
    }

    fn listed_in(&self, manifest: u64) -> DroppedTopic {
        DroppedTopic {
            name: self.name.clone(),
            manifest,
            time_ms: self.time_ms,
            closed: Some(self.topic),
        }
    }
}

/// Replaces each item of `saved` by the item of `found` with the same key, and appends the other items of `found`.
fn merge<T: Clone, K: Ord>(saved: &[T], found: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut found: BTreeMap<K, T> = found.into_iter().map(|item| (key(&item), item)).collect();
    let newest = |item: &T| found.remove(&key(item)).unwrap_or_else(|| item.clone());
    let mut merged: Vec<T> = saved.iter().map(newest).collect();
    merged.extend(found.into_values());
    merged
}

impl RestorePoint {
    pub fn closed_topic(&self, topic: &Topic) -> Option<&ClosedTopic> {
        self.closed.get(&topic.id).filter(|closed| closed.is(topic))
    }

    /// The entry that lists `topic` as dropped, if only earlier restore points have the topic.
    pub(super) fn earlier_drop(&self, topic: &Topic) -> Option<&DroppedTopic> {
        if self.has_topic(topic) {
            return None;
        }
        let mut listed = self.dropped.iter();
        listed.rfind(|dropped| dropped.closed == Some(topic.id.0) && dropped.name == topic.full_name())
    }

    /// A topic that is back in `catalog` after the backup has saved its drop. The store has then returned to an earlier
    /// state, in which the topic may have fewer records than in the backup.
    pub fn undone_drop<'a>(&self, catalog: &'a CatalogState) -> Option<&'a Arc<Topic>> {
        let kept = catalog.kept_topics().map(|kept| &kept.topic);
        let mut stored = catalog.topics().chain(kept);
        let reopened = catalog.topics().find(|topic| self.closed_topic(topic).is_some());
        reopened.or_else(|| stored.find(|topic| self.earlier_drop(topic).is_some()))
    }

    /// The dropped topics that are saved in this restore point or in an earlier one, oldest first.
    pub fn dropped_topics(&self) -> Vec<DroppedTopic> {
        let mut dropped = self.dropped.clone();
        dropped.extend(self.closed.values().map(|closed| closed.listed_in(self.header.number)));
        dropped.sort_by_key(|topic| topic.time_ms);
        dropped
    }

    /// Applies the next manifest's changes to dropped topics. `manifest.closed` lists dropped topics to add to this
    /// restore point or to update, and `manifest.released` lists those to remove. Call this before applying the
    /// manifest's other fields.
    pub fn apply_closed(&mut self, manifest: &Manifest) {
        let released: BTreeSet<_> = manifest.released.iter().copied().map(TopicId).collect();
        for closed in released.iter().filter_map(|id| self.closed.remove(id)) {
            self.dropped.push(closed.listed_in(self.header.number));
        }
        if !released.is_empty() {
            self.partitions.retain(|id, _| !released.contains(&id.topic));
            self.queue_starts
                .retain(|target, _| !released.contains(&target.partition().topic));
            self.readers.retain(|_, reader| {
                reader.committed_offsets.retain(|id, _| !released.contains(&id.topic));
                !reader.is_empty()
            });
        }
        self.closed.extend(
            manifest
                .closed
                .iter()
                .map(|closed| (TopicId(closed.topic), closed.clone())),
        );
    }

    /// Prepares the restore of a dropped topic: makes it the only declared topic of this restore point, with its final
    /// committed offsets. Does nothing unless `id` is one of the dropped topics in `self.closed`.
    pub fn reopen(&mut self, id: TopicId) -> Result<()> {
        let Some(closed) = self.closed.remove(&id) else {
            return Ok(());
        };
        let own = declarations::decode(&closed.declarations)?.saved_rows();
        let rows = self.declarations.saved_rows();
        // Merge the restore point's catalog rows with the rows that were saved with the dropped topic (`own`). The
        // topic's rows come last, so that they win if two rows have the same name.
        let rows = SavedRows {
            namespaces: [rows.namespaces, own.namespaces].concat(),
            databases: [rows.databases, own.databases].concat(),
            group_settings: [rows.group_settings, own.group_settings].concat(),
            topics: own.topics,
            queues: own.queues,
            ..rows
        };
        self.declarations = rows.into();
        for saved in closed.readers {
            let reader = ConsumerOffsets::decode(&saved.row).map_err(|error| {
                BackupError::Invalid(format!(
                    "the committed offsets of {} can't be read: {error}",
                    saved.name
                ))
            })?;
            self.readers.insert((ScopeKey(saved.database), saved.name), reader);
        }
        self.queue_starts
            .extend(closed.queue_starts.iter().map(|start| (start.target, start.offset)));
        self.closed.retain(|_, other| other.time_ms < closed.time_ms);
        self.dropped.retain(|other| other.time_ms < closed.time_ms);
        Ok(())
    }

    /// Marks every partition of a dropped topic as possibly incomplete, with an unknown end offset. The topic may have
    /// received more records between this restore point and its drop.
    pub(super) fn note_unknown_ends(&mut self, topic: &Topic) {
        let complete_ms = self.complete_ms(topic);
        let lags = &mut self.lags.partitions;
        lags.retain(|lag| lag.topic != topic.id.0);
        lags.extend((0..topic.partitions.len() as u32).map(|index| PartitionLag {
            topic: topic.id.0,
            index,
            complete_ms,
            end: None,
        }));
        lags.sort_by_key(|lag| (lag.topic, lag.index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generated::SavedReader;

    fn readers(rows: &[(&str, &'static str)]) -> Vec<SavedReader> {
        let reader = |(name, row): &(&str, &'static str)| SavedReader {
            database: 1,
            name: (*name).to_owned(),
            row: (*row).into(),
        };
        rows.iter().map(reader).collect()
    }

    #[test]
    fn a_saved_offset_of_a_dropped_topic_stays_if_a_later_round_does_not_find_it() {
        let saved = ClosedTopic {
            readers: readers(&[("b", "old"), ("a", "old")]),
            ..ClosedTopic::default()
        };
        let update = |rows| {
            let found = TopicCommittedOffsets {
                readers: readers(rows),
                queue_starts: Vec::new(),
            };
            saved.updated(found).map(|updated| updated.readers)
        };
        assert_eq!(update(&[]), None);
        assert_eq!(update(&[("a", "old")]), None);
        let expected = readers(&[("b", "old"), ("a", "new"), ("c", "new")]);
        assert_eq!(update(&[("a", "new"), ("c", "new")]), Some(expected));
    }
}
