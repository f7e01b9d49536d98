//! `[kafka]`: librdkafka's client properties, passed through by their own names.

use super::java::JavaProperties;
use super::{ConfigError, RegistryConfig, Secret, invalid, nearest, not_literal};
use crate::oauth::Tokens;
use rdkafka::ClientConfig;
use rdkafka::client::{Client, ClientContext};
use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaConfRes;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use terminal::shell_word;

/// Kafka client properties, under librdkafka's names. A dotted name such as `sasl.username` may be written as a nested
/// TOML key.
#[derive(derive_more::Debug, Clone, Default)]
pub struct KafkaProperties {
    given: BTreeMap<String, Secret>,
    /// The properties that are passed to librdkafka, with passwords in clear text.
    #[debug(skip)]
    resolved: BTreeMap<String, String>,
    tokens: Option<Arc<Tokens>>,
}

/// What a Kafka client is used for. This decides which default properties the client gets, and which of the configured
/// properties it does not get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The client consumes records as a member of the consumer group.
    Consume,
    /// Publishes records and dead letters.
    Produce,
    /// Only queries metadata.
    Inspect,
}

/// Properties that the connector's guarantees depend on. A file that sets another value is refused.
const FIXED_PROPERTIES: [(&str, &str); 7] = [
    // Applies only if the committed offset is no longer in the log. `source.from` decides where a new group begins.
    ("auto.offset.reset", "earliest"),
    ("isolation.level", "read_committed"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("enable.idempotence", "true"),
    ("acks", "all"),
    // Makes librdkafka report statistics every second. A watchdog considers the client hung if the reports stop. Each
    // report also triggers the check for topics that were deleted and created again.
    ("statistics.interval.ms", "1000"),
];

/// Properties whose value must come from a file or an environment variable.
const SECRET_PROPERTIES: [&str; 7] = [
    "sasl.password",
    "sasl.oauthbearer.client.secret",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.keystore.password",
    "sasl.oauthbearer.assertion.private.key.passphrase",
    "sasl.oauthbearer.assertion.private.key.pem",
];

/// The name prefixes of consumer properties. A producer would log a warning if it were given one of these properties.
const CONSUMER_ONLY: [&str; 16] = [
    "group.",
    "session.timeout.ms",
    "heartbeat.interval.ms",
    "partition.assignment.strategy",
    "max.poll.interval.ms",
    "auto.offset.reset",
    "auto.commit.",
    "enable.auto.",
    "isolation.level",
    "fetch.",
    "max.partition.fetch.bytes",
    "queued.min.messages",
    "queued.max.messages.kbytes",
    "check.crcs",
    "consume.",
    "offset.",
];

/// The name prefixes of properties that apply only to producers. A consumer would warn if it were given them.
const PRODUCER_ONLY: [&str; 16] = [
    "enable.idempotence",
    "acks",
    "request.required.acks",
    "queue.buffering.",
    "linger.ms",
    "batch.",
    "compression.",
    "message.timeout.ms",
    "delivery.",
    "message.send.max.retries",
    "retries",
    "partitioner",
    "sticky.partitioning.linger.ms",
    "transactional.id",
    "transaction.timeout.ms",
    "max.in.flight",
];

impl KafkaProperties {
    /// The value of a property that is not secret. A value from a file or variable is available only after `resolve`.
    pub fn get(&self, name: &str) -> Option<&str> {
        match self.given.get(name) {
            Some(Secret::Literal(text)) => Some(text),
            _ => self.resolved.get(name).map(String::as_str),
        }
    }

    /// Overrides a property after `resolve`.
    pub(super) fn set(&mut self, name: &str, value: String) {
        self.given.remove(name);
        self.resolved.insert(name.to_owned(), value);
    }

    /// Whether the group uses the protocol of KIP-848, instead of the classic one.
    pub(crate) fn uses_consumer_protocol(&self) -> bool {
        self.get("group.protocol") == Some("consumer")
    }

    /// Reads the secrets among the properties.
    pub(super) fn resolve(&mut self) -> Result<(), ConfigError> {
        let mut passed_on = self.given.clone();
        self.tokens = Tokens::take_from(&mut passed_on)?.map(Arc::new);
        self.resolved = passed_on
            .iter()
            .map(|(name, value)| Ok((name.clone(), value.read()?)))
            .collect::<Result<_, ConfigError>>()?;
        Ok(())
    }

    /// Wraps a new client in an `Arc`. If the client authenticates with OAuth tokens, also starts supplying them.
    /// `handle` returns the client's librdkafka instance.
    pub(crate) fn share<C, X>(&self, client: C, handle: fn(&C) -> &Client<X>) -> Arc<C>
    where
        C: Send + Sync + 'static,
        X: ClientContext + 'static,
    {
        let client = Arc::new(client);
        if let Some(tokens) = &self.tokens {
            tokens.supply(&client, handle);
        }
        client
    }

    /// Adds the properties of the Java file that the key `properties` names, and checks all properties. Those of
    /// `[kafka]` take precedence. Returns the Schema Registry that the Java file describes, or why the connector
    /// can't use it.
    pub(super) fn complete(&mut self) -> Result<Option<Result<RegistryConfig, ConfigError>>, ConfigError> {
        // Only the Java file may hold secrets, so that the connector file can be shared.
        for (name, value) in SECRET_PROPERTIES
            .iter()
            .filter_map(|name| Some((name, self.given.get(*name)?)))
        {
            not_literal(&format!("kafka.{name}"), value)?;
        }
        if let Some(mechanism) = self.given.remove("sasl.mechanisms") {
            self.given.entry("sasl.mechanism".to_owned()).or_insert(mechanism);
        }
        let mut registry = None;
        if let Some(path) = self.given.remove("properties") {
            let path = match path {
                Secret::File { file } => file,
                other => other.read()?.into(),
            };
            let file = JavaProperties::read(&path, |prefix| self.given.keys().any(|name| name.starts_with(prefix)))?;
            let in_file = |why| invalid(format!("{}: {why}", path.display()));
            registry = file.registry.map(|found| found.map_err(in_file));
            for (name, value) in file.values {
                if !self.given.contains_key(&name)
                    && let Some(fixed) = required_instead(&name, &value)
                {
                    if name == "auto.offset.reset" {
                        return Err(in_file(format!(
                            "the connector needs another {name}. Set {name} = \"{fixed}\" in [kafka]. source.from says \
                             where a new group begins"
                        )));
                    }
                    tracing::warn!("the property {name} is left out: the connector always uses {fixed}");
                    continue;
                }
                self.given.entry(name).or_insert(Secret::Literal(value));
            }
        }
        self.check()?;
        Ok(registry)
    }

    fn check(&self) -> Result<(), ConfigError> {
        if !self.given.contains_key("bootstrap.servers") {
            return Err(invalid(
                "kafka.bootstrap.servers is missing: give HOST:PORT of one or more brokers",
            ));
        }
        for name in self.given.keys() {
            if let Some(fixed) = self.get(name).and_then(|given| required_instead(name, given)) {
                return Err(invalid(format!(
                    "kafka.{name} is always {fixed}: remove it from the file"
                )));
            }
        }
        if self.given.contains_key("transactional.id") {
            return Err(invalid(
                "kafka.transactional.id is not supported: records are published one by one, so remove it",
            ));
        }
        Ok(())
    }

    /// The configuration of a client for `purpose`. The file's properties override our defaults, and the fixed
    /// properties override both.
    pub fn client(&self, purpose: Purpose) -> ClientConfig {
        let mut config = ClientConfig::new();
        // Refresh the metadata every 30 seconds, so that the client soon finds topics that are created after its start.
        config
            .set("client.id", "tessaridb-connect")
            .set("topic.metadata.refresh.interval.ms", "30000");
        // An OpenSSL that is not the system's, such as conda's, does not know where the system keeps its CAs. Unless an
        // environment variable gives the location, tell librdkafka to search the usual paths.
        let is_named = |variable| std::env::var_os(variable).is_some();
        if !is_named("SSL_CERT_FILE") && !is_named("SSL_CERT_DIR") {
            config.set("ssl.ca.location", "probe");
        }
        let foreign: &[&str] = match purpose {
            Purpose::Consume => {
                config
                    .set("check.crcs", "true")
                    // One fetch can fill a partition's queue. So this pause limits the rate of the partition.
                    .set("fetch.queue.backoff.ms", "4")
                    // A partition whose queue is full is left out of the next fetch. If the other partitions are idle,
                    // that fetch takes this long, and the busy partition gets nothing meanwhile.
                    .set("fetch.wait.max.ms", "50")
                    .set("queued.min.messages", "1000")
                    .set("queued.max.messages.kbytes", "512")
                    // The fetch size per partition is kept small to bound memory use. It counts compressed bytes, and
                    // librdkafka decompresses everything that it fetches.
                    .set("fetch.message.max.bytes", "131072");
                // Only the classic protocol takes an assignment strategy. With KIP-848, the broker assigns the
                // partitions, and librdkafka refuses the property.
                if !self.uses_consumer_protocol() {
                    config.set("partition.assignment.strategy", "cooperative-sticky");
                }
                &PRODUCER_ONLY
            }
            Purpose::Produce => {
                config
                    .set("queue.buffering.max.kbytes", "65536")
                    .set("linger.ms", "5")
                    // This partitioner matches the Java client and TessariQL, so that all writers put a key into the
                    // same partition.
                    .set("partitioner", "murmur2_random")
                    .set("compression.type", "lz4");
                &CONSUMER_ONLY
            }
            Purpose::Inspect => &[],
        };
        let given = self.resolved.iter().map(|(name, value)| (&**name, &**value));
        for (name, value) in given.chain(FIXED_PROPERTIES) {
            let is_foreign = foreign.iter().any(|prefix| name.starts_with(prefix));
            if !is_foreign && (purpose != Purpose::Inspect || is_connection(name)) {
                config.set(name, value);
            }
        }
        config
    }

    /// Builds a client without brokers. Only that shows whether the properties fit together, and whether the files of
    /// certificates and keys can be used.
    pub(super) fn try_client(&self, purpose: Purpose) -> Result<(), ConfigError> {
        let mut config = self.client(purpose);
        config
            .remove("bootstrap.servers")
            .remove("metadata.broker.list")
            .remove("group.id");
        let Err(error) = config.create::<BaseConsumer>() else {
            return Ok(());
        };
        let reason = error.to_string();
        let remedy = match self.get("ssl.keystore.location") {
            Some(file) if reason.contains("ssl.keystore.location") => format!(
                ". Check ssl.keystore.password. If the file has an older cipher, run `openssl pkcs12 -legacy -nodes \
                 -in {} -out client.pem`, and set ssl.certificate.location and ssl.key.location to \"client.pem\" in \
                 [kafka]",
                shell_word(file)
            ),
            _ if reason.contains("GSSAPI") => {
                ". Set sasl.mechanism to PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER".into()
            }
            _ if reason.contains("partition.assignment.strategy") => {
                ". Use cooperative-sticky, range or roundrobin".into()
            }
            _ => String::new(),
        };
        Err(invalid(format!("[kafka]: {reason}{remedy}")))
    }

    /// Checks each name and value with librdkafka itself, and names the nearest valid property for an unknown one.
    pub(super) fn verify(&self) -> Result<(), ConfigError> {
        for (name, value) in &self.resolved {
            let mut one = ClientConfig::new();
            one.set(name, value);
            if let Err(e) = one.create_native_config() {
                let hint = nearest(name, COMMON_PROPERTIES.iter().copied())
                    .filter(|near| near != name)
                    .map_or_else(String::new, |near| format!(" (did you mean {near}?)"));
                // Do not use the error's own text: it includes the value, which may be a secret under a misspelled
                // name.
                let shown = match (&e, &self.given[name]) {
                    (KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, ..), _) => "no such property",
                    (KafkaError::ClientConfig(_, reason, ..), Secret::Literal(_)) => reason,
                    _ => "a wrong value, or a property that this client does not support",
                };
                return Err(invalid(format!("kafka.{name}: {shown}{hint}")));
            }
        }
        Ok(())
    }
}

