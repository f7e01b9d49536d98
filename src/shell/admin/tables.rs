//! The results of `tessaridb topic` and `tessaridb group` for people: the important columns first, and with units.

use crate::table::{Layout, Row, list};
use crate::text::{self, shown};
use ql::Value;
use std::collections::BTreeMap;

/// Writes a result for people.
pub(super) type Tables = fn(&mut String, &Value, Layout);

fn row<const N: usize>(cells: [(&str, Value); N]) -> Row {
    cells.map(|(name, value)| (name.to_owned(), value)).into()
}

fn field(of: &Value, name: &str) -> Value {
    of.field(name).clone()
}

/// A figure that is missing if a partition's leader does not respond.
fn or_unknown(figure: Value) -> Value {
    match figure {
        Value::None | Value::Null => "unknown".into(),
        known => known,
    }
}

fn size(of: &Value, name: &str) -> Value {
    text::bytes(of, name).into()
}

fn duration(of: &Value, name: &str) -> Option<String> {
    match of.field(name) {
        Value::Duration(time) => Some(text::exact_duration(*time)),
        _ => None,
    }
}

fn number(of: &Value, name: &str) -> Option<i64> {
    match of.field(name) {
        Value::Int(number) => Some(*number),
        _ => None,
    }
}

/// A group's offset, which is missing until its first commit.
fn committed_offset(of: &Value, name: &str) -> Value {
    number(of, name).map_or_else(|| "none".into(), Value::from)
}

/// A lag that may lack some partitions.
fn lag(known: i64, is_complete: bool) -> Value {
    match (known, is_complete) {
        (_, true) => known.into(),
        (0, false) => "unknown".into(),
        (_, false) => format!("at least {known}").into(),
    }
}

/// The sum of the lags of these partitions.
fn total_lag<'v>(partitions: impl Iterator<Item = &'v Value>) -> Value {
    let lags = Vec::from_iter(partitions.map(|partition| number(partition, "lag")));
    lag(lags.iter().flatten().sum(), !lags.contains(&None))
}

/// Writes a table under a heading, unless it has no rows.
fn section(out: &mut String, layout: Layout, heading: &str, rows: &[Row]) {
    if !rows.is_empty() {
        *out += &format!("\n{heading}\n");
        layout.rows(out, rows);
    }
}

pub(crate) fn is_compacted(topic: &Value) -> bool {
    *topic.field("compact") != Value::None
}

/// Which records a topic keeps.
fn retention(topic: &Value) -> Value {
    let compaction = is_compacted(topic).then(|| "newest of each key".to_owned());
    let size = text::bytes(topic, "retain_bytes").map(|size| format!("{size} per partition"));
    let limits = Vec::from_iter([compaction, duration(topic, "retain"), size].into_iter().flatten());
    if limits.is_empty() {
        "forever".into()
    } else {
        limits.join(", ").into()
    }
}

pub(super) fn topics(out: &mut String, topics: &Value, layout: Layout) {
    let problem = |topic: &Value, name| Value::from(number(topic, name).filter(|count| *count > 0));
    let rows = topics.items().iter().map(|topic| {
        row([
            ("name", field(topic, "name")),
            ("partitions", field(topic, "partitions")),
            ("replicas", field(topic, "replication")),
            ("offsets", or_unknown(field(topic, "messages"))),
            ("size", or_unknown(size(topic, "bytes"))),
            ("retention", retention(topic)),
            ("leaderless", problem(topic, "leaderless")),
            ("under-replicated", problem(topic, "under_replicated")),
        ])
    });
    layout.counted(out, &Vec::from_iter(rows));
    if topics.items().iter().any(is_compacted) {
        *out += "A compacted topic may have fewer records than offsets.\n";
    }
}

pub(super) fn topic(out: &mut String, topic: &Value, layout: Layout) {
    let partitions = topic.field("each").items();
    let compact = topic.field("compact");
    let settings = row([
        ("name", field(topic, "name")),
        ("partitions", field(topic, "partitions")),
        ("partitioned by", field(topic, "by")),
        ("retention", retention(topic)),
        ("compaction min lag", duration(compact, "min_lag").into()),
        ("compaction max lag", duration(compact, "max_lag").into()),
        ("tombstones", duration(compact, "tombstones").into()),
        ("largest batch", size(topic, "max_bytes")),
    ]);
    list(out, &settings);
    section(
        out,
        layout,
        "partitions",
        &Vec::from_iter(partitions.iter().map(partition)),
    );
    section(out, layout, "consumers", &consumers(partitions));
    if let Some(count) = number(topic, "consumers_left_out") {
        *out += &format!("{count} more consumers are left out.\n");
    }
    let queues = topic.field("groups").items().iter().map(queue);
    section(out, layout, "queues", &Vec::from_iter(queues));
}

fn partition(partition: &Value) -> Row {
    let leader = match (partition.field("leader_name"), partition.field("leader")) {
        (Value::None, Value::Null) => "none".into(),
        (name, _) => name.clone(),
    };
    row([
        ("partition", field(partition, "partition")),
        ("start offset", or_unknown(field(partition, "start_offset"))),
        ("end offset", or_unknown(field(partition, "end_offset"))),
        ("size", or_unknown(size(partition, "bytes"))),
        ("leader", leader),
        ("replicas", field(partition, "replicas")),
        ("in sync", field(partition, "in_sync")),
    ])
}

