//! The control loop of membership on this node.

use super::adoption::Adoptions;
use super::awaited::is_awaited;
use super::cadence::Cadence;
use super::changes::Changes;
use super::commits::{CommitHistory, EarlierCommits};
use super::congestion::{self, SlowCommits};
use super::connectivity::{are_connected, is_isolated};
use super::controller::{Controller, PLACEMENT_INTERVAL, range_goal, system_goal};
use super::disks;
use super::gossip::{ClusterView, Gossip, REPORT_INTERVAL, RangeReport, StatusReport};
use super::hold_down::HoldDowns;
use super::identity::Identity;
use super::in_sync::{NotInSync, SyncWatch};
use super::leader::{Choice, Condition, choose_leader};
use super::listen::listen;
use super::overview::{Overview, overview};
use super::placement::{DiskHistory, SpaceShortfall, space_shortfall};
use super::progress::ProgressWatch;
use super::proposals::propose;
use super::redundancy::{self, Loss, Replica, voters};
use super::slow_link::{LinkWatch, link};
use super::status::{note_down, status};
use super::steps::{Step, next_step};
use crate::catalog::{Catalog, CatalogState, MemberPhase, ReportedAddresses};
use crate::failures::Work;
use crate::lease::Leases;
use crate::liveness::LivenessState;
use crate::peer::Peers;
use crate::raft::{ChangeError, DiskState, RangeHost, RangeProgress};
use crate::routes::{MemberStatus, Routes};
use crate::timing::Timing;
use futures::future::join_all;
use parking_lot::Mutex;
use proto::MemberLoad;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::clock::{self, Clock};
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::tasks;
use storage::version::SUPPORTED_STORE_VERSION;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval};
use uuid::Uuid;

/// How long a stopping leader waits for another voter to catch up, so that it can transfer the leadership to that
/// voter.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to this node's membership work: it exchanges status reports with the other members, and runs the control
/// loop that moves ranges. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Membership {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) identity: Identity,
    reported: ReportedAddresses,
    gossip: Gossip,
    pub(super) status_report: watch::Sender<Arc<StatusReport>>,
    pub(super) wanted: watch::Sender<Option<Uuid>>,
    dropped: watch::Sender<bool>,
    adoptions: Adoptions,
    stopping: AtomicBool,
    has_damaged_data_dir: AtomicBool,
    committed: Mutex<CommitHistory>,
    clock: Arc<Clock>,
    load: OnceLock<LoadSource>,
    progress: ProgressWatch,
    sync: Mutex<SyncWatch>,
}

/// Measures a node's activity and resource usage for its status reports.
pub type LoadSource = Arc<dyn Fn() -> MemberLoad + Send + Sync>;

/// The parts of the node that the membership control loop works with.
#[derive(Clone)]
pub struct StoreHandles {
    pub catalog: Catalog,
    /// The ranges that run on this node.
    pub host: RangeHost,
    pub peers: Peers,
    pub routes: Routes,
    pub leases: Arc<Leases>,
}

/// The tasks of the control loop and of the subscriptions to other members. They end when this set is dropped.
pub type MembershipTasks = JoinSet<()>;

impl Membership {
    /// Creates the handle without starting the control loop. The loop needs the catalog, and a joining node must serve
    /// its peers in order to receive the catalog. `reported` has the client addresses that this node reports.
    pub fn new(identity: Identity, reported: ReportedAddresses) -> Self {
        let membership = Self {
            inner: Arc::new(Inner {
                adoptions: Adoptions::new(identity.gossip.clone(), identity.own_addresses.clone()),
                gossip: identity.gossip.clone(),
                identity,
                reported,
                status_report: watch::Sender::default(),
                wanted: watch::Sender::default(),
                dropped: watch::Sender::default(),
                stopping: AtomicBool::new(false),
                has_damaged_data_dir: AtomicBool::new(false),
                committed: Mutex::default(),
                clock: Arc::new(Clock::unconfirmed()),
                load: OnceLock::new(),
                progress: ProgressWatch::default(),
                sync: Mutex::new(SyncWatch::new()),
            }),
        };
        membership.publish_status(StatusReport::default());
        membership
    }

