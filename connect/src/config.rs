//! The connector file: one TOML file describes one connector.
//!
//! [`ConnectorConfig::load`] reads and validates the file. It makes every check that needs no network, so that an
//! invalid file stops the process before it joins a group.

mod batch;
mod handover;
mod java;
mod kafka;
mod migration_file;

pub use batch::Batch;
pub use kafka::{KafkaProperties, Purpose};
pub use migration_file::{MigrationConfig, MigrationSection, TopicSelection};
pub use tessaridb_registry::{ConfigError, RegistryConfig, Secret};

use bytesize::ByteSize;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tessaridb_registry::http_client;

/// One connector, as its file describes it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConnectorConfig {
    /// Client properties, under librdkafka's own names.
    pub kafka: KafkaProperties,
    /// `[source]`: the topics to consume, and how. Absent if the connector only publishes records.
    pub source: Option<Source>,
    /// The Schema Registry that `value = "registry"` and `key = "registry"` refer to.
    pub registry: Option<RegistryConfig>,
    /// The handler that receives each record. Present if and only if `source` is.
    pub deliver: Option<Deliver>,
    /// The HTTP endpoint that publishes records.
    pub produce: Option<Produce>,
    /// `[observe]`: the HTTP endpoint for metrics, readiness and state, and the log of delivery attempts.
    #[serde(default)]
    pub observe: Observe,
    /// The file's name without its extension. It names the connector in dead letters and metrics.
    #[serde(skip)]
    pub name: String,
    /// Settings that are valid, but put a guarantee at risk or were overridden.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

/// `[source]`: what is consumed, and in which order it reaches the handler.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    /// Topic names. Patterns are not supported.
    pub topics: Vec<String>,
    /// Where the group begins in a topic that it has not read before.
    #[serde(default)]
    pub from: StartFrom,
    /// Which records must be delivered one after another.
    #[serde(default)]
    pub order: Order,
    /// The maximum number of deliveries in flight, over all partitions of this process: 1 to 10,000.
    #[serde(default = "default_concurrency")]
    pub concurrency: usize,
    /// The memory limit for records that were read from Kafka, but that the handler has not accepted yet.
    #[serde(default = "default_buffer")]
    pub buffer: ByteSize,
    /// How record values are decoded.
    #[serde(default)]
    pub value: Format,
    /// How record keys are decoded.
    #[serde(default = "default_key_format")]
    pub key: Format,
    /// How long the connector waits for a partition's deliveries in flight before it gives up the partition, for
    /// example in a rebalance. By default, this is `deliver.timeout`.
    #[serde(skip)]
    pub drain: Duration,
    #[serde(default, rename = "drain", deserialize_with = "optional_duration")]
    given_drain: Option<Duration>,
}

/// Where a group begins in a topic that it has not read before. A partition that is added to the topic later is always
/// read from its first record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StartFrom {
    /// The oldest record that is still there.
    #[default]
    Earliest,
    /// Records written after the connector started.
    Latest,
    /// The first record written at this time or later.
    Time(jiff::Timestamp),
}

/// Which records must be delivered one after another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    /// Records with the same key in the same partition are delivered in order, and so are those without a key.
    #[default]
    Key,
    /// Like `Key`, but records without a key are delivered in any order.
    KeyOnly,
    /// All records of a partition are delivered in order.
    Partition,
    /// Records are delivered in any order.
    None,
}

/// How a record's key or value is decoded into JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Decoded with the registry's schema that the record names: Avro, Protobuf or JSON Schema.
    Registry,
    /// JSON without a schema.
    #[default]
    Json,
    /// Schema and payload, as Kafka Connect's `JsonConverter` writes them.
    Connect,
    /// UTF-8 text.
    Text,
    /// Arbitrary bytes, delivered as base64.
    Bytes,
    /// A string if the bytes are printable UTF-8, and otherwise `{"base64": ..}`.
    Auto,
}

/// How the JSON of a published key or value is encoded into bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// The JSON text is written unchanged. A key that is a JSON string is written without its quotes.
    #[default]
    Json,
    /// Encoded with the latest schema of the topic's subject in the Schema Registry.
    Registry,
}

