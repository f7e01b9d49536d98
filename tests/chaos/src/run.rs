//! A chaos run: starts a cluster and clients, injects faults, and checks the history.

use crate::check::{HistoryViolation, check};
use crate::faults::{Fault, Schedule, Tools, lease_ms};
use crate::history::{self, Event, Recorder};
use crate::member::{Member, MemberSettings};
use crate::net::Net;
use crate::table::Table;
use crate::work::{self, GROUP, Scene, WITHOUT_IDEMPOTENCE};
use anyhow::{Context, ensure};
use harness::info::{NodeInfo, TopicInfo};
use harness::launch::{form_store, make_certificates};
use harness::wait::poll;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const PARTITIONS: i32 = 9;
const CONSUMERS: u64 = 2;
/// Deadline for starting the cluster, and for recovering after the last fault.
const TIMEOUT: Duration = Duration::from_secs(180);
/// How long to observe the recovered cluster before the end.
const AFTER: Duration = Duration::from_secs(5);

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The program under test.
    pub program: PathBuf,
    /// Directory for data, logs and the history.
    pub directory: PathBuf,
    /// Number of members, at least three.
    pub members: usize,
    /// Duration of the faults.
    pub length: Duration,
    /// Seed of the lease and of the random faults.
    pub seed: u64,
    /// The available faults.
    pub tools: Tools,
    /// The library that changes clocks, for [`Tools::clock`].
    pub clock: Option<PathBuf>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The violations; empty if the run passed.
    pub wrong: Vec<HistoryViolation>,
    /// The history file.
    pub history: PathBuf,
    /// Number of acknowledged records.
    pub acknowledged: usize,
    /// Number of steps with faults.
    pub steps: usize,
}

struct Store {
    members: Vec<Member>,
    net: Option<Net>,
}

/// Runs the plan. It takes little longer than the plan's duration. Members are killed when the calling thread ends.
///
/// # Errors
/// The cluster did not start, a member ended by itself, or the machine failed. Nothing was checked.
pub fn run(plan: &Plan) -> anyhow::Result<Outcome> {
    ensure!(plan.members >= 3, "three members at least");
    std::fs::create_dir_all(&plan.directory)?;
    let history = plan.directory.join("history");
    let recorder = Arc::new(Recorder::create(&history)?);
    eprintln!("the lease is {} ms", lease_ms(plan.seed));
    let mut store = Store::form(plan)?;
    let scene = Scene {
        recorder: recorder.clone(),
        members: store.members.iter().map(Member::kafka).collect(),
        partitions: PARTITIONS,
    };
    recorder.add(&Event::Began {
        members: (0..plan.members as u32).collect(),
        partitions: PARTITIONS,
        without_idempotence: WITHOUT_IDEMPOTENCE.into(),
        groups: vec![GROUP.into()],
    });
    let producers = work::producers(&scene, lease_ms(plan.seed))?;
    let table = Table::start(&scene.bootstrap())?;
    let group = work::group(&scene, CONSUMERS);
    let askers = work::pollers(&scene);
    let end = Instant::now() + plan.length;
    let mut steps = 0;
    for step in Schedule::new(plan.seed, plan.members, plan.tools) {
        let from = recorder.now();
        for fault in &step.faults {
            let at = recorder.now();
            eprintln!("{:>8} ms  {fault}", at);
            recorder.add(&Event::Fault {
                at,
                text: fault.to_string(),
            });
            store.inflict(*fault)?;
        }
        std::thread::sleep(step.hold);
        for fault in &step.faults {
            if let Fault::Kill { member } = fault {
                recorder.add(&Event::Restarted {
                    at: recorder.now(),
                    member: *member as u32,
                });
            }
            store.heal(*fault)?;
            if let Fault::Slow { .. } = fault {
                let to = recorder.now();
                recorder.add(&Event::ClientsDelayed { from, to });
            }
        }
        let at = recorder.now();
        recorder.add(&Event::Fault {
            at,
            text: "healed".into(),
        });
        steps += 1;
        if Instant::now() >= end {
            break;
        }
        std::thread::sleep(step.quiet);
        store.live()?;
    }
    recorder.add(&Event::Healed { at: recorder.now() });
    eprintln!("{:>8} ms  all is healed", recorder.now());
    std::thread::sleep(AFTER);
    producers.finish()?;
    let start = Instant::now();
    while start.elapsed() < TIMEOUT && !(0..plan.members).all(|via| work::is_at_end(&scene, via)) {
        std::thread::sleep(Duration::from_millis(200));
    }
    group.finish()?;
    work::read_all(&scene, TIMEOUT);
    askers.finish()?;
    let table = table
        .finish()
        .map_err(|why| HistoryViolation::Compaction { why: why.to_string() });
    store.live()?;
    recorder.flush()?;
    let events = history::read(&history)?;
    let acknowledged = events.iter().filter(|e| matches!(e, Event::Acknowledged { .. }));
    Ok(Outcome {
        wrong: check(&events).into_iter().chain(table.err()).collect(),
        acknowledged: acknowledged.count(),
        history,
        steps,
    })
}

