//! Configuration: command-line flags, each with an environment variable. The entry point is [`Config::read`].
//!
//! The doc comments of the fields are the `--help` text. Each says what the flag means, with its unit, default and
//! limits.

mod defaults;
mod environment;
mod file;
mod first_word;
mod generated;
mod help;
mod limits;
mod listeners;
mod misspelled;
mod shown;
mod tasks;
#[cfg(test)]
mod tests;
mod tls;
mod values;

pub(crate) use file::load_variables;
pub(crate) use first_word::command_advice;
pub use generated::{Completions, Manual};
pub use limits::Limits;
pub use listeners::PerListener;
pub use misspelled::misspelled_variables;
pub use tasks::{Advertise, Check, Connect, Form, GiveUp, NodeAccess, Ready, Status, Task, UnsafeRecover};
pub use tls::{Certs, Tls};

use anyhow::{anyhow, bail, ensure};
use auth::MAX_PASSWORD;
use broker::{BrokerConfig, ScrubConfig};
use clap::{Args, Parser, ValueEnum};
use cluster::raft::HostConfig;
use kafka::KafkaConfig;
use std::collections::BTreeMap;
use std::path::PathBuf;
use storage::wal::WalConfig;
use values::{address, bare_addresses, database, parameter, rack, size, user};
use zeroize::Zeroizing;

const MONITORING: &str = "Metrics and logs";

/// A durable, clustered message store that unchanged Kafka clients use as their broker.
///
/// With --serve, --kafka or --resp it runs as a node; otherwise it runs TessariQL on the store at PATH, or on a node
/// with --at.
#[derive(Clone, Debug, Parser)]
#[command(name = "tessaridb", version, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Config {
    #[command(subcommand)]
    pub task: Option<Task>,

    /// Data directory. A node creates it if it is missing; other commands only with --create.
    #[arg(value_name = "PATH", env = "TESSARIDB_PATH")]
    pub path: Option<PathBuf>,

    /// Read variables from this file, with NAME=VALUE on each line. They override those of the environment, and flags
    /// override both.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub listen: Listen,

    #[command(flatten)]
    pub kafka: Kafka,

    #[command(flatten)]
    pub registry: SchemaRegistry,

    #[command(flatten)]
    pub tls: Tls,

    #[command(flatten)]
    pub limits: Limits,

    #[command(flatten)]
    pub script: Script,

    #[command(flatten)]
    pub storage: Storage,

    #[command(flatten)]
    pub cluster: Cluster,

    /// Id of a new node, 32 hex digits, if it must be known in advance. Only valid for the node's first start.
    #[arg(long, value_name = "ID", env = "TESSARIDB_NODE_ID")]
    pub node_id: Option<storage::ids::NodeId>,

    /// Export the metrics of topics and consumer groups per partition.
    #[arg(long, env = "TESSARIDB_METRICS_PARTITIONS", help_heading = MONITORING)]
    pub metrics_partitions: bool,

    /// The maximum number of time series in each metric of topics or groups [default: 1000, or 10000 with
    /// --metrics-partitions]
    #[arg(long, env = "TESSARIDB_METRICS_MAX_SERIES", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000), help_heading = MONITORING)]
    pub metrics_max_series: Option<u32>,

    /// Format of log lines.
    #[arg(long, value_enum, value_name = "FORM", env = "TESSARIDB_LOG_FORMAT")]
    #[arg(default_value = "text", help_heading = MONITORING)]
    pub log_format: LogFormat,

    /// Log level: error, warn, info, debug, trace, or a filter such as info,openraft=error,kafka=debug.
    #[arg(long, value_name = "FILTER", env = "TESSARIDB_LOG")]
    #[arg(default_value = "info,openraft=error", help_heading = MONITORING)]
    pub log: String,

    /// The value of each flag, without credentials, for a support bundle.
    #[arg(skip)]
    pub shown_settings: BTreeMap<String, String>,

    /// The version and the commit, which only `main` knows.
    #[arg(skip)]
    pub build: &'static str,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One line of text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Client ports of the node.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Listening")]
