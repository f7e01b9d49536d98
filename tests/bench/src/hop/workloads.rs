//! The workloads of `bench hop`. To add one, add an entry to [`WORKLOADS`].

use crate::compare::workloads::{CPU_PER_GB, CPU_PER_RECORD, Figure, P50, P99, THROUGHPUT, figure};
use crate::workload::Mode;

/// All bytes that the members exchange in a round, divided by the bytes of its values.
pub const LINK_BYTES: Figure = figure("link_per_byte", "bytes between members per byte", 2);

/// What `bench load` does in each round.
#[derive(Clone, Copy)]
pub struct Workload {
    /// Its name for `--workloads`.
    pub id: &'static str,
    /// Its name in a table.
    pub title: &'static str,
    /// What the client does.
    pub mode: Mode,
    /// Partitions of the topic.
    pub partitions: u32,
    /// Records of a round.
    pub records: u64,
    /// Bytes of a record's value.
    pub size: u64,
    /// Further arguments of `bench load`.
    pub args: &'static [&'static str],
    /// What the report shows.
    pub figures: &'static [Figure],
}

impl Workload {
    /// The name of its topic in TessariQL.
    pub fn topic(&self) -> String {
        format!("hop_{}", self.id.replace('-', "_"))
    }
}

const PRODUCE: Workload = Workload {
    id: "produce",
    title: "produce, batches of 1 MB",
    mode: Mode::Produce,
    partitions: 1,
    records: 100_000,
    size: 1024,
    args: &[],
    figures: &[THROUGHPUT, CPU_PER_GB, LINK_BYTES],
};

const SESSION: Workload = Workload {
    id: "session-10",
    title: "a fetch session of 10 partitions",
    mode: Mode::Session,
    partitions: 10,
    records: 100,
    size: 100,
    args: &[],
    figures: &[CPU_PER_RECORD, P50],
};

/// All workloads, in the order in which they run.
pub const WORKLOADS: &[Workload] = &[
    Workload {
        id: "backlog",
        title: "consume a backlog",
        mode: Mode::Consume,
        records: 300_000,
        ..PRODUCE
    },
    Workload {
        id: "tail",
        title: "end to end, 10 KiB at 250/s",
        mode: Mode::E2e,
        records: 500,
        size: 10 << 10,
        // With five requests in flight, records would wait in the producer for a distant majority.
        args: &["--rate=250", "-Xmax.in.flight=100"],
        figures: &[P50, P99, LINK_BYTES],
        ..PRODUCE
    },
    Workload {
        id: "single",
        title: "one record at a time, produced at the leader",
        partitions: 1,
        ..SESSION
    },
    PRODUCE,
    Workload {
        id: "small-batches",
        title: "produce, batches of 16 KiB",
        records: 15_000,
        // Java's producer has five batches in flight. With idempotence, librdkafka would have only one.
        args: &["-Xbatch.size=16384"],
        figures: &[
            Figure {
                digits: 1,
                ..THROUGHPUT
            },
            CPU_PER_GB,
            LINK_BYTES,
        ],
        ..PRODUCE
    },
    SESSION,
    // Last, because its partitions would cost CPU time in the workloads after it.
    Workload {
        id: "session-4000",
        title: "a fetch session of 4,000 partitions",
        partitions: 4000,
        ..SESSION
    },
];