    fn me(&self) -> NodeId {
        self.inner.identity.node
    }

    /// A channel that receives a store's id when that store asks this empty node to join it. To join, the node must be
    /// closed, emptied and restarted.
    pub fn wanted(&self) -> watch::Receiver<Option<Uuid>> {
        self.inner.wanted.subscribe()
    }

    /// Whether another member reported that this node was dropped from the store. The node must then be closed for
    /// good.
    pub fn dropped(&self) -> watch::Receiver<bool> {
        self.inner.dropped.subscribe()
    }

    /// Starts the control loop. Must be called within a tokio runtime.
    pub fn start(&self, store: StoreHandles) -> MembershipTasks {
        let inner = &*self.inner;
        let started = Instant::now();
        // Fill the routing table with the members' status before the first client request arrives.
        self.report_members(&store, started);
        let mut tasks = JoinSet::new();
        tasks::spawn_in(
            &mut tasks,
            "gossip",
            listen(store.clone(), inner.identity.clone(), inner.dropped.clone()),
        );
        tasks::spawn_in(&mut tasks, "controller", self.clone().run(store, started));
        tasks
    }

    /// This node's clock. It is regularly compared with the times that the other members report.
    pub fn clock(&self) -> Arc<Clock> {
        self.inner.clock.clone()
    }

    /// Sets the source from which this node's status reports get its load. Calls after the first are ignored.
    pub fn report_load(&self, load: LoadSource) {
        let _ = self.inner.load.set(load);
    }

    /// An overview of all members for operators.
    pub fn overview(&self, state: &CatalogState) -> Vec<Overview> {
        overview(state, self.me(), &self.inner.gossip.seen())
    }

    /// The replicas that no member has the disk space for, if the members that are down now stay away.
    pub fn space_shortfall(&self, state: &CatalogState) -> SpaceShortfall {
        space_shortfall(state, self.inner.gossip.seen())
    }

    /// Checks that this member has caught up, so that a rolling restart may stop the next member.
    ///
    /// # Errors
    /// The member is not in sync. The error says what the member waits for.
    pub fn check_in_sync(&self, state: &CatalogState) -> Result<(), NotInSync> {
        if self.is_alone(state) {
            return Ok(());
        }
        self.inner.sync.lock().verdict
    }

    /// This node, and the other members that it knows to be running.
    pub fn live(&self) -> BTreeSet<NodeId> {
        let mut live = self.inner.gossip.running();
        live.insert(self.me());
        live
    }

    /// Sets whether this node's status reports say that its files are too damaged for a restart.
    pub fn set_damaged_data_dir(&self, is_damaged: bool) {
        self.inner.has_damaged_data_dir.store(is_damaged, Ordering::Relaxed);
    }

    /// Checks that this node may rejoin the store: stop serving from its damaged data directory, and copy all data
    /// again from the other members.
    ///
    /// # Errors
    /// The node must not rejoin yet. The message says what it must wait for.
    pub fn may_rejoin(&self, state: &CatalogState) -> Result<(), String> {
        let seen = self.inner.gossip.seen();
        let members = state.data_members();
        let loss = Loss::DataDir {
            is_serving: true,
            can_replicate: !state.reassignments().is_paused && !disks::is_unfit(&seen, self.me(), members),
        };
        redundancy::check_node(state, &seen, self.me(), loss)
    }

    /// Checks that this node may delete its files of a range that was reassigned to other members. The files may
    /// include the partitions of child ranges that don't run on this node.
    ///
    /// # Errors
    /// The files must stay for now. The message says what the node must wait for.
    pub fn may_delete(&self, state: &CatalogState, host: &RangeHost, range: RangeId) -> Result<(), String> {
        let seen = self.inner.gossip.seen();
        let in_use = state.ranges().filter(|row| !row.is_empty());
        // The successor of a child that was given up needs none of its records, and waits until these files are gone.
        let descends = |ancestors: &[RangeId]| {
            let mut line = ancestors.iter().skip_while(|id| **id != range);
            line.next().is_some() && !line.any(|id| state.was_given_up(*id))
        };
        let mut affected =
            in_use.filter(|row| row.id == range || descends(&row.ancestors) && host.range(row.id).is_none());
        affected.try_for_each(|row| redundancy::check_range(state, &seen, row.id, self.me(), Loss::Files))
    }