pub struct Listen {
    /// Serve HTTP on this address: the web console, TessariQL, metrics and health checks.
    #[arg(long, value_name = "HOST:PORT", env = "TESSARIDB_SERVE", value_parser = address)]
    pub serve: Option<String>,

    /// Host names that browsers may use for the console while the store has no users. IP addresses, names without a dot
    /// and the names in DEFINE REPLICA are always allowed.
    #[arg(long, value_name = "NAME,..", env = "TESSARIDB_SERVE_NAMES", value_delimiter = ',')]
    pub serve_names: Vec<String>,

    /// Listen for Kafka clients on this address. Repeat the flag with a name to add a listener for another network.
    #[arg(long = "kafka", value_name = "[NAME=]HOST:PORT", env = "TESSARIDB_KAFKA", value_delimiter = ',',
          value_parser = listeners::address)]
    pub kafka: Vec<PerListener<String>>,

    /// Serve the Redis protocol (RESP2 and RESP3) on this address. Topics appear as streams.
    #[arg(long = "resp", value_name = "HOST:PORT", env = "TESSARIDB_RESP", value_parser = address)]
    pub resp: Option<String>,

    /// Addresses or networks of load balancers that use the PROXY protocol, such as 10.0.0.5,10.1.0.0/24. Their
    /// connections to the client ports must begin with its header (version 1 or 2), which names the real client.
    #[arg(long, value_name = "ADDRESS,..", env = "TESSARIDB_PROXY_PROTOCOL_FROM", value_delimiter = ',',
          value_parser = values::network)]
    pub proxy_protocol_from: Vec<ipnet::IpNet>,
}

/// The Schema Registry of the web console.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Web console")]
pub struct SchemaRegistry {
    /// Show Avro, Protobuf and JSON Schema records as JSON, using the schemas of this Schema Registry.
    #[arg(long, value_name = "URL", env = "TESSARIDB_REGISTRY")]
    pub registry: Option<String>,

    /// File with USER:PASSWORD or a bearer token for the registry.
    #[arg(
        long,
        value_name = "FILE",
        env = "TESSARIDB_REGISTRY_AUTH_FILE",
        requires = "registry"
    )]
    pub registry_auth_file: Option<PathBuf>,

    /// CA certificates to trust for the schema registry, instead of the system's CAs.
    #[arg(long, value_name = "FILE", env = "TESSARIDB_REGISTRY_CA", requires = "registry")]
    pub registry_ca: Option<PathBuf>,
}

/// Settings of the Kafka port.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Kafka clients")]
pub struct Kafka {
    /// Default database for topic names without a dot, as NAMESPACE.DATABASE.
    #[arg(long, value_name = "NS.DB", env = "TESSARIDB_KAFKA_DATABASE", value_parser = database)]
    pub kafka_database: Option<(String, String)>,

    /// Make the default database look like a Kafka cluster: every Kafka topic name is valid in it, and lists leave out
    /// other databases. Default database: main.main.
    #[arg(long, env = "TESSARIDB_KAFKA_PLAIN_NAMES")]
    pub kafka_plain_names: bool,

    /// Create a missing topic when a client requests it, or appends to it with XADD (Kafka's
    /// auto.create.topics.enable). The client needs permission to create the topic.
    #[arg(long, env = "TESSARIDB_KAFKA_AUTO_CREATE")]
    pub kafka_auto_create: bool,

    /// Stop creating topics automatically once their database has this many.
    #[arg(long, value_name = "TOPICS", env = "TESSARIDB_KAFKA_AUTO_CREATE_LIMIT", default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub kafka_auto_create_limit: u32,

    /// Default number of partitions of a topic that a client creates (Kafka's num.partitions).
    #[arg(long, value_name = "COUNT", env = "TESSARIDB_KAFKA_PARTITIONS",
          default_value_t = KafkaConfig::default().partitions, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub kafka_partitions: u32,