/// `[deliver]`: the handler, and what happens when it does not accept a record.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deliver {
    /// HTTP endpoint that gets one POST per delivery.
    pub url: Option<String>,
    /// The handler as a command with its arguments. It reads one event per line from its standard input, and prints one
    /// line with the result for each.
    pub exec: Option<Vec<String>>,
    /// A PEM file with the CA certificates to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// Time that one delivery may take.
    #[serde(default = "default_timeout", deserialize_with = "duration")]
    pub timeout: Duration,
    /// Additional HTTP request headers.
    #[serde(default)]
    pub headers: BTreeMap<String, Secret>,
    /// If present, each delivery is an array of events.
    pub batch: Option<Batch>,
    /// The number of delivery attempts, and the pauses between them.
    #[serde(default)]
    pub retry: Retry,
    /// Topic for records that the handler refuses, or that cannot be decoded. Without this topic, such a record holds
    /// up all later records with the same key.
    pub dead_letter: Option<String>,
}

/// `deliver.retry`: the number of delivery attempts, and the pauses between them.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retry {
    /// The pause after the first failed attempt. It doubles after each further failure.
    #[serde(deserialize_with = "duration")]
    pub base: Duration,
    /// The upper limit of the pause between attempts.
    #[serde(deserialize_with = "duration")]
    pub max: Duration,
    /// The number of failed delivery attempts after which a record becomes a dead letter: 1 to 1,000. Without a
    /// dead-letter topic, the record is retried without limit.
    pub attempts: u32,
    /// If the handler refuses this many different records in a row, it counts as broken: the records are then retried
    /// instead of becoming dead letters. 2 or more.
    pub refusals: u32,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            base: Duration::from_secs(1),
            max: Duration::from_secs(60),
            attempts: 20,
            refusals: 5,
        }
    }
}

impl Retry {
    /// The pause after `retries` earlier retries. It starts at `base`, and doubles up to `max`. Up to 20 % of jitter
    /// spreads out the retries.
    pub(crate) fn pause(&self, retries: u8) -> Duration {
        let doubled = self.base.saturating_mul(1 << retries.min(20));
        doubled.min(self.max).mul_f64(rand::random_range(0.8..1.0))
    }
}

/// `[produce]`: the HTTP endpoint that publishes records.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Produce {
    /// Address to listen on. Any address other than loopback requires `token`.
    #[serde(default = "default_produce_listen")]
    pub listen: SocketAddr,
    /// Topics that may be written to.
    pub topics: Vec<String>,
    /// How keys are encoded.
    #[serde(default)]
    pub key: Encoding,
    /// How values are encoded.
    #[serde(default)]
    pub value: Encoding,
    /// Bearer token that each request must carry.
    pub token: Option<Secret>,
}

/// `[observe]`: the HTTP endpoint for metrics, readiness and state, and the trace, a log of all delivery attempts.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Observe {
    /// Address of `/metrics`, `/ready` and `/state`.
    pub listen: Option<SocketAddr>,
    /// Where the trace, one JSON line per delivery attempt, is written: `stdout`, or a file. If absent, tracing is off.
    pub trace: Option<String>,
    /// How record keys appear in the log of delivery attempts.
    pub key: KeyTrace,
}

/// How record keys appear in the log of delivery attempts (`observe.trace`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyTrace {
    /// Keys are shown unchanged.
    #[default]
    Plain,
    /// Keys are replaced by a hash, which is stable only within one process.
    Hash,
    /// Keys are omitted.
    Off,
}

fn invalid(message: impl Into<String>) -> ConfigError {
    ConfigError(message.into())
}

/// Refuses a secret that is in plain text in the configuration file.
fn not_literal(name: &str, value: &Secret) -> Result<(), ConfigError> {
    match value {
        Secret::Literal(_) => Err(invalid(format!(
            "{name} is in plain text in the file: use {{ file = \"PATH\" }} or {{ env = \"NAME\" }}"
        ))),
        _ => Ok(()),
    }
}

fn read_file(path: &Path) -> Result<String, ConfigError> {
    text_file::read(path).map_err(|e| invalid(format!("cannot read {}: {e}", path.display())))
}

/// Parses a configuration file. Unlike `toml`'s own errors, an error does not quote the offending line, which may hold
/// a secret.
fn parse_toml<T: serde::de::DeserializeOwned>(text: &str, path: &Path) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|e| {
        if path.extension().is_some_and(|extension| extension == "properties") {
            return invalid(format!(
                "give a connector file (TOML) that has properties = {path:?} under [kafka]"
            ));
        }
        let line = e.span().map_or(1, |at| text[..at.start].matches('\n').count() + 1);
        invalid(format!("{}: line {line}: {}", path.display(), with_hint(e.message())))
    })
}