    /// Whether a range has completely moved to other members, so that this node's copy is no longer needed. Two
    /// conditions must hold. The catalog assigns the range only to other members. And the range's leader, in `term` or
    /// a later term, has recently reported that exactly those members vote and that none of them still copies data.
    /// If this node's disk is full, a voter may still be copying, because that voter may be waiting for space, too.
    pub fn has_settled_without_me(&self, state: &CatalogState, range: RangeId, term: u64) -> bool {
        let row = state.range(range).filter(|row| !row.voters.contains(&self.me()));
        let seen = self.inner.gossip.seen();
        let report = seen.range(range).filter(|report| report.term >= term);
        row.zip(report).is_some_and(|(row, report)| match seen.disk(self.me()) {
            DiskState::Full => report.consists_of(&row.voters),
            DiskState::Healthy | DiskState::Slow => report.settled_on(&row.voters),
        })
    }

    /// Transfers all leaderships of this node if possible, and accepts no new leaderships. Call this when the node
    /// stops. The caller must limit the time, because this node's own disk may hang.
    pub async fn transfer_leaderships(&self, store: &StoreHandles) {
        self.inner.stopping.store(true, Ordering::Relaxed);
        let led = led(store, self.me());
        // Report that this node is stopping before the transfers, so that no other member gives a leadership back.
        self.publish_status(report_of(store, &led, &mut self.inner.committed.lock()));
        join_all(led.into_keys().map(|range| self.transfer_leadership_of(store, range))).await;
    }

    /// Transfers the leadership of a range to a voter that has caught up, and waits briefly for one if needed. Does
    /// nothing if this node does not lead the range, or if no other voter is reachable.
    async fn transfer_leadership_of(&self, store: &StoreHandles, range: RangeId) {
        let deadline = Instant::now() + SUCCESSOR_TIMEOUT;
        let mut lagging = Vec::new();
        while let Some(progress) = store.host.progress(range) {
            let seen = self.inner.gossip.seen();
            let state = store.catalog.view();
            let mut voters = replicas(store, range, &progress, &state, &seen, &congested(&seen));
            voters.retain(|node, replica| {
                let is_there = replica.heard && !replica.is_ineligible && seen.live.contains(node);
                *node != self.me() && replica.voter && is_there && !lagging.contains(node)
            });
            if voters.is_empty() {
                return;
            }
            let preferred = state.range(range).and_then(|row| row.leader);
            let choice = choose_leader(self.me(), Condition::MustLeave, preferred, range.0 as usize, &voters);
            if let Choice::Transfer(to) = choice {
                let member = store.peers.name_of(to);
                match store.host.transfer_leader(range, to).await {
                    Ok(()) => tracing::info!(%range, member, "leadership transferred"),
                    // The control loop has transferred the leadership meanwhile.
                    Err(ChangeError::NotLeader { .. } | ChangeError::Busy) => {}
                    Err(ChangeError::Behind(_)) if voters.len() > 1 => {
                        lagging.push(to);
                        continue;
                    }
                    Err(error) => tracing::warn!(%range, member, %error, "leadership not transferred"),
                }
                return;
            }
            if Instant::now() >= deadline {
                tracing::warn!(%range, "leadership not transferred: no other voter is close to the end of the log");
                return;
            }
            tokio::time::sleep(SUCCESSOR_TIMEOUT / 20).await;
        }
    }

    /// Publishes this node's status report to the other members. `of_store` is the part of the report that describes
    /// the ranges, the catalog and the disk. This function adds the rest, such as the node's addresses, clock and load.
    fn publish_status(&self, of_store: StatusReport) {
        let inner = &*self.inner;
        let status_report = StatusReport {
            client_addresses: inner.reported.clone(),
            stopping: inner.stopping.load(Ordering::Relaxed),
            supported_store_version: SUPPORTED_STORE_VERSION,
            clock_ms: clock::own_ms(),
            join_errors: if of_store.led.contains_key(&SYSTEM_RANGE) {
                inner.adoptions.join_errors()
            } else {
                BTreeMap::new()
            },
            load: inner.load.get().map(|load| load()),
            process: inner.identity.node_status().borrow().process,
            has_damaged_data_dir: of_store.has_damaged_data_dir || inner.has_damaged_data_dir.load(Ordering::Relaxed),
            ..of_store
        };
        inner.gossip.put(self.me(), status_report.clone());
        inner.status_report.send_replace(Arc::new(status_report));
    }

