//! The Raft settings that all ranges of a node share.

use super::host::HostError;
use super::linger::LingerConfig;
use crate::timing::Timing;
use openraft::{Config, SnapshotPolicy};
use std::time::Duration;
use storage::wal::WalConfig;

/// Settings of all ranges of a node.
#[derive(Clone, Debug)]
pub struct HostConfig {
    pub wal: WalConfig,
    /// How long a member may be silent before the others continue without it: the duration of its
    /// [leases](crate::lease). All [time limits](crate::timing) on other members follow from it.
    pub lease: Duration,
    /// A range takes a checkpoint once it has applied this many bytes of commands since the last one. Default 256 MiB.
    pub checkpoint_bytes: u64,
    /// Longest time from a change to the checkpoint that covers it. Default 30 s.
    pub checkpoint_interval: Duration,
    /// When the node's write-ahead log spans more bytes than this, every range takes a checkpoint, so that old entries
    /// can be purged. Default 1 GiB.
    pub log_span: u64,
    /// Bytes of log that all ranges together keep for lagging members, although checkpoints already cover these
    /// entries. Default 256 MiB.
    ///
    /// A member that lags further starts from a snapshot. Entries that are being sent to a member are kept longer,
    /// until the write-ahead log spans twice the sum of `log_span` and `keep_bytes`. Ranges without other members keep
    /// nothing, and neither does any range on a full disk.
    pub keep_bytes: u64,
    /// The most bytes per second that all ranges together fetch from other replicas to catch up. A limit protects
    /// client requests, but a member never catches up if the store is written faster than the limit. Default: no limit.
    pub fetch_rate: Option<u64>,
    /// The most bytes of commands that one range may have in flight, from their submission to their result. Default 64
    /// MiB.
    pub in_flight_bytes: usize,
    pub linger: LingerConfig,
}

impl Default for HostConfig {
    fn default() -> Self {
        Self {
            wal: WalConfig::default(),
            lease: Timing::DEFAULT_LEASE,
            checkpoint_bytes: 256 << 20,
            checkpoint_interval: Duration::from_secs(30),
            log_span: 1 << 30,
            keep_bytes: 256 << 20,
            fetch_rate: None,
            in_flight_bytes: 64 << 20,
            linger: LingerConfig {
                returns: 4,
                regulars: 4,
            },
        }
    }
}

impl HostConfig {
    pub fn timing(&self) -> Timing {
        Timing::new(self.lease)
    }

    /// Builds and validates openraft's configuration from these settings.
    pub(super) fn raft(&self) -> Result<Config, HostError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        // The `succession` module starts the elections. openraft's timer is the last resort, for a leader that is stuck
        // while its node still renews its leases.
        let election_timeout = self.timing().election_timeout();
        let raft = Config {
            cluster_name: "tessaridb".into(),
            heartbeat_interval: millis(self.timing().heartbeat_interval()),
            election_timeout_min: millis(election_timeout.start),
            election_timeout_max: millis(election_timeout.end),
            install_snapshot_timeout: 10_000,
            snapshot_policy: SnapshotPolicy::Never,
            // The `checkpoint` module decides when to purge the log and how much, so openraft must not purge by itself.
            max_in_snapshot_log_to_keep: u64::MAX,
            // Besides this limit on the number of entries in a request, `LogStore` limits their total bytes.
            max_payload_entries: 1024,
            api_channel_size: Some(4096),
            notification_channel_size: Some(4096),
            // openraft's periodic tick is not needed: the `heartbeats` module sends the heartbeats, and elections have
            // a timer of their own.
            enable_tick: false,
            enable_pre_vote: Some(true),
            // A leader that restarts must not resume its old term, but win a new election. Committing the first entry
            // of the new term then confirms which earlier entries are committed.
            enable_leader_restore: Some(false),
            // If a follower has lost entries that it had acknowledged, the leader sends them again.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        raft.validate().map_err(|error| HostError::Config(error.to_string()))
    }
}
