//! INFO FOR LOAD: what slows the store down, the figures of each member, and the busiest clients.
//!
//! A bottleneck does not change the state in INFO FOR HEALTH. Every store that runs at full speed has one, and scripts
//! that wait for a healthy store must not wait for an idle one.

mod bottlenecks;
mod report;

pub use report::{CpuLoad, DiskLoad, LinkLoad, LoadReport};

use super::Engine;
use super::clients::{info_clients, totals};
use super::permissions::StatementPermissions;
use crate::json::Document;
use crate::value::Value;
use auth::AccessTarget;
use bottlenecks::{Bottleneck, LoadReports};
use futures::future::join;
use std::cmp::Reverse;

/// The number of busiest clients, and of throttled clients, that are named.
const SHOWN_CLIENTS: usize = 5;
/// A client that waited less than this has only had a short burst.
const MIN_THROTTLED_MS: i64 = 500;

/// Runs INFO FOR LOAD. A tenant gets only its own clients, and the quotas that throttle them.
pub(super) async fn info_load(engine: &Engine, permissions: &StatementPermissions<'_>) -> Value {
    let responses = async {
        if permissions.sees(AccessTarget::Store) {
            engine.reports.collect::<LoadReport>(LoadReport::KIND, &()).await
        } else {
            Vec::new()
        }
    };
    let (responses, listed) = join(responses, info_clients(&engine.reports, None, permissions)).await;
    let clients = listed.field("clients").items();
    let is_unnamed = permissions.state.members().all(|member| member.label().is_none());
    let name = |member: &str| if is_unnamed { "this node" } else { member }.to_owned();
    let mut reports = LoadReports::new();
    let mut missing = Vec::new();
    for response in responses {
        let member = name(&response.member);
        match response.report {
            Ok(report) => drop(reports.insert(member, report)),
            Err(why) => missing.push(Value::object([("member", member.into()), ("why", why.into())])),
        }
    }
    let found = bottlenecks::find(&reports).into_iter().chain(quotas(clients, name));
    let found = found.chain(unlisted_quotas(&listed)).map(|bottleneck| {
        Value::object([
            ("advice", bottleneck.advice.into()),
            ("cause", bottleneck.cause.into()),
            ("member", bottleneck.member.into()),
            ("what", bottleneck.what.into()),
        ])
    });
    let members = reports.iter().filter_map(|(name, report)| describe(name, report));
    let busiest = totals(clients).into_iter().take(SHOWN_CLIENTS);
    Value::object([
        ("bottlenecks", Value::Array(found.collect())),
        ("clients", Value::Array(busiest.collect())),
        ("members", Value::Array(members.collect())),
        ("missing", Value::Array(missing)),
    ])
}

fn describe(name: &str, report: &LoadReport) -> Option<Value> {
    let mut value = Document::decode(&serde_json::to_vec(report).ok()?, None)?;
    if let Value::Object(fields) = &mut value {
        fields.insert("member".to_owned(), name.into());
    }
    Some(value)
}

/// Names the clients that quotas delay most. `clients` are rows of INFO FOR CLIENTS.
fn quotas(clients: &[Value], member_name: impl Fn(&str) -> String) -> Vec<Bottleneck> {
    let throttled = clients.iter().filter_map(|client| match client.field("throttled_ms") {
        &Value::Int(millis @ MIN_THROTTLED_MS..) => Some((millis, client)),
        _ => None,
    });
    let mut throttled = Vec::from_iter(throttled);
    throttled.sort_by_key(|(millis, _)| Reverse(*millis));
    let found = throttled.into_iter().take(SHOWN_CLIENTS).map(|(millis, client)| {
        let member = member_name(client.field("member").as_str().unwrap_or_default());
        let parts = [("with the id", "client_id"), ("of user", "user"), ("at", "address")];
        let parts = parts.map(|(label, field)| client.field(field).as_str().map(|text| format!(" {label} {text}")));
        let identity: String = parts.into_iter().flatten().collect();
        let seconds = millis as f64 / 1000.0;
        Bottleneck {
            cause: "quota",
            what: format!("a quota on {member} has recently delayed a client{identity} by {seconds:.1} s"),
            member: Some(member),
            advice: "INFO FOR QUOTAS shows the rate. If the client needs more, raise it with ALTER QUOTA.",
        }
    });
    found.collect()
}

/// Counts the throttled clients that are not busy enough to be in `listed`, the result of INFO FOR CLIENTS.
fn unlisted_quotas(listed: &Value) -> Option<Bottleneck> {
    let &Value::Int(all) = listed.field("throttled") else {
        return None;
    };
    let is_throttled = |client: &&Value| *client.field("throttled_ms") != Value::Int(0);
    let unlisted = all - listed.field("clients").items().iter().filter(is_throttled).count() as i64;
    (unlisted > 0).then(|| Bottleneck {
        cause: "quota",
        member: None,
        what: format!("quotas have recently delayed {unlisted} of the less busy clients"),
        advice: "INFO FOR CLIENTS LIMIT 4000 names them. If they need more, raise their rates with ALTER QUOTA.",
    })
}