    /// Address that a listener advertises to its clients (Kafka's advertised.listeners). Default: the address that the
    /// client connected to.
    #[arg(long, value_name = "[NAME=]HOST:PORT", env = "TESSARIDB_KAFKA_ADVERTISE", value_delimiter = ',',
          value_parser = listeners::advertised)]
    pub kafka_advertise: Vec<PerListener<(String, u16)>>,

    /// Largest accepted batch in bytes, as sent. A topic's MAX BYTES (max.message.bytes) overrides it.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_MAX_MESSAGE_BYTES",
          default_value_t = KafkaConfig::default().max_message_bytes,
          value_parser = size::<u32>(1024..=104_857_600))]
    pub max_message_bytes: u32,

    /// Seconds after which a client must reauthenticate, or its connection is closed (Kafka's
    /// connections.max.reauth.ms); 0: never.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_KAFKA_SESSION_SECONDS", default_value_t = 0,
          value_parser = clap::value_parser!(u32).range(0..=31_536_000))]
    pub kafka_session_seconds: u32,

    /// Milliseconds that the first rebalance of a new group waits for more members (Kafka's
    /// group.initial.rebalance.delay.ms).
    #[arg(long, value_name = "MS", env = "TESSARIDB_GROUP_INITIAL_DELAY_MS", default_value_t = 0,
          value_parser = clap::value_parser!(u32).range(0..=60_000))]
    pub group_initial_delay_ms: u32,

    /// Minutes to keep the committed offsets of a group without members (Kafka's offsets.retention.minutes); 0:
    /// forever.
    #[arg(long, value_name = "MINUTES", env = "TESSARIDB_OFFSETS_RETENTION_MINUTES",
          default_value_t = consumer_groups::DEFAULT_OFFSETS_RETENTION_MINUTES,
          value_parser = clap::value_parser!(u32).range(0..=2_147_483_647))]
    pub offsets_retention_minutes: u32,
}

/// Connections between the members of a store, with mutual TLS. The address, certificate, key and CA must be given
/// together.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Cluster")]
#[group(requires_all = ["cluster_address", "cluster_credential", "cluster_key", "cluster_authority"])]
pub struct Cluster {
    /// Listen for other members on this address.
    #[arg(long, value_name = "HOST:PORT", env = "TESSARIDB_CLUSTER_ADDRESS", value_parser = address)]
    pub cluster_address: Option<String>,

    /// Certificate of this node (PEM file), valid for the host name that other members use.
    #[arg(long, value_name = "FILE", env = "TESSARIDB_CLUSTER_CREDENTIAL")]
    pub cluster_credential: Option<PathBuf>,

    /// Private key of the certificate (PEM file).
    #[arg(long, value_name = "FILE", env = "TESSARIDB_CLUSTER_KEY")]
    pub cluster_key: Option<PathBuf>,

    /// Certificate of the store's own certificate authority (CA), as a PEM file. Any node with a certificate from this
    /// CA may connect.
    #[arg(long, value_name = "FILE", env = "TESSARIDB_CLUSTER_AUTHORITY")]
    pub cluster_authority: Option<PathBuf>,

    /// Cluster addresses of all members of the store, including this one. A node with an empty data directory needs
    /// them: if they already have a store, it waits to join that store instead of creating one. A member also uses
    /// these addresses to find members that have moved.
    #[arg(long, value_name = "HOST:PORT,..", env = "TESSARIDB_CLUSTER_MEMBERS", value_parser = address,
          value_delimiter = ',')]
    pub cluster_members: Vec<String>,

    /// The rack or zone of this member (Kafka's broker.rack). RACK in DEFINE REPLICA or ALTER REPLICA overrides it.
    /// Replicas are placed in different racks.
    #[arg(long, value_name = "NAME", env = "TESSARIDB_RACK", value_parser = rack)]
    pub rack: Option<String>,
}

