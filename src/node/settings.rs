//! Converts flags to the configurations of the modules.

use super::{Node, StoreSettings};
use crate::config::Config;
use auth::topic_names::TopicNames;
use broker::{BrokerConfig, ScrubConfig};
use cluster::raft::HostConfig;
use cluster::timing::Timing;
use connections::{MemoryBudget, PortLimits};
use consumer_groups::GroupConfig;
use http_api::{ConsoleSettings, RecordDecoder};
use kafka::KafkaConfig;
use partition_log::LogConfig;
use resp::{CommandLimits, RespConfig};
use std::path::Path;
use std::time::Duration;
use storage::wal::WalConfig;
use tessaridb_registry::{RegistryConfig, Secret};

pub fn store(config: &Config, dir: &Path) -> StoreSettings {
    StoreSettings {
        node_id: config.node_id,
        host: host(config, dir),
        log: log(config, dir),
        broker: broker(config),
        bucket: None,
        is_for_shell: false,
    }
}

pub(super) fn timing(config: &Config) -> Timing {
    Timing::new(match config.limits.lease_ms {
        Some(ms) => Duration::from_millis(ms),
        None if config.listen.proxy_protocol_from.is_empty() => Timing::DEFAULT_LEASE,
        // The supplied haproxy.cfg gives up on a member after 1.5 s, and the recipes of 0.1.0 name no lease.
        None => Timing::SHORT_LEASE,
    })
}

fn host(config: &Config, dir: &Path) -> HostConfig {
    let defaults = HostConfig::default();
    HostConfig {
        wal: WalConfig {
            extent_bytes: match config.storage.extent_bytes {
                0 => usize::MAX,
                // Extents are at least one page long, because their space is freed in whole pages.
                bytes => bytes.max(storage::fs::PAGE),
            },
            other_dirs: vec![dir.to_path_buf(), dir.join("topics")],
            ..WalConfig::default()
        },
        lease: timing(config).lease(),
        checkpoint_bytes: config.storage.checkpoint_bytes,
        checkpoint_interval: Duration::from_secs(config.storage.checkpoint_seconds),
        log_span: config.storage.checkpoint_bytes.saturating_mul(4),
        fetch_rate: Some(config.storage.catch_up_bytes_per_second).filter(|rate| *rate > 0),
        // Limit one range to half of the node's request memory, so that a stalled range can't starve the other ranges.
        in_flight_bytes: defaults
            .in_flight_bytes
            .min(config.limits.max_inflight_bytes as usize / 2),
        ..defaults
    }
}

fn log(config: &Config, dir: &Path) -> LogConfig {
    LogConfig {
        dir: dir.join("topics"),
        segment_bytes: config.storage.segment_bytes,
        index_interval: 4096,
        tail_bytes: 64 << 20,
        read_buffer_bytes: config.limits.max_inflight_bytes as usize / 4,
        extents: None,
    }
}

fn broker(config: &Config) -> BrokerConfig {
    BrokerConfig {
        retention_interval: Duration::from_secs(config.storage.retention_check_seconds),
        max_producer_pairs: config.limits.max_producer_pairs,
        scrub: scrub(config),
        field_key: ql::exec::field_key,
        plain_database: names(config).plain_database().cloned(),
        ..BrokerConfig::default()
    }
}

fn scrub(config: &Config) -> ScrubConfig {
    ScrubConfig {
        bytes_per_second: config.storage.scrub_bytes_per_second,
        pause: Duration::from_secs(config.storage.scrub_pause_seconds),
    }
}

