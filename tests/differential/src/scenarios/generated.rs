//! Sends odd values in each field of each served request, in its oldest and its newest version.
//!
//! ```text
//!   template (a valid request) -> values (one odd value in one field) -> server -> outcome
//! ```
//!
//! Each request is a *case* with a connection and a group of its own, and with its own topics if it may change them.
//! A difference in one case therefore causes none in the next. Most templates name two topics or groups, and only the
//! first gets the odd value, so the outcome shows whether a bad item fails alone.
//!
//! A step is one field, such as `Produce v3 topic_data.name`. Its response maps each odd value to its outcome.

mod admin;
mod case;
mod groups;
mod logs;
mod outcome;
mod shares;
mod values;

use super::{Scenario, scenario};
use crate::session::Session;
use anyhow::{Context, Result};
use case::{Case, Fixture};
use kafka::Api;
use kafka_protocol::messages::ApiKey;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

pub const SCENARIOS: &[Scenario] = &[
    scenario("odd_logs", |s| run(s, logs::TEMPLATES)),
    scenario("odd_groups", |s| run(s, groups::TEMPLATES)),
    scenario("odd_shares", |s| run(s, shares::TEMPLATES)),
    scenario("odd_admin", |s| run(s, admin::TEMPLATES)),
];

/// Stands for the outcome of the valid request, to keep the recordings small.
const USUAL: &str = "usual";

/// A valid request, and how to see its effect.
#[derive(Clone, Copy)]
struct Template {
    key: ApiKey,
    /// Tells several templates of one request apart.
    suffix: &'static str,
    /// Prepares the server's state, and encodes the request's body.
    request: fn(&mut Case) -> Result<Vec<u8>>,
    /// Reads what the request may have changed.
    read: Option<fn(&mut Case) -> Result<String>>,
}

impl Template {
    const fn new(key: ApiKey, request: fn(&mut Case) -> Result<Vec<u8>>) -> Self {
        Self {
            key,
            suffix: "",
            request,
            read: None,
        }
    }

    const fn named(self, suffix: &'static str) -> Self {
        Self { suffix, ..self }
    }

    const fn then(self, read: fn(&mut Case) -> Result<String>) -> Self {
        let read = Some(read);
        Self { read, ..self }
    }

    /// Sends `body`, and describes the response and the later read.
    fn outcome(&self, mut case: Case, body: &[u8]) -> Result<String> {
        let response = case.send(self.key, body)?;
        Ok(match self.read {
            Some(read) if !matches!(&*response, "closed" | "silent") => {
                format!("{response}, then {}", read(&mut case)?)
            }
            _ => response,
        })
    }
}

fn run(s: &mut Session, templates: &[Template]) -> Result<()> {
    let mut fixture = Fixture::new(s)?;
    for template in templates {
        let api = Api::of(template.key as i16).context("the request is not served")?;
        run_version(s, &mut fixture, template, api, api.decoded_from)?;
        if api.max > api.decoded_from {
            run_version(s, &mut fixture, template, api, api.max)?;
        }
    }
    Ok(())
}

fn run_version(s: &mut Session, fixture: &mut Fixture, template: &Template, api: &Api, version: i16) -> Result<()> {
    let name = format!("{:?}{} v{version}", template.key, template.suffix);
    let mut case = fixture.case(s, version)?;
    let valid = (template.request)(&mut case).context(name.clone())?;
    let usual = template.outcome(case, &valid)?;
    s.record(name.clone(), api.key as i16, version, usual.as_str().into())?;

    let mut fields: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for index in 0..values::odd_bodies(api, version, &valid, "").len() {
        // The valid request differs from case to case, because it has the case's names and ids.
        let mut case = fixture.case(s, version)?;
        let valid = (template.request)(&mut case).context(name.clone())?;
        let odd = values::odd_bodies(api, version, &valid, &case.blank()).swap_remove(index);
        let outcome = template.outcome(case, &odd.bytes);
        let outcome = outcome.with_context(|| format!("{name} {}: {}", odd.field, odd.value))?;
        let outcome = if outcome == usual { USUAL } else { &outcome };
        fields.entry(odd.field).or_default().insert(odd.value, outcome.into());
    }
    for (field, outcomes) in fields {
        s.record(format!("{name} {field}"), api.key as i16, version, outcomes.into())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_served_request_has_a_template() {
        let templates = [logs::TEMPLATES, groups::TEMPLATES, shares::TEMPLATES, admin::TEMPLATES].concat();
        for api in kafka::TABLE {
            assert!(
                templates.iter().any(|template| template.key == api.key),
                "{:?}",
                api.key
            );
        }
    }
}
