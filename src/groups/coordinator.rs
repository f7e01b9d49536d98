//! The group coordinator: finds a group, runs a step on it, and carries out the step's effects.
//!
//! ```text
//!   Coordinator { Mutex<LiveGroups> }      locked for a step, never across an await
//!     (namespace, group) -> LiveGroup { Group, waiting requests, next timer }
//! ```
//!
//! A group belongs to a namespace. The leader of the namespace's coordinator range coordinates it, for one term of that
//! leadership. A group that has not used any topic yet has no namespace: the catalog's leader coordinates it, in
//! memory. A coordinator writes only to the log of its own term, so a replaced coordinator can't change anything.

use super::answer::{GroupEffect, GroupError, GroupState};
use super::commits::PendingCommits;
use super::config::GroupConfig;
use super::expiry;
use super::group::{Group, GroupLimits, RemovedMember};
use super::member::{Millis, NEVER, Ticket};
use super::placement::{GroupAddress, reader_name};
use super::timers::{MonotonicClock, Timers};
use broker::{Broker, GroupMetadata, PositionChange};
use cluster::ids::NamespaceId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The consumer group coordinator.
pub struct Coordinator {
    pub(super) broker: Arc<Broker>,
    pub(super) config: GroupConfig,
    limits: GroupLimits,
    clock: MonotonicClock,
    pub(super) groups: Mutex<LiveGroups>,
    pub(super) commits: PendingCommits,
    timers: Arc<Timers<GroupKey>>,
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
    closed: bool,
    /// Members that steps have removed, with their groups. [`log_removed`] takes them.
    removed: Vec<(Arc<str>, RemovedMember)>,
}

/// A group in memory.
pub(super) struct LiveGroup {
    pub(super) group: Group,
    /// If a waiting request is dropped, the caller learns that this node no longer coordinates the group.
    waiting: HashMap<Ticket, oneshot::Sender<GroupEffect>>,
    last_ticket: u64,
    /// The term of the coordinator range's leadership in which this state was created.
    term: u64,
    /// When the timer will fire.
    scheduled: Millis,
    /// When the group, if it stays empty, is removed from memory.
    forget_at: Millis,
}

impl LiveGroups {
    fn remove(&mut self, key: &GroupKey) -> Option<LiveGroup> {
        let live = self.by_key.remove(key)?;
        self.bytes -= live.group.bytes();
        Some(live)
    }
}

impl LiveGroup {
    /// A ticket for a request, and the effect that will answer it.
    pub(super) fn wait(&mut self) -> (Ticket, oneshot::Receiver<GroupEffect>) {
        let (answer, receiver) = oneshot::channel();
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.waiting.insert(ticket, answer);
        (ticket, receiver)
    }

    fn is_idle(&self) -> bool {
        self.group.state == GroupState::Empty && self.group.size() == 0
    }
}

/// The result of a step.
pub(super) enum GroupLookup<R> {
    /// The group is in memory.
    Live(R),
    /// It is not, so the step did not run. `None`: nothing is stored about it either.
    Stored(Option<GroupMetadata>),
}

/// Unlocks the groups, then logs the members that were removed. A log line can block, and all groups share the lock.
fn log_removed(mut groups: MutexGuard<'_, LiveGroups>) {
    let removed = std::mem::take(&mut groups.removed);
    drop(groups);
    for (group, member) in removed {
        let (id, host, reason) = (&member.id, &member.client_host, member.reason);
        tracing::info!(%group, member = %id, %host, reason, "a member was removed from its group");
    }
}

fn millis(duration: Duration) -> Millis {
    u64::try_from(duration.as_millis()).unwrap_or(NEVER / 4)
}

