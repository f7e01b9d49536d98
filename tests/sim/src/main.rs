//! The cluster under a seeded network, on disks that crash.
//!
//! ```text
//!   seed --> plan: faults, clients, sizes
//!        --> process: clock and randomness (`seeded`)          one process a seed, one thread
//!
//!   clients --(direct or balanced)--> node   node   node       each the modules of the product: log, ranges, catalog,
//!                                       \     |     /           forwarding, broker, partition logs, membership
//!                                        network (`net`)       calls and pieces of them, held, late, lost, twice
//!                                       /     |     \
//!                                     disk  disk  disk         in memory; a crash loses what was not synced
//!        history --> invariants, one file each
//! ```
//!
//! Each node is the product's `LocalStore`, with its start checks. Simulated are: the network
//! (`Transport::Simulated` instead of gRPC over TLS), the disk (`MemoryFs`), threads (`storage::threads`, which become
//! coroutines), the bucket, the clock, randomness, and the sockets of the Kafka port.
//!
//! One seed gives one trace. All of a process runs on one thread; the clock and all randomness are taken from the
//! simulation (`seeded`); each seed has a process of its own, as some counters of libraries live as long as the
//! process. `--twice` runs a seed twice and compares.
//!
//! ```text
//!   cargo test --test sim                                     7 seeds; one twice
//!   cargo test --test sim -- --ignored                        more seeds, one of which ages; every planted bug
//!   cargo test --test sim -- --seeds 1000 [--from 1] [--nodes 5]
//!   cargo test --test sim -- --seeds 192 --from 1000000       all patterns of broken links, for each kind of loss
//!   cargo test --test sim -- --seed 2000000                   age a store for six weeks
//!   cargo test --test sim -- --seeds 100 --from 3000000       disasters, and an operator who recovers the store
//!   cargo test --test sim -- --seed 17 --nodes 3 [--plant RepeatsStored] [--only INVARIANT] [--trace]
//!   cargo test --test sim -- --plant KeepsTenure [--only INVARIANT[:WORDS]]     find a seed that notices it
//!   cargo test --test sim -- --twice 17
//! ```
//!
//! With `--trace` every event is printed, and with `RUST_LOG` what the nodes log; logging takes randomness, too, so a
//! trace with it is another one than without.

mod balancer;
mod bucket;
mod campaign;
mod client;
mod damage;
mod endpoints;
mod heap;
mod history;
mod invariants;
mod net;
mod node;
mod plan;
mod planted;
mod replicas;
mod run;
mod seeded;
mod trace;
mod workload;
mod world;

use anyhow::Context;
use campaign::{Job, Ran};
use client::coverage::Coverage;
use parking_lot::Mutex;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use storage::planted::{Bug, plant};
use strum::VariantArray;

/// The command line.
#[derive(Default)]
struct Options {
    seed: Option<u64>,
    seeds: Option<u64>,
    from: Option<u64>,
    twice: Option<u64>,
    nodes: Option<usize>,
    plant: Option<String>,
    only: Option<String>,
    trace: bool,
    list: bool,
    /// Of the test runner: the parts that a plain run leaves out, or all parts.
    ignored: bool,
    include_ignored: bool,
    /// Of the test runner: which parts to run.
    filters: Vec<String>,
}

