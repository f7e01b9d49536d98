//! The engine's state, as `/state` shows it.

use crate::record::Failures;
use serde::Serialize;
use std::sync::Arc;

/// The engine's state at one moment.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Snapshot {
    /// Whether the group has given this process its assignment, which may be empty.
    pub assigned: bool,
    /// Whether the connector is finishing its deliveries in flight before it exits.
    pub stopping: bool,
    /// The number of deliveries in flight.
    pub in_flight: usize,
    /// The memory used by records that were read but are not fully processed yet.
    pub buffered_bytes: usize,
    /// The number of keys that are blocked because their oldest unfinished record has failed.
    pub blocked_keys: usize,
    /// The handler's current outage, in which it accepts no records. `None` if there is no outage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<RunState>,
    /// Set while records wait for the Schema Registry. It holds the error of one such record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    /// The partitions of this process.
    pub partitions: Vec<PartitionState>,
    /// Records that failed and will be retried. Only the 20 that have waited longest are listed.
    pub waiting: Vec<Waiting>,
}

/// An outage of the handler: how long it has accepted no records, and why.
#[derive(Debug, Clone, Serialize)]
pub struct RunState {
    /// Seconds since the handler stopped accepting records.
    pub seconds: u64,
    /// The reason for the handler's last failure.
    pub reason: String,
}

/// Progress of one partition.
#[derive(Debug, Clone, Serialize)]
pub struct PartitionState {
    pub topic: Arc<str>,
    pub partition: i32,
    /// All records below this offset are finished.
    pub committed: i64,
    /// The offset after the last record that may be read. Absent until the cluster has reported it.
    pub end: Option<i64>,
    /// The consumer lag: the number of offsets from the first unfinished record to the end of the partition.
    pub lag: Option<i64>,
    /// When the oldest unfinished record was written, in milliseconds since 1970.
    pub oldest: Option<i64>,
    /// Records that were read and are not finished.
    pub unfinished: usize,
    /// The number of offsets from the first unfinished record to the next offset to read.
    pub gap: i64,
    /// The length in bytes of the metadata string that is committed with the offset. It is at most 4,096.
    pub metadata_bytes: usize,
    /// Whether reading has paused, because too many records or keys wait behind failed records.
    pub full: bool,
    /// Whether the partition has lag, and no record was finished for a minute beyond `deliver.batch.wait`.
    pub stuck: bool,
}

/// A record that failed and will be retried.
#[derive(Debug, Clone, Serialize)]
pub struct Waiting {
    /// The event's `id`.
    pub id: String,
    #[serde(flatten)]
    pub failures: Failures,
}

impl Snapshot {
    /// The reasons why the connector is not ready. Empty if it is ready.
    pub fn obstacles(&self) -> Vec<String> {
        let mut obstacles = Vec::new();
        if !self.assigned {
            obstacles.push("the consumer group has not assigned partitions yet".to_owned());
        }
        if self.stopping {
            obstacles.push("the connector is stopping".to_owned());
        }
        if let Some(run) = &self.run {
            obstacles.push(format!(
                "the run has accepted no records for {} s: {}",
                run.seconds, run.reason
            ));
        }
        obstacles.extend(self.registry.clone());
        for p in self.partitions.iter().filter(|p| p.full) {
            let prefix = format!("{}-{}-", p.topic, p.partition);
            let first = self.waiting.iter().find(|w| w.id.starts_with(&prefix));
            let first = first.map_or("failed records", |w| &w.id);
            obstacles.push(format!(
                "{} {}: reading stopped behind {first}: source.buffer is full, or too many keys wait",
                p.topic, p.partition
            ));
        }
        for p in self.partitions.iter().filter(|p| p.stuck) {
            let cause = match p.unfinished {
                0 => "the cluster returns none",
                _ => "see `waiting` and `in_flight` in /state",
            };
            obstacles.push(format!(
                "{} {}: no record was finished for a minute: {cause}",
                p.topic, p.partition
            ));
        }
        obstacles
    }

    /// The total lag of all partitions. `None` until the lag of every partition is known.
    pub fn lag(&self) -> Option<i64> {
        self.partitions.iter().map(|p| p.lag).sum()
    }
}
