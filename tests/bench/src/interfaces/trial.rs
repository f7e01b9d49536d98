//! Rounds, and the ways to time one.

use super::input::Input;
use super::topic::Topic;
use crate::compare::machine::total_cpu;
use crate::compare::subject::run_load;
use crate::meter::stat_seconds;
use crate::partitions::until_with_pause;
use crate::peer::TIMEOUT;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use std::fmt;
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// One side of a row, ready for its rounds. Dropping it ends its processes.
pub struct Trial {
    /// The measured processes that keep running between the rounds.
    pub pids: Vec<u32>,
    /// Does the work once, and checks afterwards that it was done.
    pub round: Box<dyn FnMut() -> Result<Sample>>,
}

impl Trial {
    pub fn new(pids: Vec<u32>, round: impl FnMut() -> Result<Sample> + 'static) -> Self {
        let round = Box::new(round);
        Self { pids, round }
    }
}

/// The result of one round.
pub struct Sample {
    pub operations: f64,
    pub seconds: f64,
    pub cpu_s: f64,
}

impl Sample {
    pub fn rate(&self) -> f64 {
        self.operations / self.seconds
    }

    /// The CPU time for one operation.
    pub fn cpu_us(&self) -> f64 {
        self.cpu_s * 1e6 / self.operations
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} in {:.3} s, ", self.operations, self.seconds)?;
        write!(f, "{:.1}/s, {:.2} us of CPU each", self.rate(), self.cpu_us())
    }
}

/// Counts the time, and the CPU time of some processes.
pub struct Stopwatch {
    /// A process that starts later may be added.
    pub pids: Vec<u32>,
    cpu_s: f64,
    start: Instant,
}

impl Stopwatch {
    pub fn start(pids: &[u32]) -> Self {
        Self {
            pids: pids.to_vec(),
            cpu_s: total_cpu(pids),
            start: Instant::now(),
        }
    }

    pub fn stop(self, operations: f64) -> Sample {
        Sample {
            operations,
            seconds: self.start.elapsed().as_secs_f64(),
            cpu_s: total_cpu(&self.pids) - self.cpu_s,
        }
    }
}

/// Fails unless a count that was read back is the expected one.
pub fn check_count(what: &str, found: u64, expected: u64) -> Result<()> {
    ensure!(found == expected, "{what}: {found}, instead of {expected}");
    Ok(())
}

/// Waits for a condition that is cheap to check, and notices it soon enough to end a short round.
pub fn until(what: &str, holds: impl FnMut() -> Result<bool>) -> Result<()> {
    until_with_pause(Duration::from_millis(5), what, holds).map(drop)
}

/// Connections that share one thread, as those of redis-benchmark do.
pub struct Clients<C> {
    pub each: Vec<(C, Input)>,
    pub runtime: Runtime,
    pids: Vec<u32>,
    duration: Duration,
}

impl<C> Clients<C> {
    /// `pids` are the server's processes. `open` gets the client's number.
    pub fn open(count: usize, input: &mut Input, pids: &[u32], open: impl AsyncFn(usize) -> Result<C>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut each = Vec::new();
        for number in 0..count {
            each.push((runtime.block_on(bounded(open(number)))?, input.fork()));
        }
        Ok(Self {
            each,
            runtime,
            pids: pids.to_vec(),
            duration: input.duration(),
        })
    }

    /// Runs a step on the first connection, outside of the measurement.
    pub fn first<T>(&mut self, step: impl AsyncFnOnce(&mut C, &mut Input) -> Result<T>) -> Result<T> {
        let (client, input) = &mut self.each[0];
        self.runtime.block_on(bounded(step(client, input)))
    }

    /// Each connection repeats `step`, which returns its number of operations, until the round's time is over or a
    /// step has none.
    pub fn repeat(&mut self, step: impl AsyncFn(&mut C, &mut Input) -> Result<u64>) -> Result<Sample> {
        let watch = Stopwatch::start(&self.pids);
        let end = Instant::now() + self.duration;
        let loops = self.each.iter_mut().map(async |(client, input)| {
            let mut total = 0;
            loop {
                let done = bounded(step(client, input)).await?;
                total += done;
                if done == 0 || Instant::now() >= end {
                    return anyhow::Ok(total);
                }
            }
        });
        let totals = self.runtime.block_on(try_join_all(loops))?;
        Ok(watch.stop(totals.iter().sum::<u64>() as f64))
    }
}

/// Fails if `work` takes longer than [`TIMEOUT`].
pub async fn bounded<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(TIMEOUT, work).await.context("no response")?
}

/// Runs a command line with these files as its standard input and output. Returns its CPU seconds.
pub fn run(program: &Path, args: &[&str], input: &Path, output: &Path) -> Result<f64> {
    const CUTIME: usize = 16;
    let children = || stat_seconds(&std::fs::read_to_string("/proc/self/stat").ok()?, CUTIME);
    let mut command = Command::new("timeout");
    command.args(["--foreground", &TIMEOUT.as_secs().to_string()]);
    command.arg(program).args(args);
    let before = children();
    let done = command
        .stdin(File::open(input)?)
        .stdout(File::create(output)?)
        .output()?;
    let errors = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{command:?}: {}: {errors}", done.status);
    let (before, after) = before.zip(children()).context("can't read /proc/self/stat")?;
    Ok(after - before)
}

/// Runs `bench load` with these further options, which are separated by spaces.
pub fn load(topic: &Topic, options: &str) -> Result<Sample> {
    let pids = Vec::from_iter(topic.pids().iter().map(u32::to_string)).join(",");
    let target = format!("--bootstrap={} --topic={}", topic.bootstrap, topic.name);
    let result = run_load(format!("{target} --pid={pids} --create=false {options}").split(' '))?;
    let figure = |key: &str| result[key].as_f64().with_context(|| format!("no {key} in {result}"));
    Ok(Sample {
        operations: figure("records")?,
        seconds: figure("records")? / figure("records_s")?,
        cpu_s: figure("broker_cpu_s")?,
    })
}

/// Rounds in which each of so many producers of librdkafka has one record of `bytes` in flight.
pub fn waiting_producers(topic: Topic, producers: usize, bytes: usize, records: u64) -> Trial {
    let partitions = topic.partitions;
    let options = format!("--producers={producers} --partitions={partitions} --size={bytes} --records={records}");
    Trial::new(topic.pids(), move || {
        let before = topic.records()?;
        let sample = load(&topic, &format!("--mode=latency {options}"))?;
        // The load also sends some records before it starts its clock.
        let stored = topic.records()? - before;
        ensure!(stored >= sample.operations as u64, "only {stored} records are stored");
        Ok(sample)
    })
}