impl Options {
    fn read() -> anyhow::Result<Self> {
        let mut requested = Self::default();
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            let mut number = || -> anyhow::Result<u64> {
                let value = words.next().with_context(|| format!("{word} wants a number"))?;
                value.parse().with_context(|| format!("{word} {value}"))
            };
            match word.as_str() {
                "--seed" => requested.seed = Some(number()?),
                "--seeds" => requested.seeds = Some(number()?),
                "--from" => requested.from = Some(number()?),
                "--twice" => requested.twice = Some(number()?),
                "--nodes" => requested.nodes = Some(number()? as usize),
                "--plant" => requested.plant = words.next(),
                "--only" => requested.only = words.next(),
                "--trace" => requested.trace = true,
                "--list" => requested.list = true,
                "--ignored" => requested.ignored = true,
                "--include-ignored" => requested.include_ignored = true,
                // Options of the test runner that mean nothing here.
                option if option.starts_with("--") => {}
                filter => requested.filters.push(filter.to_owned()),
            }
        }
        Ok(requested)
    }

    /// Whether a part is to be run.
    fn wants(&self, part: &str) -> bool {
        let is_named = self.filters.is_empty() || self.filters.iter().any(|filter| part.contains(filter.as_str()));
        let is_slow = matches!(part, "more_seeds" | "planted");
        if is_named && is_slow && !self.ignored && !self.include_ignored {
            println!("test {part} ... ignored, slow");
        }
        is_named && (self.include_ignored || is_slow == self.ignored)
    }
}

/// Disaster seeds that have each found a rare fault.
const RARE_DISASTERS: [u64; 12] = [
    41,  // A banned node stops, even while it waits to join.
    45,  // The catalog can continue on a member without a vote.
    83,  // Health reports a catalog without a leader.
    168, // A replica that one move has left behind continues a range that lost its voters during the next.
    182, // A repeated drop is saved once, even if a range responds late.
    265, // A repeated drop is saved once, even if the topic took a record during the first one.
    277, // A recovery continues a range whose lost member has been replaced meanwhile.
    471, // A former voter that has missed a split still joins the child.
    486, // A parent that has missed a split lets go of a child that needs its member's vote.
    562, // The catalog adopts a split of empty partitions behind one that it has begun.
    808, // No batch of a continuing producer begins the log ahead of one that has waited.
    862, // The child of a split that a restored snapshot continues uses no leader epoch again.
];

/// The tests, for the test runner.
const PARTS: [&str; 4] = ["seeds", "twice", "more_seeds", "planted"];

