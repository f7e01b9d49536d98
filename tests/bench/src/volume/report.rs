//! The figures of a row, and what the devices did meanwhile.

use super::store::Store;
use crate::disk::DeviceCounters;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Instant;

/// The result of one row for one subject.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    figures: Vec<(String, f64)>,
    costs: String,
}

impl Report {
    /// Adds a figure.
    pub fn with(mut self, name: &str, value: f64) -> Self {
        self.figures.push((name.to_owned(), value));
        self
    }

    /// Adds the main figures of [`crate::meter::percentiles`].
    pub fn with_latency(mut self, percentiles: &Map<String, Value>) -> Result<Self> {
        for name in ["p50", "p99", "max"] {
            let micros = percentiles[&format!("{name}_us")].as_f64();
            self = self.with(&format!("{name}_ms"), micros.context("no record was measured")? / 1e3);
        }
        Ok(self)
    }

    /// The report in one line. Each figure is followed by its ratio to that of `baseline`.
    pub fn line(&self, baseline: Option<&Self>) -> String {
        let mut line = String::new();
        for (index, (name, value)) in self.figures.iter().enumerate() {
            line += &format!("{name}={} ", short(*value));
            if let Some(baseline) = baseline {
                line += &format!("({}x) ", short(value / baseline.figures[index].1));
            }
        }
        line + &self.costs
    }
}

/// A number with about three digits.
fn short(value: f64) -> String {
    match value {
        0.0 | 100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// The work by which the requests and bytes of the devices are divided.
#[derive(Clone, Copy)]
pub enum Per {
    /// So many records.
    Record(usize),
    /// So many megabytes of values.
    Megabyte(f64),
    /// The time of the measurement.
    Second,
}

/// A measurement in progress.
pub struct Window<'a> {
    store: &'a Store,
    start: Instant,
    devices: Vec<DeviceCounters>,
    cpu: CpuTicks,
}

impl<'a> Window<'a> {
    /// Starts to count.
    pub fn open(store: &'a Store) -> Result<Self> {
        Ok(Self {
            store,
            devices: counters(store)?,
            cpu: CpuTicks::read()?,
            start: Instant::now(),
        })
    }

    /// Whether the row's time has passed.
    pub fn is_over(&self) -> bool {
        self.start.elapsed() >= self.store.duration
    }

    /// The time since the start.
    pub fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// Reports the costs of the work, and its rate. The costs include a final sync, because a broker may have left
    /// writes in the page cache. The rate does not include that sync.
    pub fn close(self, per: Per) -> Result<Report> {
        let seconds = self.seconds();
        let cpu = CpuTicks::read()?;
        let busy = 100.0 - 100.0 * (cpu.idle - self.cpu.idle) / (cpu.total - self.cpu.total);
        self.store.sync()?;
        let sync = self.seconds() - seconds;
        let (unit, amount) = match per {
            Per::Record(records) => ("record", records as f64),
            Per::Megabyte(megabytes) => ("MB", megabytes),
            Per::Second => ("s", seconds),
        };
        ensure!(amount > 0.0, "no record was measured");
        let devices = counters(self.store)?;
        let each = |counter: fn(&DeviceCounters) -> f64| {
            let pairs = devices.iter().zip(&self.devices);
            Vec::from_iter(pairs.map(|(after, before)| short((counter(after) - counter(before)) / amount))).join("/")
        };
        let report = Report {
            figures: Vec::new(),
            costs: format!(
                "| per {unit}: {} reads {} kB, {} writes {} kB | sync {sync:.1} s, CPU {busy:.0}%",
                each(|device| device.reads),
                each(|device| device.read_bytes / 1e3),
                each(|device| device.writes),
                each(|device| device.written_bytes / 1e3),
            ),
        };
        Ok(match per {
            Per::Record(_) => report.with("records_s", amount / seconds),
            Per::Megabyte(_) => report.with("mb_s", amount / seconds),
            Per::Second => report.with("seconds", seconds),
        })
    }
}

/// The counters of each volume.
pub fn counters(store: &Store) -> Result<Vec<DeviceCounters>> {
    let devices = Option::from_iter(store.volumes.iter().map(|dir| DeviceCounters::of(dir)));
    devices.with_context(|| {
        format!(
            "{} is on no block device: choose another --dir",
            store.options.dir.display()
        )
    })
}

/// The time of all cores. The model and the clients share them with the brokers, so they may limit a row.
struct CpuTicks {
    idle: f64,
    total: f64,
}

impl CpuTicks {
    fn read() -> Result<Self> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks = fields.map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        Ok(Self {
            idle: ticks[3] + ticks[4],
            total: ticks.iter().sum(),
        })
    }
}
