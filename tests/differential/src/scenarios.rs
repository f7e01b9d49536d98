//! The scenarios.

use crate::session::Session;
use anyhow::Result;

mod batches;
mod bodies;
mod compaction;
mod compaction_configs;
mod configs;
mod fetches;
mod groups;
mod metadata;
mod offsets;
mod positions;
mod produce;
mod producers;
mod protocol;
mod requests;
mod topics;

/// A named function with the steps. The names of a scenario's topics and groups begin with its name, which is no prefix
/// of another scenario's name.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Letters, digits and underscores.
    pub name: &'static str,
    /// Runs the steps.
    pub run: fn(&mut Session) -> Result<()>,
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
        positions::SCENARIOS,
        topics::SCENARIOS,
        configs::SCENARIOS,
        groups::SCENARIOS,
        offsets::SCENARIOS,
        bodies::SCENARIOS,
        compaction_configs::SCENARIOS,
        compaction::SCENARIOS,
    ]
    .concat()
}

const fn scenario(name: &'static str, run: fn(&mut Session) -> Result<()>) -> Scenario {
    Scenario { name, run }
}
