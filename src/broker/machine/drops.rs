//! Applies the commands that close and delete dropped topics.

use super::{PartitionMachine, RangeView};
use crate::dropped_topics::TopicSpan;
use std::collections::BTreeSet;
use storage::ids::TopicId;

impl RangeView {
    /// The topics of which this replica has any state.
    pub(crate) fn stored_topics(&self) -> BTreeSet<TopicId> {
        let mut topics = self.topics.lock().clone();
        topics.extend(self.committed_offsets.lock().topics());
        topics.extend(self.windows.lock().iter().map(|(target, _)| target.partition().topic));
        topics.extend(self.closed.lock().iter());
        topics
    }
}

impl PartitionMachine {
    pub(super) fn close_topic(&mut self, topic: TopicId) {
        if !self.view.dropped.lock().contains(&topic) && self.view.closed.lock().insert(topic) {
            self.unsaved.closed_topics.insert(topic);
            self.to_wake
                .extend(self.partitions.keys().filter(|id| id.topic == topic));
        }
    }

    /// Drops all topics in the spans, and remembers each span as one entry.
    pub(super) fn drop_spans(&mut self, spans: Vec<TopicSpan>) {
        let stored = self.view.stored_topics();
        for span in spans {
            stored.range(span.clone()).for_each(|topic| self.drop_topic(*topic));
            let changed = self.view.dropped.lock().insert(span);
            self.unsaved.dropped_spans.extend(changed);
        }
    }

    pub(super) fn drop_topic(&mut self, topic: TopicId) {
        if self.view.dropped.lock().contains(&topic) {
            return;
        }
        self.view.dropped.lock().insert(topic..=topic);
        self.unsaved.dropped_spans.insert(topic);
        self.unsaved.closed_topics.remove(&topic);
        self.view.closed.lock().remove(&topic);
        // The files are deleted after the next checkpoint is durable. Until then, a replay needs them.
        let before = self.unsaved.dropped_partitions.len();
        for (id, partition) in self.partitions.extract_if(|id, _| id.topic == topic) {
            self.producers -= partition.producers.len();
            self.unsaved.dropped_partitions.push(id);
        }
        self.to_wake.extend(&self.unsaved.dropped_partitions[before..]);
        self.view.topics.lock().remove(&topic);
        self.view.logs.lock().retain(|id, _| id.topic != topic);
        self.forget_moved(topic);
        self.view.committed_offsets.lock().drop_topic(topic);
        self.view.windows.lock().extract(|id| id.topic == topic);
    }
}
