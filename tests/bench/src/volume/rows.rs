//! The rows of the bench, and the nodes that each needs.

use super::clients::Batches;
use super::report::Report;
use super::store::Store;
use super::{backlog, device, steady, writes};
use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

/// One measurement. tessaridb starts each on new nodes and new volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Row {
    /// Direct I/O without a broker.
    Device,
    /// One record of 16 KB at a time, from the node's first record on.
    FirstRecord,
    /// One record of 1 KiB at a time, beside 5 MB/s of large batches.
    Mixed,
    /// One record of 16 KB at a time, from a second after the end of bulk load.
    AfterBulk,
    /// 32 producers, each of which sends 200 bytes as soon as it has the last response.
    Producers,
    /// 32 producers that pause for a random time, 8 ms on average.
    Independent,
    /// Small batches of an idempotent librdkafka to 100 partitions.
    SmallBatches,
    /// Small batches, with the write-ahead log on a second volume.
    LogVolume,
    /// Java's producer with its defaults, to one partition.
    #[value(name = "java-1")]
    Java1,
    /// Java's producer with its defaults, to twelve partitions.
    #[value(name = "java-12")]
    Java12,
    /// Large batches to twelve partitions.
    Bulk,
    /// A quiet topic beside bulk load.
    Neighbour,
    /// The consumer of a cold backlog of small batches, and a quiet topic beside it.
    Cold,
    /// The same with a backlog of large batches.
    ColdLarge,
    /// A quiet topic beside the compaction of a cold backlog of small batches.
    Compaction,
    /// A quiet topic beside the scrubber, which reads such a backlog.
    Scrub,
    /// A quiet topic beside the first backup of such a backlog.
    Backup,
    /// A quiet topic while two new members fetch such a backlog.
    Snapshot,
    /// `first-record` on three members with a volume each.
    ThreeLatency,
    /// `small-batches` on three members.
    ThreeSmallBatches,
    /// `bulk` on three members.
    ThreeBulk,
    /// `neighbour` on three members.
    ThreeNeighbour,
    /// A quiet topic beside 25 MB/s, half in small and half in large batches, with retention and lagging consumers.
    Steady,
}

impl Row {
    /// Its name for `--rows`.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no row is skipped").get_name().into()
    }

    /// The number of nodes.
    pub fn nodes(self) -> u16 {
        match self {
            Self::ThreeLatency | Self::ThreeSmallBatches | Self::ThreeBulk | Self::ThreeNeighbour | Self::Snapshot => 3,
            _ => 1,
        }
    }

    /// Whether a single broker of Apache Kafka can run the row.
    pub fn applies_to_kafka(self) -> bool {
        let others = [
            Self::LogVolume,
            Self::Compaction,
            Self::Scrub,
            Self::Backup,
            Self::Steady,
        ];
        self.nodes() == 1 && !others.contains(&self)
    }

    /// The settings that the row needs, as environment variables of the nodes. Arguments override them.
    pub fn settings(self, duration: Duration, scratch: &Path) -> Vec<(&'static str, String)> {
        let scrub_pause = match self {
            // The scrubber begins after half of its pause. The backlog must be ready by then.
            Self::Scrub => Some(2 * (duration.as_secs() + 6)),
            Self::Steady => None,
            // The scrubber's reads would be counted as those of the row.
            _ => Some(86_400),
        };
        let mut settings =
            Vec::from_iter(scrub_pause.map(|pause| ("TESSARIDB_SCRUB_PAUSE_SECONDS", pause.to_string())));
        if matches!(self, Self::Compaction | Self::Snapshot | Self::Steady) {
            settings.push(("TESSARIDB_RETENTION_CHECK_SECONDS", "1".into()));
        }
        if matches!(self, Self::Compaction | Self::Scrub | Self::Snapshot) {
            // These jobs read the records that a checkpoint covers.
            settings.push(("TESSARIDB_CHECKPOINT_SECONDS", "2".into()));
        }
        if self == Self::Backup {
            settings.push(("TESSARIDB_BUCKET", format!("file://{}/bucket", scratch.display())));
        }
        settings
    }

    /// Runs the row's clients. Fails if a record fails.
    pub fn measure(self, store: &Store) -> Result<Report> {
        match self {
            Self::Device => device::measure(store),
            Self::FirstRecord | Self::ThreeLatency => writes::first_record(store),
            Self::Mixed => writes::mixed(store),
            Self::AfterBulk => writes::after_bulk(store),
            Self::Producers => writes::many_producers(store, Duration::ZERO),
            Self::Independent => writes::many_producers(store, Duration::from_millis(8)),
            Self::SmallBatches | Self::LogVolume | Self::ThreeSmallBatches => writes::rate(store, Batches::Small, 100),
            Self::Java1 => writes::java_rate(store, 1),
            Self::Java12 => writes::java_rate(store, 12),
            Self::Bulk | Self::ThreeBulk => writes::rate(store, Batches::Large, 12),
            Self::Neighbour | Self::ThreeNeighbour => writes::neighbour(store),
            Self::Cold => backlog::consume(store, Batches::Small),
            Self::ColdLarge => backlog::consume(store, Batches::Large),
            Self::Compaction => backlog::compaction(store),
            Self::Scrub => backlog::scrub(store),
            Self::Backup => backlog::backup(store),
            Self::Snapshot => backlog::snapshot(store),
            Self::Steady => steady::measure(store),
        }
    }
}
