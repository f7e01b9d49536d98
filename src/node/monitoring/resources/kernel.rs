//! Reads what Linux counts about this process's use of the CPU and the disk. A counter that is unavailable stays at 0.

use metrics::process::{cpu_seconds, number_after};
use ql::exec::CpuLoad;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// A counter of each thread or cgroup, by its directory.
#[derive(Default)]
struct CountersByPath(BTreeMap<PathBuf, u64>);

impl CountersByPath {
    /// The increase of each counter that exists at both times. Threads end, and a process can change its cgroup.
    fn increases(&self, earlier: &Self) -> impl Iterator<Item = u64> {
        let counters = self.0.iter();
        counters.filter_map(move |(path, count)| count.checked_sub(*earlier.0.get(path)?))
    }
}

/// The counters at one instant.
#[derive(Default)]
pub(super) struct KernelCounters {
    pub written_bytes: u64,
    pub read_bytes: u64,
    cpu_seconds: f64,
    cores: u32,
    /// The time for which each thread was ready to run, but had no core.
    waited_nanos: CountersByPath,
    /// How often each thread got a core.
    timeslices: CountersByPath,
    throttled_micros: CountersByPath,
    /// The time of all cores of the machine, and the part that its hypervisor took away.
    machine_ticks: u64,
    stolen_ticks: u64,
}

impl KernelCounters {
    pub fn read() -> Self {
        let io = content("/proc/self/io");
        let machine = numbers(content("/proc/stat").lines().next().unwrap_or_default());
        let mut counters = Self {
            written_bytes: number_after(&io, "write_bytes:").unwrap_or(0),
            read_bytes: number_after(&io, "read_bytes:").unwrap_or(0),
            cpu_seconds: cpu_seconds().unwrap_or(0.0),
            cores: allowed_cores(),
            throttled_micros: throttled_micros(Path::new("/sys/fs/cgroup"), &content("/proc/self/cgroup")),
            machine_ticks: machine.iter().take(8).sum(),
            stolen_ticks: machine.get(7).copied().unwrap_or(0),
            ..Self::default()
        };
        for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
            if let [_, waited, timeslices] = numbers(&content(thread.path().join("schedstat")))[..] {
                counters.waited_nanos.0.insert(thread.path(), waited);
                counters.timeslices.0.insert(thread.path(), timeslices);
            }
        }
        counters
    }

    /// The use of the CPU in the `seconds` since `earlier`, without the pauses of the process.
    pub fn cpu_since(&self, earlier: &Self, seconds: f64) -> CpuLoad {
        let percent = |part_seconds: f64| (100.0 * part_seconds / seconds).round() as u64;
        let waited_nanos: u64 = self.waited_nanos.increases(&earlier.waited_nanos).sum();
        let timeslices: u64 = self.timeslices.increases(&earlier.timeslices).sum();
        let throttled_micros = self.throttled_micros.increases(&earlier.throttled_micros).max();
        let stolen_ticks = self.stolen_ticks.saturating_sub(earlier.stolen_ticks);
        CpuLoad {
            cores: self.cores.into(),
            used_percent: percent(self.cpu_seconds - earlier.cpu_seconds),
            waiting_percent: percent(waited_nanos as f64 / 1e9),
            wake_up_micros: waited_nanos / timeslices.max(1) / 1000,
            // The kernel adds up the throttled time of all cores.
            throttled_percent: percent(throttled_micros.unwrap_or(0) as f64 / 1e6).min(100),
            stolen_percent: 100 * stolen_ticks / self.machine_ticks.saturating_sub(earlier.machine_ticks).max(1),
            paused_percent: 0,
        }
    }
}

fn content(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn numbers(line: &str) -> Vec<u64> {
    line.split_whitespace().filter_map(|word| word.parse().ok()).collect()
}

/// The number of cores on which the process may run. `available_parallelism` would round a cgroup's limit down.
fn allowed_cores() -> u32 {
    let status = content("/proc/self/status");
    let mask = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed:"));
    let digits = mask.unwrap_or_default().chars().filter_map(|digit| digit.to_digit(16));
    let allowed: u32 = digits.map(u32::count_ones).sum();
    // The mask may include cores that could be added to the machine later.
    let online = content("/sys/devices/system/cpu/online");
    let ranges = online
        .split(',')
        .map(|range| match numbers(&range.replace('-', " "))[..] {
            [first, last] => Some(last.saturating_sub(first) as u32 + 1),
            [_] => Some(1),
            _ => None,
        });
    ranges.sum::<Option<u32>>().unwrap_or(allowed).min(allowed)
}

/// The throttled time of the process's cgroup and of its ancestors, any of which may have the limit. `memberships` is
/// the text of `/proc/self/cgroup`.
fn throttled_micros(mount: &Path, memberships: &str) -> CountersByPath {
    let mut counters = CountersByPath::default();
    for line in memberships.lines() {
        let [_, controllers, group] = Vec::from_iter(line.splitn(3, ':'))[..] else {
            continue;
        };
        // Version 2 of cgroups names no controllers.
        if !controllers.split(',').any(|name| matches!(name, "" | "cpu")) {
            continue;
        }
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let directory = mount.join(controllers).join(group);
            let stat = content(directory.join("cpu.stat"));
            let of_version_1 = number_after(&stat, "throttled_time").map(|nanos| nanos / 1000);
            if let Some(micros) = number_after(&stat, "throttled_usec").or(of_version_1) {
                counters.0.insert(directory, micros);
            }
        }
    }
    counters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_is_found_in_both_versions_of_cgroups_and_in_ancestors() {
        for (memberships, directory, stat) in [
            ("0::/", "", "nr_throttled 1\nthrottled_usec 7\n"),
            ("0::/pod/container", "pod", "throttled_usec 7\n"),
            (
                "2:pids:/a\n1:cpu,cpuacct:/docker/a",
                "cpu,cpuacct",
                "throttled_time 7000\n",
            ),
        ] {
            let mount = tempfile::tempdir().unwrap();
            let directory = mount.path().join(directory);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("cpu.stat"), stat).unwrap();
            assert_eq!(throttled_micros(mount.path(), memberships).0, [(directory, 7)].into());
        }
    }
}
