//! Sets and lists quotas (KIP-546). They are for users and client ids that no scenario has.

use super::requests::text;
use super::{Scenario, scenario};
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};

pub const SCENARIOS: &[Scenario] = &[scenario("quotas_set", set), scenario("quotas_invalid", invalid)];

const USER: &str = "user";
const CLIENT: &str = "client-id";
const WRITE: &str = "producer_byte_rate";
const READ: &str = "consumer_byte_rate";

const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// The type and the name of each part. `None` is the default.
type Entity<'a> = &'a [(&'a str, Option<&'a str>)];

/// A value of `None` removes the key.
fn alter(entity: Entity, values: &[(&str, Option<f64>)]) -> AlterClientQuotasRequest {
    let parts = entity.iter().map(|(kind, name)| {
        let part = EntityData::default().with_entity_type(text(kind));
        part.with_entity_name(name.map(text))
    });
    let operations = values.iter().map(|(key, value)| {
        let operation = OpData::default().with_key(text(key)).with_remove(value.is_none());
        operation.with_value(value.unwrap_or(0.0))
    });
    let entry = EntryData::default().with_entity(parts.collect());
    AlterClientQuotasRequest::default().with_entries(vec![entry.with_ops(operations.collect())])
}

fn describe(filter: &[(&str, i8, Option<&str>)]) -> DescribeClientQuotasRequest {
    let components = filter.iter().map(|(kind, how, name)| {
        let component = ComponentData::default().with_entity_type(text(kind));
        component.with_match_type(*how).with_match(name.map(text))
    });
    DescribeClientQuotasRequest::default().with_components(components.collect())
}

/// Waits until `count` quota values are set. Kafka's brokers apply a change only after they have responded.
fn until_values(s: &mut Session, count: usize) -> Result<()> {
    s.until("the quotas are applied", |s| {
        let entries = s.quiet(1, &describe(&[]))?.entries.unwrap_or_default();
        Ok(entries.iter().map(|entry| entry.values.len()).sum::<usize>() == count)
    })
}

fn set(s: &mut Session) -> Result<()> {
    let ada = (USER, Some("quotas_ada"));
    let app = (CLIENT, Some("quotas_app"));
    let entities: [Entity; 4] = [&[ada], &[app], &[ada, app], &[ada, (CLIENT, None)]];
    for version in 0..=1 {
        let only_checked = alter(&[(USER, None)], &[(WRITE, Some(5.0))]).with_validate_only(true);
        s.call(format!("v{version} validate only"), version, &only_checked)?;
        for (number, entity) in entities.iter().enumerate() {
            let values = [(WRITE, Some(1000.0 + number as f64)), (READ, Some(2e9))];
            s.call(format!("v{version} set {number}"), version, &alter(entity, &values))?;
        }
        s.call(
            format!("v{version} remove one"),
            version,
            &alter(&[ada], &[(READ, None)]),
        )?;
        until_values(s, 7)?;
        for (what, filter) in [
            ("all", describe(&[])),
            ("a user", describe(&[(USER, EXACT, ada.1)])),
            ("another user", describe(&[(USER, EXACT, Some("quotas_bob"))])),
            ("any user", describe(&[(USER, ANY, None)])),
            ("any client", describe(&[(CLIENT, ANY, None)])),
            ("the default client", describe(&[(CLIENT, DEFAULT, None)])),
            ("both", describe(&[(USER, EXACT, ada.1), (CLIENT, EXACT, app.1)])),
            ("any address", describe(&[("ip", ANY, None)])),
        ] {
            s.call(format!("v{version} {what}"), version, &filter)?;
            s.call(format!("v{version} {what}, strict"), version, &filter.with_strict(true))?;
        }
        for (number, entity) in entities.iter().enumerate() {
            let removal = alter(entity, &[(WRITE, None), (READ, None)]);
            s.call(format!("v{version} remove {number}"), version, &removal)?;
        }
        until_values(s, 0)?;
    }
    Ok(())
}

fn invalid(s: &mut Session) -> Result<()> {
    let bob = (USER, Some("quotas_bob"));
    let rate = |rate| [(WRITE, Some(rate))];
    for (what, request) in [
        ("no entity", alter(&[], &rate(5.0))),
        ("an unknown type", alter(&[("team", Some("a"))], &rate(5.0))),
        ("an empty name", alter(&[(USER, Some(""))], &rate(5.0))),
        ("an unknown key", alter(&[bob], &[("speed", Some(5.0))])),
        ("a key twice", alter(&[bob], &[(WRITE, Some(5.0)), (WRITE, Some(6.0))])),
        ("zero", alter(&[bob], &rate(0.0))),
        ("below zero", alter(&[bob], &rate(-5.0))),
        ("a fraction", alter(&[bob], &rate(5.5))),
        ("too large", alter(&[bob], &rate(1e30))),
        ("no values", alter(&[bob], &[])),
    ] {
        s.call(what, 1, &request.with_validate_only(true))?;
    }
    for (what, filter) in [
        ("filter: an unknown type", describe(&[("team", ANY, None)])),
        ("filter: an empty type", describe(&[("", ANY, None)])),
        (
            "filter: a type twice",
            describe(&[(USER, ANY, None), (USER, ANY, None)]),
        ),
        (
            "filter: address and user",
            describe(&[("ip", ANY, None), (USER, ANY, None)]),
        ),
        ("filter: exact without a name", describe(&[(USER, EXACT, None)])),
        ("filter: default with a name", describe(&[(USER, DEFAULT, bob.1)])),
        ("filter: an unknown match", describe(&[(USER, 7, None)])),
    ] {
        s.call(what, 1, &filter)?;
    }
    Ok(())
}
