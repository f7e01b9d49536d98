//! One workload on all subjects: the warm-up, the measured rounds, and the clean-up.

use super::Compare;
use super::access::Access;
use super::machine::{await_deletions, disk_gb, evict, settle, total_cpu, touch};
use super::report::{OTHERS, Series};
use super::subject::{Kind, Subject};
use super::workloads::{CPU, DISK_SHARE, P99, Workload};
use crate::disk::synced_mb_s;
use crate::meter::round;
use crate::volume::FileSystem;
use crate::warm_up::{State, WarmUp};
use crate::workload::Mode;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// No round starts while the subjects' directories use more than this. That leaves 2 of the 30 GB for the round itself.
const DISK_LIMIT_GB: f64 = 28.0;
/// A warm-up deletes its topics whenever they take this much, so that the measured rounds still fit on the disk.
const WARM_UP_DELETION_GB: f64 = 2.0;
/// It ends at this size, which it reaches if the bench's own client can't reach the brokers to delete them.
const WARM_UP_LIMIT_GB: f64 = 6.0;
/// tessaridb has no JIT compiler. These rounds create the topic, and fill buffers and the first log files.
const TESSARIDB_WARM_UP_ROUNDS: usize = 2;
/// Smaller files are indexes and metadata, which a running broker would have in memory.
const LARGE_FILE: u64 = 8 << 20;
/// Each round of Kafka takes a session timeout and the start of a JVM.
const FAILOVER_ROUNDS: usize = 3;
/// The share of a round's records on the modelled volume, which is slower and is kept in memory.
const MODEL_SCALE: f64 = 0.25;

/// Runs one workload.
pub struct Rounds<'a> {
    /// The command line.
    pub options: &'a Compare,
    /// Where the subjects store their data.
    pub file_system: FileSystem,
    /// What to run.
    pub workload: &'a Workload,
    /// All running subjects, also those that skip the workload.
    pub subjects: &'a mut [Subject],
}