    /// Updates the status of the members in the routing table.
    fn report_members(&self, store: &StoreHandles, started: Instant) {
        let state = store.catalog.view();
        store.routes.set_members(if self.is_alone(&state) {
            MemberStatus::default()
        } else {
            let seen = self.inner.gossip.recently_seen();
            let system = store.host.range(SYSTEM_RANGE);
            let voters = system.map(|range| range.voters()).unwrap_or_default();
            let is_starting = started.elapsed() < store.host.timing().response();
            let mut status = status(&state, self.me(), &seen, voters, is_starting);
            note_down(&mut status, &state, store.host.liveness().down());
            // Without a majority, clients must keep all addresses. A member that has never reported is left out,
            // because it may be this node that has just started.
            if status.no_majority.is_none() {
                let others = seen.reports.keys().copied().filter(|node| *node != self.me());
                let liveness = store.host.liveness();
                status
                    .starting
                    .extend(others.filter(|node| liveness.state(*node) == LivenessState::Starting));
                let long_ms = store.host.timing().response().as_millis() as u64;
                let waits = |node: &NodeId| {
                    seen.load(*node)
                        .is_some_and(|load| load.starting.is_some() && load.uptime_ms > long_ms)
                };
                status.waiting = status.starting.iter().copied().filter(waits).collect();
            }
            status.moved = self.inner.identity.moved.borrow().clone();
            status.missing_data = self.inner.identity.missing_data.lock().clone();
            // A new member is expected to be empty.
            let has_joined = |node| state.member(node).is_some_and(|one| one.phase != MemberPhase::Declared);
            status.missing_data.retain(|node, _| has_joined(*node));
            status.stuck = self.inner.progress.stuck(&state, self.me(), &seen);
            match status.no_majority {
                Some(_) => self.inner.sync.lock().note_no_majority(),
                None => self.inner.sync.lock().update(&state, self.me(), &seen),
            }
            status
        });
    }

    /// Whether this node is the store's only member.
    fn is_alone(&self, state: &CatalogState) -> bool {
        state.members().all(|member| member.node == Some(self.me()))
    }

    /// Waits until the control loop should run its next round. While nothing changes, every second tick is skipped.
    async fn next_round(&self, store: &StoreHandles, tick: &mut Interval, cadence: &mut Cadence) {
        loop {
            tick.tick().await;
            let state = store.catalog.view();
            let live = self.live();
            let all_run = state.members().all(|m| m.node.is_none_or(|node| live.contains(&node)));
            if !all_run || store.host.disk_state() != DiskState::Healthy {
                cadence.note_change();
            }
            if !cadence.skips_tick() {
                return;
            }
        }
    }

