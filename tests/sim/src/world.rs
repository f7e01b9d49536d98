//! The nodes, the network and the clients, step by step.
//!
//! Each node has a runtime of its own with a clock of its own, which moves as the simulation says: a node that stands
//! still is not stepped, one that goes on finds that its clock has jumped, and one that is killed is dropped with its
//! runtime.

use crate::damage::{Damage, Victim};
use crate::endpoints::{Endpoints, Life};
use crate::history::{History, Violation};
use crate::invariants::LIVENESS;
use crate::net::Net;
use crate::node::{Beginning, Node, id_of};
use crate::plan::Plan;
use crate::seeded;
use crate::trace::Trace;
use crate::workload::replace;
use cluster::fs::{FileSystem, MemoryFs};
use cluster::ids::{NodeId, SYSTEM_RANGE};
use cluster::planted::{self, Bug};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tessaridb::node::storage::Damaged;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Milliseconds of a step. What is sent within one arrives in a later one.
pub const STEP: u64 = 2;

/// Milliseconds between two looks at what followers have confirmed.
const PROMISES: u64 = 100;

pub struct World {
    pub now: u64,
    pub net: Net,
    pub endpoints: Endpoints,
    pub history: History,
    pub clients: Runtime,
    plan: Arc<Plan>,
    machines: Vec<Machine>,
    /// Members that are being replaced, and whether nothing is left on them.
    leaving: Vec<(usize, Arc<AtomicBool>)>,
    /// The files that are about to be damaged.
    victims: BTreeMap<Damage, Victim>,
    operators: Vec<JoinHandle<()>>,
}

/// Where a node lives.
struct Machine {
    /// The node that lives there.
    id: NodeId,
    /// Its disk was lost, and no store has taken it in since.
    empty: Arc<AtomicBool>,
    files: MemoryFs,
    /// It has begun the store, or is not to.
    began: bool,
    life: Option<Alive>,
    stands: bool,
    /// Milliseconds that it stood still, of which its clock does not know yet.
    behind: u64,
    /// Seconds that its wall clock is ahead.
    ahead: i64,
    /// A file was damaged without which the node can't start.
    may_be_damaged: bool,
}