impl ConnectorConfig {
    /// Reads and checks the file at `path`. Secrets are read, too, so that a missing one is found now.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut config = Self::parse(&read_file(path)?, path)?;
        config.kafka.resolve()?;
        config.kafka.verify()?;
        config.fit_handover();
        let purpose = config.source.as_ref().map_or(Purpose::Inspect, |_| Purpose::Consume);
        config.kafka.try_client(purpose)?;
        Ok(config)
    }

    fn parse(text: &str, path: &Path) -> Result<Self, ConfigError> {
        let mut config: Self = parse_toml(text, path)?;
        let name = path.file_stem().map(|stem| stem.to_string_lossy());
        config.name = name.as_deref().unwrap_or("connector").to_owned();
        let java_registry = config.kafka.complete()?;
        if let Some(auth) = config.registry.as_ref().and_then(|r| r.auth.as_ref()) {
            not_literal("registry.auth", auth)?;
        }
        if config.registry.is_none() {
            let is_needed = config.decodes_by_schemas() || config.encodes_by_schemas();
            config.registry = java_registry.filter(|found| found.is_ok() || is_needed).transpose()?;
        }
        config.check()?;
        Ok(config)
    }

    fn decodes_by_schemas(&self) -> bool {
        (self.source.as_ref()).is_some_and(|source| [source.key, source.value].contains(&Format::Registry))
    }

    fn encodes_by_schemas(&self) -> bool {
        (self.produce.as_ref()).is_some_and(|produce| [produce.key, produce.value].contains(&Encoding::Registry))
    }

    fn check(&self) -> Result<(), ConfigError> {
        if let Some(token) = self.produce.as_ref().and_then(|p| p.token.as_ref()) {
            not_literal("produce.token", token)?;
        }
        match (&self.source, &self.deliver) {
            (Some(source), Some(deliver)) => {
                source.check(&self.kafka)?;
                deliver.check(source)?;
                if self.decodes_by_schemas() && self.registry.is_none() {
                    return Err(invalid(
                        "source.value or source.key is \"registry\": add [registry] with its url",
                    ));
                }
            }
            (None, None) if self.produce.is_some() => {}
            (None, None) => {
                return Err(invalid(
                    "the file has neither [source] nor [produce]: there is nothing to do",
                ));
            }
            (Some(_), None) => return Err(invalid("[source] needs [deliver] with a url or an exec command")),
            (None, Some(_)) => return Err(invalid("[deliver] needs [source] with the topics to consume")),
        }
        if let Some(produce) = &self.produce {
            if produce.topics.is_empty() {
                return Err(invalid(
                    "produce.topics is empty: name the topics that may be written to",
                ));
            }
            if self.encodes_by_schemas() && self.registry.is_none() {
                return Err(invalid(
                    "produce.value or produce.key is \"registry\": add [registry] with its url",
                ));
            }
            if !produce.listen.ip().is_loopback() && produce.token.is_none() {
                return Err(invalid(format!(
                    "produce.listen {} can be reached from outside: set produce.token, or listen on 127.0.0.1",
                    produce.listen
                )));
            }
        }
        Ok(())
    }

    pub fn dead_letter(&self) -> Option<&str> {
        self.deliver.as_ref()?.dead_letter.as_deref()
    }

    /// The id of the connector's consumer group: the property `group.id`, or by default the connector's name.
    pub fn group(&self) -> &str {
        self.kafka.get("group.id").unwrap_or(&self.name)
    }
}

impl Source {
    fn check(&self, kafka: &KafkaProperties) -> Result<(), ConfigError> {
        if self.topics.is_empty() {
            return Err(invalid("source.topics is empty: name the topics to consume"));
        }
        if let Some(pattern) = self.topics.iter().find(|t| t.starts_with('^') || t.is_empty()) {
            return Err(invalid(format!(
                "source.topics: {pattern:?} is not a topic name (patterns are not supported)"
            )));
        }
        if !(1..=10_000).contains(&self.concurrency) {
            return Err(invalid(format!(
                "source.concurrency is {}: use 1 to 10000",
                self.concurrency
            )));
        }
        if self.buffer < ByteSize::mib(1) {
            return Err(invalid(format!("source.buffer is {}: use 1MiB or more", self.buffer)));
        }
        if kafka.get("group.id").is_none_or(str::is_empty) {
            return Err(invalid(
                "kafka.group.id is missing: it names the consumer group that shares the partitions",
            ));
        }
        Ok(())
    }
}

