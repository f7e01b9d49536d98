//! The nodes, the network and the clients, step by step.
//!
//! Each node has a runtime of its own with a clock of its own, which moves as the simulation says: a node that stands
//! still is not stepped, one that goes on finds that its clock has jumped, and one that is killed is dropped with its
//! runtime.

mod disasters;
mod drill;
mod observe;
mod operator_errors;
mod sizes;

pub use disasters::Volume;

use crate::bucket::SimulatedBucket;
use crate::damage::{self, Damage, Victim};
use crate::endpoints::{Endpoints, Life};
use crate::heap;
use crate::history::History;
use crate::net::Net;
use crate::node::{Beginning, DATA, Launch, Node, ProcessPhase, id_of, kafka_address};
use crate::plan::Plan;
use crate::plan::disks::ReportedDisk;
use crate::seeded;
use crate::trace::Trace;
use crate::workload::replace;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::fs::{FileSystem, MemoryFs};
use storage::ids::NodeId;
use storage::planted::{self, Bug};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Milliseconds of a step. What is sent within one arrives in a later one.
pub const STEP: u64 = 2;

pub struct World {
    pub now: u64,
    pub net: Net,
    pub bucket: SimulatedBucket,
    pub endpoints: Endpoints,
    pub history: History,
    pub clients: Runtime,
    plan: Arc<Plan>,
    /// One machine for each member, and a spare machine for copies of their data directories.
    machines: Vec<Machine>,
    /// A data directory that an operator has put aside.
    aside: Option<MemoryFs>,
    /// Members that are being replaced, and whether nothing is left on them.
    leaving: Vec<(usize, Arc<AtomicBool>)>,
    /// The files that are about to be damaged.
    victims: BTreeMap<(usize, Damage), Victim>,
    operators: Vec<JoinHandle<()>>,
}

/// Where a node lives.
struct Machine {
    /// The node that was last open there.
    id: NodeId,
    /// As `--node-id`.
    configured_id: Option<NodeId>,
    files: MemoryFs,
    /// How long a sync of its log takes, in milliseconds.
    sync_time: RangeInclusive<u64>,
    life: Option<Alive>,
    motion: Motion,
    /// Milliseconds that it stood still together with its clock.
    stalled: u64,
    /// Milliseconds that it stood still, of which its clock does not know yet.
    behind: u64,
    /// Seconds that its wall clock is ahead.
    ahead: i64,
    /// Whether the machine's data directory was damaged, or replaced by an old copy.
    may_be_damaged: bool,
    /// Whether an operator has tried to drop the node, and will delete its data directory when it exits.
    may_be_dropped: bool,
}

/// Whether a node is stepped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Motion {
    Runs,
    /// Its clock jumps when it goes on.
    Paused,
    /// Its clock stands still, too.
    Stalled,
}

struct Alive {
    launch: Launch,
    /// When it began.
    since: u64,
    runtime: Runtime,
    node: Arc<OnceLock<Node>>,
    failed: Arc<Mutex<Option<anyhow::Error>>>,
    /// Whether its log was compared with what it had confirmed in earlier lives.
    is_checked: AtomicBool,
}

/// A runtime that is stepped.
fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
}

fn step(runtime: &Runtime, time: u64) {
    runtime.block_on(async { tokio::time::sleep(Duration::from_millis(time)).await });
}

impl World {
    pub fn new(seed: u64, plan: Arc<Plan>, trace: Trace, only: Option<String>) -> Self {
        let history = History::new(trace.clone(), only);
        history.record(|i| i.majority.extra_lease = plan.extra_lease());
        let machine = |node: usize| Machine {
            id: id_of(node),
            configured_id: Some(id_of(node)),
            files: MemoryFs::new(seed.wrapping_mul(1000) + node as u64),
            sync_time: 0..=plan.slow_sync,
            life: None,
            motion: Motion::Runs,
            stalled: 0,
            behind: 0,
            ahead: 0,
            may_be_damaged: false,
            may_be_dropped: false,
        };
        Self {
            now: 0,
            net: Net::new(seed, trace),
            bucket: SimulatedBucket::default(),
            endpoints: Endpoints::new(seed, plan.nodes, history.clone()),
            history,
            clients: runtime(),
            machines: (0..=plan.nodes).map(machine).collect(),
            aside: None,
            leaving: Vec::new(),
            victims: BTreeMap::new(),
            operators: Vec::new(),
            plan,
        }
    }

