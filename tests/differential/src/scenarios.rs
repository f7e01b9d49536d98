//! The scenarios.

use crate::session::Session;
use anyhow::Result;

mod auto_create;
mod batches;
mod bodies;
mod compaction;
mod compaction_configs;
mod configs;
mod consumer_groups;
mod fetches;
mod generated;
mod groups;
mod habits;
mod metadata;
mod offset_queries;
mod offsets;
mod produce;
mod producers;
mod protocol;
mod quotas;
pub mod requests;
mod share_groups;
mod topic_settings;
mod topics;

/// A named function with the steps. The names of a scenario's topics and groups begin with its name, which is no prefix
/// of another scenario's name.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// The scenario's name, which consists of letters, digits and underscores.
    pub name: &'static str,
    /// Runs the steps.
    pub run: fn(&mut Session) -> Result<()>,
}

/// How the servers are set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// tessaridb without flags, and Kafka without `auto.create.topics.enable`.
    Declared,
    /// tessaridb with `--kafka-plain-names` and `--kafka-auto-create`, and Kafka with its default.
    Plain,
}

/// The scenarios about names, lists, creation and settings, in which no Metadata request may create a topic.
const IN_BOTH_SETUPS: &str = "alter_configs compaction_bounds compaction_changes create_partitions create_topics \
    create_topics_configs create_topics_names delete_topics describe_configs fetch incremental_configs list_offsets \
    log_dirs metadata_by_id offsets_fetched offsets_topic_gone produce topic_settings";

impl Scenario {
    /// The setup in which Kafka's responses are recorded.
    pub fn setup(&self) -> Setup {
        if auto_create::SCENARIOS.iter().any(|other| other.name == self.name) {
            Setup::Plain
        } else {
            Setup::Declared
        }
    }

    /// Whether the recorded responses hold for a setup.
    pub fn runs_in(&self, setup: Setup) -> bool {
        self.setup() == setup || IN_BOTH_SETUPS.split(' ').any(|name| name == self.name)
    }
}

/// Every scenario.
pub fn all() -> Vec<Scenario> {
    [
        protocol::SCENARIOS,
        metadata::SCENARIOS,
        produce::SCENARIOS,
        batches::SCENARIOS,
        producers::SCENARIOS,
        fetches::SCENARIOS,
        offset_queries::SCENARIOS,
        topics::SCENARIOS,
        configs::SCENARIOS,
        topic_settings::SCENARIOS,
        quotas::SCENARIOS,
        groups::SCENARIOS,
        consumer_groups::SCENARIOS,
        share_groups::SCENARIOS,
        offsets::SCENARIOS,
        bodies::SCENARIOS,
        compaction_configs::SCENARIOS,
        compaction::SCENARIOS,
        habits::SCENARIOS,
        auto_create::SCENARIOS,
        // These come last, because they leave thousands of topics and groups behind.
        generated::SCENARIOS,
    ]
    .concat()
}

const fn scenario(name: &'static str, run: fn(&mut Session) -> Result<()>) -> Scenario {
    Scenario { name, run }
}
