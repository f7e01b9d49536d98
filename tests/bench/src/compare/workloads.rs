//! The workloads of a comparison. To add one, add an entry to [`WORKLOADS`].

use super::access::Access;
use crate::workload::{Mode, topic_name};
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
        [THROUGHPUT.key, RATE.key, BUSY.key].contains(&self.key)
    }
}

/// A figure with these fields.
pub const fn figure(key: &'static str, label: &'static str, digits: usize) -> Figure {
    Figure { key, label, digits }
}

/// Bytes of values each second.
pub const THROUGHPUT: Figure = figure("mb_s", "MB/s", 0);
/// CPU time of the brokers in one round.
pub const CPU: Figure = figure("broker_cpu_s", "CPU s", 2);
/// CPU time of the brokers for each GB of values.
pub const CPU_PER_GB: Figure = figure("broker_cpu_s_per_gb", "CPU s/GB", 2);
const RATE: Figure = figure("records_s", "records/s", 0);
/// CPU time of the brokers for each record.
pub const CPU_PER_RECORD: Figure = figure("broker_cpu_us_per_record", "CPU us/record", 0);
const BUSY: Figure = figure("busy_mb_s", "busy topic, MB/s", 0);
const READ_PER_BYTE: Figure = figure("read_per_byte", "bytes read per byte", 2);
const WRITTEN: Figure = figure("device_per_byte", "bytes written per byte", 2);
const WRITES: Figure = figure("device_writes_s", "disk writes/s", 0);
/// The write rate of all replicas together, divided by the disk's synced write rate just before the round.
pub const DISK_SHARE: Figure = figure("disk_share", "share of the disk's synced rate", 2);
const MEMORY: Figure = figure("peak_rss_mb", "memory, MB", 0);
/// The median time of a record.
pub const P50: Figure = figure("p50_us", "p50, us", 0);
/// The time that one record in a hundred exceeds.
pub const P99: Figure = figure("p99_us", "p99, us", 0);
const PAUSE: Figure = figure("pause_ms", "longest pause, ms", 0);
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
    /// What the report shows. The first figure is the main one.
    pub figures: &'static [Figure],
    /// Number of topics. They are written together, and the first one is read.
    pub topics: u32,
    /// Whether each round begins with an empty page cache.
    pub is_cold: bool,
    /// Partitions of each topic.
    pub partitions: u32,
    /// Records of a round with one node, and with several. A round should take one to two seconds.
    pub records: (u64, u64),
    /// Further arguments of `bench load`.
    pub args: &'static [&'static str],
    /// The numbers of nodes with which it runs unless `--workloads` is given.
    pub default_for: &'static [u16],
    /// Whether Kafka runs it too.
    pub with_kafka: bool,
    /// How its clients reach the brokers.
    pub access: Access,
    /// What writes the records that it consumes.
    pub filled_by: Mode,
}

impl Workload {
    /// The first topic.
    pub fn topic(&self) -> String {
        format!("bench.bench.{}", self.id)
    }

    /// Whether the records of all rounds would not fit on the disk.
    pub fn deletes_each_round(&self) -> bool {
        matches!(self.mode, Mode::Neighbour | Mode::Turns)
    }

    /// All topics.
    pub fn topic_names(&self) -> impl Iterator<Item = String> {
        (0..self.topics).map(|number| topic_name(&self.topic(), number))
    }
}

const BULK: Workload = Workload {
    id: "",
    title: "",
    mode: Mode::Produce,
    size: 1024,
    figures: &[THROUGHPUT, CPU_PER_GB, MEMORY, WRITTEN],
    topics: 1,
    is_cold: false,
    partitions: 1,
    records: (500_000, 200_000),
    args: &["--spread=round-robin"],
    default_for: &[],
    with_kafka: true,
    access: Access::Direct,
    filled_by: Mode::Produce,
};
const SMALL: Workload = Workload {
    size: 100,
    records: (2_500_000, 1_000_000),
    ..BULK
};
const END_TO_END: Workload = Workload {
    mode: Mode::E2e,
    figures: &[P50, P99],
    ..SMALL
};
const CONSUME: Workload = Workload {
    mode: Mode::Consume,
    records: (1_500_000, 700_000),
    ..BULK
};

const JAVA: Workload = Workload {
    mode: Mode::Java,
    partitions: 12,
    records: (400_000, 200_000),
    default_for: &[1],
    ..BULK
};

const QUEUE: Workload = Workload {
    mode: Mode::Queue,
    figures: &[RATE, CPU, MEMORY],
    args: &["--workers=20", "-Xbatch.size=16384"],
    records: (1_000_000, 600_000),
    default_for: &[3],
    ..SMALL
};

const SESSION: Workload = Workload {
    mode: Mode::Session,
    figures: &[CPU_PER_RECORD, P50],
    records: (500, 300),
    default_for: &[1],
    with_kafka: false,
    ..SMALL
};