fn main() -> ExitCode {
    match Options::read().and_then(|requested| serve(&requested)) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("sim: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn serve(requested: &Options) -> anyhow::Result<ExitCode> {
    let nodes = requested.nodes.unwrap_or(3);
    if requested.list {
        PARTS.iter().for_each(|part| println!("{part}: test"));
        return Ok(ExitCode::SUCCESS);
    }
    if !cfg!(target_os = "linux") {
        PARTS
            .iter()
            .for_each(|part| println!("test {part} ... ignored, the simulation needs Linux"));
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(seed) = requested.seed {
        return one(requested, seed, nodes);
    }
    if let Some(count) = requested.seeds {
        let from = requested.from.unwrap_or(1);
        let planted = |seed| Job {
            plant: requested.plant.clone(),
            only: requested.only.clone(),
            ..job(seed, nodes)
        };
        let jobs = (from..from + count).map(planted).collect();
        let (well, coverage) = many(jobs)?;
        coverage.print();
        return Ok(code(well));
    }
    if let Some(seed) = requested.twice {
        return Ok(code(twice(&job(seed, nodes))?));
    }
    if let Some(name) = &requested.plant {
        return Ok(code(planted::is_noticed(bug_named(name)?, requested.only.as_deref())?));
    }
    let mut well = true;
    if requested.wants("seeds") {
        let (hold, coverage) = many(vec![
            job(11, 5),
            job(1, 3),
            job(3, 3),
            job(13, 3),
            job(15, 3),
            job(22, 3),
            // A lost majority, after which a second survivor has a split that the catalog lacks.
            job(plan::disasters::FIRST_SEED + 118, 3),
        ])?;
        well &= hold && coverage.is_complete();
    }
    if requested.wants("twice") {
        well &= twice(&job(21, 3))?;
    }
    if requested.wants("more_seeds") {
        // In seed 456, both followers pause just as all disks become slow, and their disks must not seem healthier.
        let three = (4..=9).chain([14, 456]).map(|seed| job(seed, 3));
        // Node 0 is isolated; sends no large packets; can't be called. And two random patterns among five. In the
        // second, leaderships return after a hold-down.
        let links = [(3, 3), (64 + 3, 3), (128 + 20, 3), (1, 5), (30_196, 5)]
            .map(|(pattern, nodes)| job(plan::links::FIRST_SEED + pattern, nodes));
        // In seed 620017, all links are slow, and the probes must not fill them.
        let slowest = [job(plan::ageing::FIRST_SEED, 3), job(10, 5), job(620_017, 5)];
        // Snapshots of one volume and of all; a dead disk with only replicas; and two lost majorities in a row.
        let disasters = [12, 16, 158, 176, 210].into_iter().chain(RARE_DISASTERS);
        let disasters = disasters.map(|number| job(plan::disasters::FIRST_SEED + number, 3));
        well &= many(slowest.into_iter().chain(three).chain(links).chain(disasters).collect())?.0;
    }
    if requested.wants("planted") {
        well &= planted::all()?;
    }
    Ok(code(well))
}

fn job(seed: u64, nodes: usize) -> Job {
    Job {
        seed,
        nodes,
        plant: None,
        only: None,
    }
}

fn bug_named(name: &str) -> anyhow::Result<Bug> {
    let bug = Bug::VARIANTS.iter().copied().find(|bug| format!("{bug:?}") == name);
    bug.with_context(|| format!("no bug {name}"))
}

fn code(well: bool) -> ExitCode {
    if well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// One seed, in this process.
fn one(requested: &Options, seed: u64, nodes: usize) -> anyhow::Result<ExitCode> {
    if let Some(name) = &requested.plant {
        plant(bug_named(name)?);
    }
    let trace = trace::Trace::default();
    if requested.trace {
        trace.print();
    }
    // Only then: logging takes randomness, too.
    if std::env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .init();
    }
    let outcome = run::run(seed, nodes, trace, requested.only.clone());
    let (events, sum) = outcome.trace;
    let ran = format!(
        "seed={seed} nodes={nodes} time={} records={} splits={} pause={} events={events} trace={sum:016x}",
        outcome.time, outcome.records, outcome.splits, outcome.pause
    );
    println!("{}", outcome.coverage.line());
    Ok(match outcome.violation {
        None => {
            println!("{ran}");
            ExitCode::SUCCESS
        }
        Some(violation) => {
            println!("{ran} broke={} {}", violation.invariant, violation.what);
            ExitCode::FAILURE
        }
    })
}

/// Many seeds; whether all kept every invariant, and which responses their clients got.
fn many(jobs: Vec<Job>) -> anyhow::Result<(bool, Coverage)> {
    let coverage = Mutex::new(Coverage::default());
    let longest = Mutex::new((0, 0));
    let count = jobs.len();
    let done = AtomicUsize::new(0);
    let failed = AtomicUsize::new(0);
    campaign::run(jobs, |ran: &Ran| {
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        coverage.lock().add_output(&ran.output);
        let mut longest = longest.lock();
        *longest = (ran.pause, ran.job.seed).max(*longest);
        if ran.broke.is_some() {
            failed.fetch_add(1, Ordering::Relaxed);
            println!("seed {} fails: {}\n    {}", ran.job.seed, ran.said, ran.job.again());
        } else if done.is_multiple_of(100) {
            println!("{done} of {count}");
        }
        true
    })?;
    let failed = failed.into_inner();
    let (pause, seed) = longest.into_inner();
    println!("{count} seeds, {failed} fail; the longest pause of a client is {pause} ms, in seed {seed}");
    Ok((failed == 0, coverage.into_inner()))
}

/// Runs a seed twice. Returns whether both runs did the same and broke no invariant.
fn twice(job: &Job) -> anyhow::Result<bool> {
    let (first, second) = std::thread::scope(|scope| {
        let second = scope.spawn(|| job.run());
        (job.run(), second.join().expect("running a process does not panic"))
    });
    let first = first?;
    let second = second?;
    let same = first.trace == second.trace && !first.trace.is_empty();
    println!("twice: {}\n       {}", first.said, second.said);
    if !same {
        println!("seed {} did not do the same twice", job.seed);
    }
    Ok(same && first.broke.is_none())
}