    /// The control loop: publishes this node's status, and moves the ranges that this node leads towards their desired
    /// voters and leader. It runs whenever the catalog changes. It also runs on a timer: twice a second, or once a
    /// second while nothing changes.
    async fn run(self, store: StoreHandles, started: Instant) {
        let mut changed = store.catalog.changed();
        let mut broken_links = store.peers.broken_links();
        let mut liveness = store.host.liveness().changes();
        let mut tick = clock::ticks(REPORT_INTERVAL);
        let mut work = LoopState {
            started,
            compares_disks_from: started,
            cadence: Cadence::new(),
            changes: Changes::default(),
            hold_downs: HoldDowns::default(),
            slow_commits: SlowCommits::default(),
            link: LinkWatch::default(),
            disks: DiskHistory::default(),
            next_disk_sample: started,
            controller: None,
            proposals: JoinSet::new(),
        };
        loop {
            let state = store.catalog.view();
            let is_alone = self.is_alone(&state);
            // To tell whether this node has peers, use the Raft membership of the system range. It is current, whereas
            // just after a start the catalog may come from an old checkpoint.
            let system = store.host.range(SYSTEM_RANGE);
            let has_peers = system.is_none_or(|range| range.members().iter().any(|node| *node != self.me()));
            self.inner.clock.set_has_peers(has_peers);
            // Among several members, a round follows at every second tick at the latest.
            store.host.note_running((!is_alone).then_some(2 * REPORT_INTERVAL));
            if is_alone {
                self.inner.clock.trust_own_clock();
                for range in store.host.running_ranges() {
                    range.set_shortage(None);
                    range.set_isolated(false);
                }
                let raise = state.version_to_raise(|_| Some(SUPPORTED_STORE_VERSION));
                if let Some(raise) = raise.filter(|_| work.proposals.is_empty()) {
                    tasks::spawn_in(
                        &mut work.proposals,
                        "store-version",
                        propose(store.catalog.clone(), store.host.liveness().clone(), vec![raise]),
                    );
                }
            } else {
                self.round(&store, &mut work);
            }
            self.report_members(&store, started);
            tokio::select! {
                // If this node is the store's only member, skip the timer: it has nothing to report or to reassign
                // until the catalog changes.
                () = self.next_round(&store, &mut tick, &mut work.cadence), if !is_alone => continue,
                () = liveness.next() => {}
                Ok(()) = broken_links.changed() => {}
                Some(_) = work.proposals.join_next() => continue,
                changed = changed.changed() => if changed.is_err() { return },
            }
            work.cadence.note_change();
        }
    }

