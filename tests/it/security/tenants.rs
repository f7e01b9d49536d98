//! Several tenants share a store, and none can harm another.

mod audit;
mod clients;
mod deletions;
mod exhaustion;
mod groups;
mod largest_requests;
mod names;
mod near_limits;
mod offsets;
mod passwords;
mod permissions;
mod quotas;
mod redis_commands;
mod repaired_names;
pub(crate) mod share_worker;
mod shares;
mod statements;
mod tools;
mod viewers;
mod work;

use super::authorization::calls::*;
use crate::resp::wire::Wire as RespWire;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::*;
use std::net::TcpStream;

const PASSWORD: &str = "correct horse";
const PLAIN: &[&str] = &["--kafka-plain-names"];

/// A node with the owner `root`, and the topic `t` in the databases `shop.db`, `shop.other` and `legacy.db`.
struct SharedStore {
    node: Process,
}

impl SharedStore {
    fn start(arguments: &[&str]) -> Self {
        let node = Process::start(arguments);
        for (namespace, database) in [("shop", "db"), ("shop", "other"), ("legacy", "db")] {
            node.script(&format!(
                "DEFINE NAMESPACE IF NOT EXISTS {namespace}; USE NAMESPACE {namespace}; DEFINE DATABASE {database}"
            ));
            node.script(&format!("DEFINE TOPIC {namespace}.{database}.t"));
        }
        node.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
        Self { node }
    }

    fn own(&self, script: &str) -> String {
        self.node.script_as("root", PASSWORD, script)
    }

    fn try_as(&self, user: &str, script: &str) -> (u16, String) {
        self.node.try_script_as(Some((user, PASSWORD)), script)
    }

    fn wire(&self, user: &str) -> Wire {
        Wire::authenticated(self.node.kafka, user, PASSWORD)
    }

    /// A Redis connection, if the node accepts it and its authentication.
    fn try_redis(&self, user: &str) -> Option<RespWire<TcpStream>> {
        let mut redis = RespWire::connect(self.node.resp);
        redis.send(&["AUTH", user, PASSWORD]).ok()?;
        (redis.next()? == "+OK").then_some(redis)
    }

    /// Declares a user, and authenticates as that user. `permissions` is the text that follows the user's name in the
    /// statement.
    fn user(&self, name: &str, permissions: &str) -> Wire {
        self.own(&format!("DEFINE USER {name} {permissions} PASSWORD '{PASSWORD}'"));
        self.wire(name)
    }

    /// The value of a series in the metrics, or 0 if it has none yet.
    fn metric(&self, series: &str) -> usize {
        let request = format!("GET /metrics HTTP/1.1\r\n{}Connection: close\r\n\r\n", headers("root"));
        let (status, text) = harness::http::http(self.node.http, &request).unwrap();
        assert_eq!(status, 200, "{text}");
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.map_or(0, |value| value.parse().unwrap())
    }

    /// What the audit log lists as the user's changes so far. The node must log JSON.
    fn changes_of(&self, user: &str) -> Vec<String> {
        // The log is written in order, so it is complete once it has this change.
        let marker = uuid::Uuid::new_v4().simple().to_string();
        self.own(&format!("ALTER QUOTA FOR CLIENT '{marker}' READ NONE"));
        until("the log is complete", || self.node.log().contains(&marker));
        let log = self.node.log();
        let events = log
            .lines()
            .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        events
            .map(|event| event.get("fields").cloned().unwrap_or(event))
            .filter(|event| event["event"] == "change" && event["user"] == user)
            .map(|event| event["what"].as_str().unwrap().to_owned())
            .collect()
    }

    #[track_caller]
    fn assert_peak_below(&self, mib: u64, after: &str) {
        let peak = self.node.peak_memory_kib() >> 10;
        assert!(peak < mib, "the node took {peak} MiB after {after}");
    }
}

/// The headers of a user's HTTP request.
fn headers(user: &str) -> String {
    let credentials = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
    format!("Host: localhost\r\nAuthorization: Basic {credentials}\r\n")
}

/// Checks that a tenant can write and read its topic, and begin new groups.
#[track_caller]
fn assert_served(wire: &mut Wire, name: &str) {
    let new_group = || uuid::Uuid::new_v4().to_string();
    let codes = [
        produce(wire, name),
        fetch(wire, name),
        join(wire, &new_group(), name),
        offset_commit(wire, &new_group(), name),
    ];
    assert_eq!(codes, [0; 4]);
}

/// The topics in which a group has offsets.
fn committed_topics(wire: &mut Wire, id: &str) -> Vec<String> {
    let request = OffsetFetchRequest::default().with_group_id(group(id)).with_topics(None);
    let response = harness::wait::until_some("the coordinator responds", || {
        Some(wire.call::<_, OffsetFetchResponse>(ApiKey::OffsetFetch, 7, &request))
            .filter(|response| response.error_code != 14)
    });
    assert_eq!(response.error_code, 0);
    response.topics.iter().map(|topic| topic.name.to_string()).collect()
}

fn listed_groups(wire: &mut Wire) -> Vec<String> {
    let response: ListGroupsResponse = wire.call(ApiKey::ListGroups, 4, &ListGroupsRequest::default());
    response
        .groups
        .iter()
        .map(|listed| listed.group_id.to_string())
        .collect()
}

/// Makes a stable group whose only member has 3 MB of metadata.
fn join_with_much_metadata(wire: &mut Wire, id: &str, name: &str) {
    let mut request = join_request(id, name, "").with_session_timeout_ms(1_800_000);
    request.protocols[0].metadata = [&request.protocols[0].metadata[..], &vec![0; 3_000_000]]
        .concat()
        .into();
    let joined: JoinGroupResponse = wire.call(ApiKey::JoinGroup, 3, &request);
    let sync = SyncGroupRequest::default()
        .with_group_id(group(id))
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id);
    assert_eq!(
        wire.call::<_, SyncGroupResponse>(ApiKey::SyncGroup, 3, &sync)
            .error_code,
        0
    );
}
