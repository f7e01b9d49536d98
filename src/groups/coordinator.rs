//! The group coordinator: finds a group, runs a step on it, stores the changes and sends the responses. A *step* is one
//! call of the group's state machine, for a request or a timer.
//!
//! ```text
//!   Coordinator { GroupsLock }      locked for a step, never across an await
//!     (group scope, group) -> LiveGroup { Group, waiting requests, writer, next timer }
//! ```
//!
//! The leader of a coordinator range coordinates the groups that the range stores, for one term of its leadership. A
//! coordinator's writes are accepted only in its own Raft term, so a replaced coordinator can't change anything.
//!
//! All of a group's memory is charged to the user whose request last made the group grow.

mod load;
mod lock;

use super::commits::PendingCommits;
use super::config::GroupConfig;
use super::consumer::ResolveJob;
use super::expiry;
use super::group::{Group, GroupLimits};
use super::inherited_sessions::{InheritedSessions, SessionHistory};
use super::member::{Millis, NEVER, RemovedMember, WaiterId};
use super::placement::{CoordinatorTerm, GroupAddress, GroupPlacement};
use super::results::{GroupEffect, GroupError, GroupState, GroupType};
use super::storage_waits::StorageWaits;
use super::takeover::{self, Confirmation};
use super::timers::{MonotonicClock, Timers};
use super::topics::TopicView;
use super::writer::GroupWrite;
use super::writer::{Durable, GroupWriter};
use crate::consumer::SlowResponses;
use broker::{Broker, GroupMetadata};
use cluster::catalog::Scope;
use cluster::catalog::{Account, Charge, Charges, Tenant, limit_for_new_groups};
use lock::GroupsLock;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::tasks;
use tokio::sync::Semaphore;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// An empty group that is due to be removed from memory may still have unsaved changes. Its removal is then postponed
/// by this many milliseconds.
const UNSAVED_GRACE: Millis = 100;
/// The interval at which a postponed deadline of a group is checked again.
const POSTPONEMENT: Millis = 100;
/// Approximate memory of an empty group, in bytes. The group id is not included.
const GROUP_BYTES: usize = 2048;
/// Maximum number of threads that resolve subscriptions to topics. Each tenant's jobs run one at a time, so that one
/// tenant cannot occupy all threads.
const RESOLVERS: usize = 7;

/// The consumer group coordinator.
pub struct Coordinator {
    pub(super) broker: Arc<Broker>,
    /// Finds the node that coordinates a group.
    pub placement: GroupPlacement,
    pub(super) config: GroupConfig,
    limits: GroupLimits,
    pub(super) clock: MonotonicClock,
    /// A cached view of the catalog, used to find the topics that a subscription matches. It is updated on each use.
    topics: Mutex<TopicView>,
    pub(super) groups: GroupsLock,
    pub(super) commits: PendingCommits,
    pub(super) slow_responses: Mutex<SlowResponses>,
    timers: Arc<Timers<GroupKey>>,
    resolvers: Arc<[Semaphore; RESOLVERS]>,
    /// Signals that groups were removed from memory because this node could not confirm that it still leads their
    /// coordinator range. The task in `takeover.rs` then loads them again.
    pub(super) unloaded: Arc<Notify>,
    pub(super) me: Weak<Self>,
    /// Ends the background tasks.
    stop: CancellationToken,
}

/// The group scope and the group id.
pub(super) type GroupKey = (Scope, Arc<str>);

/// The groups in memory.
#[derive(Default)]
pub(super) struct LiveGroups {
    pub(super) by_key: BTreeMap<GroupKey, LiveGroup>,
    /// Approximate memory of all groups.
    charges: Charges,
    /// Number of members in all groups.
    pub(super) members: usize,
    pub(super) confirmed: HashMap<RangeId, Confirmation>,
    pub(super) history: SessionHistory,
    /// The nodes of the store, each of which has such a history.
    pub(super) nodes: BTreeSet<NodeId>,
    closed: bool,
    /// Removed members that are not logged yet, each with its group id. The guard of [`GroupsLock`] logs them when it
    /// is dropped.
    removed: Vec<(Arc<str>, RemovedMember)>,
}

