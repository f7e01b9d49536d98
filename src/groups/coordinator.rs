//! The group coordinator: finds a group, runs a step on it, and carries out the step's effects.
//!
//! ```text
//!   Coordinator { GroupsLock }      locked for a step, never across an await
//!     (namespace, group) -> LiveGroup { Group, waiting requests, writer, next timer }
//! ```
//!
//! A group belongs to a namespace. The leader of the namespace's coordinator range coordinates it, for one term of that
//! leadership. A group that has not used any topic yet has no namespace: the catalog's leader coordinates it, in
//! memory. A coordinator writes only to the log of its own term, so a replaced coordinator can't change anything.

mod load;
mod lock;

use super::answer::{GroupEffect, GroupError, GroupState, GroupType};
use super::commits::PendingCommits;
use super::config::GroupConfig;
use super::consumer::ResolveJob;
use super::expiry;
use super::group::{Group, GroupLimits};
use super::member::{Millis, NEVER, RemovedMember, Ticket};
use super::placement::{GroupAddress, GroupPlacement, reader_name};
use super::takeover::{self, Confirmation};
use super::timers::{MonotonicClock, Timers};
use super::topics::TopicView;
use super::writer::{Durable, GroupWriter};
use crate::consumer::SlowAnswers;
use broker::{Broker, GroupMetadata};
use lock::GroupsLock;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::NamespaceId;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// How much longer an empty group stays in memory if it is not stored yet, in milliseconds.
const UNSAVED_GRACE: Millis = 100;

/// The consumer group coordinator.
pub struct Coordinator {
    pub(super) broker: Arc<Broker>,
    /// Tells which node coordinates a group.
    pub placement: GroupPlacement,
    pub(super) config: GroupConfig,
    limits: GroupLimits,
    pub(super) clock: MonotonicClock,
    /// The catalog, as of the last step that needed it.
    topics: Mutex<TopicView>,
    pub(super) groups: GroupsLock,
    pub(super) commits: PendingCommits,
    pub(super) slow_answers: Mutex<SlowAnswers>,
    timers: Arc<Timers<GroupKey>>,
    /// Tells the takeover that groups must be loaded again.
    pub(super) unloaded: Arc<Notify>,
    pub(super) me: Weak<Self>,
    /// Ends the background tasks.
    stop: CancellationToken,
}

/// The namespace, if it is decided, and the group id.
pub(super) type GroupKey = (Option<NamespaceId>, Arc<str>);

/// The groups in memory.
#[derive(Default)]
pub(super) struct LiveGroups {
    pub(super) by_key: HashMap<GroupKey, LiveGroup>,
    /// Approximate memory of all groups, in bytes.
    bytes: usize,
    /// Number of members in all groups.
    pub(super) members: usize,
    pub(super) confirmed: HashMap<NamespaceId, Confirmation>,
    closed: bool,
    /// Members that steps have removed, with their groups. The guard of [`GroupsLock`] logs them.
    removed: Vec<(Arc<str>, RemovedMember)>,
}

/// A group in memory.
pub(super) struct LiveGroup {
    pub(super) group: Group,
    /// If a waiting request is dropped, the caller learns that this node no longer coordinates the group.
    waiting: HashMap<Ticket, oneshot::Sender<(GroupEffect, Durable)>>,
    last_ticket: u64,
    /// A group without a namespace is not stored.
    writer: Option<GroupWriter>,
    /// The term of the coordinator range's leadership in which this state was created.
    term: u64,
    /// When the timer will fire.
    scheduled: Millis,
    /// When the group, if it stays empty, is removed from memory.
    forget_at: Millis,
}

impl LiveGroups {
    fn insert(&mut self, key: GroupKey, live: LiveGroup) {
        self.bytes += live.group.bytes();
        self.members += live.group.size();
        self.by_key.insert(key, live);
    }

    fn remove(&mut self, key: &GroupKey) -> Option<LiveGroup> {
        let live = self.by_key.remove(key)?;
        self.bytes -= live.group.bytes();
        self.members -= live.group.size();
        Some(live)
    }

    /// Removes an empty group from memory, before it is deleted.
    pub(super) fn unload(&mut self, key: &GroupKey) -> Result<(), GroupError> {
        match self.by_key.get(key) {
            Some(live) if live.group.state() != GroupState::Empty => Err(GroupError::NonEmptyGroup),
            // The write would bring the group back.
            Some(live) if !live.is_saved() => Err(GroupError::CoordinatorLoading),
            _ => {
                self.remove(key);
                Ok(())
            }
        }
    }
}

impl LiveGroup {
    /// A ticket for a request, and the effect that will answer it, once the group is stored.
    pub(super) fn wait(&mut self) -> (Ticket, impl Future<Output = Result<GroupEffect, GroupError>> + use<>) {
        let (answer, receiver) = oneshot::channel();
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.waiting.insert(ticket, answer);
        (ticket, async {
            let (effect, durable) = receiver.await.map_err(|_| GroupError::NotCoordinator)?;
            Durable::wait(durable).await.map(|()| effect)
        })
    }

