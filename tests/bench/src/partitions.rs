//! What many partitions cost three members: while idle, in a failover, and in a restart.

use crate::meter::{round, usage};
use crate::peer::{TIMEOUT, script, start_tessaridb};
use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

pub const KAFKA: u16 = 19092;
pub const HTTP: u16 = 19080;
pub const USE: &str = "USE NAMESPACE bench DATABASE bench;";
pub const TOPIC: &str = "wide";

/// The arguments of a benchmark with one topic: the tessaridb program and a scratch directory.
#[derive(Clone, Debug, Args)]
pub struct Setup {
    /// The tessaridb binary (a release build).
    #[arg(long, default_value = "target/release/tessaridb")]
    tessaridb: PathBuf,
    /// Scratch directory on the disk to measure; emptied.
    #[arg(long, default_value = "target/bench")]
    pub dir: PathBuf,
}

impl Setup {
    /// Empties the directory, and returns the program.
    pub fn prepare(&self) -> Result<PathBuf> {
        let _ = std::fs::remove_dir_all(&self.dir);
        self.tessaridb.canonicalize().context("build tessaridb first")
    }

    /// Writes records of `size` bytes to each partition in turn. Returns the report of `bench load`.
    pub fn produce(&self, partitions: u32, records: u64, size: usize) -> Result<Value> {
        let arguments = format!(
            "load --mode produce --create false --spread round-robin --bootstrap 127.0.0.1:{KAFKA} --topic \
             bench.bench.{TOPIC} \
             --partitions {partitions} --records {records} --size {size}"
        );
        let out = Command::new(std::env::current_exe()?)
            .args(arguments.split(' '))
            .output()?;
        ensure!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        Ok(serde_json::from_slice(&out.stdout)?)
    }
}

/// Waits until the condition holds. Returns the seconds that this took.
pub fn until(what: &str, holds: impl FnMut() -> Result<bool>) -> Result<f64> {
    until_with_pause(Duration::from_millis(20), what, holds)
}

/// Like [`until`], with this pause between two checks.
pub fn until_with_pause(pause: Duration, what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<f64> {
    let start = Instant::now();
    while !holds()? {
        ensure!(start.elapsed() < TIMEOUT, "waited in vain until {what}");
        std::thread::sleep(pause);
    }
    Ok(start.elapsed().as_secs_f64())
}

/// The bytes that all processes have sent over the loopback device, with the headers of TCP and IP.
fn loopback_bytes() -> Result<u64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim().strip_prefix("lo:"));
    let bytes = counters.and_then(|counters| counters.split_whitespace().next());
    Ok(bytes.context("/proc/net/dev lists no loopback device")?.parse()?)
}

/// How many, and for how long.
#[derive(Clone, Debug, Args)]
pub struct Partitions {
    #[command(flatten)]
    setup: Setup,
    /// Partitions of the topic. Each gets one record.
    #[arg(long, default_value_t = 20_000)]
    partitions: u32,
    /// Seconds for which the idle members are measured, after a pause for their checkpoints.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

impl Partitions {
    /// Prints one line of JSON.
    pub fn run(&self) -> Result<()> {
        let binary = self.setup.prepare()?;
        let count = self.partitions;
        let mut brokers = start_tessaridb(&binary, &self.setup.dir, 3, KAFKA, HTTP)?;
        script(
            &binary,
            HTTP,
            &format!("{USE} DEFINE TOPIC {TOPIC} PARTITIONS {count} BY id"),
        )?;
        self.setup.produce(count, count.into(), 100)?;
        std::thread::sleep(Duration::from_secs(40));
        let measure = || {
            brokers
                .pids()
                .into_iter()
                .map(usage)
                .collect::<Option<Vec<_>>>()
                .context("a member has ended")
        };
        let before = measure()?;
        let bytes_before = loopback_bytes()?;
        std::thread::sleep(Duration::from_secs(self.seconds));
        let after = measure()?;
        let bytes_per_second = (loopback_bytes()? - bytes_before) as f64 / self.seconds as f64;
        let percent = before
            .iter()
            .zip(&after)
            .map(|(before, after)| (after.cpu_s - before.cpu_s) * 100.0);
        let percent: Vec<f64> = percent.map(|percent| round(percent / self.seconds as f64, 2)).collect();

        // The result has the total `written` only if every partition has a leader that responds.
        let serves_all = |http| {
            let topics = script(&binary, http, &format!("{USE} INFO FOR TOPICS"));
            Ok(topics.is_ok_and(|topics| topics.contains("written")))
        };
        brokers.kill(0);
        let failover = until("all partitions have leaders", || serves_all(HTTP + 1))?;
        let start = Instant::now();
        brokers.restart_ended()?;
        until("the member serves", || serves_all(HTTP))?;
        let report = json!({
            "partitions": count,
            "idle_cpu_percent": percent,
            "idle_gb_per_day": round(bytes_per_second * 86_400.0 / 1e9, 2),
            "idle_rss_mb": after.iter().map(|usage| round(usage.rss_mb, 0)).collect::<Vec<_>>(),
            "failover_s": round(failover, 2),
            "restart_s": round(start.elapsed().as_secs_f64(), 2),
        });
        println!("{report}");
        drop(brokers);
        Ok(std::fs::remove_dir_all(&self.setup.dir)?)
    }
}
