//! The idle partitions of a fetch session: those that the client has read to the end. A fetch skips them until they
//! wake.
//!
//! | a partition wakes if | which is found by |
//! |---|---|
//! | its log start or end changes | a [`ChangeTracker`] here, or a [`RemoteSession`] at its leader |
//! | its leader changes, or another replica must serve it | a check of one partition for each [`ReadRoute`] |
//! | its topic changes, or the permission to read it | a check of each topic, if the catalog or the caller has changed |
//! | the client names it | [`IdlePartitions::find`] |

use super::partitions::{PARTITION_BYTES, RequestedPartition, RequestedPartitions, TopicKey};
use auth::Subject;
use broker::{ChangeTracker, LocalReader, RemoteSession};
use cluster::catalog::Topic;
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{NodeId, PartitionId, RangeId, TopicId};
use tokio::sync::watch;

/// The replica that serves a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReadSource {
    /// This member leads the partition.
    Leader,
    /// This member has a follower replica of the partition.
    Follower,
    /// The leader, which is another member.
    Remote(NodeId),
}

/// The route of a fetch for one partition: the partition's range, and the replica that serves the fetch. All partitions
/// of a range usually have the same route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReadRoute {
    pub range: RangeId,
    pub epoch: u64,
    pub source: ReadSource,
}

struct IdleTopic {
    key: TopicKey,
    topic: Arc<Topic>,
    /// The number of the topic's idle partitions.
    count: usize,
}

#[derive(Default)]
pub(crate) struct IdlePartitions {
    partitions: BTreeMap<PartitionId, (RequestedPartition, ReadRoute)>,
    /// The idle partitions, grouped by their range and the replica that serves them. No set is empty.
    by_route: BTreeMap<ReadRoute, BTreeSet<PartitionId>>,
    topics: BTreeMap<TopicId, IdleTopic>,
    topic_ids: BTreeMap<TopicKey, TopicId>,
    /// The catalog version and the user at the last call of `with_changed_topic`. While both stay the same, the topics
    /// of the idle partitions and the permission to read them need no new check.
    checked: Option<(u64, Subject)>,
    tracker: Option<ChangeTracker>,
    remote: BTreeMap<NodeId, RemoteSession>,
    /// The memory that `topics` takes, in bytes.
    topic_bytes: usize,
    /// The sum of the partitions' fetch limits.
    max_bytes: usize,
}