/// The fixed value of a property, if `given` differs from it.
fn required_instead(name: &str, given: &str) -> Option<&'static str> {
    let (_, fixed) = FIXED_PROPERTIES.into_iter().find(|(known, _)| *known == name)?;
    (given != fixed && !(name == "acks" && given == "-1")).then_some(fixed)
}

/// Whether a property configures the connection to the cluster or the authentication.
fn is_connection(name: &str) -> bool {
    [
        "bootstrap.",
        "metadata.broker",
        "security.",
        "sasl.",
        "ssl.",
        "socket.",
        "broker.",
        "client.",
        "enable.ssl.",
    ]
    .iter()
    .any(|prefix| name.starts_with(prefix))
}

/// Common property names. They are used only to suggest a correction for a misspelled name.
const COMMON_PROPERTIES: [&str; 24] = [
    "bootstrap.servers",
    "security.protocol",
    "sasl.mechanism",
    "sasl.username",
    "sasl.password",
    "group.id",
    "group.instance.id",
    "group.protocol",
    "client.id",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.key.location",
    "ssl.key.pem",
    "ssl.key.password",
    "ssl.endpoint.identification.algorithm",
    "session.timeout.ms",
    "heartbeat.interval.ms",
    "max.poll.interval.ms",
    "compression.type",
    "linger.ms",
    "message.max.bytes",
    "auto.offset.reset",
];

