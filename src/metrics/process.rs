//! Prometheus's standard metrics of a process. Their names have no prefix, so that common dashboards find them.
//!
//! They come from `/proc`. A metric that the system does not offer is left out.

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

/// The unit of the times in `/proc`, which is the same on all supported architectures.
const CLOCK_TICK: Duration = Duration::from_millis(10);

static START_TIME: LazyLock<Duration> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default());

/// Records the current time as the start of the process. Later calls have no effect.
pub fn note_start() {
    LazyLock::force(&START_TIME);
}

/// The number that follows `label` at the start of a line, as in the files of `/proc` and of a cgroup.
pub fn number_after(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The CPU time of this process so far, in user and kernel mode.
pub fn cpu_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name may contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(')')?;
    let times = fields.split_whitespace().skip(11).take(2);
    let ticks: Option<f64> = times.map(|ticks| ticks.parse::<f64>().ok()).sum();
    Some(ticks? * CLOCK_TICK.as_secs_f64())
}

/// Returns the metrics as text that goes before that of [`crate::print`]. Blocks while it counts the open files.
pub fn print() -> String {
    let mut registry = Registry::with_prefix("process");
    if let Some(seconds) = cpu_seconds() {
        registry.register("cpu_seconds", "User and system CPU time", ConstCounter::new(seconds));
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let bytes = |label: &str| number_after(&status, label).map(|kibibytes| kibibytes * 1024);
    let open = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
    let max_open = number_after(&limits, "Max open files");
    let start = Some(START_TIME.as_secs());
    for (name, help, value) in [
        ("resident_memory_bytes", "Resident memory", bytes("VmRSS:")),
        ("virtual_memory_bytes", "Virtual memory", bytes("VmSize:")),
        ("open_fds", "Open file descriptors", open),
        ("max_fds", "Limit on open file descriptors", max_open),
        ("threads", "Threads of the process", number_after(&status, "Threads:")),
        ("start_time_seconds", "Start of the process, as Unix time", start),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value as i64));
        }
    }
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = text::encode_registry(&mut out, &registry);
    out
}