impl Store {
    fn form(plan: &Plan) -> anyhow::Result<Self> {
        let net = plan.tools.net.then(|| Net::new(plan.members)).transpose()?;
        let address = |member| {
            net.as_ref()
                .map_or_else(|| "127.0.0.1".into(), |net| net.address(member))
        };
        let addresses: Vec<String> = (0..plan.members).map(address).collect();
        let pki = plan.directory.join("pki");
        let mut names: Vec<&str> = addresses.iter().map(String::as_str).collect();
        names.dedup();
        make_certificates(&plan.program, &pki, &names)?;
        let place = |member: usize| MemberSettings {
            program: plan.program.clone(),
            directory: plan.directory.join(format!("m{member}")),
            pki: pki.clone(),
            address: addresses[member].clone(),
            namespace: net.as_ref().map(|net| net.namespace(member)),
            lease_ms: lease_ms(plan.seed),
            disk: plan.tools.disk,
            clock: plan.clock.clone().filter(|_| plan.tools.clock),
        };
        let members = (0..plan.members).map(|member| Member::new(member, place(member)));
        let members = members.collect::<anyhow::Result<_>>()?;
        let mut store = Self { members, net };
        for member in &mut store.members {
            member.start()?;
        }
        let first = store.members[0].api();
        form_store(first, &Vec::from_iter(store.members.iter().map(Member::peer)))?;
        store.until("all vote", "INFO FOR NODE", |info: &NodeInfo| {
            info.voting() == plan.members
        })?;
        first.value::<()>(&format!(
            "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
             DEFINE TOPIC work PARTITIONS {PARTITIONS} BY id;"
        ))?;
        let topic = "USE NAMESPACE shop DATABASE orders; INFO FOR TOPIC work";
        store.until("each partition has a leader", topic, TopicInfo::is_led)?;
        Ok(store)
    }

    /// Waits until the result of a script meets the condition at each member.
    fn until<T: DeserializeOwned>(&self, what: &str, script: &str, holds: impl Fn(&T) -> bool) -> anyhow::Result<()> {
        for member in &self.members {
            poll(TIMEOUT, || {
                ensure!(holds(&member.api().value(script)?), "waited in vain: {what}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Fails if a member has panicked, or has ended by itself.
    fn live(&mut self) -> anyhow::Result<()> {
        for member in &mut self.members {
            if let Some(panic) = harness::daemon::first_panic(&member.log()) {
                anyhow::bail!("{} has a panic: {panic}", member.log().display());
            }
            if let Some(status) = member.ended() {
                anyhow::bail!("a member ended with {status}: {}", member.log().display());
            }
        }
        Ok(())
    }

    fn net(&self) -> anyhow::Result<&Net> {
        self.net.as_ref().context("no network of its own")
    }

    fn inflict(&mut self, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill { member } => {
                self.members[member].kill();
                Ok(())
            }
            Fault::Pause { member } => {
                self.members[member].pause(true);
                Ok(())
            }
            Fault::Cut { member } => self.net()?.cut(member, true),
            Fault::CutWay { from, to } => self.net()?.cut_way(from, to, true),
            Fault::Filter { member, from, packets } => self.net()?.filter(member, from, packets),
            Fault::Slow { member, kilobits } => self.net()?.slow(member, Some(kilobits)),
            Fault::Full { member } => self.members[member].fill(true),
            Fault::Clock { member, seconds } => self.members[member].set_clock(seconds),
        }
    }

    fn heal(&mut self, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill { member } => self.members[member].spawn(),
            Fault::Pause { member } => {
                self.members[member].pause(false);
                Ok(())
            }
            Fault::Cut { member } => self.net()?.cut(member, false),
            Fault::CutWay { from, to } => self.net()?.cut_way(from, to, false),
            Fault::Filter { member, .. } => self.net()?.end_filter(member),
            Fault::Slow { member, .. } => self.net()?.slow(member, None),
            Fault::Full { member } => self.members[member].fill(false),
            Fault::Clock { member, .. } => self.members[member].set_clock(0),
        }
    }
}

/// Checks the history of an earlier run.
///
/// # Errors
/// The history can't be read.
pub fn judge(history: &Path) -> anyhow::Result<Vec<HistoryViolation>> {
    Ok(check(&history::read(history)?))
}