/// A group in memory.
pub(super) struct LiveGroup {
    pub(super) group: Group,
    pub(super) inherited: InheritedSessions,
    pub(super) storage_waits: StorageWaits,
    /// The account that the group's memory is charged to.
    account: Account,
    /// The senders for the responses to waiting requests. Dropping a sender makes its request fail with
    /// `NotCoordinator`.
    waiting: HashMap<WaiterId, oneshot::Sender<(GroupEffect, Durable)>>,
    last_waiter: u64,
    /// Stores the group's changes. `None` in a store without namespaces, where groups exist only in memory.
    writer: Option<GroupWriter>,
    /// The coordinator range and the Raft term in which this node loaded or created the group. The state in memory is
    /// valid only during that term.
    term: CoordinatorTerm,
    /// When this group's timer fires next.
    scheduled: Millis,
    /// When the group, if it stays empty, is removed from memory.
    forget_at: Millis,
}

impl LiveGroups {
    fn insert(&mut self, key: GroupKey, live: LiveGroup) {
        self.charges.add(live.charge(&key));
        self.members += live.group.size();
        self.by_key.insert(key, live);
    }

    fn remove(&mut self, key: &GroupKey) -> Option<LiveGroup> {
        let live = self.by_key.remove(key)?;
        self.charges.remove(live.charge(key));
        self.members -= live.group.size();
        self.history.record(&live.group);
        Some(live)
    }

    /// Removes an empty group from memory, so that it can be deleted.
    pub(super) fn unload(&mut self, key: &GroupKey) -> Result<(), GroupError> {
        match self.by_key.get(key) {
            Some(live) if live.group.state() != GroupState::Empty => Err(GroupError::NonEmptyGroup),
            // Refuse while a write of the group is pending: that write would recreate the group after its deletion.
            Some(live) if !live.is_saved() => Err(GroupError::CoordinatorLoading),
            _ => {
                self.remove(key);
                Ok(())
            }
        }
    }
}

impl LiveGroup {
    /// Registers a JoinGroup or SyncGroup request that waits for its response. Returns the `WaiterId` that identifies
    /// the request, and a future that yields the response once the group's changes are stored.
    pub(super) fn wait(&mut self) -> (WaiterId, impl Future<Output = Result<GroupEffect, GroupError>> + use<>) {
        let (sender, receiver) = oneshot::channel();
        self.last_waiter += 1;
        let waiter = WaiterId(self.last_waiter);
        self.waiting.insert(waiter, sender);
        (waiter, async {
            let (effect, durable) = receiver.await.map_err(|_| GroupError::NotCoordinator)?;
            Durable::wait(durable).await.map(|()| effect)
        })
    }

    fn charge(&self, key: &GroupKey) -> Charge {
        (self.account, empty_bytes(key) + self.group.bytes() as u64)
    }

    /// Whether all changes of the group are stored.
    fn is_saved(&self) -> bool {
        self.writer.as_ref().is_none_or(GroupWriter::is_idle)
    }
}

/// The result of `Coordinator::step`, which runs a closure on a group. The closure does not run if the group has no
/// members and is not in memory.
pub(super) enum GroupLookup<R> {
    /// The group is in memory, and the closure that ran on it returned this result.
    Live(R),
    /// The group is not in memory, so the closure did not run. Holds the group's stored metadata, or `None` if the
    /// group does not exist.
    Stored(Option<GroupMetadata>),
}