/// All workloads, in the order in which they run.
pub const WORKLOADS: &[Workload] = &[
    // First, because its many requests make the JVM compile the request path. Bulk workloads send too few for that.
    Workload {
        id: "latency",
        title: "one in flight, 1 KiB",
        mode: Mode::Latency,
        figures: &[P50, P99, RATE],
        records: (5000, 2000),
        default_for: &[1, 3],
        ..BULK
    },
    Workload {
        id: "producers-32",
        title: "32 producers that wait, 200 B",
        mode: Mode::Latency,
        figures: &[RATE, CPU_PER_RECORD, WRITES, WRITTEN],
        size: 200,
        partitions: 12,
        records: (24_000, 8000),
        args: &["--producers=32"],
        default_for: &[1, 3],
        ..BULK
    },
    Workload {
        id: "end-to-end",
        title: "end to end, 100 B at 1,000/s",
        records: (2000, 2000),
        ..END_TO_END
    },
    Workload {
        id: "tail",
        title: "end to end, 2,000/s over 200 partitions",
        partitions: 200,
        records: (3000, 3000),
        args: &["--rate=2000"],
        default_for: &[1, 3],
        ..END_TO_END
    },
    Workload {
        id: "ordinary-day",
        title: "4 producers and 4 consumers, 300 B at 1,000/s each",
        figures: &[P50, WRITES, WRITTEN],
        size: 300,
        topics: 4,
        records: (3000, 3000),
        default_for: &[1],
        ..END_TO_END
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
        figures: &[THROUGHPUT, DISK_SHARE, CPU_PER_GB, MEMORY, WRITTEN],
        partitions: 12,
        default_for: &[1, 3],
        ..BULK
    },
    Workload {
        id: "neighbour",
        title: "end to end beside a busy topic",
        mode: Mode::Neighbour,
        figures: &[P50, P99, BUSY],
        topics: 2,
        records: (1000, 1000),
        args: &["--rate=200"],
        default_for: &[1, 3],
        ..END_TO_END
    },
    Workload {
        id: "small-batches",
        title: "batches of 16 KiB, keyed, idempotent, 100 partitions",
        partitions: 100,
        records: (150_000, 50_000),
        args: &["--spread=keyed", "-Xbatch.size=16384", "-Xenable.idempotence=true"],
        default_for: &[1, 3],
        ..BULK
    },
    Workload {
        id: "java",
        title: "Java's producer with its defaults, 12 partitions",
        ..JAVA
    },
    Workload {
        id: "java-1",
        title: "Java's producer, 1 partition",
        partitions: 1,
        default_for: &[],
        ..JAVA
    },
    Workload {
        id: "tls",
        title: "Java's producer, SASL over TLS",
        access: Access::Tls,
        ..JAVA
    },
    Workload {
        id: "balancer",
        title: "Java's producer, through haproxy",
        access: Access::Balancer,
        ..JAVA
    },
    Workload {
        id: "turns",
        title: "1 GB to each of three topics in turn",
        mode: Mode::Turns,
        figures: &[THROUGHPUT, WRITTEN],
        topics: 3,
        records: (1_000_000, 300_000),
        default_for: &[1],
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
    Workload {
        id: "cold-read",
        title: "cold read of one of 8 topics",
        figures: &[THROUGHPUT, CPU_PER_GB, READ_PER_BYTE],
        topics: 8,
        is_cold: true,
        records: (300_000, 100_000),
        args: &["-Xbatch.size=65536"],
        default_for: &[1, 3],
        ..CONSUME
    },
    Workload {
        id: "cold-java",
        title: "cold read of Java's batches, 12 partitions",
        mode: Mode::Consume,
        filled_by: Mode::Java,
        figures: &[THROUGHPUT, CPU_PER_GB, READ_PER_BYTE],
        is_cold: true,
        ..JAVA
    },
    Workload {
        id: "queue-1",
        title: "a queue with 1 worker, 100 B",
        args: &["-Xbatch.size=16384"],
        ..QUEUE
    },
    Workload {
        id: "queue-20",
        title: "a queue with 20 workers",
        ..QUEUE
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
    Workload {
        id: "session-10",
        title: "a fetch session of 10 partitions",
        partitions: 10,
        ..SESSION
    },
    Workload {
        id: "session-4000",
        title: "a fetch session of 4,000 partitions",
        partitions: 4000,
        ..SESSION
    },
    Workload {
        id: "queue-failover",
        title: "the leader of a queue with 20 workers is killed",
        mode: Mode::QueueFailover,
        figures: &[PAUSE],
        with_kafka: false,
        ..QUEUE
    },
    // Last, because a restarted JVM is cold.
    Workload {
        id: "failover",
        title: "a leader is killed",
        mode: Mode::Failover,
        figures: &[NEXT_ACK],
        records: (200, 200),
        default_for: &[3],
        ..SMALL
    },
];