impl Coordinator {
    /// Creates the coordinator. Needs a tokio runtime.
    pub fn new(broker: Arc<Broker>, config: GroupConfig) -> Arc<Self> {
        let limits = GroupLimits {
            initial_rebalance_delay: millis(config.initial_rebalance_delay),
            new_member_timeout: millis(config.new_member_timeout),
            max_members: config.max_members,
            max_bytes: config.max_group_bytes,
        };
        let groups = Arc::new_cyclic(|me| Self {
            broker,
            config,
            limits,
            clock: MonotonicClock::start(),
            groups: Mutex::default(),
            commits: PendingCommits::default(),
            timers: Arc::default(),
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
        if let Some(retention) = groups.config.offsets_retention {
            groups.spawn(expiry::run(groups.me.clone(), retention));
        }
        groups
    }

    /// Runs a task until the coordinator is dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        tokio::spawn(async move { stop.run_until_cancelled(task).await });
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

    /// Runs a step on the group if it is in memory, else looks for what is stored about it. Fails if this node does not
    /// coordinate the group.
    pub(super) async fn step<R>(
        &self,
        address: &GroupAddress,
        namespace: Option<NamespaceId>,
        step: impl FnOnce(&mut LiveGroup, Millis) -> R,
    ) -> Result<GroupLookup<R>, GroupError> {
        {
            let mut groups = self.groups.lock();
            if let Some(key) = self.find(&mut groups, address, namespace)?
                && let Some(result) = self.run(&mut groups, &key, step)
            {
                log_removed(groups);
                return Ok(GroupLookup::Live(result));
            }
        }
        let Some(namespace) = namespace else {
            return self.term(None).map(|_| GroupLookup::Stored(None));
        };
        // This also waits, briefly, for a range that is starting.
        let reader = self
            .broker
            .positions
            .reader(namespace, &reader_name(&address.group))
            .await?;
        let is_known = !reader.is_empty();
        Ok(GroupLookup::Stored(is_known.then(|| reader.group.unwrap_or_default())))
    }

    /// The key of the group, if it is in memory.
    fn find(
        &self,
        groups: &mut LiveGroups,
        address: &GroupAddress,
        namespace: Option<NamespaceId>,
    ) -> Result<Option<GroupKey>, GroupError> {
        let key: GroupKey = (namespace, address.group.clone());
        if let Some(live) = groups.by_key.get(&key) {
            let term = self.term(namespace);
            if term == Ok(live.term) {
                return Ok(Some(key));
            }
            // Leadership has changed since this state was created. Another coordinator may have run the group
            // meanwhile.
            groups.remove(&key);
            return term.map(|_| None);
        }
        // If the user's scope decides the namespace, a group of this name without a namespace is a different group.
        let moves = namespace.is_some() && address.scope.is_none();
        let Some(mut live) = moves.then(|| groups.remove(&(None, address.group.clone()))).flatten() else {
            return Ok(None);
        };
        // The group has used its first topic. Move it, with its members, to the topic's namespace.
        live.term = self.term(namespace)?;
        // The timer has the old key.
        live.scheduled = NEVER;
        groups.bytes += live.group.bytes();
        groups.by_key.insert(key.clone(), live);
        Ok(Some(key))
    }

    /// Creates a group in memory, unless it is there.
    pub(super) fn create(
        &self,
        address: &GroupAddress,
        namespace: Option<NamespaceId>,
        stored: GroupMetadata,
    ) -> Result<(), GroupError> {
        let term = self.term(namespace)?;
        let mut groups = self.groups.lock();
        let key = (namespace, address.group.clone());
        if groups.by_key.contains_key(&key) {
            return Ok(());
        }
        if groups.closed {
            return Err(GroupError::NotCoordinator);
        }
        if groups.by_key.len() >= self.config.max_groups {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let live = LiveGroup {
            group: self.restore(stored),
            waiting: HashMap::new(),
            last_ticket: 0,
            term,
            scheduled: NEVER,
            forget_at: NEVER,
        };
        groups.by_key.insert(key, live);
        Ok(())
    }

    /// A group without members, from its stored metadata.
    pub(super) fn restore(&self, stored: GroupMetadata) -> Group {
        let protocol_type = Some(stored.protocol_type).filter(|name| !name.is_empty());
        Group::new(self.limits, stored.generation, protocol_type.map(Arc::from))
    }

    /// Approximate memory of all groups in bytes, and its limit.
    pub fn memory(&self) -> (usize, usize) {
        (self.groups.lock().bytes, self.config.max_bytes)
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.groups.lock().bytes.saturating_add(bytes) <= self.config.max_bytes
    }

    /// Runs a step on a group in memory and carries out its effects. The caller must pass its lock to [`log_removed`].
    fn run<R>(
        &self,
        groups: &mut LiveGroups,
        key: &GroupKey,
        step: impl FnOnce(&mut LiveGroup, Millis) -> R,
    ) -> Option<R> {
        let live = groups.by_key.get_mut(key)?;
        let (before, bytes) = (live.group.state, live.group.bytes());
        let now = self.clock.now();
        let result = step(live, now);
        live.group.tick(now);
        while let Some(effect) = live.group.effects.pop() {
            let ticket = match &effect {
                GroupEffect::Joined(ticket, _) | GroupEffect::Synced(ticket, _) => *ticket,
                GroupEffect::Store { generation } => {
                    match key.0 {
                        Some(namespace) => self.store(key, live, namespace, *generation),
                        // A group without a namespace has no offsets to protect, so nothing is stored.
                        None => live.group.stored(*generation, Ok(()), now),
                    }
                    continue;
                }
            };
            if let Some(waiting) = live.waiting.remove(&ticket) {
                // An error means that the client has closed its connection.
                let _ = waiting.send(effect);
            }
        }
        let removed = std::mem::take(&mut live.group.removed).into_iter();
        groups.removed.extend(removed.map(|member| (key.1.clone(), member)));
        groups.bytes = groups.bytes + live.group.bytes() - bytes;
        let (state, generation) = (live.group.state, live.group.generation);
        if state != before {
            tracing::debug!(group = %key.1, ?state, generation, size = live.group.size(), "group changed");
        }
        if state == GroupState::Dead {
            groups.remove(key);
            return Some(result);
        }
        if state == GroupState::Empty && state != before {
            self.record_emptied(key, live.term);
        }
        live.forget_at = match (live.is_idle(), live.forget_at) {
            (true, NEVER) => now + millis(self.config.forget_empty),
            (true, at) => at,
            (false, _) => NEVER,
        };
        let wake = live.group.wake.min(live.forget_at);
        if wake < live.scheduled {
            live.scheduled = wake;
            self.timers.add(wake, key.clone());
        }
        Some(result)
    }

    /// Stores the generation durably, then continues with the group.
    fn store(&self, key: &GroupKey, live: &LiveGroup, namespace: NamespaceId, generation: i32) {
        let Some(me) = self.me.upgrade() else { return };
        let (key, term) = (key.clone(), live.term);
        let metadata = GroupMetadata {
            generation,
            active_ms: self.broker.now_ms(),
            protocol_type: live.group.protocol_type.as_deref().unwrap_or_default().to_owned(),
        };
        tokio::spawn(async move {
            let (reader, change) = (reader_name(&key.1), vec![PositionChange::SetGroup(metadata)]);
            let outcome = me.broker.positions.change_in(term, namespace, &reader, change).await;
            let outcome = outcome.map_err(GroupError::from);
            if let Err(refusal) = outcome {
                tracing::info!(group = %key.1, generation, %refusal, "can't store the group's generation: its members will rejoin");
            }
            let mut groups = me.groups.lock();
            me.run(&mut groups, &key, |live, now| {
                live.group.stored(generation, outcome, now);
            });
            log_removed(groups);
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
        let is_forgotten = live.is_idle() && live.forget_at <= self.clock.now();
        if self.term(key.0) != Ok(term) {
            groups.remove(key);
        } else if is_forgotten {
            groups.remove(key);
            self.forget(key, term);
        } else {
            self.run(&mut groups, key, |_, _| ());
            log_removed(groups);
        }
    }

    /// Removes groups that this node no longer coordinates, so that their waiting members find the new coordinator.
    fn remove_moved(&self) {
        // Many groups share few namespaces.
        let mut terms = HashMap::new();
        let mut groups = self.groups.lock();
        let moved = groups.by_key.extract_if(|(namespace, _), live| {
            let term = terms.entry(*namespace).or_insert_with(|| self.term(*namespace));
            *term != Ok(live.term)
        });
        let moved: Vec<LiveGroup> = moved.map(|(_, live)| live).collect();
        groups.bytes -= moved.iter().map(|live| live.group.bytes()).sum::<usize>();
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
