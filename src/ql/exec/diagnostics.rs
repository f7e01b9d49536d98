//! INFO FOR DIAGNOSTICS: the parts of a support bundle that no other statement has. It needs no majority.

use super::permissions::StatementPermissions;
use super::topics::RangeReplicas;
use super::{Engine, OBJECT_BYTES};
use crate::error::ErrorKind;
use crate::value::Value;
use auth::{AccessTarget, Action};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use storage::ids::NodeId;

/// The maximum size of one member's metrics, and of those of all members.
const MAX_MEMBER_BYTES: usize = 2 << 20;
const MAX_TOTAL_BYTES: usize = 8 << 20;

/// A member's description of itself. The query for it is the maximum size of `metrics`, in bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DiagnosticsReport {
    /// The program's version and commit.
    pub version: String,
    /// The operating system, the architecture, and the kernel's release.
    pub system: String,
    /// The value of each flag, without credentials.
    pub settings: BTreeMap<String, String>,
    /// The text of `/metrics`.
    pub metrics: String,
    /// Whether the last lines of `metrics` are missing.
    pub metrics_truncated: bool,
}

impl DiagnosticsReport {
    /// The name under which a member registers this report.
    pub const KIND: &str = "diagnostics";
}

pub(super) async fn info_diagnostics(
    engine: &Engine,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    // `/metrics` shows the names of all topics and groups only to users who may read the store.
    for action in [Action::Administer, Action::Read] {
        permissions.may(action, AccessTarget::Store, "the store")?;
    }
    let count = permissions.state.members().count().max(1);
    let max_bytes = MAX_MEMBER_BYTES.min(MAX_TOTAL_BYTES / count);
    let objects = permissions.state.ranges().count() + permissions.state.topics().count() / 2;
    // The metrics count twice: as values, and as printed text.
    let bytes = 2 * count * max_bytes + OBJECT_BYTES * objects;
    permissions.memory.reserve(bytes).await?;
    let responses = engine
        .reports
        .collect::<DiagnosticsReport>(DiagnosticsReport::KIND, &max_bytes);
    let mut members = Vec::new();
    let mut missing = Vec::new();
    for response in responses.await {
        let name = ("member", Value::from(response.member));
        match response.report {
            Ok(report) => {
                let settings = report.settings.into_iter().map(|(flag, value)| (flag, value.into()));
                members.push(Value::object([
                    name,
                    ("metrics", report.metrics.into()),
                    ("metrics_truncated", Value::Bool(report.metrics_truncated)),
                    ("settings", Value::object(settings)),
                    ("system", report.system.into()),
                    ("version", report.version.into()),
                ]));
            }
            Err(why) => missing.push(Value::object([name, ("why", why.into())])),
        }
    }
    Ok(Value::object([
        ("members", Value::Array(members)),
        ("missing", Value::Array(missing)),
        ("placement", placement(engine, permissions)),
    ]))
}

/// The members of each range and the range of each partition, as this member knows them.
fn placement(engine: &Engine, permissions: &StatementPermissions<'_>) -> Value {
    let state = permissions.state;
    let routes = engine.broker.routes().table();
    let name = |node: &NodeId| Value::from(state.member_name(*node));
    let names = |nodes: &[NodeId]| Value::Array(nodes.iter().map(name).collect());
    let ranges = state.ranges().map(|row| {
        let replicas = RangeReplicas::new(row.id, state, &routes);
        Value::object([
            ("in_sync", names(&replicas.in_sync)),
            ("leader", replicas.leader.as_ref().map(name).into()),
            ("partitions", row.partitions.into()),
            ("preferred_leader", row.leader.as_ref().map(name).into()),
            ("range", row.id.0.into()),
            ("replicas", names(&replicas.all)),
        ])
    });
    let topics = state.topics().map(|topic| {
        let ranges = topic.partitions.iter().map(|range| Value::from(range.0));
        (topic.full_name(), Value::Array(ranges.collect()))
    });
    Value::object([
        ("ranges", Value::Array(ranges.collect())),
        ("topics", Value::object(topics)),
    ])
}
