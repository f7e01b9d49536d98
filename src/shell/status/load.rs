//! The parts of the status screen that come from INFO FOR LOAD.

use super::{bytes, text};
use crate::table::{Layout, Row};
use ql::Value;
use std::collections::BTreeSet;
use terminal::escape;

/// The causes of the bottlenecks, such as `cpu, disk`. `None` if there are none.
pub(super) fn causes(load: &Value) -> Option<String> {
    let bottlenecks = load.field("bottlenecks").items().iter();
    let causes = BTreeSet::from_iter(bottlenecks.map(|bottleneck| escaped(bottleneck, "cause")));
    (!causes.is_empty()).then(|| Vec::from_iter(causes).join(", "))
}

/// The tables of the members' figures and of the busiest clients.
pub(super) fn tables(load: &Value, layout: Layout) -> String {
    let mut out = String::new();
    let members = Vec::from_iter(load.field("members").items().iter().filter_map(member));
    let clients = Vec::from_iter(load.field("clients").items().iter().map(client));
    for (title, rows) in [("load in the last 10 seconds", members), ("busiest clients", clients)] {
        if !rows.is_empty() {
            out += &format!("\n{title}\n");
            layout.rows(&mut out, &rows);
        }
    }
    for member in load.field("missing").items() {
        out += &format!(
            "\nno figures from {}: {}\n",
            escaped(member, "member"),
            escaped(member, "why")
        );
    }
    if load.field("error").as_str().is_some() {
        out += &format!("\nthe load is not known: {}\n", escaped(load, "error"));
    }
    out
}

/// Each bottleneck with its advice.
pub(super) fn bottlenecks(load: &Value) -> String {
    let mut out = String::new();
    for one in load.field("bottlenecks").items() {
        out += &format!("\nslow: {}\n  {}\n", escaped(one, "what"), escaped(one, "advice"));
    }
    out
}

fn escaped(value: &Value, name: &str) -> String {
    escape(&text(value, name)).into_owned()
}

fn positive(value: &Value, name: &str) -> Option<i64> {
    match value.field(name) {
        &Value::Int(number @ 1..) => Some(number),
        _ => None,
    }
}

/// `None` for a member that has just started, and has no figures yet.
fn member(member: &Value) -> Option<Row> {
    positive(member, "seconds")?;
    let cpu = member.field("cpu");
    let disk = member.field("disk");
    let percent = |of: &Value, name: &str| Value::from(format!("{} %", text(of, name)));
    let millis = |micros: Option<i64>| Value::from(micros.map(|micros| format!("{:.1} ms", micros as f64 / 1000.0)));
    let links = member.field("links").items().iter();
    let slowest_link = links.filter_map(|link| positive(link, "round_trip_micros")).max();
    let cells = [
        ("member", member.field("member").clone()),
        ("cpu", percent(cpu, "used_percent")),
        ("cores", positive(cpu, "cores").into()),
        ("cpu wait", percent(cpu, "waiting_percent")),
        ("disk sync", millis(positive(disk, "sync_micros"))),
        ("disk busy", percent(disk, "busy_percent")),
        ("round trip", millis(slowest_link)),
    ];
    Some(cells.map(|(name, value)| (name.to_owned(), value)).into())
}

fn client(client: &Value) -> Row {
    let id = match client.field("others") {
        Value::Bool(true) => "(others)".into(),
        _ => client.field("client_id").clone(),
    };
    let cells = [
        ("client id", id),
        ("user", client.field("user").clone()),
        ("address", client.field("address").clone()),
        ("port", client.field("protocol").clone()),
        ("in/s", bytes(client, "received_per_second").into()),
        ("out/s", bytes(client, "sent_per_second").into()),
        ("req/s", client.field("requests_per_second").clone()),
        ("members", client.field("members").clone()),
    ];
    cells.map(|(name, value)| (name.to_owned(), value)).into()
}