/// Storage settings.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Storage")]
pub struct Storage {
    /// Location of the backup: s3://NAME/PREFIX, gs://.., az://.., or file:///DIRECTORY that all members share.
    /// Credentials come from the provider's environment variables, such as AWS_ACCESS_KEY_ID. ALTER STORE BACKUP starts
    /// the backup.
    #[arg(long, value_name = "URL", env = "TESSARIDB_BUCKET", hide_env_values = true)]
    pub bucket: Option<String>,
    /// Size in bytes at which a partition's segment file is closed.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_SEGMENT_BYTES",
          default_value_t = KafkaConfig::default().segment_bytes,
          value_parser = size::<u64>(1_048_576..=2_147_483_648))]
    pub segment_bytes: u64,

    /// Take a checkpoint each time this many bytes have been written to the write-ahead log.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_CHECKPOINT_BYTES",
          default_value_t = HostConfig::default().checkpoint_bytes,
          value_parser = size::<u64>(1_048_576..=17_179_869_184))]
    pub checkpoint_bytes: u64,

    /// Take a checkpoint at this interval, in seconds, if anything has changed.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_CHECKPOINT_SECONDS",
          default_value_t = HostConfig::default().checkpoint_interval.as_secs(),
          value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub checkpoint_seconds: u64,

    /// Seconds between two retention runs.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_RETENTION_CHECK_SECONDS",
          default_value_t = BrokerConfig::default().retention_interval.as_secs(),
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub retention_check_seconds: u64,

    /// Batches of at least this many bytes stay in the write-ahead log's files instead of being copied to segments,
    /// if most bytes are in such batches. That saves a second write. 0: copy all batches; use this if the write-ahead
    /// log has a small disk of its own.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_EXTENT_BYTES",
          default_value_t = WalConfig::default().extent_bytes, value_parser = size::<usize>(0..=u64::MAX))]
    pub extent_bytes: usize,

    /// INFO FOR HEALTH warns once this percentage of the disk is used. 0: never.
    #[arg(long, value_name = "PERCENT", env = "TESSARIDB_DISK_WARNING_PERCENT", default_value_t = 80,
          value_parser = clap::value_parser!(u64).range(..=100))]
    pub disk_warning_percent: u64,

    /// INFO FOR HEALTH warns if the disk would be full within this many seconds, at a growth that has lasted for a
    /// sixth of that time. 0: never.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_DISK_WARNING_SECONDS", default_value_t = 21_600,
          value_parser = clap::value_parser!(u64).range(..=31_536_000))]
    pub disk_warning_seconds: u64,

    /// Size of the backup's index that this member has the memory for, in bytes. INFO FOR HEALTH warns at 80 % of it.
    /// The backup continues beyond it.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_BACKUP_INDEX_BYTES", default_value_t = 512 << 20,
          value_parser = size::<u64>(1..=u64::MAX))]
    pub backup_index_bytes: u64,

    /// Bytes per second that the scrubber reads while it looks for damage.
    #[arg(long, value_name = "BYTES", env = "TESSARIDB_SCRUB_BYTES_PER_SECOND",
          default_value_t = ScrubConfig::default().bytes_per_second,
          value_parser = size::<u64>(1_000..=u64::MAX))]
    pub scrub_bytes_per_second: u64,

    /// Minimum pause of the scrubber between two full scans, in seconds. After a long scan, the pause grows to at most
    /// 180 times this value.
    #[arg(long, value_name = "SECONDS", env = "TESSARIDB_SCRUB_PAUSE_SECONDS",
          default_value_t = ScrubConfig::default().pause.as_secs(),
          value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    pub scrub_pause_seconds: u64,

    /// Replication throttle: maximum bytes per second that a member fetches to catch up. 0: no limit. If clients write
    /// faster than this, the member never catches up. The limit is lifted while a quorum needs the member.
    #[arg(
        long,
        value_name = "BYTES",
        env = "TESSARIDB_CATCH_UP_BYTES_PER_SECOND",
        value_parser = size::<u64>(0..=u64::MAX),
        default_value_t = 0
    )]
    pub catch_up_bytes_per_second: u64,
}

/// Options for running TessariQL from the command line.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "TessariQL")]
pub struct Script {
    /// Run on the node at this HTTP address instead of a local store. Default for -e without PATH: 127.0.0.1:9080. Of
    /// several members, one that responds is used.
    #[arg(long, value_name = "HOST:PORT,..", env = "TESSARIDB_AT", value_parser = bare_addresses)]
    pub at: Option<String>,

    /// With --at: use TLS, and trust this CA certificate (PEM file).
    #[arg(long, value_name = "FILE", env = "TESSARIDB_TLS_AUTHORITY")]
    pub tls_authority: Option<PathBuf>,

