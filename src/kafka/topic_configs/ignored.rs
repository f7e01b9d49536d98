//! Tells the operator about topic settings that are accepted, but have no effect. Refusing them would break the tools
//! that set them.

use super::keys::{COMPRESSION, ConfigKey, NO_EFFECT, SEGMENT_BYTES, SEGMENT_MS, TOPIC_KEYS};
use cluster::catalog::{CatalogState, Topic};
use itertools::Itertools;

/// Logs one line with the settings of `topic` that have no effect, if there are any. `is_named` selects the keys that a
/// request has just set. A key with its default value is left out.
pub(crate) fn log_ignored(state: &CatalogState, topic: &Topic, is_named: impl Fn(&str) -> bool) {
    let is_set = |key: &&ConfigKey| {
        topic
            .kafka_configs
            .get(key.name)
            .is_some_and(|value| value != key.default)
    };
    let named = TOPIC_KEYS.iter().filter(is_set).filter(|key| is_named(key.name));
    let mut ignored = named.filter_map(|key| Some(format!("{}: {}", key.name, why_ignored(state, topic, key)?)));
    let settings = ignored.join(" ");
    if !settings.is_empty() {
        tracing::warn!(topic = ?topic.full_name(), settings, "a client has set topic settings that have no effect");
    }
}

fn why_ignored(state: &CatalogState, topic: &Topic, key: &ConfigKey) -> Option<&'static str> {
    match key.name {
        COMPRESSION if !broker::can_recompress(state) => Some("No effect until the store version is 3."),
        SEGMENT_BYTES | SEGMENT_MS if !topic.cleanup.policy.compacts() => {
            Some("No effect: the topic is not compacted.")
        }
        _ => key.doc.starts_with(NO_EFFECT).then_some(key.doc),
    }
}