/// The groups and named readers that have committed offsets in these partitions.
fn consumers(partitions: &[Value]) -> Vec<Row> {
    let mut lags = BTreeMap::<&str, i64>::new();
    let mut is_complete = true;
    for partition in partitions {
        let Value::Object(consumers) = partition.field("consumers") else {
            is_complete = false;
            continue;
        };
        for (name, consumer) in consumers {
            *lags.entry(name).or_default() += number(consumer, "lag").unwrap_or(0);
        }
    }
    let rows = lags.into_iter().map(|(name, known)| {
        let (kind, name) = name.strip_prefix("kafka:").map_or(("reader", name), |id| ("group", id));
        row([
            ("name", name.into()),
            ("kind", kind.into()),
            ("lag", lag(known, is_complete)),
        ])
    });
    rows.collect()
}

fn queue(queue: &Value) -> Row {
    row([
        ("name", field(queue, "name")),
        ("type", field(queue, "type")),
        ("topic", field(queue, "topic")),
        ("partition", field(queue, "partition")),
        ("waiting", or_unknown(field(queue, "waiting"))),
        ("held", or_unknown(field(queue, "held"))),
    ])
}

pub(super) fn queues(out: &mut String, queues: &Value, layout: Layout) {
    layout.counted(out, &Vec::from_iter(queues.items().iter().map(queue)));
}

pub(super) fn groups(out: &mut String, groups: &Value, layout: Layout) {
    let rows = groups.items().iter().map(|group| {
        let is_complete = *group.field("lag_incomplete") == Value::None;
        row([
            ("name", field(group, "name")),
            ("state", field(group, "state")),
            ("members", field(group, "members")),
            ("lag", lag(number(group, "lag").unwrap_or(0), is_complete)),
            ("topics", field(group, "topics")),
        ])
    });
    layout.counted(out, &Vec::from_iter(rows));
}

pub(super) fn group(out: &mut String, group: &Value, layout: Layout) {
    let topics = group.field("topics").items();
    let members = group.field("members").items();
    let partitions = || topics.iter().flat_map(|topic| topic.field("each").items());
    let facts = row([
        ("name", field(group, "name")),
        ("state", field(group, "state")),
        ("lag", total_lag(partitions())),
        ("members", (members.len() as u64).into()),
        ("protocol", field(group, "type")),
        ("assignment", field(group, "protocol")),
    ]);
    list(out, &facts);
    let owners = owners(members);
    for topic in topics {
        let full_name = ["namespace", "database", "name"].map(|part| shown(topic.field(part)));
        let names = [shown(topic.field("name")), full_name.join(".")];
        let rows = topic.field("each").items().iter();
        let owner = |partition| {
            let index = number(partition, "partition")?;
            names
                .iter()
                .find_map(|name| owners.get(&(name.as_str(), index)).copied())
        };
        let rows = Vec::from_iter(rows.map(|partition| progress(partition, owner(partition))));
        section(out, layout, &format!("topic {}", terminal::escape(&names[1])), &rows);
    }
    section(out, layout, "members", &Vec::from_iter(members.iter().map(member)));
}

/// The member to which each partition is assigned, by the short or full name that the member uses for the topic.
fn owners(members: &[Value]) -> BTreeMap<(&str, i64), &Value> {
    let mut owners = BTreeMap::new();
    for member in members {
        for assigned in member.field("assigned").items() {
            let topic = assigned.field("topic").as_str().unwrap_or_default();
            for partition in assigned.field("partitions").items() {
                if let Value::Int(index) = partition {
                    owners.entry((topic, *index)).or_insert(member);
                }
            }
        }
    }
    owners
}

fn progress(partition: &Value, owner: Option<&Value>) -> Row {
    let owner = owner.map(|member| format!("{} at {}", shown(member.field("client")), shown(member.field("host"))));
    row([
        ("partition", field(partition, "partition")),
        ("offset", committed_offset(partition, "offset")),
        ("lag", or_unknown(field(partition, "lag"))),
        ("owner", owner.as_deref().unwrap_or("none").into()),
        ("oldest unread", field(partition, "behind_since")),
    ])
}

fn member(member: &Value) -> Row {
    let assigned = member.field("assigned").items().iter();
    let assigned = assigned.map(|one| format!("{} {}", shown(one.field("topic")), shown(one.field("partitions"))));
    row([
        ("client id", field(member, "client")),
        ("host", field(member, "host")),
        ("instance", field(member, "instance")),
        ("assigned", Vec::from_iter(assigned).join("; ").into()),
        ("member id", field(member, "id")),
    ])
}

pub(super) fn reset(out: &mut String, partitions: &Value, layout: Layout) {
    let rows = partitions.items().iter().map(|partition| {
        row([
            ("topic", field(partition, "topic")),
            ("partition", field(partition, "partition")),
            ("old offset", committed_offset(partition, "from")),
            ("new offset", field(partition, "to")),
            ("lag", field(partition, "lag")),
        ])
    });
    layout.counted(out, &Vec::from_iter(rows));
}

pub(super) fn trim(out: &mut String, partitions: &Value, layout: Layout) {
    let rows = partitions.items().iter().map(|partition| {
        row([
            ("partition", field(partition, "partition")),
            ("deleted records", field(partition, "deleted")),
            ("start offset", field(partition, "start_offset")),
        ])
    });
    layout.counted(out, &Vec::from_iter(rows));
}