/// The memory of an empty group, in bytes. The group id counts twice, because both the group's key and its writer hold
/// a copy.
fn empty_bytes((_, group): &GroupKey) -> u64 {
    (GROUP_BYTES + 2 * group.len()) as u64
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
            slow_responses: Mutex::default(),
            timers: Arc::default(),
            resolvers: Arc::new(std::array::from_fn(|_| Semaphore::new(1))),
            unloaded: Arc::default(),
            me: me.clone(),
            stop: CancellationToken::new(),
        });
        groups.serve_members();
        let me = groups.me.clone();
        let clock = groups.clock;
        let timers = groups.timers.clone();
        let mut routes = groups.broker.routes().changed();
        groups.spawn("group-timers", async move {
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
        groups.spawn("group-takeover", takeover::run(groups.me.clone()));
        groups.spawn("group-expiry", expiry::run(groups.me.clone()));
        groups
    }

    /// Runs a task until the coordinator is dropped.
    pub(super) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn(name, self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Removes all groups from memory, and accepts no more groups. Waiting requests fail with `NotCoordinator`. Call
    /// this when the node stops, before its protocol servers begin to wait for the running requests to finish.
    pub fn close(&self) {
        *self.groups.lock() = LiveGroups {
            closed: true,
            ..LiveGroups::default()
        };
    }

    pub fn config(&self) -> &GroupConfig {
        &self.config
    }

    /// A view of the current catalog, for resolving topics.
    pub(super) fn topics(&self) -> TopicView {
        let mut topics = self.topics.lock();
        topics.update(self.broker.catalog().view());
        topics.clone()
    }

    /// Runs the closure `step` on the group, and waits until the changes are stored. If the group has no members and is
    /// not in memory, returns its stored metadata instead. Call [`Self::coordinated`] or [`Self::coordinated_now`]
    /// directly before.
    ///
    /// If the group grows, all of its memory is charged to `payer`. With `None`, the charged account stays the same.
    pub(super) async fn step<R>(
        &self,
        address: &GroupAddress,
        payer: Option<Account>,
        step: impl FnOnce(&mut LiveGroup, Millis) -> R,
    ) -> Result<GroupLookup<R>, GroupError> {
        let group_scope = address.group_scope;
        let stepped = {
            let mut groups = self.groups.lock();
            let key = (group_scope, address.group.clone());
            self.load(&mut groups, &key)?;
            self.run(&mut groups, &key, payer, step)
        };
        if let Some((result, durable)) = stepped {
            durable.wait().await?;
            return Ok(GroupLookup::Live(result));
        }
        let Some(scope) = self.placement.storage(group_scope) else {
            return self.placement.term(group_scope).map(|_| GroupLookup::Stored(None));
        };
        self.broker.committed_offsets.read_barrier(scope).await?;
        let metadata = self.stored_metadata(group_scope, &address.group);
        // Check again that this node is the coordinator. If it has lost its replica of the coordinator range meanwhile,
        // `stored_metadata` has returned `None` even for a group that exists.
        self.placement.term(group_scope)?;
        Ok(GroupLookup::Stored(metadata))
    }

    /// Approximate memory of all groups in bytes, and its limit.
    pub fn memory(&self) -> (usize, usize) {
        (self.groups.lock().charges.total() as usize, self.config.max_bytes)
    }

    /// The memory of the tenants' groups, and the limit at which new groups are refused.
    pub fn charges(&self) -> (Charges, u64) {
        let limit = limit_for_new_groups(self.config.max_bytes as u64);
        (self.groups.lock().charges.clone(), limit)
    }

    /// The type and state of each non-empty group that this node coordinates.
    pub fn states(&self) -> Vec<(GroupType, GroupState)> {
        let groups = self.groups.lock();
        let states = groups
            .by_key
            .values()
            .map(|live| (live.group.group_type(), live.group.state()));
        states.filter(|(_, state)| *state != GroupState::Empty).collect()
    }

    /// Runs the closure `step` on a group in memory, then starts storing the changes and passes responses to waiting
    /// requests. The caller may send the result to a client only after waiting for the returned `Durable`.
    ///
    /// If the group grows, all of its memory is charged to `payer`. With `None`, the charged account stays the same.
    pub(super) fn run<R>(
        &self,
        groups: &mut LiveGroups,
        key: &GroupKey,
        payer: Option<Account>,
        step: impl FnOnce(&mut LiveGroup, Millis) -> R,
    ) -> Option<(R, Durable)> {
        let live = groups.by_key.get_mut(key)?;
        let (account, bytes) = live.charge(key);
        let members = live.group.size();
        let payer = payer.unwrap_or(account);
        let now = self.clock.now();
        groups.charges.remove((account, bytes));
        let capacity = groups.charges.remaining_capacity(payer, self.config.max_bytes as u64);
        live.group.set_free_bytes(capacity.saturating_sub(bytes) as usize);
        let result = step(live, now);
        // A paused member of the store holds up the heartbeats of healthy consumers, so deadlines wait for its return.
        let deadline = live.group.wake();
        let is_postponed = self.postpones(deadline, now) || live.storage_waits.postpones(deadline, now);
        if !is_postponed {
            live.group.tick(|| self.topics(), now);
            self.watch_inherited_sessions(key, live);
        }
        live.storage_waits.set_deadline(live.group.wake());
        if (bytes + 1..=capacity).contains(&live.charge(key).1) {
            live.account = payer;
        }
        if let (Some(write), Some(writer)) = (live.group.take_write(), &live.writer) {
            let generation = write.metadata.generation;
            let size = live.group.size();
            tracing::debug!(group = %key.1, state = ?live.group.state(), generation, size, "group changed");
            writer.push(GroupWrite {
                account: live.account,
                ..write
            });
        }
        let durable = live
            .writer
            .as_ref()
            .map(|writer| writer.durable(&live.storage_waits))
            .unwrap_or_default();
        let (responses, removed) = live.group.take_effects();
        for response in responses {
            let (GroupEffect::Joined(waiter, _) | GroupEffect::Synced(waiter, _)) = &response;
            if let Some(waiting) = live.waiting.remove(waiter) {
                // Ignore a failed send: the client has disconnected, and no longer needs the response.
                let _ = waiting.send((response, durable.clone()));
            }
        }
        if let Some(group) = live.group.with_subscriptions()
            && let Some(job) = group.subscriptions.take_job()
        {
            self.resolve(key, live.account, job);
        }
        groups
            .removed
            .extend(removed.into_iter().map(|member| (key.1.clone(), member)));
        groups.charges.add(live.charge(key));
        groups.members = groups.members + live.group.size() - members;
        live.forget_at = match live.group.size() {
            0 => live.forget_at.min(now + millis(self.config.forget_empty)),
            _ => NEVER,
        };
        let wake = if is_postponed {
            now + POSTPONEMENT
        } else {
            live.group.wake().min(live.forget_at)
        };
        if wake < live.scheduled {
            live.scheduled = wake;
            self.timers.add(wake, key.clone());
        }
        Some((result, durable))
    }

    /// Whether `deadline` has passed, but must wait for a paused member. It waits for one lease at most.
    fn postpones(&self, deadline: Millis, now: Millis) -> bool {
        let latest = deadline.saturating_add(millis(self.broker.timing().lease()));
        (deadline..latest).contains(&now) && self.broker.forward().leases().shows_pause()
    }

    /// Finds the topics that match a group's subscriptions, on a blocking thread.
    fn resolve(&self, key: &GroupKey, account: Account, job: ResolveJob) {
        let me = self.me.clone();
        let key = key.clone();
        let resolvers = self.resolvers.clone();
        let resolver = match account.tenant() {
            Tenant::Store => 0,
            Tenant::User(id) => id.0 as usize % RESOLVERS,
            Tenant::Namespace(id) => id.0 as usize % RESOLVERS,
        };
        self.spawn("group-subscriptions", async move {
            // Acquiring the permit can't fail, because the semaphore is never closed.
            let _permit = resolvers[resolver].acquire().await;
            // Give up if the topic lookup fails or the coordinator is gone. Both happen only when the node stops.
            let (Ok(topics), Some(me)) = (storage::threads::blocking(|| job.run()).await, me.upgrade()) else {
                return;
            };
            me.run(&mut me.groups.lock(), &key, None, |live, _| {
                if let Some(group) = live.group.with_subscriptions() {
                    group.finish_job(topics);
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
        if self.placement.leadership(key.0) != Ok(term) {
            groups.remove(key);
        } else if is_forgotten {
            groups.remove(key);
            self.forget(key, term.1);
        } else {
            self.run(&mut groups, key, None, |_, _| ());
        }
    }

    /// Removes groups that this node no longer coordinates, so that their waiting members find the new coordinator.
    pub(super) fn remove_moved(&self) {
        let table = self.broker.routes().table();
        let is_led = |range, term| {
            table
                .range(range)
                .is_some_and(|leader| leader.serves_here && leader.epoch == term)
        };
        self.groups
            .lock()
            .confirmed
            .retain(|range, last| is_led(*range, last.term));
        // Look up the coordinator's current term only once for each group scope, because many groups share a scope.
        let mut terms = HashMap::new();
        self.remove_where(|group_scope, term| {
            *terms
                .entry(group_scope)
                .or_insert_with(|| self.placement.leadership(group_scope))
                != Ok(term)
        });
    }

    /// Removes from memory the groups whose group scope and term satisfy `matches`.
    pub(super) fn remove_where(&self, mut matches: impl FnMut(Scope, CoordinatorTerm) -> bool) {
        let mut groups = self.groups.lock();

        let keys = groups.by_key.iter().filter(|(key, live)| matches(key.0, live.term));
        let keys: Vec<GroupKey> = keys.map(|(key, _)| key.clone()).collect();
        let _removed: Vec<LiveGroup> = keys.iter().filter_map(|key| groups.remove(key)).collect();
        // Release the lock first. Dropping the removed groups then fails their waiting requests.
        drop(groups);
    }

    /// Applies `select` to the group, if it is in memory.
    pub(super) fn live<T>(&self, address: &GroupAddress, select: impl FnOnce(&LiveGroup) -> T) -> Option<T> {
        let key = (address.group_scope, address.group.clone());
        self.groups.lock().by_key.get(&key).map(select)
    }

    pub(super) fn is_in_memory(&self, group_scope: Scope, group: &Arc<str>) -> bool {
        let key = (group_scope, group.clone());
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
