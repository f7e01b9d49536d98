//! What a member reports about its CPU, its disk and its links.

use serde::{Deserialize, Serialize};

/// One member's figures for the last seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadReport {
    /// The length of the measured period. It is shorter, or 0, right after the member's start.
    pub seconds: u64,
    /// Its use of the CPU.
    pub cpu: CpuLoad,
    /// Its use of the disk.
    pub disk: DiskLoad,
    /// Its links to the members that respond to probes.
    pub links: Vec<LinkLoad>,
}

impl LoadReport {
    /// The name under which a member registers this report.
    pub const KIND: &str = "load";
}

/// How much CPU time a member used, and how much it was denied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CpuLoad {
    /// The cores on which the process may run; 0 if the system does not say.
    pub cores: u64,
    /// The CPU time that it used. One core is 100.
    pub used_percent: u64,
    /// The time for which its threads waited for a core. One thread that always waits is 100.
    pub waiting_percent: u64,
    /// The mean duration of such a wait.
    pub wake_up_micros: u64,
    /// The time for which the limit of its cgroup held it back.
    pub throttled_percent: u64,
    /// The share of the machine's CPU time that the hypervisor took away.
    pub stolen_percent: u64,
    /// The time for which the process could not run, for any reason.
    pub paused_percent: u64,
}

/// How long a member waited for its disk. A sync is one of the write-ahead log, together with the writes before it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DiskLoad {
    /// The number of syncs.
    pub syncs: u64,
    /// Those that took longer than [`Self::SLOW_SYNC_SECONDS`].
    pub slow_syncs: u64,
    /// The mean duration of a sync.
    pub sync_micros: u64,
    /// The share of the time in which a sync was in progress.
    pub busy_percent: u64,
    /// Bytes that the process wrote to all its files.
    pub written_per_second: u64,
    /// Bytes that it read from devices, and not from the page cache.
    pub read_per_second: u64,
}

impl DiskLoad {
    /// An ordinary cloud volume is faster than this.
    pub const SLOW_SYNC_SECONDS: f64 = 0.01;
}

/// The latest round-trip times to another member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkLoad {
    /// The name of that member.
    pub to: String,
    /// Their median.
    pub round_trip_micros: u64,
    /// The shortest of them.
    pub shortest_micros: u64,
}