    /// Everything goes on by a step.
    pub fn step(&mut self) {
        self.now += STEP;
        seeded::pass(Duration::from_millis(self.now));
        self.history.pass(self.now);
        self.net.deliver(self.now);
        for machine in &mut self.machines {
            let Some(alive) = &machine.life else { continue };
            seeded::set_ahead(machine.ahead);
            match machine.motion {
                Motion::Runs => seeded::set_stalled(machine.stalled),
                Motion::Paused => machine.behind += STEP,
                Motion::Stalled => machine.stalled += STEP,
            }
            if machine.motion != Motion::Runs {
                continue;
            }
            if machine.behind > 0 {
                let behind = Duration::from_millis(std::mem::take(&mut machine.behind));
                alive.runtime.block_on(async { tokio::time::advance(behind).await });
            }
            heap::in_node(|| step(&alive.runtime, STEP));
        }
        seeded::set_ahead(0);
        seeded::set_stalled(0);
        step(&self.clients, STEP);
        self.look();
        let has_left = |(_, left): &mut (usize, Arc<AtomicBool>)| left.load(Ordering::Relaxed);
        for (node, _) in self.leaving.extract_if(.., has_left).collect::<Vec<_>>() {
            self.wipe(node);
            self.start(node);
        }
    }

    /// Jumps over idle time. To the nodes, this is a pause of all machines.
    pub fn skip(&mut self, ms: u64) {
        self.now += ms;
        self.machines.iter_mut().for_each(|machine| machine.behind += ms);
        let time = Duration::from_millis(ms);
        self.clients.block_on(async { tokio::time::advance(time).await });
    }

    /// A node's next life begins.
    pub fn start(&mut self, node: usize) {
        let launch = match (self.now, node) {
            (0, 0) => Launch::First,
            (0, _) => Launch::New,
            _ => Launch::Usual,
        };
        self.launch(node, launch);
    }

    fn launch(&mut self, node: usize, launch: Launch) {
        self.set_sync_time(node, self.machines[node].sync_time.clone());
        let machine = &mut self.machines[node];
        if machine.life.is_some() {
            return;
        }
        self.history.note(format_args!("start {node}: {launch:?}"));
        let line = self.net.begin(id_of(node));
        let runtime = runtime();
        let open = Arc::new(OnceLock::new());
        let failed = Arc::new(Mutex::new(None));
        let beginning = Beginning {
            net: self.net.clone(),
            line,
            kafka: kafka_address(&self.plan, node),
            id: machine.configured_id,
            files: machine.files.clone(),
            disk: self.plan.disks.get(node).copied().unwrap_or(ReportedDisk::AMPLE),
            bucket: self.bucket.for_node(node),
            plan: self.plan.clone(),
            timing: self.plan.timing(node),
            launch,
        };
        runtime.spawn({
            let open = open.clone();
            let failed = failed.clone();
            async move {
                match Box::pin(beginning.open()).await {
                    Ok(node) => drop(open.set(node)),
                    Err(error) => *failed.lock() = Some(error),
                }
            }
        });
        let life = Life {
            runtime: runtime.handle().clone(),
            node: open.clone(),
        };
        self.endpoints.set(node, Some(life));
        machine.life = Some(Alive {
            launch,
            since: self.now,
            runtime,
            node: open,
            failed,
            is_checked: AtomicBool::new(false),
        });
        machine.motion = Motion::Runs;
        machine.stalled = 0;
        machine.behind = 0;
    }

    /// A node's life ends. With the power, what was not synced is lost in part.
    pub fn kill(&mut self, node: usize, power: bool, silent: bool) {
        let machine = &mut self.machines[node];
        let Some(alive) = machine.life.take() else { return };
        self.history.note(format_args!(
            "kill {node}{}",
            if power { " with the power" } else { "" }
        ));
        self.endpoints.set(node, None);
        self.net.end(id_of(node), silent);
        if power {
            machine.files.crash();
        } else {
            machine.files.kill();
        }
        let Alive { runtime, node, .. } = alive;
        drop(runtime);
        drop(node);
    }

    /// Sends SIGTERM to a node. One that is still starting exits at once.
    pub fn stop(&mut self, node: usize) {
        match self.machines[node].life.as_ref().and_then(|life| life.node.get()) {
            Some(open) if open.phase() != ProcessPhase::Starting => open.terminate.notify_one(),
            _ => self.kill(node, false, false),
        }
    }

    /// A node's life ends, and its disk is lost. What lives there next is another node.
    pub fn wipe(&mut self, node: usize) {
        self.kill(node, true, false);
        self.history.note(format_args!("wipe {node}"));
        let machine = &mut self.machines[node];
        if !planted::has(Bug::OldIdReturns) {
            machine.id = NodeId(machine.id.0.wrapping_add(100));
        }
        machine.configured_id = Some(machine.id);
        machine.may_be_dropped = false;
        machine.files = MemoryFs::new(machine.id.0 as u64);
    }

