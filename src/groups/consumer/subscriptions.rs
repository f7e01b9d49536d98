//! The distinct subscriptions of a group's members, and the topics that each one matches. Most groups have a single
//! subscription.
//!
//! The matching topics are kept only in memory. They are resolved again when the catalog changes, and by each new
//! coordinator.

use crate::topics::{NAME_BYTES, Subscription, TopicView, Topics};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Up to this many topic names are looked up directly, under the lock that all groups share. More names, and all
/// patterns, are resolved by a background job.
const MAX_NAMES_IN_STEP: usize = 1_000;

/// Maximum number of distinct subscriptions with a pattern in one group. This bounds the work of matching patterns
/// against topics. The memory limits can't bound it, because they are checked only after the matching.
const MAX_PATTERNS: usize = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SubscriptionId(u64);

#[derive(Default)]
pub(crate) struct Subscriptions {
    entries: BTreeMap<SubscriptionId, SharedSubscription>,
    ids: HashMap<Arc<Subscription>, SubscriptionId>,
    last_id: u64,
    bytes: usize,
    /// The catalog version ([`TopicView::version`]) for which the topics of all subscriptions were last looked up. A
    /// background job may still be doing that lookup.
    version: Option<u64>,
    /// A background job for resolving subscriptions to topics, which the coordinator has yet to take and run.
    job: Option<ResolveJob>,
    is_job_running: bool,
    /// Whether the subscribed topics have changed since the target assignment was computed.
    pub(super) have_changed: bool,
    /// Whether the latest lookup of the subscribed topics exceeded the group's memory limit. Cleared when a
    /// subscription is removed.
    pub(super) lacks_capacity: bool,
}

struct SharedSubscription {
    subscription: Arc<Subscription>,
    members: usize,
    /// The subscription's topics, with the [`TopicView::version`] at which they were resolved.
    resolved: Option<(u64, Topics)>,
}

impl SharedSubscription {
    fn bytes(&self) -> usize {
        self.subscription.bytes() + self.resolved_bytes()
    }

    fn resolved_bytes(&self) -> usize {
        self.resolved.as_ref().map_or(0, |(_, topics)| topics_bytes(topics))
    }
}

fn topics_bytes(topics: &Topics) -> usize {
    topics.values().map(|topic| topic.name.len() + NAME_BYTES).sum()
}

/// A job that resolves subscriptions to topics. It can run on another thread.
pub(crate) struct ResolveJob {
    view: TopicView,
    subscriptions: Vec<Arc<Subscription>>,
    /// The job gives up if the resolved topics take more than this many bytes.
    max_bytes: usize,
}

/// The result of a [`ResolveJob`].
pub(crate) struct ResolvedTopics {
    version: u64,
    /// The topics of each subscription. `None` if the job gave up because the topics exceeded its memory limit.
    topics: Option<Vec<(Arc<Subscription>, Topics)>>,
}

impl ResolveJob {
    /// Resolves the subscriptions. Can take long.
    pub(crate) fn run(self) -> ResolvedTopics {
        let mut bytes = 0;
        let resolve = |subscription: Arc<Subscription>| {
            let topics = self.view.resolve(&subscription);
            bytes += topics_bytes(&topics);
            (bytes <= self.max_bytes).then_some((subscription, topics))
        };
        ResolvedTopics {
            version: self.view.version,
            topics: self.subscriptions.iter().cloned().map(resolve).collect(),
        }
    }

    fn is_quick(&self) -> bool {
        let names: usize = self.subscriptions.iter().map(|one| one.names.len() + 1).sum();
        names <= MAX_NAMES_IN_STEP && self.subscriptions.iter().all(|one| one.pattern.is_empty())
    }
}

impl Subscriptions {
    /// Adds a member's subscription.
    pub(super) fn add(&mut self, subscription: Subscription) -> SubscriptionId {
        self.bytes += subscription.row_bytes();
        let subscription = Arc::new(subscription);
        let id = *self.ids.entry(subscription.clone()).or_insert_with(|| {
            self.last_id += 1;
            self.bytes += subscription.bytes();
            self.version = None;
            SubscriptionId(self.last_id)
        });
        let shared = SharedSubscription {
            subscription,
            members: 0,
            resolved: None,
        };
        self.entries.entry(id).or_insert(shared).members += 1;
        id
    }