impl IdlePartitions {
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// The memory that the session needs for its idle partitions, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.topic_bytes + self.partitions.len() * PARTITION_BYTES
    }

    /// The maximum number of bytes that a fetch could return from the idle partitions.
    pub fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Each route of the idle partitions, with the number of idle partitions that use it. A route is a range and the
    /// replica that serves it.
    pub fn routes(&self) -> impl Iterator<Item = (ReadRoute, usize)> {
        self.by_route.iter().map(|(route, ids)| (*route, ids.len()))
    }

    /// Converts a topic and partition index, as the client gives them, to a `PartitionId`. `None` if the topic has no
    /// idle partitions. The partition itself need not be idle.
    pub(super) fn find(&self, key: &TopicKey, partition: i32) -> Option<PartitionId> {
        Some(PartitionId {
            topic: *self.topic_ids.get(key)?,
            index: u32::try_from(partition).ok()?,
        })
    }

    /// Marks a partition as idle, so that fetches skip it. The client must have read it to its end.
    ///
    /// Returns false and marks nothing if the session's other idle partitions of this topic use a different topic name,
    /// or a different version of the topic's declaration.
    pub fn insert(
        &mut self,
        local: &Arc<LocalReader>,
        (key, topic): (&TopicKey, &Arc<Topic>),
        wanted: &RequestedPartition,
        route: ReadRoute,
    ) -> bool {
        if self.topic_ids.get(key).is_some_and(|id| *id != topic.id) {
            return false;
        }
        let known = self.topics.entry(topic.id).or_insert_with(|| {
            self.topic_ids.insert(key.clone(), topic.id);
            self.topic_bytes += key.bytes();
            IdleTopic {
                key: key.clone(),
                topic: topic.clone(),
                count: 0,
            }
        });
        if known.key != *key || !Arc::ptr_eq(&known.topic, topic) {
            return false;
        }
        known.count += 1;
        let id = PartitionId::new(topic.id.0, wanted.partition as u32);
        self.partitions.insert(id, (wanted.clone(), route));
        self.by_route.entry(route).or_default().insert(id);
        self.max_bytes += wanted.from.max_bytes;
        let log_start = Offset(wanted.sent_log_start);
        if let ReadSource::Remote(node) = route.source {
            let session = self.remote.entry(node);
            let session = session.or_insert_with(|| RemoteSession::new(rand::random()));
            session.add(id, wanted.from, log_start);
        } else {
            let tracker = self.tracker.get_or_insert_with(|| ChangeTracker::new(local.clone()));
            tracker.track(id, log_start..wanted.from.offset);
        }
        true
    }

    /// Makes the idle partitions in `ids` active again, and appends them in order to `wants`, the partitions that the
    /// fetch reads. Returns the route (range and serving replica) that each had.
    pub fn wake(&mut self, ids: Vec<PartitionId>, wants: &mut RequestedPartitions) -> Vec<ReadRoute> {
        let mut woken = RequestedPartitions::default();
        let mut routes = Vec::new();
        for (key, mut wanted, route) in ids.into_iter().filter_map(|id| self.remove(id)) {
            wanted.topic = woken.topics.len();
            woken.topics.push(key);
            woken.partitions.push(wanted);
            routes.push(route);
        }
        wants.merge(woken);
        routes
    }

    fn remove(&mut self, id: PartitionId) -> Option<(TopicKey, RequestedPartition, ReadRoute)> {
        let (wanted, route) = self.partitions.remove(&id)?;
        self.max_bytes -= wanted.from.max_bytes;
        let same_route = self.by_route.get_mut(&route)?;
        same_route.remove(&id);
        if same_route.is_empty() {
            self.by_route.remove(&route);
        }
        if let ReadSource::Remote(node) = route.source {
            self.remote.entry(node).and_modify(|session| session.remove(id));
        } else if let Some(tracker) = &self.tracker {
            tracker.untrack(id);
        }
        let topic = self.topics.get_mut(&id.topic)?;
        let key = topic.key.clone();
        topic.count -= 1;
        if topic.count == 0 {
            self.topics.remove(&id.topic);
            self.topic_ids.remove(&key);
            self.topic_bytes -= key.bytes();
        }
        Some((key, wanted, route))
    }

    /// A channel that signals when [`Self::with_changed_log`] has new results. `None` if no local log is tracked.
    pub fn subscribe(&self) -> Option<watch::Receiver<()>> {
        self.tracker.as_ref().map(ChangeTracker::subscribe)
    }

    /// The partitions whose logs on this member may have changed.
    pub fn with_changed_log(&self) -> Vec<PartitionId> {
        self.tracker.as_ref().map(ChangeTracker::changed).unwrap_or_default()
    }

    /// The idle partitions whose route has changed. A route is a partition's range and the replica that serves it. To
    /// save time, calls `route_of` for only one partition of each route. If that partition's route has changed, all
    /// partitions that shared the route are returned.
    pub fn with_changed_route(
        &self,
        route_of: impl Fn(&Topic, u32, &RequestedPartition) -> Option<ReadRoute>,
    ) -> Vec<PartitionId> {
        let current = |id: &PartitionId| route_of(&self.topics[&id.topic].topic, id.index, &self.partitions[id].0);
        let mut changed = Vec::new();
        for (route, ids) in &self.by_route {
            if ids.first().and_then(current) != Some(*route) {
                changed.extend(ids);
            }
        }
        changed
    }

    /// Returns the idle partitions whose topic has changed, or can no longer be found by `resolve`. Returns none if the
    /// catalog `version` and `caller` are the same as in the last call.
    pub fn with_changed_topic<'s>(
        &mut self,
        version: u64,
        caller: &Subject,
        resolve: impl Fn(&TopicKey) -> Option<&'s Arc<Topic>>,
    ) -> Vec<PartitionId> {
        let mut changed = Vec::new();
        if matches!(&self.checked, Some((at, subject)) if *at == version && subject == caller) {
            return changed;
        }
        self.checked = Some((version, caller.clone()));
        for (id, known) in &self.topics {
            if resolve(&known.key).is_none_or(|topic| !Arc::ptr_eq(topic, &known.topic)) {
                let all = PartitionId::new(id.0, 0)..=PartitionId::new(id.0, u32::MAX);
                changed.extend(self.partitions.range(all).map(|(id, _)| *id));
            }
        }
        changed
    }

    /// The member `node` watches the idle partitions that it leads for new records, so it must know which are idle.
    /// Takes the additions and removals that `node` has not been told about yet. The caller sends them with its next
    /// fetch to `node`.
    pub fn take_remote_changes(&mut self, node: NodeId) -> Option<RemoteSession> {
        self.remote.get_mut(&node).map(RemoteSession::take_changes)
    }

    /// Stops relying on the leader `node` to report changes in idle partitions. Returns the idle partitions that `node`
    /// was watching. The caller must make them active again, or fetches would miss their new records.
    pub fn end_remote_session(&mut self, node: NodeId) -> Vec<PartitionId> {
        self.remote.remove(&node);
        let routes = self.by_route.iter();
        let there = routes.filter(|(route, _)| route.source == ReadSource::Remote(node));
        there.flat_map(|(_, ids)| ids).copied().collect()
    }
}