impl<'de> Deserialize<'de> for KafkaProperties {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let table = toml::Table::deserialize(deserializer)?;
        let mut given = BTreeMap::new();
        flatten("", table, &mut given).map_err(serde::de::Error::custom)?;
        Ok(Self {
            given,
            ..Self::default()
        })
    }
}

/// Joins nested TOML keys by dots: `sasl.username = ".."` is the property `sasl.username`.
fn flatten(prefix: &str, table: toml::Table, into: &mut BTreeMap<String, Secret>) -> Result<(), String> {
    for (key, value) in table {
        let name = if prefix.is_empty() {
            key
        } else {
            format!("{prefix}.{key}")
        };
        let value = match value {
            toml::Value::String(text) => Secret::Literal(text),
            toml::Value::Integer(number) => Secret::Literal(number.to_string()),
            toml::Value::Float(number) => Secret::Literal(number.to_string()),
            toml::Value::Boolean(flag) => Secret::Literal(flag.to_string()),
            toml::Value::Table(inner)
                if inner.len() == 1 && (inner.contains_key("file") || inner.contains_key("env")) =>
            {
                inner.try_into().map_err(|e| format!("kafka.{name}: {e}"))?
            }
            toml::Value::Table(inner) => {
                flatten(&name, inner, into)?;
                continue;
            }
            toml::Value::Array(_) | toml::Value::Datetime(_) => {
                return Err(format!("kafka.{name}: expected text, a number, true or false"));
            }
        };
        into.insert(name, value);
    }
    Ok(())
}
