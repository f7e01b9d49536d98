//! Reports where Kafka's defaults for topics differ from the store's.
//!
//! A migrated topic gets an inherited value as its own setting. A tool that manages topics does not expect that
//! setting, and may remove it. The store's default then applies.

use crate::review::Review;
use cluster::catalog::CatalogState;
use kafka::{DifferentDefault, KafkaConfig};
use std::collections::BTreeMap;

/// A line for each different default, however many topics inherit it.
pub(crate) fn differences(review: &Review, config: &KafkaConfig, state: &CatalogState) -> Vec<String> {
    let namespace = &review.destination.namespace;
    let mut topics: BTreeMap<DifferentDefault, Vec<&str>> = BTreeMap::new();
    for topic in &review.source.topics {
        let Some(own) = &topic.own_settings else { continue };
        for default in kafka::different_defaults(&topic.settings, own, config, state, namespace) {
            topics.entry(default).or_default().push(&topic.name);
        }
    }
    topics
        .into_iter()
        .map(|(default, names)| line(default, &names))
        .collect()
}

fn line(default: DifferentDefault, topics: &[&str]) -> String {
    let DifferentDefault {
        name,
        in_kafka,
        in_store,
        remedy,
    } = default;
    let topics = match topics.len() {
        1 => topics[0].to_owned(),
        count => format!("{} and {} more", topics[0], count - 1),
    };
    let remedy = remedy.unwrap_or_else(|| format!("set {name}={in_kafka} in the tools that create or manage topics"));
    format!(
        "default of {name}: {in_kafka} in Kafka, and {in_store} in the store. Kafka's value is copied to {topics}, \
         but a tool may remove it there, and new topics do not get it. To match Kafka, {remedy}"
    )
}