struct Alive {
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
        let machine = |node: usize| Machine {
            id: id_of(node),
            empty: Arc::default(),
            files: MemoryFs::new(seed.wrapping_mul(1000) + node as u64),
            began: node > 0,
            life: None,
            stands: false,
            behind: 0,
            ahead: 0,
            may_be_damaged: false,
        };
        Self {
            now: 0,
            net: Net::new(seed, trace),
            endpoints: Endpoints::new(seed, plan.nodes, history.clone()),
            history,
            clients: runtime(),
            machines: (0..plan.nodes).map(machine).collect(),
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
            if machine.stands {
                machine.behind += STEP;
                continue;
            }
            if machine.behind > 0 {
                let behind = Duration::from_millis(std::mem::take(&mut machine.behind));
                alive.runtime.block_on(async { tokio::time::advance(behind).await });
            }
            step(&alive.runtime, STEP);
        }
        seeded::set_ahead(0);
        step(&self.clients, STEP);
        self.look();
        let has_left = |(_, left): &mut (usize, Arc<AtomicBool>)| left.load(Ordering::Relaxed);
        for (node, _) in self.leaving.extract_if(.., has_left).collect::<Vec<_>>() {
            self.wipe(node);
            self.start(node);
        }
    }

    /// A node's next life begins.
    pub fn start(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if machine.life.is_some() {
            return;
        }
        self.history.note(format_args!("start {node}"));
        let line = self.net.begin(id_of(node));
        let runtime = runtime();
        let (open, failed) = (Arc::new(OnceLock::new()), Arc::new(Mutex::new(None)));
        let beginning = Beginning {
            net: self.net.clone(),
            line,
            id: machine.id,
            empty: machine.empty.clone(),
            files: machine.files.clone(),
            plan: self.plan.clone(),
            first: !std::mem::replace(&mut machine.began, true),
        };
        runtime.spawn({
            let (open, failed) = (open.clone(), failed.clone());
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
            runtime,
            node: open,
            failed,
            is_checked: AtomicBool::new(false),
        });
        machine.stands = false;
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
        machine.stands = false;
        let Alive { runtime, node, .. } = alive;
        drop(runtime);
        drop(node);
    }

    /// A node's life ends, and its disk is lost. What lives there next is another node.
    pub fn wipe(&mut self, node: usize) {
        self.kill(node, true, false);
        self.history.note(format_args!("wipe {node}"));
        let machine = &mut self.machines[node];
        if !planted::has(Bug::OldIdReturns) {
            machine.id = NodeId(machine.id.0 + 100);
        }
        machine.empty.store(true, Ordering::Relaxed);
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

    /// Chooses the file for a damage.
    pub fn aim(&mut self, node: usize, damage: Damage) {
        if let Some(victim) = damage.choose(&self.machines[node].files) {
            self.victims.insert(damage, victim);
        }
    }

    /// Damages the chosen file. If only a start reads it, the node's process ends before, and starts again.
    pub fn damage(&mut self, node: usize, damage: Damage) {
        // Compaction or the log may have removed the file meanwhile.
        let files = self.machines[node].files.clone();
        let chosen = self
            .victims
            .remove(&damage)
            .filter(|victim| files.open(&victim.path).is_ok() && !damage.loses_last_writes());
        let Some(victim) = chosen.or_else(|| damage.choose(&files)) else {
            return;
        };
        if damage.is_of_folder() {
            // After a power cut, damage to the last writes looks like an interrupted write.
            if self.open(node).is_none() {
                return;
            }
            self.kill(node, false, false);
            self.machines[node].may_be_damaged = true;
        }
        let outcome = damage.apply(&files, &victim);
        self.history
            .note(format_args!("{:?} {}: {outcome:?}", damage.how, victim.path.display()));
        if damage.is_of_folder() {
            self.start(node);
        }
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

    pub fn pause(&mut self, node: usize, stands: bool) {
        self.machines[node].stands = stands;
    }

    /// A sync of a node's disk fails, after so many that go well.
    pub fn fail_sync(&mut self, node: usize, after: u64) {
        self.machines[node].files.fail_sync(after);
    }

    /// A life of a node that is open.
    pub fn open(&self, node: usize) -> Option<&Node> {
        self.machines[node].life.as_ref()?.node.get()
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

    /// What shows at every moment.
    fn look(&mut self) {
        let (mut ended, mut damaged) = (Vec::new(), Vec::new());
        for (number, machine) in self.machines.iter().enumerate() {
            let Some(alive) = &machine.life else { continue };
            if let Some(error) = alive.failed.lock().take() {
                let why = format!("{error:#}");
                if machine.may_be_damaged && error.is::<Damaged>() {
                    damaged.push((number, why));
                    continue;
                }
                // A disk that fails or is full ends what is being opened, too.
                if why.contains("os error 5") || why.contains("os error 28") {
                    ended.push(number);
                    continue;
                }
                self.history.violate(Violation {
                    invariant: LIVENESS,
                    what: format!("node {number} does not open: {why}"),
                });
            }
            let Some(node) = alive.node.get() else { continue };
            if node.host.fatal().borrow().is_some() {
                ended.push(number);
                continue;
            }
            if !self.plan.moves_ranges() && !alive.is_checked.swap(true, Ordering::Relaxed) {
                self.history.report(|i| i.promises.restarted(node.id, &node.host));
            }
            let diverged = &node.broker.routes().members().diverged;
            self.history.report(|i| i.replicas.agree(diverged));
            let view = node.broker.catalog().view();
            self.history.report(|i| i.catalog.show(node.id.0, &view));
            let ranges = view.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
            for range in ranges.filter_map(|id| node.host.range(id)) {
                let now = *range.leadership().borrow();
                if now.serves_here
                    && self.now.is_multiple_of(PROMISES)
                    && let Some(progress) = node.host.progress(range.id())
                {
                    self.history.report(|i| i.promises.note(node.id, range.id(), &progress));
                }
                if let Some(leader) = now.leader {
                    self.history
                        .report(|i| i.leaders.report(node.id, range.id(), now.term, leader));
                }
            }
        }
        // It returns as a new node, as `node::rejoin` does.
        for (node, why) in damaged {
            self.history.note(format_args!("node {node}: {why}"));
            self.machines[node].may_be_damaged = false;
            self.wipe(node);
            self.start(node);
        }
        for node in ended {
            self.history.note(format_args!("node {node} writes no more"));
            self.kill(node, true, false);
        }
    }
}
