//! The partitions that a fetch reads, and how incremental requests change them.

use super::MAX_TOTAL_BYTES;
use broker::FetchFrom;
use cluster::catalog::{MAX_NAME, MAX_TOPIC_NAME};
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use kafka_protocol::protocol::StrBytes;
use partition_log::Offset;
use std::collections::{HashMap, HashSet};
use uuid::Uuid;

/// The memory that a fetch session needs for an idle partition (one that was read to its end), including its entries in
/// lookup maps. An active partition is charged as much, because it may become idle.
pub(super) const PARTITION_BYTES: usize = 384;
/// The bytes of memory that a topic takes in a fetch session, not counting its name.
const TOPIC_BYTES: usize = 256;
/// The length of the longest possible full name of a topic. A fetch with a longer name gets no fetch session.
const MAX_NAME_BYTES: usize = 2 * MAX_NAME + MAX_TOPIC_NAME + 2;

/// A topic as the client identifies it: by name before Fetch version 13, and by id from that version on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TopicKey {
    pub name: StrBytes,
    pub id: Uuid,
}

impl TopicKey {
    /// The bytes of memory that a fetch session needs for the topic. For a name that is too long, returns more than all
    /// sessions together may use, so that the request gets no session.
    pub(super) fn bytes(&self) -> usize {
        if self.name.len() > MAX_NAME_BYTES {
            MAX_TOTAL_BYTES + 1
        } else {
            TOPIC_BYTES + self.name.len()
        }
    }

    /// Copies the name out of the request. A slice would keep the whole frame in memory as long as the session exists.
    pub(super) fn copied(&self) -> Self {
        Self {
            name: StrBytes::from_string(self.name.as_str().to_owned()),
            id: self.id,
        }
    }
}

/// A partition that a fetch requests, with the high watermark and log start that were last sent to the client for it.
#[derive(Clone, Debug)]
pub(crate) struct RequestedPartition {
    /// Index into [`RequestedPartitions::topics`].
    pub topic: usize,
    pub partition: i32,
    pub from: FetchFrom,
    /// The high watermark in the last response; -1 if none was sent yet.
    pub sent_high_watermark: i64,
    pub sent_log_start: i64,
}

/// The partitions of a fetch, in the order in which they are served.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestedPartitions {
    pub topics: Vec<TopicKey>,
    pub partitions: Vec<RequestedPartition>,
}

impl RequestedPartitions {
    /// Collects the partitions of a request. If a partition is repeated, its last entry counts.
    pub(crate) fn new(topics: Vec<FetchTopic>) -> Self {
        let listed = Self::listed(topics);
        if listed.has_no_duplicates() {
            return listed;
        }
        let mut wants = Self::default();
        wants.merge(listed);
        wants
    }

    /// Sorts the partitions by topic and partition number. Then rotates the list so that it begins with the element at
    /// position `first`, which is served first.
    pub(crate) fn sort(&mut self, first: usize) {
        self.partitions
            .sort_by_key(|wanted| (&self.topics[wanted.topic], wanted.partition));
        if first < self.partitions.len() {
            self.partitions.rotate_left(first);
        }
    }

    /// The memory that a session needs for these partitions and their topics, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.topics.iter().map(TopicKey::bytes).sum::<usize>() + self.partitions.len() * PARTITION_BYTES
    }

    /// A quick check for repeated partitions. True means that none is repeated. False means that one is repeated, or
    /// just that the partitions are not in order. Clients usually send them in order.
    fn has_no_duplicates(&self) -> bool {
        let mut seen = HashSet::with_capacity(self.topics.len());
        self.topics.iter().all(|topic| seen.insert(topic))
            && self
                .partitions
                .is_sorted_by(|a, b| (a.topic, a.partition) < (b.topic, b.partition))
    }

    pub(super) fn listed(topics: Vec<FetchTopic>) -> Self {
        let mut wants = Self::default();
        for (index, topic) in topics.into_iter().enumerate() {
            wants.topics.push(TopicKey {
                name: topic.topic.0,
                id: topic.topic_id,
            });
            let partitions = topic.partitions.into_iter().map(|p| RequestedPartition {
                topic: index,
                partition: p.partition,
                from: FetchFrom {
                    offset: Offset(p.fetch_offset),
                    max_bytes: usize::try_from(p.partition_max_bytes).unwrap_or(0),
                    leader_epoch: p.current_leader_epoch,
                    last_fetched_epoch: p.last_fetched_epoch,
                },
                sent_high_watermark: -1,
                sent_log_start: -1,
            });
            wants.partitions.extend(partitions);
        }
        wants
    }

    /// Adds the partitions of `changed`. A partition that is already present gets the new fetch parameters.
    pub(crate) fn merge(&mut self, changed: Self) {
        if changed.partitions.is_empty() {
            return;
        }
        let mut topics: HashMap<TopicKey, usize> = self.topics.iter().cloned().zip(0..).collect();
        let indexes = self.partitions.iter().map(|p| (p.topic, p.partition));
        let mut indexes: HashMap<(usize, i32), usize> = indexes.zip(0..).collect();
        for mut wanted in changed.partitions {
            let key = &changed.topics[wanted.topic];
            wanted.topic = *topics.entry(key.clone()).or_insert_with(|| {
                self.topics.push(key.copied());
                self.topics.len() - 1
            });
            let index = *indexes
                .entry((wanted.topic, wanted.partition))
                .or_insert(self.partitions.len());
            match self.partitions.get_mut(index) {
                Some(known) => known.from = wanted.from,
                None => self.partitions.push(wanted),
            }
        }
    }

    /// Removes partitions, and the topics that have none left.
    pub(super) fn forget(&mut self, forgotten: Vec<ForgottenTopic>) {
        let mut gone: HashMap<TopicKey, HashSet<i32>> = HashMap::new();
        for topic in forgotten {
            let key = TopicKey {
                name: topic.topic.0,
                id: topic.topic_id,
            };
            gone.entry(key).or_default().extend(topic.partitions);
        }
        let mut before = std::mem::take(self);
        let is_gone = |p: &RequestedPartition| {
            let gone = gone.get(&before.topics[p.topic]);
            gone.is_some_and(|partitions| partitions.contains(&p.partition))
        };
        before.partitions.retain(|p| !is_gone(p));
        self.merge(before);
    }
}