    fn round(&self, store: &StoreHandles, work: &mut LoopState) {
        let inner = &*self.inner;
        let me = self.me();
        let state = store.catalog.view();
        let led = led(store, me);
        if !led.keys().eq(inner.status_report.borrow().led.keys()) {
            work.cadence.note_change();
        }
        self.publish_status(StatusReport {
            link: work.link.report(),
            ..report_of(store, &led, &mut self.inner.committed.lock())
        });
        inner
            .clock
            .compare(&inner.gossip.clocks(me, |node| state.member(node).is_some()));
        store.host.set_reassignment_rate(state.reassignments().rate());
        store.host.wal().write_commit_indexes();
        store.host.failures().retain(|work| match work {
            Work::Snapshot(range, to) => store
                .host
                .progress(range)
                .is_some_and(|led| led.members.contains_key(&to)),
            Work::ReplicaChange(range) => led.contains_key(&range),
            Work::Repair(..) | Work::Adoption(_) | Work::Reconciliation => true,
        });
        let mut seen = inner.gossip.seen();
        if Instant::now() >= work.next_disk_sample {
            work.next_disk_sample = Instant::now() + PLACEMENT_INTERVAL;
            work.disks.record(&state, &seen);
        }
        if led.contains_key(&SYSTEM_RANGE) {
            let controller = work.controller.get_or_insert_with(Controller::new);
            seen.absent = controller.absent(&state, &inner.gossip, &seen, work.started);
        } else {
            work.controller = None;
        }
        let preferred = state.ranges().map(|row| (row.id, row.leader));
        work.hold_downs
            .observe(&seen, me, preferred.chain([(SYSTEM_RANGE, None)]));
        let down = store.host.liveness().down();
        for range in store.host.running_ranges() {
            let id = range.id();
            let voters = range.voters();
            range.set_isolated(is_isolated(&seen, me, &voters));
            range.set_awaited(is_awaited(&seen, &down, me, id, &voters));
            range.set_shortage(
                disks::shortage(&seen, id).or_else(|| disks::shortage_without_leader(&seen, id, &voters)),
            );
            // If this node has lost the leadership, its last commands may still be pending. It learns their outcomes
            // only when its replica catches up with the new leader. If the replica is behind or the disk is slow, that
            // could take long, so stop waiting for them.
            let is_behind = seen.replica(id, me).is_some_and(|own| own.lacks_committed);
            if (is_behind || seen.disk(me) == DiskState::Slow) && range.leadership().borrow().leader != Some(me) {
                range.abandon_commands();
            }
        }
        // A paused member's disk may have become slow unnoticed. Its reports show that only after two more syncs.
        if store.leases.shows_pause() {
            work.compares_disks_from = Instant::now() + 3 * Timing::SLOWEST_SYNC;
        }
        let is_writable = seen.recent(me).is_some_and(disks::is_writable);
        let compares_disks = !is_writable || Instant::now() >= work.compares_disks_from;
        let overdue = work.slow_commits.observe(&led);
        let voters_of = |range: &RangeId| Some(store.host.range(*range)?.voters());
        let overdue_voters = Vec::from_iter(overdue.iter().filter_map(voters_of));
        work.link.judge(&seen, me, &overdue_voters);
        work.link.measure(&store.peers, &seen);
        if link(&seen, me) != work.link.report() || !overdue.is_empty() {
            work.cadence.note_change();
        }
        let congested = congested(&seen);
        for (range, progress) in &led {
            let mut replicas = replicas(store, *range, progress, &state, &seen, &congested);
            for (node, replica) in &mut replicas {
                replica.is_held_down |= work.hold_downs.applies_to(*node);
            }
            let delays_transfer = work.changes.delays_transfer(*range);
            let mut start = |step: Step| {
                if work.changes.consider(&store.host, *range, &step)
                    && let Step::Transfer(to) = step
                {
                    work.hold_downs.expect(&seen, *range, to, progress.term + 1);
                }
            };
            let is_overdue = overdue.contains(range);
            let has_worse_disk = compares_disks && disks::has_healthier_majority(&seen, me, voters(&replicas));
            let trouble = if is_overdue && congestion::is_bottleneck(&seen, me, &replicas) {
                Some(Condition::Bottleneck)
            } else if has_worse_disk {
                Some(Condition::MustLeave)
            } else {
                (link(&seen, me).is_slow && !is_overdue && !delays_transfer).then_some(Condition::SlowLink)
            };
            let preferred = state.range(*range).and_then(|row| row.leader);
            let candidates = replicas
                .iter()
                .filter(|(node, _)| !has_worse_disk || disks::is_healthier(&seen, **node, me));
            let step = match trouble.map(|trouble| choose_leader(me, trouble, preferred, range.0 as usize, candidates))
            {
                Some(Choice::Resign) => Some(Step::Resign(progress.term)),
                Some(Choice::Transfer(successor)) => Some(Step::Transfer(successor)),
                Some(Choice::Stay) | None => None,
            };
            if let Some(step) = step {
                start(step);
                continue;
            }
            let goal = match *range {
                SYSTEM_RANGE => {
                    let mut known = inner.adoptions.met();
                    known.extend(progress.members.keys());
                    Some(system_goal(&state, &known, &seen))
                }
                range => range_goal(&state, range),
            };
            let step = match &progress.joint {
                // The previous leader failed during Raft's joint consensus, so complete that membership change first.
                // Until then, the range needs a majority of both its old and its new voters.
                Some(voters) => Some(Step::Voters(voters.clone())),
                None => goal.and_then(|goal| next_step(me, &goal, &replicas)),
            };
            let is_paused = |step: &Step| match step {
                Step::AddLearner(_) => *range != SYSTEM_RANGE && state.reassignments().is_paused,
                Step::Transfer(_) => delays_transfer,
                Step::RemoveLearner(_) | Step::Voters(_) | Step::Resign(_) => false,
            };
            if let Some(step) = step.filter(|step| !is_paused(step)) {
                work.cadence.note_change();
                start(step);
            }
        }
        if let Some(controller) = &mut work.controller {
            inner.adoptions.check_members(store, me, &state, &seen);
            inner.gossip.retain(|node| node == me || state.member(node).is_some());
            if work.proposals.is_empty()
                && let Some(plan) = controller.plan(&state, seen, &work.disks)
            {
                let catalog = store.catalog.clone();
                let members = store.host.liveness().clone();
                tasks::spawn_in(&mut work.proposals, "placement", async move {
                    let commands = storage::threads::blocking(plan).await.unwrap_or_default();
                    propose(catalog, members, commands).await;
                });
            }
        }
    }
}