impl Rounds<'_> {
    /// Returns a series for each subject that takes part. A subject that fails drops out, and the others go on.
    pub fn run(mut self) -> Vec<Series> {
        let mut all = Vec::new();
        for index in 0..self.subjects.len() {
            let kind = self.subjects[index].kind;
            if self.takes_part(kind) {
                let mut series = Series::new(kind);
                series.error = self.warm_up(index, &mut series).err().map(|error| format!("{error:#}"));
                all.push((index, series));
            }
        }
        let rounds = match self.workload.mode {
            mode if mode.kills() => self.options.rounds.min(FAILOVER_ROUNDS),
            _ => self.options.rounds,
        };
        for number in 0..rounds {
            // The order rotates, so that each subject is first in turn.
            for turn in 0..all.len() {
                let position = (number + turn) % all.len();
                let (index, series) = &mut all[position];
                if series.error.is_none() {
                    match self.round(*index, "measured") {
                        Ok(result) => series.measured.push(result),
                        Err(error) => series.error = Some(format!("{error:#}")),
                    }
                }
            }
        }
        for (index, series) in all
            .iter()
            .filter(|_| !self.workload.deletes_each_round() && self.workload.access == Access::Direct)
        {
            if let Err(error) = self.subjects[*index].delete(self.workload) {
                eprintln!("{}: the topic was not deleted: {error:#}", series.kind.title());
            }
        }
        await_deletions(&self.options.dir);
        all.into_iter().map(|(_, series)| series).collect()
    }

    fn takes_part(&self, kind: Kind) -> bool {
        // Kafka's failover waits for a timeout, which neither a sync nor a warm-up changes.
        let redundant = self.workload.mode.kills() && kind == Kind::KafkaSync;
        !redundant && (self.workload.with_kafka || !kind.is_kafka())
    }

    fn records(&self) -> u64 {
        let (one, several) = self.workload.records;
        let records = if self.options.nodes == 1 { one } else { several };
        let share = match self.file_system {
            FileSystem::Local => 1.0,
            _ => MODEL_SCALE,
        };
        // Among a hundred records, the p99 is simply the maximum.
        let has_p99 = self.workload.figures.iter().any(|figure| figure.key == P99.key);
        let least = if has_p99 { 1000 } else { 100 };
        ((records as f64 * self.options.scale * share) as u64).max(least)
    }

    /// The MB/s of synced writes that the disks offer to each node.
    fn disk_mb_s(&self) -> Result<f64> {
        match self.file_system {
            FileSystem::Local => Ok(synced_mb_s(&self.options.dir)? / f64::from(self.options.nodes)),
            _ => Ok(self.options.limits.mb_s.into()),
        }
    }

    fn warm_up(&mut self, index: usize, series: &mut Series) -> Result<()> {
        let subject = &self.subjects[index];
        if matches!(self.workload.mode, Mode::Consume | Mode::Queue | Mode::QueueFailover) {
            subject.load(self.workload, self.workload.filled_by, self.records())?;
        }
        if self.workload.mode.kills() {
            return Ok(());
        }
        if !series.kind.is_kafka() {
            for _ in 0..TESSARIDB_WARM_UP_ROUNDS {
                series.warm_up.push(self.round(index, "warm-up")?);
            }
            return Ok(());
        }
        let figure = self.workload.figures[0];
        let limit = Duration::from_secs(self.options.warm_up_seconds);
        let mut warm_up = WarmUp::new(&subject.brokers.pids(), limit);
        let gb_before = disk_gb(&subject.dir);
        loop {
            let result = self.round(index, "warm-up")?;
            let [value, cpu] = [figure.key, CPU.key].map(|key| result[key].as_f64().unwrap_or(0.0));
            series.warm_up.push(result);
            let state = warm_up.add(if figure.higher_is_better() { value } else { 1.0 / value }, cpu);
            let subject = &self.subjects[index];
            let written_gb = disk_gb(&subject.dir) - gb_before;
            if state != State::Improving || written_gb >= WARM_UP_LIMIT_GB {
                series.hit_bound = state != State::Warm;
                return Ok(());
            }
            if written_gb >= WARM_UP_DELETION_GB && self.workload.access == Access::Direct {
                subject.delete(self.workload)?;
                await_deletions(&subject.dir);
            }
        }
    }

    /// Runs one round on a quiet machine, logs it, and leaves the machine quiet.
    fn round(&mut self, index: usize, phase: &str) -> Result<Value> {
        let used = disk_gb(&self.options.dir);
        ensure!(
            used < DISK_LIMIT_GB,
            "the subjects take {used:.0} GB of disk: lower --scale or --rounds"
        );
        let workload = self.workload;
        let subject = &self.subjects[index];
        let others = self.pids(|other| other.kind != subject.kind);
        if workload.is_cold {
            settle(&self.pids(|_| true));
            evict(&subject.dir, 0);
        }
        let wants_disk = workload.figures.iter().any(|figure| figure.key == DISK_SHARE.key) && phase == "measured";
        let disk_mb_s = wants_disk.then(|| self.disk_mb_s()).transpose()?;
        let device_before = subject.device_writes();
        touch(self.options.touch_mib << 20);
        let start = Instant::now();
        let cpu_before = total_cpu(&others);
        let result = subject.load(workload, workload.mode, self.records());
        let cores = (total_cpu(&others) - cpu_before) / start.elapsed().as_secs_f64();
        if workload.mode.kills() {
            self.subjects[index].recover(workload)?;
        }
        settle(&self.pids(|_| true));
        let device = device_before.zip(self.subjects[index].device_writes());
        if workload.deletes_each_round() {
            self.subjects[index].delete(workload)?;
            settle(&self.pids(|_| true));
        }
        let subject = &self.subjects[index];
        if workload.mode.is_bulk() {
            // No later round must have to reclaim these pages.
            evict(&subject.dir, LARGE_FILE);
        }
        let mut result = result?;
        let [records, seconds, mb_s] = ["records", "seconds", "mb_s"].map(|key| result[key].as_f64());
        if let Some(((writes_before, bytes_before), (writes_after, bytes_after))) = device {
            let bytes = records.map(|records| records * f64::from(workload.size));
            result["device_per_byte"] = json!(bytes.map(|bytes| round((bytes_after - bytes_before) / bytes, 3)));
            result["device_writes_s"] =
                json!(seconds.map(|seconds| round((writes_after - writes_before) / seconds, 0)));
        }
        result[DISK_SHARE.key] = json!(mb_s.zip(disk_mb_s).map(|(own, disk)| round(own / disk, 2)));
        result[OTHERS] = json!(round(cores.abs(), 3));
        result["disk_gb"] = json!(round(used, 1));
        let seconds = start.elapsed().as_secs_f64();
        eprintln!(
            "{}, {}, {phase}, {seconds:.1} s: {result}",
            workload.id,
            subject.kind.title()
        );
        Ok(result)
    }

    fn pids(&self, wanted: impl Fn(&Subject) -> bool) -> Vec<u32> {
        let subjects = self.subjects.iter().filter(|subject| wanted(subject));
        subjects.flat_map(|subject| subject.brokers.pids()).collect()
    }
}
