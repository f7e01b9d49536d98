//! What the backup costs producers, and how fast a restore is. One node, and a line of JSON for each step.

use crate::compare::subject::run_load;
use crate::meter::{Meter, round};
use crate::peer::{Brokers, declare_database, metric, script, tessaridb_command};
use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::seaweedfs::SeaweedFs;
use harness::slow_bucket::SlowBucket;
use serde_json::{Map, Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

const KAFKA: u16 = 23_000;
const HTTP: u16 = 23_010;
const RECORD_BYTES: u64 = 1000;
const SAMPLE: Duration = Duration::from_millis(200);
const QUIET_PARTITIONS: u32 = 2000;
const QUIET_ROUNDS: u32 = 6;

#[derive(Clone, Debug, Args)]
pub struct Backup {
    /// The tessaridb binary (a release build).
    #[arg(long, default_value = "target/release/tessaridb")]
    tessaridb: PathBuf,
    /// Scratch directory of the node; emptied.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
    /// The SeaweedFS program `weed`. With it, the bucket is in S3, and one step makes the bucket hang. Default: the
    /// bucket is a directory. Either bucket is stored in TMPDIR.
    #[arg(long)]
    seaweedfs: Option<PathBuf>,
    /// Records of 1,000 bytes in each step.
    #[arg(long, default_value_t = 5_000_000)]
    records: u64,
    /// Measure only restores, from a built-in S3 server that delays each request by so many milliseconds.
    #[arg(long, conflicts_with = "seaweedfs")]
    latency_ms: Option<u64>,
}

impl Backup {
    pub fn run(&self) -> Result<()> {
        if let Some(latency) = self.latency_ms.map(Duration::from_millis) {
            self.restore_one_partition(latency)?;
            self.restore_quiet_partitions(latency)?;
            return Ok(fs::remove_dir_all(&self.dir)?);
        }
        let directory = tempfile::tempdir()?;
        let server = self.seaweedfs.as_deref().map(SeaweedFs::start).transpose()?;
        let bucket = |prefix| match &server {
            Some(server) => server.variables(prefix),
            None => vec![(
                "TESSARIDB_BUCKET",
                format!("file://{}/{prefix}", directory.path().display()),
            )],
        };
        let full = self.produce("full rate", &self.start(Vec::new())?, f64::MAX)?;
        let half = full["mb_s"].as_f64().context("no rate")? / 2.0;
        self.produce("half the rate", &self.start(Vec::new())?, half)?;
        {
            let node = self.start(bucket("bulk"))?;
            self.script("ALTER STORE BACKUP; BACKUP STORE")?;
            self.produce("with a backup", &node, half)?;
            self.script("BACKUP STORE")?;
        }
        self.restore("restore", &self.start(bucket("bulk"))?)?;
        if let Some(server) = &server {
            let node = self.start(bucket("hung"))?;
            self.script("ALTER STORE BACKUP; BACKUP STORE")?;
            server.process.signal(libc::SIGSTOP);
            self.produce("while the bucket hangs", &node, half)?;
            server.process.signal(libc::SIGCONT);
        }
        self.quiet_round(&self.start(bucket("few"))?, 20)?;
        self.quiet_round(&self.start(bucket("many"))?, 20_000)?;
        Ok(fs::remove_dir_all(&self.dir)?)
    }

    fn start(&self, variables: Vec<(&str, String)>) -> Result<Brokers> {
        let _ = fs::remove_dir_all(&self.dir);
        fs::create_dir_all(&self.dir)?;
        let mut command = tessaridb_command(&self.tessaridb, &self.dir, KAFKA, HTTP);
        command.envs(variables);
        let mut node = Brokers::default();
        node.start(command, &self.dir.join("log"), KAFKA)?;
        node.wait()?;
        declare_database(&self.tessaridb, HTTP)?;
        Ok(node)
    }

    fn script(&self, text: &str) -> Result<String> {
        script(&self.tessaridb, HTTP, text)
    }

    fn produce(&self, step: &str, node: &Brokers, mb_s: f64) -> Result<Value> {
        let options = format!(
            "--partitions=12 --size={RECORD_BYTES} --records={} --max-mb-s={mb_s:e}",
            self.records
        );
        std::thread::scope(|scope| {
            let producer = scope.spawn(|| load(node, &options));
            let mut lag = 0;
            while !producer.is_finished() {
                lag = lag.max(metric(HTTP, "tessaridb_backup_lag_seconds"));
                sleep(SAMPLE);
            }
            let mut result = producer.join().ok().context("the producer panicked")??;
            result["longest_lag_s"] = json!(lag);
            println!("{step}: {result}");
            Ok(result)
        })
    }

    /// Returns the rate in MB/s.
    fn restore(&self, step: &str, node: &Brokers) -> Result<f64> {
        let meter = Meter::start(&node.pids());
        let bytes = (self.records * RECORD_BYTES) as f64;
        let mb_s = bytes / 1e6 / restore_store(&self.tessaridb, HTTP)?;
        let mut result = Map::new();
        result.insert("mb_s".into(), json!(round(mb_s, 1)));
        meter.report(bytes, &mut result);
        println!("{step}: {}", Value::Object(result));
        Ok(mb_s)
    }

    /// Compares the rates without and with latency.
    fn restore_one_partition(&self, latency: Duration) -> Result<()> {
        let bucket = SlowBucket::start();
        {
            let node = self.start(bucket.variables())?;
            self.script("ALTER STORE BACKUP; BACKUP STORE")?;
            load(
                &node,
                &format!("--partitions=1 --size={RECORD_BYTES} --records={}", self.records),
            )?;
            self.script("BACKUP STORE")?;
        }
        let near = self.restore("one partition without latency", &self.start(bucket.variables())?)?;
        bucket.set_latency(latency);
        let far = self.restore("one partition with latency", &self.start(bucket.variables())?)?;
        println!("share of the rate without latency: {}", round(far / near, 2));
        Ok(())
    }

    /// Counts the requests for objects that each have a record of every partition.
    fn restore_quiet_partitions(&self, latency: Duration) -> Result<()> {
        let bucket = SlowBucket::start();
        {
            let node = self.start(bucket.variables())?;
            self.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE")?;
            for _ in 0..QUIET_ROUNDS {
                load(
                    &node,
                    &format!("--partitions={QUIET_PARTITIONS} --size=100 --records={QUIET_PARTITIONS}"),
                )?;
                self.script("BACKUP STORE")?;
            }
        }
        bucket.set_latency(latency);
        let _node = self.start(bucket.variables())?;
        let before = bucket.requests("GET", "data/");
        let seconds = restore_store(&self.tessaridb, HTTP)?;
        let result = json!({
            "seconds": round(seconds, 2),
            "objects": bucket.path().join("data").read_dir()?.count(),
            "gets_of_objects": bucket.requests("GET", "data/") - before,
            "all_requests": metric(HTTP, "tessaridb_bucket_requests_total"),
        });
        println!("a restore of {QUIET_PARTITIONS} quiet partitions: {result}");
        Ok(())
    }

    /// Counts the requests of a round in which each partition has one new record.
    fn quiet_round(&self, node: &Brokers, partitions: u32) -> Result<()> {
        self.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE")?;
        load(
            node,
            &format!("--partitions={partitions} --size=100 --records={partitions}"),
        )?;
        let before = metric(HTTP, "tessaridb_bucket_requests_total");
        let start = Instant::now();
        self.script("BACKUP STORE")?;
        let result = json!({
            "seconds": round(start.elapsed().as_secs_f64(), 2),
            "requests": metric(HTTP, "tessaridb_bucket_requests_total") - before,
        });
        println!("a round with {partitions} quiet partitions: {result}");
        Ok(())
    }
}

/// Restores the store of the node whose HTTP port is given. Returns the seconds from the statement to the end.
pub fn restore_store(program: &Path, http: u16) -> Result<f64> {
    let start = Instant::now();
    let mut response = script(program, http, "RESTORE STORE")?;
    while response.contains("'running'") {
        sleep(Duration::from_millis(20));
        response = script(program, http, "INFO FOR BACKUP")?;
    }
    ensure!(
        response.contains("'done'") && !response.contains("skipped"),
        "{response}"
    );
    Ok(start.elapsed().as_secs_f64())
}

fn load(node: &Brokers, options: &str) -> Result<Value> {
    let target = format!(
        "--bootstrap={} --pid={} --topic=bench.bench.saved",
        node.bootstrap(),
        node.pids()[0]
    );
    run_load(format!("--mode=produce --spread=round-robin --seconds=600 {target} {options}").split(' '))
}