    /// Whether all its changes are stored.
    fn is_saved(&self) -> bool {
        self.writer.as_ref().is_none_or(GroupWriter::is_idle)
    }
}

/// The result of a step.
pub(super) enum GroupLookup<R> {
    /// The group is in memory.
    Live(R),
    /// It is not, so the step did not run. `None`: nothing is stored about it either.
    Stored(Option<GroupMetadata>),
}

fn millis(duration: Duration) -> Millis {
    u64::try_from(duration.as_millis()).unwrap_or(NEVER / 4)
}

impl Coordinator {
    /// Creates the coordinator. Needs a tokio runtime.
    pub fn new(broker: Arc<Broker>, config: GroupConfig) -> Arc<Self> {
        let limits = GroupLimits {
            initial_rebalance_delay: millis(config.initial_rebalance_delay),
            max_members: config.max_members,
            max_bytes: config.max_group_bytes,
            free_bytes: 0,
        };
        let topics = TopicView {
            state: broker.catalog().view(),
            names: Arc::new(config.topic_names.clone()),
            version: 0,
        };
        let groups = Arc::new_cyclic(|me| Self {
            topics: Mutex::new(topics),
            placement: GroupPlacement { broker: broker.clone() },
            broker,
            config,
            limits,
            clock: MonotonicClock::start(),
            groups: GroupsLock::default(),
            commits: PendingCommits::default(),
            slow_answers: Mutex::default(),
            timers: Arc::default(),
            unloaded: Arc::default(),
            me: me.clone(),
            stop: CancellationToken::new(),
        });
        groups.serve_members();
        let (me, clock, timers) = (groups.me.clone(), groups.clock, groups.timers.clone());
        let mut routes = groups.broker.routes().changed();
        groups.spawn(async move {
            loop {
                tokio::select! {
                    due = timers.due(clock) => {
                        let Some(groups) = me.upgrade() else { return };
                        due.iter().for_each(|(at, key)| groups.on_timer(*at, key));
                    }
                    Ok(()) = routes.changed() => {
                        let Some(groups) = me.upgrade() else { return };
                        groups.remove_moved();
                    }
                }
            }
        });
        groups.spawn(takeover::run(groups.me.clone()));
        if let Some(retention) = groups.config.offsets_retention {
            groups.spawn(expiry::run(groups.me.clone(), retention));
        }
        groups
    }

    /// Runs a task until the coordinator is dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Removes all groups from memory and accepts no more. Waiting requests are answered with `NotCoordinator`. Call
    /// this when the node stops, before its protocol servers wait for their requests.
    pub fn close(&self) {
        *self.groups.lock() = LiveGroups {
            closed: true,
            ..LiveGroups::default()
        };
    }

    /// The configuration.
    pub fn config(&self) -> &GroupConfig {
        &self.config
    }

    /// The current topics.
    pub(super) fn topics(&self) -> TopicView {
        let mut topics = self.topics.lock();
        topics.update(self.broker.catalog().view());
        topics.clone()
    }

    /// Runs a step on the group if it has members or is in memory, and waits until the result is stored. Else looks for
    /// what is stored about it. Fails if this node does not coordinate the group.
    pub(super) async fn step<R>(
        &self,
        address: &GroupAddress,
        namespace: Option<NamespaceId>,
        step: impl FnOnce(&mut LiveGroup, Millis) -> R,
    ) -> Result<GroupLookup<R>, GroupError> {
        self.coordinated(namespace).await?;
        let stepped = {
            let mut groups = self.groups.lock();
            let key = self.find(&mut groups, address, namespace)?;
            self.run(&mut groups, &key, step)
        };
        if let Some((result, durable)) = stepped {
            durable.wait().await?;
            return Ok(GroupLookup::Live(result));
        }
        let Some(namespace) = namespace else {
            return self.placement.term(None).map(|_| GroupLookup::Stored(None));
        };
        let name = reader_name(&address.group);
        let reader = self.broker.positions.reader(namespace, &name).await?;
        let is_known = !reader.is_empty();
        Ok(GroupLookup::Stored(is_known.then(|| reader.group.unwrap_or_default())))
    }

    /// Approximate memory of all groups in bytes, and its limit.
    pub fn memory(&self) -> (usize, usize) {
        (self.groups.lock().bytes, self.config.max_bytes)
    }

    /// The type and state of each group with members that this node coordinates.
    pub fn states(&self) -> Vec<(GroupType, GroupState)> {
        let groups = self.groups.lock();
        let states = groups
            .by_key
            .values()
            .map(|live| (live.group.group_type(), live.group.state()));
        states.filter(|(_, state)| *state != GroupState::Empty).collect()
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.groups.lock().bytes.saturating_add(bytes) <= self.config.max_bytes
    }