/// What the control loop keeps between its rounds.
struct LoopState {
    started: Instant,
    /// Until this time, a disk that is only slow is no reason to transfer a leadership.
    compares_disks_from: Instant,
    cadence: Cadence,
    changes: Changes,
    hold_downs: HoldDowns,
    slow_commits: SlowCommits,
    link: LinkWatch,
    /// Every member keeps this history, because the catalog's leader often changes just when disks fill or are freed.
    disks: DiskHistory,
    next_disk_sample: Instant,
    /// Set while this node leads the catalog.
    controller: Option<Controller>,
    proposals: JoinSet<()>,
}

/// The part of a status report that describes the ranges, the catalog, the disk and the links.
fn report_of(
    store: &StoreHandles,
    led: &BTreeMap<RangeId, RangeProgress>,
    committed: &mut CommitHistory,
) -> StatusReport {
    let mut digests = Vec::new();
    let mut copied = BTreeMap::new();
    let mut damaged_ranges = BTreeSet::new();
    let usage = |range| store.host.bulk(range).map(|bulk| bulk.usage()).unwrap_or_default();
    for range in store.host.running_ranges() {
        digests.extend(range.digests().into_iter().map(|digest| (range.id(), digest)));
        if store.host.bulk(range.id()).is_some_and(|bulk| bulk.is_damaged()) {
            damaged_ranges.insert(range.id());
        }
        if !range.votes() || range.is_installing() {
            copied.insert(range.id(), usage(range.id()).bytes);
        }
    }
    committed.retain(|range| led.contains_key(range));
    let report = |(range, progress): (&RangeId, &RangeProgress)| {
        let timing = store.host.timing();
        let earlier = committed.record(*range, progress.committed, timing.synced_response());
        let mut report = RangeReport::of(progress, earlier, timing);
        report.usage = usage(*range);
        (*range, report)
    };
    // A member has no path for a moment when its detour changes. That must not make a leader resign.
    let mut broken_links = store.peers.broken_links().borrow().clone();
    broken_links.cut_off = &broken_links.cut_off & &store.host.liveness().down();
    StatusReport {
        led: led.iter().map(report).collect(),
        copied,
        fetch_rate: store.host.fetch_rate(),
        disk: store.host.disk_state(),
        write_latency: Some(store.host.write_latency()),
        catalog: store.catalog.view().progress(),
        damaged_ranges,
        has_damaged_data_dir: !store.host.wal().damaged_segments().borrow().is_empty(),
        log_end: store.host.wal().durable_end(),
        broken_links,
        digests,
        ..StatusReport::default()
    }
}

fn led(store: &StoreHandles, me: NodeId) -> BTreeMap<RangeId, RangeProgress> {
    let state = store.catalog.view();
    let ranges = state.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
    let progress = |range| {
        let now = *store.host.range(range)?.leadership().borrow();
        let leads = now.serves_here && now.leader == Some(me);
        Some((range, store.host.progress(range).filter(|_| leads)?))
    };
    ranges.filter_map(progress).collect()
}

/// The replicas of a range that this node leads. A replica that lacks a few committed entries still counts as caught
/// up, because Raft sends it these entries before any membership change.
fn replicas(
    store: &StoreHandles,
    range: RangeId,
    progress: &RangeProgress,
    state: &CatalogState,
    seen: &ClusterView,
    congested: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, Replica> {
    let me = store.peers.node();
    let report = RangeReport::of(progress, EarlierCommits::default(), store.host.timing());
    let mut replicas = redundancy::replicas(state, seen, range, &report);
    for (&node, replica) in &mut replicas {
        let is_up = node == me || store.host.liveness().state(node) == LivenessState::Up;
        let lags = seen.replica(range, node).is_some_and(|own| own.lacks_committed);
        replica.is_ineligible |= !are_connected(seen, me, node);
        replica.is_behind = !is_up || lags || congested.contains(&node);
        replica.is_held_down = disks::slows_election(seen, node, report.voters());
    }
    replicas
}

fn congested(seen: &ClusterView) -> BTreeSet<NodeId> {
    let live = seen.live.iter().copied();
    live.filter(|node| congestion::is_congested(seen, *node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_report_of_a_member_says_that_it_is_starting() {
        let membership = Membership::new(Identity::new(NodeId(1), None), ReportedAddresses::default());
        assert!(!membership.inner.status_report.borrow().serves_clients());
    }
}
