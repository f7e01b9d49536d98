//! Limits on client connections. Beyond a limit, the node closes a connection, logs it (at most one line per second),
//! and increments a counter in `/metrics`.

use super::values::size;
use broker::BrokerConfig;
use clap::Args;
use clap::builder::RangedU64ValueParser;
use cluster::timing::Timing;
use connections::{MemoryBudget, PortLimits};
use kafka::KafkaConfig;

/// Limits on clients.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Limits")]
pub struct Limits {
    /// Maximum number of connections to the Kafka port.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_CONNECTIONS",
          default_value_t = PortLimits::default().connections, hide_short_help = true,
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    pub max_connections: usize,

    /// Maximum number of connections to the Kafka port from one address.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_CONNECTIONS_PER_ADDRESS",
          default_value_t = PortLimits::default().per_address, hide_short_help = true,
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    pub max_connections_per_address: usize,

    /// Maximum number of connections to the HTTP port. At most half of them may be blocked in a READ .. WAIT statement.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_HTTP_CONNECTIONS", default_value_t = 1_200,
          hide_short_help = true, value_parser = RangedU64ValueParser::<usize>::new().range(1..=100_000))]
    pub max_http_connections: usize,

    /// Maximum number of connections to the RESP port; at most three quarters of them from one address.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_RESP_CONNECTIONS", default_value_t = 2_000,
          hide_short_help = true, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    pub max_resp_connections: usize,

    /// Maximum number of connections to a port that are in their TLS handshake or have yet to authenticate. Above this
    /// limit, those that make no progress are closed.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_UNAUTHENTICATED",
          default_value_t = PortLimits::default().unauthenticated, hide_short_help = true,
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    pub max_unauthenticated: usize,

    /// Timeout in seconds for the TLS handshake and, on the Kafka and RESP ports, for authentication.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_AUTHENTICATION_SECONDS",
          default_value_t = PortLimits::default().authentication.as_secs(), hide_short_help = true,
          value_parser = clap::value_parser!(u64).range(1..=600))]
    pub authentication_seconds: u64,

    /// Largest request on the Kafka and RESP ports, in bytes. Before authentication, the limit is 524288 for Kafka and
    /// 16384 for RESP.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_MAX_REQUEST_BYTES",
          default_value_t = connections::DEFAULT_MAX_REQUEST_BYTES, hide_short_help = true,
          value_parser = size::<u32>(1_048_576..=1_073_741_824))]
    pub max_request_bytes: u32,

    /// Memory for requests of all connections, in bytes. A quarter of it is for requests that are still arriving.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_MAX_INFLIGHT_BYTES",
          default_value_t = MemoryBudget::DEFAULT_BYTES, hide_short_help = true,
          value_parser = size::<u32>(4_194_304..=u32::MAX.into()))]
    pub max_inflight_bytes: u32,

    /// Memory for requests of one Kafka connection, in bytes. A request larger than this is still accepted on its own.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_MAX_INFLIGHT_BYTES_PER_CONNECTION",
          default_value_t = KafkaConfig::default().pipeline_bytes as u32, hide_short_help = true,
          value_parser = size::<u32>(65_536..=1_073_741_824))]
    pub max_inflight_bytes_per_connection: u32,

    /// Maximum number of requests queued per Kafka connection, and of unanswered writes per RESP connection.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_QUEUED_REQUESTS",
          default_value_t = connections::DEFAULT_QUEUED_REQUESTS, hide_short_help = true,
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_024))]
    pub max_queued_requests: usize,

    /// Close Kafka and RESP connections that are idle for this many seconds.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_IDLE_SECONDS",
          default_value_t = PortLimits::default().idle.as_secs(), hide_short_help = true,
          value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub idle_seconds: u64,

    /// Close connections that stall within a request or don't read a response for this many seconds. While other
    /// connections wait for memory, slow connections that hold memory are closed after a few seconds.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_STALL_SECONDS",
          default_value_t = PortLimits::default().stall.as_secs(), hide_short_help = true,
          value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub stall_seconds: u64,

    /// Bytes of responses that the kernel buffers per connection. 0: the kernel decides, which suits distant clients.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_SEND_BUFFER_BYTES",
          default_value_t = PortLimits::default().send_buffer.unwrap_or(0) as u32, hide_short_help = true,
          value_parser = size::<u32>(0..=1_073_741_824))]
    pub send_buffer_bytes: u32,

    /// Maximum number of pairs of an idempotent producer and a partition that a range remembers. Beyond it, the least
    /// recently active pairs are evicted, and their retries are stored twice. Use the same value on all members.
    // The upper bound keeps a range's state within the size of a snapshot.
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_MAX_PRODUCER_PAIRS",
          default_value_t = BrokerConfig::default().max_producer_pairs, hide_short_help = true,
          value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    pub max_producer_pairs: u32,

    /// Failover timeout in milliseconds. If a member is silent for this long, the others continue without it, and it
    /// closes its client connections. Choose at least ten round trips between members. The timeouts of health checks
    /// and clients must be at least 1.25 times this value. Default: 5000, or 1200 with --proxy-protocol-from.
    #[arg(long, value_name = "MS", env = "TESSARIDB_LEASE_MS",
          value_parser = clap::value_parser!(u64)
              .range(Timing::MIN_LEASE.as_millis() as u64..=Timing::MAX_LEASE.as_millis() as u64))]
    pub lease_ms: Option<u64>,
}
