//! The brokers under comparison, and one round of load against one of them.

use super::workloads::Workload;
use crate::admin::{delete_records, delete_topic, leader_once_in_sync};
use crate::disk::DeviceCounters;
use crate::peer::Brokers;
use crate::volume::Mount;
use crate::workload::Mode;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use harness::daemon::Daemon;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;

/// What can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// The binary of `--tessaridb`.
    Tessaridb,
    /// The binary of `--baseline`.
    Baseline,
    /// Apache Kafka with its defaults, which acknowledges writes without a sync.
    Kafka,
    /// Apache Kafka with `log.flush.interval.messages=1`: it syncs each batch.
    KafkaSync,
}

impl Kind {
    /// Its name in a table.
    pub fn title(self) -> &'static str {
        match self {
            Self::Tessaridb => "tessaridb",
            Self::Baseline => "baseline",
            Self::Kafka => "Kafka",
            Self::KafkaSync => "Kafka with sync",
        }
    }

    /// Whether it is Apache Kafka.
    pub fn is_kafka(self) -> bool {
        matches!(self, Self::Kafka | Self::KafkaSync)
    }

    /// The first of its ports. It uses up to 200 from here, and Kafka's controllers are 1,000 higher.
    pub fn port(self) -> u16 {
        21_000 + 200 * self as u16
    }
}

/// A running cluster. It stays up for the whole comparison.
pub struct Subject {
    /// What runs.
    pub kind: Kind,
    /// Its processes.
    pub brokers: Brokers,
    /// The directory with the subject's data and logs.
    pub dir: PathBuf,
    /// One directory on each device that has the subject's data.
    pub volumes: Vec<PathBuf>,
    /// Further arguments of `bench load`.
    pub client_args: Vec<String>,
    /// The process that clients connect through, if any.
    pub _balancer: Option<Daemon>,
    /// The modelled volumes. They must be dropped after the brokers.
    pub _mounts: Vec<Mount>,
}

impl Subject {
    /// Runs `bench load` on the workload's topic.
    pub fn load(&self, workload: &Workload, mode: Mode, records: u64) -> Result<Value> {
        let pids: Vec<String> = self.brokers.pids().iter().map(u32::to_string).collect();
        let topics = if matches!(mode, Mode::Produce | Mode::Turns | Mode::E2e) {
            workload.topics
        } else {
            1
        };
        let mode = mode.to_possible_value().context("the mode has no name")?;
        let args = [
            format!("--mode={}", mode.get_name()),
            format!("--bootstrap={}", self.brokers.bootstrap()),
            format!("--pid={}", pids.join(",")),
            format!("--topic={}", workload.topic()),
            format!("--topics={topics}"),
            format!("--partitions={}", workload.partitions),
            format!("--size={}", workload.size),
            format!("--records={records}"),
            "--seconds=60".to_owned(),
        ];
        run_load(
            args.iter()
                .chain(&self.client_args)
                .map(String::as_str)
                .chain(workload.args.iter().copied()),
        )
    }

    /// The number of writes to its devices so far, and their bytes. `None` without block devices.
    pub fn device_writes(&self) -> Option<(f64, f64)> {
        self.volumes.iter().try_fold((0.0, 0.0), |(writes, bytes), dir| {
            let counters = DeviceCounters::of(dir)?;
            Some((writes + counters.writes, bytes + counters.written_bytes))
        })
    }

    /// Starts a killed broker again, and waits until it has caught up.
    pub fn recover(&mut self, workload: &Workload) -> Result<()> {
        self.brokers.restart_ended()?;
        leader_once_in_sync(&self.brokers.bootstrap(), &workload.topic()).map(drop)
    }

    /// Deletes the workload's topics.
    pub fn delete(&self, workload: &Workload) -> Result<()> {
        let bootstrap = self.brokers.bootstrap();
        if !self.kind.is_kafka() {
            // The space of deleted records is back in a second, that of a dropped topic only after a checkpoint.
            for topic in workload.topic_names() {
                delete_records(&bootstrap, &topic)?;
            }
            std::thread::sleep(std::time::Duration::from_millis(1500));
        }
        workload
            .topic_names()
            .try_for_each(|topic| delete_topic(&bootstrap, &topic))
    }
}

/// Runs `bench load` in a new process, so that no round inherits a client's state. Fails if a record failed.
pub fn run_load<'a>(args: impl IntoIterator<Item = &'a str>) -> Result<Value> {
    // An error ends up in a table, which has no space for a backtrace.
    let out = Command::new(std::env::current_exe()?)
        .env("RUST_LIB_BACKTRACE", "0")
        .arg("load")
        .args(args)
        .output()?;
    let errors = String::from_utf8_lossy(&out.stderr);
    ensure!(out.status.success(), "{}", errors.trim());
    let result: Value = serde_json::from_slice(&out.stdout)?;
    ensure!(
        result["failed"] == 0,
        "{} records failed. {}",
        result["failed"],
        errors.trim()
    );
    Ok(result)
}
