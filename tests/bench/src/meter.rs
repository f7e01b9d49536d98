//! CPU, memory and percentiles.

use serde_json::{Map, Value, json};

/// User and system CPU seconds, resident and peak MiB of a process.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub cpu_s: f64,
    pub rss_mb: f64,
    pub peak_mb: f64,
    /// Bytes that it caused to be written to disks.
    pub written: f64,
    /// Bytes that it caused to be read from disks.
    pub read: f64,
    /// Bytes that its system calls have taken from files, also from the page cache.
    pub read_by_calls: f64,
}

/// CPU seconds of a process, from its clock: the ticks in /proc are too coarse for short intervals.
#[allow(unsafe_code)]
pub fn cpu_seconds(pid: u32) -> Option<f64> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call only writes to the variable that it is given.
    let read = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0
    };
    read.then_some(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// The sum of a user time and the system time after it, in the text of a `stat` file of /proc. `field` is the number of
/// the first in proc_pid_stat(5).
pub fn stat_seconds(stat: &str, field: usize) -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    // The second field is a name in parentheses, which may have spaces.
    let ticks = stat.rsplit_once(") ")?.1.split(' ').skip(field - 3).take(2);
    Some(ticks.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<f64>>()? / TICKS_PER_SECOND)
}

/// Reads /proc; `None` once the process is gone.
pub fn usage(pid: u32) -> Option<Usage> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let number = |key: &str| -> f64 {
        let line = status.lines().chain(io.lines()).find(|l| l.starts_with(key));
        line.and_then(|l| l.split_whitespace().nth(1)?.parse().ok())
            .unwrap_or(0.0)
    };
    Some(Usage {
        cpu_s: cpu_seconds(pid)?,
        rss_mb: number("VmRSS:") / 1024.0,
        peak_mb: number("VmHWM:") / 1024.0,
        written: number("write_bytes:"),
        read: number("read_bytes:"),
        read_by_calls: number("rchar:"),
    })
}

/// What several processes use together; `None` once one of them is gone.
pub fn usage_of(pids: &[u32]) -> Option<Usage> {
    pids.iter().map(|pid| usage(*pid)).reduce(|a, b| {
        let a = a?;
        let b = b?;
        Some(Usage {
            cpu_s: a.cpu_s + b.cpu_s,
            rss_mb: a.rss_mb + b.rss_mb,
            peak_mb: a.peak_mb + b.peak_mb,
            written: a.written + b.written,
            read: a.read + b.read,
            read_by_calls: a.read_by_calls + b.read_by_calls,
        })
    })?
}

/// The brokers' use of the machine around a run.
pub struct Meter(Option<(Vec<u32>, Usage)>);

impl Meter {
    /// Starts counting.
    pub fn start(pids: &[u32]) -> Self {
        for pid in pids {
            // Resets the peak of resident memory, so that earlier runs do not count.
            let _ = std::fs::write(format!("/proc/{pid}/clear_refs"), "5");
        }
        Self(usage_of(pids).map(|before| (pids.to_vec(), before)))
    }

    /// Adds what was used since, with CPU per GB of `bytes`.
    pub fn report(&self, bytes: f64, into: &mut Map<String, Value>) {
        let Some((pids, before)) = &self.0 else { return };
        let Some(after) = usage_of(pids) else { return };
        let cpu = after.cpu_s - before.cpu_s;
        into.insert("broker_cpu_s".into(), json!(round(cpu, 3)));
        if bytes > 0.0 {
            into.insert("broker_cpu_s_per_gb".into(), json!(round(cpu / (bytes / 1e9), 2)));
            let per_byte = |total: f64| json!(round(total / bytes, 3));
            into.insert("written_per_byte".into(), per_byte(after.written - before.written));
            into.insert("read_per_byte".into(), per_byte(after.read - before.read));
        }
        into.insert("rss_mb".into(), json!(after.rss_mb.round()));
        into.insert("peak_rss_mb".into(), json!(after.peak_mb.round()));
    }
}

/// Percentiles of nanoseconds, in microseconds.
pub fn percentiles(mut ns: Vec<u64>, into: &mut Map<String, Value>) {
    ns.sort_unstable();
    for (name, p) in [
        ("p50_us", 0.5),
        ("p90_us", 0.9),
        ("p99_us", 0.99),
        ("p999_us", 0.999),
        ("max_us", 1.0),
    ] {
        let at = ((ns.len() as f64 * p) as usize).min(ns.len().saturating_sub(1));
        let value = ns.get(at).map_or(Value::Null, |v| json!(round(*v as f64 / 1e3, 1)));
        into.insert(name.into(), value);
    }
}

/// `v` to `digits` places.
pub fn round(v: f64, digits: i32) -> f64 {
    let scale = 10f64.powi(digits);
    (v * scale).round() / scale
}

/// The median; `None` without values.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some((values[(values.len() - 1) / 2] + upper) / 2.0)
}