    /// Runs a step on a group in memory and carries out its effects. The result may be revealed once it is durable.
    pub(super) fn run<R>(
        &self,
        groups: &mut LiveGroups,
        key: &GroupKey,
        step: impl FnOnce(&mut LiveGroup, Millis) -> R,
    ) -> Option<(R, Durable)> {
        let live = groups.by_key.get_mut(key)?;
        let (bytes, members) = (live.group.bytes(), live.group.size());
        let now = self.clock.now();
        live.group
            .set_free_bytes(self.config.max_bytes.saturating_sub(groups.bytes));
        let result = step(live, now);
        live.group.tick(|| self.topics(), now);
        if let (Some(write), Some(writer)) = (live.group.take_write(), &live.writer) {
            let (generation, size) = (write.metadata.generation, live.group.size());
            tracing::debug!(group = %key.1, state = ?live.group.state(), generation, size, "group changed");
            writer.push(write);
        }
        let durable = live.writer.as_ref().map(GroupWriter::durable).unwrap_or_default();
        let (answers, removed) = live.group.take_effects();
        for answer in answers {
            let (GroupEffect::Joined(ticket, _) | GroupEffect::Synced(ticket, _)) = &answer;
            if let Some(waiting) = live.waiting.remove(ticket) {
                // An error means that the client has closed its connection.
                let _ = waiting.send((answer, durable.clone()));
            }
        }
        if let Group::Consumer(group) = &mut live.group
            && let Some(job) = group.subscriptions.take_job()
        {
            self.resolve(key, job);
        }
        groups
            .removed
            .extend(removed.into_iter().map(|member| (key.1.clone(), member)));
        groups.bytes = groups.bytes + live.group.bytes() - bytes;
        groups.members = groups.members + live.group.size() - members;
        live.forget_at = match live.group.size() {
            0 => live.forget_at.min(now + millis(self.config.forget_empty)),
            _ => NEVER,
        };
        let wake = live.group.wake().min(live.forget_at);
        if wake < live.scheduled {
            live.scheduled = wake;
            self.timers.add(wake, key.clone());
        }
        Some((result, durable))
    }

    /// Resolves a group's subscriptions on another thread.
    fn resolve(&self, key: &GroupKey, job: ResolveJob) {
        let (me, key) = (self.me.clone(), key.clone());
        self.spawn(async move {
            // If the job panicked, the panic hook has logged it.
            let (Ok(topics), Some(me)) = (storage::threads::blocking(|| job.run()).await, me.upgrade()) else {
                return;
            };
            let mut groups = me.groups.lock();
            // The group may have got a namespace meanwhile.
            let recorded = || me.broker.catalog().view().group_namespace(&key.1);
            let key = if groups.by_key.contains_key(&key) {
                key
            } else {
                (key.0.or_else(recorded), key.1.clone())
            };
            me.run(&mut groups, &key, |live, _| {
                if let Some(group) = live.group.as_consumer() {
                    group.subscriptions.finish(topics);
                }
            });
        });
    }

    /// Handles the timer that was set for `at`.
    fn on_timer(&self, at: Millis, key: &GroupKey) {
        let mut groups = self.groups.lock();
        let Some(live) = groups.by_key.get_mut(key).filter(|live| live.scheduled == at) else {
            return;
        };
        live.scheduled = NEVER;
        let term = live.term;
        let now = self.clock.now();
        if live.forget_at <= now && !live.is_saved() {
            live.forget_at = now + UNSAVED_GRACE;
        }
        let is_forgotten = live.forget_at <= now;
        if self.placement.term(key.0) != Ok(term) {
            groups.remove(key);
        } else if is_forgotten {
            groups.remove(key);
            self.forget(key, term);
        } else {
            self.run(&mut groups, key, |_, _| ());
        }
    }

    /// Removes groups that this node no longer coordinates, so that their waiting members find the new coordinator.
    fn remove_moved(&self) {
        // Many groups share few namespaces.
        let mut terms = HashMap::new();
        self.remove_where(|namespace, term| {
            *terms.entry(namespace).or_insert_with(|| self.placement.term(namespace)) != Ok(term)
        });
    }

    /// Removes the groups from memory whose namespace and term match, with their confirmations.
    pub(super) fn remove_where(&self, mut matches: impl FnMut(Option<NamespaceId>, u64) -> bool) {
        let mut groups = self.groups.lock();
        groups
            .confirmed
            .retain(|namespace, last| !matches(Some(*namespace), last.term));
        let keys = groups.by_key.iter().filter(|(key, live)| matches(key.0, live.term));
        let keys: Vec<GroupKey> = keys.map(|(key, _)| key.clone()).collect();
        let _removed: Vec<LiveGroup> = keys.iter().filter_map(|key| groups.remove(key)).collect();
        // Without the lock, the groups are dropped and their waiting requests answered.
        drop(groups);
    }

    pub(super) fn is_in_memory(&self, namespace: NamespaceId, group: &Arc<str>) -> bool {
        let key = (Some(namespace), group.clone());
        self.groups.lock().by_key.contains_key(&key)
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[cfg(test)]
mod tests;