    /// A member is dropped, emptied and declared anew.
    pub fn replace(&mut self, node: usize) {
        let left = Arc::new(AtomicBool::new(false));
        self.clients
            .spawn(replace(self.endpoints.clone(), node, self.id(node), left.clone()));
        self.leaving.push((node, left));
    }

    /// A node's disk has only so many bytes left; `None`: as many as it likes.
    pub fn limit_space(&mut self, node: usize, left: Option<u64>) {
        let files = &self.machines[node].files;
        files.set_capacity(left.map_or(u64::MAX, |left| files.used() + left));
    }

    /// Each sync of a node's log takes so many milliseconds.
    pub fn set_sync_time(&mut self, node: usize, ms: RangeInclusive<u64>) {
        let machine = &mut self.machines[node];
        let time = Duration::from_millis(*ms.start())..=Duration::from_millis(*ms.end());
        machine.files.slow_syncs(&Path::new(DATA).join("wal"), time);
        machine.sync_time = ms;
    }

    /// The syncs of a node's log take as long as the plan says.
    pub fn reset_sync_time(&mut self, node: usize) {
        self.set_sync_time(node, 0..=self.plan.slow_sync);
    }

    /// Chooses the file for a damage.
    pub fn aim(&mut self, node: usize, damage: Damage) {
        if let Some(victim) = damage.choose(&self.machines[node].files) {
            self.victims.insert((node, damage), victim);
        }
    }

    /// Damages the chosen file.
    pub fn damage(&mut self, node: usize, damage: Damage) {
        // Compaction or the log may have removed the file meanwhile.
        let files = self.machines[node].files.clone();
        let chosen = self
            .victims
            .remove(&(node, damage))
            .filter(|victim| files.open(&victim.path).is_ok() && !damage.loses_last_writes());
        let Some(victim) = chosen.or_else(|| damage.choose(&files)) else {
            return;
        };
        if damage.is_of_data_dir() {
            // After a power cut, damage to the last writes looks like an interrupted write.
            if self.open(node).is_none() {
                return;
            }
            self.machines[node].may_be_damaged = true;
        }
        if damage.stops {
            self.kill(node, false, false);
        }
        let outcome = damage.apply(&files, &victim);
        self.history
            .note(format_args!("{:?} {}: {outcome:?}", damage.how, victim.path.display()));
        if damage.stops {
            self.start(node);
        }
    }

    /// Whether the record with this value is in a file of large batches that the write-ahead log has released.
    pub fn has_released(&self, node: usize, value: &str) -> bool {
        damage::find_in_extents(&self.machines[node].files, value.as_bytes()).is_ok()
    }

    /// Damages the released record with this value. The node restarts, because it has its newest batches in memory.
    pub fn damage_record(&mut self, node: usize, value: &str) {
        self.kill(node, false, false);
        let files = &self.machines[node].files;
        let (path, at) = damage::find_in_extents(files, value.as_bytes()).expect("an extent has the record");
        files.flip_bit(&path, at * 8).expect("the file was just read");
        self.start(node);
    }

    /// Starts the work of an operator.
    pub fn operate<F: Future<Output = ()> + Send + 'static>(&mut self, work: impl FnOnce(Endpoints) -> F) {
        self.operators.push(self.clients.spawn(work(self.endpoints.clone())));
    }

    /// Whether all operators have finished.
    pub fn operators_are_done(&self) -> bool {
        self.operators.iter().all(JoinHandle::is_finished)
    }

    /// A node's wall clock is so many seconds ahead.
    pub fn set_clock(&mut self, node: usize, ahead: i64) {
        self.machines[node].ahead = ahead;
    }

    /// The node that lives in a place now.
    pub fn id(&self, node: usize) -> NodeId {
        self.machines[node].id
    }

    pub fn set_motion(&mut self, node: usize, motion: Motion) {
        self.machines[node].motion = motion;
    }

    /// A sync of a node's disk fails, after so many that go well.
    pub fn fail_sync(&mut self, node: usize, after: u64) {
        self.machines[node].files.fail_sync(after);
    }

    /// A life of a node that is open.
    pub fn open(&self, node: usize) -> Option<&Node> {
        self.machines[node]
            .life
            .as_ref()?
            .node
            .get()
            .filter(|node| node.phase() < ProcessPhase::Closing)
    }

    pub fn is_up(&self, node: usize) -> bool {
        self.machines[node].life.is_some()
    }

    /// Has a node do something.
    pub fn command<F: Future<Output = ()> + Send + 'static>(&self, node: usize, work: impl FnOnce(&Node) -> F) {
        if let (Some(alive), Some(open)) = (&self.machines[node].life, self.open(node)) {
            drop(alive.runtime.spawn(work(open)));
        }
    }
}
