//! Adopts the settings of a topic that migrates from Kafka 2.8 to 4.

use super::keys::*;
use super::{check, find, node_value, set};
use crate::config::KafkaConfig;
use cluster::catalog::{CatalogState, TopicSpec};
use std::collections::{BTreeMap, BTreeSet};

/// One limit for timestamps in both directions. Kafka 3.6 added a key for each direction, and Kafka 4 removed this one.
const MAX_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
/// Keys that only served clients from before Kafka 0.11. Kafka 4 removed them.
const OBSOLETE: [&str; 2] = ["message.downconversion.enable", "message.format.version"];
/// Keys for which older versions accepted lower values, with the minimum of Kafka 4.
const RAISED_MINIMUMS: [(&str, i64); 3] = [
    ("flush.messages", 1),
    (SEGMENT_BYTES, 1 << 20),
    ("segment.index.bytes", 4),
];

/// Translates the effective settings of a topic in Kafka to the keys and values of Kafka 4.
pub fn translate_settings(effective: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut settings = effective.clone();
    settings.retain(|name, _| !OBSOLETE.contains(&name.as_str()));
    if let Some(difference) = settings.remove(MAX_DIFFERENCE) {
        for name in [MAX_AHEAD, MAX_BEHIND] {
            // Kafka 3.6 to 3.9 use the old key for a direction without a limit, even if the topic itself lifts it.
            if settings.get(name).is_none_or(|limit| limit == LONG_MAX) {
                settings.insert(name.to_owned(), difference.clone());
            }
        }
    }
    for (name, minimum) in RAISED_MINIMUMS {
        if let Some(value) = settings.get_mut(name)
            && value.parse::<i64>().is_ok_and(|number| number < minimum)
        {
            *value = minimum.to_string();
        }
    }
    // Older versions report the duplicates in a list.
    if let Some(value) = settings.get_mut(POLICY)
        && let Ok(normal) = find(POLICY).and_then(|key| key.check(value))
    {
        *value = normal;
    }
    settings
}

/// Converts the `effective` settings of a topic in Kafka to settings for this store. Also returns a warning for each
/// value that is refused, or whose effect clients may miss. `replication` is the REPLICATION clause of the namespace.
pub fn adopt_settings(
    effective: &BTreeMap<String, String>,
    config: &KafkaConfig,
    state: &CatalogState,
    replication: Option<u8>,
) -> (TopicSpec, Vec<String>) {
    let mut settings = TopicSpec::default();
    let mut warnings = Vec::new();
    for (name, value) in &translate_settings(effective) {
        if find(name).is_ok_and(|key| node_value(config, key).0 == *value) {
            continue;
        }
        let mut changed = settings.clone();
        match set(&mut changed, name, Some(value)).and_then(|()| check(&changed, state, replication)) {
            Ok(()) => settings = changed,
            Err(error) => warnings.push(format!("a setting is left out: {}", error.message)),
        }
    }
    if let Some(codec) = settings.kafka_configs.get(COMPRESSION)
        && !broker::can_recompress(state)
    {
        warnings.push(format!(
            "compression.type={codec} has no effect until the store version is 3, so new batches keep their \
             producer's codec. Finish the store's upgrade first"
        ));
    }
    (settings, warnings)
}

/// A setting that a topic inherits from Kafka's broker, and for which the store has another default.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DifferentDefault {
    /// The topic key of Kafka 4.
    pub name: &'static str,
    /// The value that the topic inherits.
    pub in_kafka: String,
    /// The value that such a topic gets if it is created in the store.
    pub in_store: String,
    /// How to give the store Kafka's default, if that is possible.
    pub remedy: Option<String>,
}

/// The different defaults that have an effect on a topic which migrates to `namespace`. `own` names those of its
/// `effective` settings that it does not inherit.
pub fn different_defaults(
    effective: &BTreeMap<String, String>,
    own: &BTreeSet<String>,
    config: &KafkaConfig,
    state: &CatalogState,
    namespace: &str,
) -> Vec<DifferentDefault> {
    let settings = translate_settings(effective);
    let is_own = |name: &str| {
        let is_limit = matches!(name, MAX_AHEAD | MAX_BEHIND);
        own.contains(name)
            || (is_limit && own.contains(MAX_DIFFERENCE) && settings.get(name) == effective.get(MAX_DIFFERENCE))
    };
    let keys = TOPIC_KEYS.iter();
    let inherited = keys.filter(|key| !is_own(key.name) && has_effect(key.name, &settings, config));
    let different = inherited.filter_map(|key| {
        let in_kafka = settings.get(key.name)?.clone();
        let mut in_store = node_value(config, key).0;
        let remedy = match key.name {
            // The store's default retention does not apply to compacted topics.
            RETAIN_MS if settings.get(POLICY).is_some_and(|policy| policy == "delete") => {
                if let Some(ms) = state.retain_ms_for(namespace, &TopicSpec::default()) {
                    in_store = ms.to_string();
                }
                retention_remedy(&in_kafka, state, namespace)
            }
            MAX_BYTES => Some(format!("start the members with --max-message-bytes {in_kafka}")),
            _ => None,
        };
        (in_kafka != in_store).then_some(DifferentDefault {
            name: key.name,
            in_kafka,
            in_store,
            remedy,
        })
    });
    different.collect()
}

/// Whether the key matters for a topic with these settings. `min.insync.replicas` does not, because every write waits
/// for a majority.
fn has_effect(name: &str, settings: &BTreeMap<String, String>, config: &KafkaConfig) -> bool {
    let has = |key: &str, word: &str| settings.get(key).is_some_and(|value| value.contains(word));
    match name {
        POLICY | MAX_BYTES | TIMESTAMP_TYPE | COMPRESSION => true,
        RETAIN_MS | RETAIN_BYTES => has(POLICY, "delete"),
        MAX_AHEAD | MAX_BEHIND => has(TIMESTAMP_TYPE, "CreateTime"),
        DIRTY_RATIO | MIN_LAG | MAX_LAG | TOMBSTONE_MS | SEGMENT_MS => has(POLICY, "compact"),
        SEGMENT_BYTES => {
            let bytes = settings.get(name).and_then(|value| value.parse::<u64>().ok());
            has(POLICY, "compact") && bytes.is_some_and(|bytes| bytes < config.segment_bytes)
        }
        _ => false,
    }
}

/// How to make `retention_ms` the default in `namespace`. `None` if TessariQL cannot express that duration.
fn retention_remedy(retention_ms: &str, state: &CatalogState, namespace: &str) -> Option<String> {
    const UNITS: [(&str, i64); 3] = [("d", 86_400_000), ("h", 3_600_000), ("ms", 1)];
    const LONGEST_MS: i64 = (u64::MAX / 1_000_000) as i64;
    let duration = match retention_ms.parse::<i64>().ok()? {
        -1 => "NONE".to_owned(),
        ms @ 1..=LONGEST_MS => {
            let (unit, length) = UNITS.into_iter().find(|(_, length)| ms % length == 0)?;
            format!("{}{unit}", ms / length)
        }
        _ => return None,
    };
    let scope = match state.namespace(namespace).and_then(|row| row.default_retain_ms) {
        Some(_) => format!("NAMESPACE `{namespace}`"),
        None => "STORE".to_owned(),
    };
    Some(format!("run ALTER {scope} DEFAULT RETAIN {duration};"))
}
