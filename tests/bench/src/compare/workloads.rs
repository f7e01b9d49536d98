//! The workloads of a comparison. To add one, add an entry to [`WORKLOADS`].

use crate::workload::Mode;
use serde_json::Value;

/// A number that `bench load` reports.
#[derive(Clone, Copy)]
pub struct Figure {
    /// Its key in the JSON.
    pub key: &'static str,
    /// Its name and unit in a table.
    pub label: &'static str,
    /// Decimal places in a table.
    pub digits: usize,
}

impl Figure {
    /// The values of this figure in `rounds`.
    pub fn values(&self, rounds: &[Value]) -> Vec<f64> {
        rounds.iter().filter_map(|round| round[self.key].as_f64()).collect()
    }

    /// Whether a higher value is better: true for rates, false for costs and times.
    pub fn higher_is_better(&self) -> bool {
        self.key == THROUGHPUT.key
    }
}

const fn figure(key: &'static str, label: &'static str, digits: usize) -> Figure {
    Figure { key, label, digits }
}

/// Bytes of values each second.
pub const THROUGHPUT: Figure = figure("mb_s", "MB/s", 0);
/// CPU time of the brokers in one round.
pub const CPU: Figure = figure("broker_cpu_s", "CPU s", 2);
const CPU_PER_GB: Figure = figure("broker_cpu_s_per_gb", "CPU s/GB", 2);
const MEMORY: Figure = figure("peak_rss_mb", "memory, MB", 0);
const P50: Figure = figure("p50_us", "p50, us", 0);
const P99: Figure = figure("p99_us", "p99, us", 0);
const NEXT_ACK: Figure = figure("next_ack_ms", "next acknowledgement, ms", 0);

/// One workload: what `bench load` does in each round.
pub struct Workload {
    /// Its name for `--workloads`, and that of its topic.
    pub id: &'static str,
    /// Its name in a table.
    pub title: &'static str,
    /// What the client does.
    pub mode: Mode,
    /// Bytes of a record's value.
    pub size: u32,
    /// Partitions of the topic.
    pub partitions: u32,
    /// Records of a round with one node, and with several. A round should take one to two seconds.
    pub records: (u64, u64),
    /// Further arguments of `bench load`.
    pub args: &'static [&'static str],
    /// The numbers of nodes with which it runs unless `--workloads` is given.
    pub default_for: &'static [u16],
    /// Whether Kafka runs it too.
    pub with_kafka: bool,
}

impl Workload {
    /// What the report shows. The first figure is the main one.
    pub fn figures(&self) -> &'static [Figure] {
        match self.mode {
            Mode::Produce | Mode::Consume => &[THROUGHPUT, CPU_PER_GB, MEMORY],
            Mode::Latency | Mode::E2e => &[P50, P99, MEMORY],
            Mode::Failover => &[NEXT_ACK],
            Mode::Startup => &[],
        }
    }

    /// The topic, which all rounds share.
    pub fn topic(&self) -> String {
        format!("bench.bench.{}", self.id)
    }
}

const BULK: Workload = Workload {
    id: "",
    title: "",
    mode: Mode::Produce,
    size: 1024,
    partitions: 1,
    records: (500_000, 200_000),
    args: &["--round-robin"],
    default_for: &[],
    with_kafka: true,
};
const SMALL: Workload = Workload {
    size: 100,
    records: (2_500_000, 1_000_000),
    ..BULK
};
const CONSUME: Workload = Workload {
    mode: Mode::Consume,
    records: (1_500_000, 700_000),
    ..BULK
};

/// All workloads, in the order in which they run.
pub const WORKLOADS: &[Workload] = &[
    // First, because its many requests make the JVM compile the request path. Bulk workloads send too few for that.
    Workload {
        id: "latency",
        title: "one in flight, 1 KiB",
        mode: Mode::Latency,
        records: (5000, 2000),
        default_for: &[1, 3],
        ..BULK
    },
    Workload {
        id: "end-to-end",
        title: "end to end, 100 B at 1,000/s",
        mode: Mode::E2e,
        records: (2000, 2000),
        ..SMALL
    },
    Workload {
        id: "produce-1",
        title: "produce 1 KiB, 1 partition",
        default_for: &[1],
        ..BULK
    },
    Workload {
        id: "produce-12",
        title: "produce 1 KiB, 12 partitions",
        partitions: 12,
        default_for: &[1, 3],
        ..BULK
    },
    Workload {
        id: "produce-small-1",
        title: "produce 100 B, 1 partition",
        default_for: &[1],
        ..SMALL
    },
    Workload {
        id: "produce-small-12",
        title: "produce 100 B, 12 partitions",
        partitions: 12,
        ..SMALL
    },
    Workload {
        id: "consume-1",
        title: "consume 1 KiB, 1 partition",
        default_for: &[1],
        ..CONSUME
    },
    Workload {
        id: "consume-12",
        title: "consume 1 KiB, 12 partitions",
        partitions: 12,
        ..CONSUME
    },
    Workload {
        id: "consume-small-1",
        title: "consume 100 B, 1 partition",
        mode: Mode::Consume,
        ..SMALL
    },
    // Late, because the memory that it needs would count for the workloads after it.
    Workload {
        id: "produce-1000",
        title: "produce 1 KiB, 1,000 partitions",
        partitions: 1000,
        default_for: &[1],
        with_kafka: false,
        ..BULK
    },
    // Last, because a restarted JVM is cold.
    Workload {
        id: "failover",
        title: "a leader is killed",
        mode: Mode::Failover,
        records: (200, 200),
        default_for: &[3],
        ..SMALL
    },
];