    /// Create a new store at PATH if there is none.
    #[arg(long, conflicts_with = "at")]
    pub create: bool,

    /// Run this script and print its results.
    ///
    /// A READ runs to its end, or to its LIMIT, which is 100 by default on a terminal. For example, to find a key:
    /// tessaridb --format json -e "READ FROM shop.orders.payments WHERE key = 'c-17' LIMIT 1000"
    #[arg(short = 'e', long = "execute", value_name = "SCRIPT", conflicts_with = "file")]
    pub execute: Option<String>,

    /// Run the script in this file; - means standard input.
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// Authenticate as this user, with the password in TESSARIDB_PASSWORD. If that is not set, the password is prompted
    /// for on a terminal.
    #[arg(long, value_name = "NAME", env = "TESSARIDB_USER", value_parser = user)]
    pub user: Option<String>,

    /// Output format. Default: tables on a terminal, and TessariQL otherwise.
    #[arg(long, value_enum, value_name = "FORM")]
    pub format: Option<shell::Format>,

    /// Set a parameter. The value is a TessariQL literal.
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = parameter)]
    pub parameters: Vec<(String, String)>,
}

/// A user name and its password.
#[derive(Clone, derive_more::Debug)]
pub struct Credentials {
    pub name: String,
    /// The password. It is never taken from a command-line argument, because other users of the machine could read it
    /// there.
    #[debug(skip)]
    pub password: Zeroizing<String>,
}

impl Config {
    /// The first owner of a new store, from TESSARIDB_INITIAL_USER and TESSARIDB_INITIAL_PASSWORD. This user is created
    /// if the store has no users.
    pub fn initial_user() -> anyhow::Result<Option<Credentials>> {
        first_user(
            variable("TESSARIDB_INITIAL_USER")?,
            variable("TESSARIDB_INITIAL_PASSWORD")?,
        )
    }

    /// Whether the process serves clients: a port is configured, and `--at` is not. Otherwise it runs TessariQL and
    /// exits.
    pub fn is_node(&self) -> bool {
        let Listen { serve, kafka, resp, .. } = &self.listen;
        let ports = [serve, resp, &self.cluster.cluster_address];
        self.script.at.is_none() && (!kafka.is_empty() || ports.into_iter().any(Option::is_some))
    }
}

/// Returns the password for `user` from `TESSARIDB_PASSWORD`. Returns `None` if no user is given, or if the variable is
/// not set and the caller can prompt for the password (`can_ask`).
///
/// # Errors
/// The variable is not UTF-8, or it is not set and `can_ask` is false.
pub fn password(user: Option<&str>, can_ask: bool) -> anyhow::Result<Option<Zeroizing<String>>> {
    if user.is_none() {
        return Ok(None);
    }
    let password = variable("TESSARIDB_PASSWORD")?;
    ensure!(
        password.is_some() || can_ask,
        "--user needs a password in TESSARIDB_PASSWORD"
    );
    Ok(password)
}

/// Reads an environment variable. An empty value counts as missing.
fn variable(name: &str) -> anyhow::Result<Option<Zeroizing<String>>> {
    match std::env::var(name) {
        Ok(value) => Ok(Some(Zeroizing::new(value)).filter(|value| !value.is_empty())),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(std::env::VarError::NotUnicode(_)) => bail!("{name} is not UTF-8"),
    }
}

fn first_user(
    name: Option<Zeroizing<String>>,
    password: Option<Zeroizing<String>>,
) -> anyhow::Result<Option<Credentials>> {
    match (name, password) {
        (None, None) => Ok(None),
        (Some(name), Some(password)) => {
            let name = user(&name).map_err(|e| anyhow!("TESSARIDB_INITIAL_USER: {e}"))?;
            ensure!(
                password.len() <= MAX_PASSWORD,
                "TESSARIDB_INITIAL_PASSWORD: a password may have at most {MAX_PASSWORD} bytes"
            );
            Ok(Some(Credentials { name, password }))
        }
        _ => bail!("TESSARIDB_INITIAL_USER and TESSARIDB_INITIAL_PASSWORD must be given together"),
    }
}
