//! The configuration file of `connect move`.

use super::{ConfigError, KafkaProperties, Secret, invalid, parse_toml, read_file};
use bytesize::ByteSize;
use record::Compression;
use regex::bytes::{Regex, RegexBuilder};
use reqwest::Url;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The settings of a migration from Kafka, as read from its configuration file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationConfig {
    /// How to reach the old cluster.
    pub kafka: KafkaProperties,
    /// What is migrated, and to which store.
    #[serde(rename = "move")]
    pub section: MigrationSection,
}

/// `[move]`: what is migrated, and to which store.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationSection {
    /// The HTTP address of any member, as `HOST:PORT`. The prefix `https://` turns TLS on, and trusts the system's CAs.
    pub to: String,
    /// The store's certificate authority in PEM form. It turns TLS on.
    pub authority: Option<PathBuf>,
    /// The database that receives the topics, as `<namespace>.<database>`. The default is the database that the store's
    /// Kafka clients use by default.
    pub database: Option<String>,
    /// The user to authenticate as, who must be an owner of the store.
    pub user: Option<String>,
    /// The password of `user`.
    pub password: Option<Secret>,
    /// The topics to migrate.
    #[serde(default)]
    pub topics: TopicSelection,
    /// Whether to migrate Kafka's ACLs, by turning them into grants in the store.
    #[serde(default = "default_acls")]
    pub acls: bool,
    /// The maximum rate at which `move copy` and `move verify` read, in uncompressed record bytes per second.
    pub rate: Option<ByteSize>,
    /// The codec of the copied batches. By default, each record keeps the codec that it has in Kafka.
    #[serde(default, deserialize_with = "codec")]
    pub compression: Option<Compression>,
}

/// Names and patterns of topics. The default selects all topics but Kafka's own.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct TopicSelection {
    pub(crate) names: BTreeSet<String>,
    pub(crate) patterns: Vec<Regex>,
}

impl TopicSelection {
    pub(crate) fn is_all(&self) -> bool {
        self.names.is_empty() && self.patterns.is_empty()
    }

    /// Whether at least the topics of the default are selected, as in `["^.*", "__connect-offsets"]`.
    pub(crate) fn is_whole_cluster(&self) -> bool {
        self.is_all() || self.patterns.iter().any(|pattern| pattern.as_str() == "^.*")
    }

    /// Whether `topic` is selected. A topic that begins with `__` is selected only by its name, or by a pattern that
    /// begins with `^__`.
    pub(crate) fn contains(&self, topic: &str) -> bool {
        let is_ordinary = !topic.starts_with("__");
        let matches = |pattern: &Regex| {
            pattern.is_match(topic.as_bytes()) && (is_ordinary || pattern.as_str().starts_with("^__"))
        };
        (self.is_all() && is_ordinary) || self.names.contains(topic) || self.patterns.iter().any(matches)
    }
}

impl TryFrom<Vec<String>> for TopicSelection {
    type Error = String;

    fn try_from(entries: Vec<String>) -> Result<Self, String> {
        if entries.is_empty() {
            return Err("move.topics is empty: name topics, or remove the key to move all".into());
        }
        let mut selection = Self::default();
        for entry in entries {
            if entry.starts_with('^') {
                let pattern = RegexBuilder::new(&entry).unicode(false).build();
                selection
                    .patterns
                    .push(pattern.map_err(|e| format!("move.topics: {e}"))?);
            } else if !entry.is_empty() && entry.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
                selection.names.insert(entry);
            } else {
                return Err(format!(
                    "move.topics: {entry:?} is not a topic name: begin a pattern with ^"
                ));
            }
        }
        Ok(selection)
    }
}

impl MigrationConfig {
    /// Reads and validates the file at `path`, and reads the secrets of `[kafka]`.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut config: Self = parse_toml(&read_file(path)?, path)?;
        config.kafka.complete()?;
        config.kafka.resolve()?;
        config.kafka.verify()?;
        config.kafka.try_client(super::Purpose::Inspect)?;
        if config.section.user.is_some() != config.section.password.is_some() {
            return Err(invalid("[move] has only one of user and password: give both"));
        }
        if config.section.rate == Some(ByteSize(0)) {
            return Err(invalid(
                "move.rate is 0: give bytes per second such as \"20MB\", or remove the key",
            ));
        }
        Ok(config)
    }
}

impl MigrationSection {
    /// The URL of the store's migration endpoint. An error does not quote `to`, which may hold a secret.
    pub(crate) fn url(&self) -> Result<Url, ConfigError> {
        let implied = if self.authority.is_some() { "https" } else { "http" };
        let (scheme, address) = self.to.split_once("://").unwrap_or((implied, &self.to));
        if scheme != implied && scheme != "https" {
            return Err(invalid(format!("move.to begins with {scheme}://: remove that")));
        }
        match Url::parse(&format!(
            "{scheme}://{}{}",
            address.trim_end_matches('/'),
            migration_api::PATH
        )) {
            Ok(url) if url.path() == migration_api::PATH && !address.contains('@') => Ok(url),
            _ => Err(invalid(
                "move.to is not an address: give HOST:PORT of one member's HTTP port",
            )),
        }
    }
}

fn codec<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Compression>, D::Error> {
    const NAMES_BY_ID: &[&str] = &["none", "gzip", "snappy", "lz4", "zstd"];
    let name = String::deserialize(input)?;
    match NAMES_BY_ID.iter().position(|known| *known == name) {
        Some(id) => Ok(Compression::from_id(id as i16)),
        None => Err(serde::de::Error::unknown_variant(&name, NAMES_BY_ID)),
    }
}

fn default_acls() -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_own_topics_migrate_only_on_request() {
        let selected = |line: &str| {
            let section: MigrationSection = toml::from_str(&format!("to = 'db:1'\n{line}")).unwrap();
            ["a.1", "ab1", "_schemas", "__own"].map(|topic| section.topics.contains(topic))
        };
        assert_eq!(selected(""), [true, true, true, false]);
        assert_eq!(selected("topics = ['^.*']"), [true, true, true, false]);
        assert_eq!(selected("topics = ['a.1', '__own']"), [true, false, false, true]);
        assert_eq!(selected(r"topics = ['^\w+\d$', '^__']"), [false, true, false, true]);
    }

    #[test]
    fn a_ca_is_never_ignored() {
        let url = |text: &str| {
            toml::from_str::<MigrationSection>(text)
                .unwrap()
                .url()
                .map(String::from)
        };
        assert_eq!(url("to = 'db:1'").unwrap(), "http://db:1/move");
        assert_eq!(url("to = 'db:1'\nauthority = 'ca'").unwrap(), "https://db:1/move");
        assert!(url("to = 'http://db:1'\nauthority = 'ca'").is_err());
    }
}