/// Converts a limit in seconds to a duration. Zero means no limit.
fn unless_zero(seconds: u64) -> Option<Duration> {
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

pub fn groups(config: &Config) -> GroupConfig {
    GroupConfig {
        initial_rebalance_delay: Duration::from_millis(u64::from(config.kafka.group_initial_delay_ms)),
        offsets_retention: unless_zero(60 * u64::from(config.kafka.offsets_retention_minutes)),
        topic_names: names(config),
        ..GroupConfig::default()
    }
}

pub fn console(config: &Config) -> anyhow::Result<ConsoleSettings> {
    let listen = &config.listen;
    let flags = &config.registry;
    let registry = flags.registry.clone().map(|url| RegistryConfig {
        url,
        auth: flags.registry_auth_file.clone().map(|file| Secret::File { file }),
        ca: flags.registry_ca.clone(),
        validate: None,
    });
    let decoder = registry.map(|registry| RecordDecoder::new(&registry, names(config)));
    Ok(ConsoleSettings {
        names: listen.serve_names.iter().chain(&listen.serve).cloned().collect(),
        decoder: decoder
            .transpose()
            .map_err(|error| anyhow::anyhow!("--registry: {error}"))?,
    })
}

/// The rules by which Kafka clients name topics.
pub fn names(config: &Config) -> TopicNames {
    let database = config.kafka.kafka_database.clone();
    if config.kafka.kafka_plain_names {
        TopicNames::plain(database)
    } else {
        TopicNames::new(database)
    }
}

/// The Kafka flags that must be the same on all members, as a text to compare. `None` if this node has no Kafka port.
pub fn kafka_flags(config: &Config) -> Option<String> {
    let names = names(config);
    let plain = names.plain_database();
    let plain = plain.map(|(namespace, database)| format!("--kafka-plain-names for {namespace}.{database}"));
    let creates = config.kafka.kafka_auto_create.then(|| "--kafka-auto-create".to_owned());
    let partitions = Some(config.kafka.kafka_partitions).filter(|count| *count != 1);
    let partitions = partitions.map(|count| format!("--kafka-partitions {count}"));
    let default_pairs = BrokerConfig::default().max_producer_pairs;
    let pairs = Some(config.limits.max_producer_pairs).filter(|count| *count != default_pairs);
    let pairs = pairs.map(|count| format!("--max-producer-pairs {count}"));
    let flags: Vec<String> = [plain, creates, partitions, pairs].into_iter().flatten().collect();
    config.listen.kafka.first().map(|_| flags.join(" and "))
}

/// The number of topics in a database up to which topics are created on first use. `None` if they never are.
pub fn auto_create_limit(config: &Config) -> Option<u32> {
    let flags = &config.kafka;
    flags.kafka_auto_create.then_some(flags.kafka_auto_create_limit)
}

pub fn kafka(config: &Config, node: &Node, shared: &PortLimits) -> KafkaConfig {
    let cluster_id = node.broker.catalog().view().store().unwrap_or_default();
    let flags = &config.kafka;
    let limits = &config.limits;
    KafkaConfig {
        names: names(config),
        auto_create_limit: auto_create_limit(config),
        partitions: flags.kafka_partitions,
        max_message_bytes: flags.max_message_bytes,
        segment_bytes: config.storage.segment_bytes,
        log_dir: config.path.clone().unwrap_or_default().display().to_string(),
        max_frame: limits.max_request_bytes as usize,
        port: PortLimits {
            per_address: limits.max_connections_per_address,
            ..port(shared, limits.max_connections)
        },
        pipeline: limits.max_queued_requests,
        pipeline_bytes: limits.max_inflight_bytes_per_connection as usize,
        session: unless_zero(flags.kafka_session_seconds.into()),
        ..KafkaConfig::new(cluster_id.simple().to_string())
    }
}

pub fn resp(config: &Config, shared: &PortLimits) -> RespConfig {
    let limits = &config.limits;
    let defaults = RespConfig::default();
    RespConfig {
        names: names(config),
        auto_create_limit: auto_create_limit(config),
        limits: CommandLimits {
            bytes: limits.max_request_bytes as usize,
            ..defaults.limits
        },
        port: port(shared, limits.max_resp_connections),
        pipeline: limits.max_queued_requests,
        ..defaults
    }
}

pub fn http(config: &Config, shared: &PortLimits) -> PortLimits {
    PortLimits {
        drain: shared.drain.max(Duration::from_secs(10)),
        ..port(shared, config.limits.max_http_connections)
    }
}

/// The limits of a port that allows at most `connections` connections. One address gets at most three quarters of them,
/// so that a single client can't block all others.
fn port(shared: &PortLimits, connections: usize) -> PortLimits {
    PortLimits {
        connections,
        per_address: connections.saturating_mul(3).div_ceil(4),
        ..shared.clone()
    }
}

/// The settings that all client ports share: their limits, their memory budget, and the tenures, which tell the ports
/// when the node was cut off from the other members.
pub fn ports(config: &Config) -> PortLimits {
    let limits = &config.limits;
    let defaults = PortLimits::default();
    PortLimits {
        // The last requests of a connection may wait for a paused leader.
        drain: defaults.drain.max(timing(config).lease()),
        unauthenticated: limits.max_unauthenticated,
        authentication: Duration::from_secs(limits.authentication_seconds),
        idle: Duration::from_secs(limits.idle_seconds),
        stall: Duration::from_secs(limits.stall_seconds),
        send_buffer: Some(limits.send_buffer_bytes as usize).filter(|bytes| *bytes > 0),
        budget: MemoryBudget::new(limits.max_inflight_bytes as usize),
        proxies: config.listen.proxy_protocol_from.clone(),
        ..defaults
    }
}
