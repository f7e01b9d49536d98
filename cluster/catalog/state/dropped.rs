//! Remembers dropped topics, in case a topic is declared again under the same name.
//!
//! Kafka clients address topics by name, so they continue with the new topic. But they ignore a leader whose epoch is
//! below the last epoch that they saw. A leader epoch is the term of the partition's range, and a range's term only
//! grows. So the new topic's partitions are placed in the ranges of the dropped topic. If such a range was retired, the
//! range that replaces it raises its own term.

use super::super::model::Topic;
use super::MAX_PARTITIONS;
use imbl::Vector;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::ids::{RangeId, TopicId};

/// The maximum number of dropped topics that are remembered. The topic that was dropped longest ago is forgotten first.
const MAX_NAMES: usize = 4096;

/// Dropped topics, the most recent at the end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Dropped(Vector<Arc<DroppedTopic>>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct DroppedTopic {
    pub(super) id: TopicId,
    name: String,
    /// For each partition number, the range that held this partition. If an older topic of the same name had more
    /// partitions, their ranges are listed too.
    pub(super) ranges: Vec<RangeId>,
}

impl Dropped {
    /// The last dropped topic with this full name, if remembered.
    pub(super) fn last(&self, name: &str) -> Option<&DroppedTopic> {
        let known = self.0.iter().rev().find(|topic| topic.name == name);
        known.map(|topic| &**topic)
    }

    pub(super) fn remember(&mut self, topic: &Topic) {
        let name = topic.full_name();
        let mut ranges = topic.partitions.clone();
        if let Some(at) = self.0.iter().position(|topic| topic.name == name) {
            // A topic with the same name was dropped before, and this topic replaces its entry. If the earlier topic
            // had more partitions, keep remembering the ranges of those extra partitions.
            let earlier = self.0.remove(at);
            ranges.extend(earlier.ranges.iter().skip(ranges.len()));
        }
        let id = topic.id;
        self.0.push_back(Arc::new(DroppedTopic { id, name, ranges }));
        let mut partitions: usize = self.0.iter().map(|topic| topic.ranges.len()).sum();
        while self.0.len() > MAX_NAMES || partitions > MAX_PARTITIONS as usize {
            let Some(oldest) = self.0.pop_front() else { return };
            partitions -= oldest.ranges.len();
        }
    }
}