    /// Removes a member's subscription.
    pub(super) fn remove(&mut self, id: SubscriptionId) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.members -= 1;
        self.bytes -= entry.subscription.row_bytes();
        if entry.members == 0 {
            self.bytes -= entry.bytes();
            self.ids.remove(&entry.subscription);
            self.entries.remove(&id);
            if std::mem::take(&mut self.lacks_capacity) {
                self.version = None;
            }
        }
    }

    pub(super) fn get(&self, id: SubscriptionId) -> &Arc<Subscription> {
        &self.entries[&id].subscription
    }

    /// The topics of a subscription; `None` if they are not resolved yet.
    pub(super) fn topics(&self, id: SubscriptionId) -> Option<&Topics> {
        self.entries[&id].resolved.as_ref().map(|(_, topics)| topics)
    }

    /// The topics of all subscriptions; `None` if any subscription is not resolved yet.
    pub(super) fn all_topics(&self) -> Option<BTreeMap<SubscriptionId, &Topics>> {
        self.entries.keys().map(|id| Some((*id, self.topics(*id)?))).collect()
    }

    /// The total number of partitions in the topics that the subscriptions have been resolved to. Each topic counts
    /// once.
    pub(super) fn partitions(&self) -> usize {
        let topics = self
            .entries
            .values()
            .flat_map(|entry| &entry.resolved)
            .flat_map(|(_, topics)| topics);
        let distinct: BTreeMap<_, _> = topics.map(|(id, topic)| (id, topic.partitions as usize)).collect();
        distinct.into_values().sum()
    }

    /// All topic names that members subscribe to, and the names of the topics that their patterns match.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.entries.values().flat_map(|entry| {
            let topics = entry.resolved.iter().flat_map(|(_, topics)| topics.values());
            entry.subscription.names.iter().chain(topics.map(|topic| &topic.name))
        })
    }

    /// Approximate memory of the subscriptions, in bytes. This includes the copy of a subscription in each member's
    /// stored row.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How much [`Self::add`] would raise [`Self::bytes`]; `None` if there are too many patterns.
    pub(super) fn bytes_to_add(&self, subscription: &Subscription) -> Option<usize> {
        if self.ids.contains_key(subscription) {
            return Some(subscription.row_bytes());
        }
        let patterns = || self.ids.keys().filter(|other| !other.pattern.is_empty()).count();
        (subscription.pattern.is_empty() || patterns() < MAX_PATTERNS)
            .then(|| subscription.row_bytes() + subscription.bytes())
    }

    /// Looks up the topics of each subscription that is new, or was last resolved with an older catalog than `view`.
    /// Slow lookups are left to a background job. The memory of the subscriptions may grow by at most `capacity` bytes.
    pub(super) fn refresh(&mut self, view: &TopicView, capacity: usize) {
        if self.is_job_running || self.version >= Some(view.version) {
            return;
        }
        self.version = Some(view.version);
        let is_stale = |entry: &&SharedSubscription| entry.resolved.as_ref().is_none_or(|(of, _)| *of < view.version);
        let stale = self.entries.values().filter(is_stale);
        let job = ResolveJob {
            view: view.clone(),
            max_bytes: capacity.saturating_add(self.bytes),
            subscriptions: stale.map(|entry| entry.subscription.clone()).collect(),
        };
        if job.is_quick() {
            self.finish(job.run(), capacity);
        } else {
            self.job = Some(job);
            self.is_job_running = true;
        }
    }

    /// Takes the pending job for resolving subscriptions to topics, if any. The caller must run the job, and pass its
    /// result to the group.
    pub(crate) fn take_job(&mut self) -> Option<ResolveJob> {
        self.job.take()
    }

    /// Stores the topics that a job has found for the subscriptions. Stores none of them if they need more than
    /// `capacity` additional bytes of memory.
    pub(super) fn finish(&mut self, ResolvedTopics { version, topics }: ResolvedTopics, capacity: usize) {
        self.is_job_running = false;
        let growth = |(subscription, topics): &(Arc<Subscription>, Topics)| {
            let entry = &self.entries[self.ids.get(subscription)?];
            Some(topics_bytes(topics).saturating_sub(entry.resolved_bytes()))
        };
        let topics = topics.filter(|topics| topics.iter().filter_map(growth).sum::<usize>() <= capacity);
        self.lacks_capacity = topics.is_none();
        for (subscription, topics) in topics.into_iter().flatten() {
            // Skip a subscription that no longer exists, because its last member left while its topics were looked up.
            let Some(entry) = self.ids.get(&subscription).and_then(|id| self.entries.get_mut(id)) else {
                continue;
            };
            if entry.resolved.as_ref().is_some_and(|(of, _)| *of > version) {
                continue;
            }
            self.have_changed |= entry.resolved.as_ref().is_none_or(|(_, before)| *before != topics);
            self.bytes -= entry.bytes();
            entry.resolved = Some((version, topics));
            self.bytes += entry.bytes();
        }
    }
}