impl Deliver {
    /// The handler's name in messages. It omits URL paths and command arguments, which may hold secrets.
    pub fn name(&self) -> String {
        match &self.url {
            Some(url) => http_client::origin(url),
            None => self.exec.iter().flatten().next().cloned().unwrap_or_default(),
        }
    }

    /// The handler's URL. An error does not quote the URL, which may hold a secret.
    pub(crate) fn parsed_url(&self) -> Result<reqwest::Url, ConfigError> {
        let url = self.url.as_deref().unwrap_or_default();
        url.parse().map_err(|e| invalid(format!("deliver.url: {e}")))
    }

    fn check(&self, source: &Source) -> Result<(), ConfigError> {
        match (&self.url, &self.exec) {
            (Some(_), None) => {
                let parsed = self.parsed_url()?;
                if !matches!(parsed.scheme(), "http" | "https") {
                    return Err(invalid("deliver.url: use http:// or https://"));
                }
                if !parsed.username().is_empty() || parsed.password().is_some() {
                    return Err(invalid(
                        "deliver.url names a user: use deliver.headers.authorization = { file = \"PATH\" }",
                    ));
                }
            }
            (None, Some(command)) if !command.is_empty() => {}
            (None, Some(_)) => return Err(invalid("deliver.exec is empty: give a command and its arguments")),
            (None, None) => return Err(invalid("[deliver] needs a url or an exec command")),
            (Some(_), Some(_)) => return Err(invalid("[deliver] has both url and exec: keep one")),
        }
        for (name, value) in &self.headers {
            let lower = name.to_lowercase();
            if ["auth", "cookie", "key", "secret", "token"]
                .iter()
                .any(|word| lower.contains(word))
            {
                not_literal(&format!("deliver.headers.{name}"), value)?;
            }
        }
        if let Some(topic) = self.dead_letter.as_ref().filter(|t| source.topics.contains(t)) {
            return Err(invalid(format!(
                "deliver.dead_letter {topic:?} is also in source.topics: its records would loop forever"
            )));
        }
        if let Some(batch) = &self.batch {
            batch.check(source)?;
        }
        if !(1..=1000).contains(&self.retry.attempts) {
            return Err(invalid(format!(
                "deliver.retry.attempts is {}: use 1 to 1000",
                self.retry.attempts
            )));
        }
        if self.retry.refusals < 2 {
            return Err(invalid(format!(
                "deliver.retry.refusals is {}: use 2 or more",
                self.retry.refusals
            )));
        }
        if self.retry.base.is_zero() || self.retry.max < self.retry.base {
            return Err(invalid("deliver.retry: base must be above 0, and max not below base"));
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for StartFrom {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        match text.as_str() {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            time => time.parse().map(Self::Time).map_err(|_| {
                serde::de::Error::custom(format!(
                    "{time:?} is neither earliest, latest nor a time such as 2026-11-29T12:00:00Z"
                ))
            }),
        }
    }
}

fn duration<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    let parsed: Result<jiff::SignedDuration, _> = text.parse();
    parsed
        .ok()
        .and_then(|d| Duration::try_from(d).ok())
        .ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a duration: write 500ms, 30s or 5m")))
}

fn optional_duration<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    duration(deserializer).map(Some)
}

/// Appends a suggestion of the most similar valid name to serde's error about an unknown field or variant.
fn with_hint(message: &str) -> String {
    let names: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
    let nearest = match names.as_slice() {
        [unknown, valid @ ..] if message.contains("unknown field") || message.contains("unknown variant") => {
            nearest(unknown, valid.iter().copied())
        }
        _ => None,
    };
    match nearest {
        Some(name) => format!("{}\ndid you mean `{name}`?", message.trim_end()),
        None => message.trim_end().to_owned(),
    }
}

/// The candidate most like `name`, if one is similar enough to be a typing error.
fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .map(|c| (strsim::jaro_winkler(name, c), c))
        .filter(|(likeness, _)| *likeness > 0.8)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, c)| c)
}

fn default_concurrency() -> usize {
    64
}

fn default_buffer() -> ByteSize {
    ByteSize::mib(64)
}

fn default_key_format() -> Format {
    Format::Auto
}

fn default_timeout() -> Duration {
    Duration::from_secs(30)
}

fn default_produce_listen() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 9280))
}

#[cfg(test)]
mod tests;
