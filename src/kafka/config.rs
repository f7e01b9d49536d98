//! Configuration of the Kafka port.

use auth::topic_names::TopicNames;
use connections::PortLimits;
use std::time::Duration;

/// Configuration of the Kafka port.
#[derive(Clone)]
pub struct KafkaConfig {
    /// Resolves topic names.
    pub names: TopicNames,
    /// A missing topic is created automatically on first use, as long as its database has fewer topics than this.
    /// `None`, the default, disables automatic creation.
    pub auto_create_limit: Option<u32>,
    /// Partitions of a topic that is created without a number (`num.partitions`). Default 1.
    pub partitions: u32,
    /// Cluster id reported to clients.
    pub cluster_id: String,
    /// Default for the maximum size of a batch as sent (`max.message.bytes`). Default 1 MiB + 12.
    pub max_message_bytes: u32,
    /// Segment size reported to clients. Default 512 MiB.
    pub segment_bytes: u64,
    /// The data directory, as reported by DescribeLogDirs.
    pub log_dir: String,
    /// Maximum size of a frame. Default 100 MiB, minimum 1 KiB.
    pub max_frame: usize,
    /// Lifetime of an authentication, after which the client must repeat it (KIP-368, `connections.max.reauth.ms`).
    /// Default: unlimited.
    pub session: Option<Duration>,
    /// Limits of the port's connections and of their memory.
    pub port: PortLimits,
    /// Maximum number of requests read ahead per connection. Default 64, minimum 1.
    pub pipeline: usize,
    /// Maximum size of the requests read ahead per connection. Default 64 MiB. A single frame may exceed it.
    pub pipeline_bytes: usize,
    /// Maximum size of a fetch response, whatever the client asks for. A single batch may exceed it. Default 64 MiB.
    pub max_fetch: usize,
    /// Maximum number of fetch sessions (KIP-227). Default 1,000; 0 disables them.
    pub fetch_sessions: usize,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            names: TopicNames::default(),
            auto_create_limit: None,
            partitions: 1,
            cluster_id: String::new(),
            max_message_bytes: record::BatchLimits::DEFAULT_MAX_BATCH_BYTES as u32,
            segment_bytes: 512 << 20,
            log_dir: "data".into(),
            max_frame: connections::DEFAULT_MAX_REQUEST_BYTES as usize,
            session: None,
            port: PortLimits::default(),
            pipeline: connections::DEFAULT_QUEUED_REQUESTS,
            pipeline_bytes: 64 << 20,
            max_fetch: 64 << 20,
            fetch_sessions: 1000,
        }
    }
}

impl KafkaConfig {
    /// The default configuration for the store with this id.
    pub fn new(cluster_id: String) -> Self {
        Self {
            cluster_id,
            ..Self::default()
        }
    }
}
