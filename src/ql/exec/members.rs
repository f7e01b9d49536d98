//! INFO FOR NODE: the members of the store, and their state.

use super::super::value::Value;
use super::history::Traffic;
use cluster::catalog::{CatalogState, KafkaAddress, Member, MemberPhase};
use cluster::membership::{LoadSource, MemberState, Membership, Overview};
use cluster::routes::{MemberStatus, Reassignment, Routes};
use proto::MemberLoad;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;

/// A member's entry in the catalog, together with its current state and load.
pub(super) struct ObservedMember {
    pub(super) member: Arc<Member>,
    /// The member's state as this node observes it. `None` if this node has no peers.
    pub(super) observed: Option<Overview>,
    /// The member's latest load. `None` if the member is silent, or its node is not started.
    pub(super) load: Option<MemberLoad>,
}

/// Provides the state and the load of the members.
pub(super) struct MemberDirectory {
    pub(super) node: NodeId,
    /// `None` if this node has no peers.
    pub(super) membership: Option<Membership>,
    pub(super) load: Option<LoadSource>,
}

impl MemberDirectory {
    pub(super) fn observed_members(&self, view: &CatalogState) -> Vec<ObservedMember> {
        let overview = self.membership.as_ref().map(|members| members.overview(view));
        let mut overview = overview.into_iter().flatten();
        let observe = |member: &Arc<Member>| {
            // `overview` and `view.members()` list the members in the same order, so the next entry belongs to this
            // member.
            let observed = overview.next();
            let load = if member.node == Some(self.node) {
                // Measure this node's own load now, instead of using the load that it last reported to the other
                // members. That report may be old, because a store's only member sends none.
                self.load.as_ref().map(|load| load())
            } else {
                observed.as_ref().and_then(|observed| observed.load.clone())
            };
            ObservedMember {
                member: member.clone(),
                observed,
                load,
            }
        };
        view.members().map(observe).collect()
    }

    pub(super) fn info_node(&self, view: &CatalogState, routes: &Routes) -> Value {
        let members = self.observed_members(view);
        let status = routes.members();
        let members = members.iter().map(|member| describe(member, &status)).collect();
        let broker = view.member(self.node).map(|member| i64::from(member.broker.0));
        Value::object([
            ("broker", broker.into()),
            ("members", Value::Array(members)),
            ("moves", reassignments(view, &status)),
            ("node", self.node.to_string().into()),
            ("store_version", view.store_version().into()),
            (
                "store_version_held",
                view.is_version_held().then_some(Value::Bool(true)).into(),
            ),
            ("version", env!("CARGO_PKG_VERSION").into()),
        ])
    }
}

/// The settings of reassignments, and the progress of running reassignments. `NONE` for a store with one member.
fn reassignments(view: &CatalogState, members: &MemberStatus) -> Value {
    if view.members().nth(1).is_none() {
        return Value::None;
    }
    let sum = |of: fn(&Reassignment) -> u64| members.reassignments.values().map(of).sum::<u64>().into();
    let settings = view.reassignments();
    let time = |ms| Value::Duration(Duration::from_millis(ms));
    let time_left = members
        .reassignment_time_left
        .filter(|_| !members.reassignments.is_empty() && !settings.is_paused);
    Value::object([
        ("bytes", sum(|one| one.bytes)),
        ("bytes_left", sum(|one| one.bytes_left)),
        ("paused", Value::Bool(settings.is_paused)),
        ("ranges", sum(|_| 1)),
        ("rate", settings.bytes_per_second.into()),
        ("replace_after", settings.replace_after_ms.map(time).into()),
        ("time_left", time_left.map(Value::Duration).into()),
    ])
}

fn describe(ObservedMember { member, observed, load }: &ObservedMember, status: &MemberStatus) -> Value {
    let no_majority = status.no_majority.is_some();
    let observed = observed.as_ref();
    let observed_state = observed.map(|observed| &observed.state);
    let (state, bytes_left, why) = match (observed_state, member.phase) {
        (Some(MemberState::Joining(why)), _) => ("joining", None, why.as_deref()),
        (None, MemberPhase::Declared) => ("joining", None, None),
        // Only leaders know how far a member is behind, and without a majority there are no leaders.
        (Some(MemberState::CatchingUp(_)), _) if no_majority => ("no majority", None, None),
        (Some(MemberState::CatchingUp(bytes)), _) => ("catching up", Some(*bytes), None),
        (Some(MemberState::Voting), _) | (None, MemberPhase::Joined) => ("voting", None, None),
        (Some(MemberState::Following), _) => ("following", None, None),
        (Some(MemberState::Unreachable(why)), _) => ("unreachable", None, why.as_deref()),
        (Some(MemberState::Draining), _) | (None, MemberPhase::Leaving) => ("draining", None, None),
    };
    let missing = member.node.and_then(|node| status.missing_data.get(&node));
    let why = match (missing, why.or_else(|| observed?.not_ready.as_deref())) {
        (Some(missing), Some(why)) => Some(format!("it {missing}: {why}")),
        (Some(missing), None) => Some(format!("it {missing}")),
        (None, why) => why.map(str::to_owned),
    };
    let is_row = member.at.is_some() && member.phase == MemberPhase::Joined;
    let kafka = match &member.kafka {
        KafkaAddress::Hidden => Value::None,
        // `NULL` means that the member has reported no Kafka address. A member that is deliberately hidden from Kafka
        // clients shows `NONE` instead.
        KafkaAddress::Reported if is_row && member.reported.kafka.is_none() => Value::Null,
        KafkaAddress::Reported | KafkaAddress::At(_) => member.kafka_address(None).map(host_and_port).into(),
    };
    let clients_at = member.clients_at.as_deref().or(member.reported.serve.as_deref());
    Value::object([
        ("alive", observed.map(|observed| Value::Bool(observed.is_alive)).into()),
        ("at", member.at.as_deref().into()),
        ("broker", Value::Int(member.broker.0.into())),
        ("bytes", observed.and_then(|observed| observed.bytes).into()),
        ("bytes_left", bytes_left.into()),
        ("clients_at", clients_at.into()),
        ("http_at", member.http_at.as_deref().into()),
        ("kafka_at", kafka),
        ("kafka_listeners", named_listeners(member)),
        ("lag", observed.map(|observed| observed.lag).into()),
        ("leading", observed.map(|observed| observed.leading as u64).into()),
        (
            "leading_partitions",
            observed.map(|observed| observed.led_partitions).into(),
        ),
        ("leads", member.leads.into()),
        ("load", load.as_ref().map(load_of).into()),
        ("name", member.name.as_deref().into()),
        ("node", member.node.map(|node| node.to_string()).into()),
        ("rack", member.rack().into()),
        ("replicas", observed.map(|observed| observed.replicas as u64).into()),
        ("roles", Value::Array(member.roles.names().map(Value::from).collect())),
        ("state", state.into()),
        ("why", why.into()),
    ])
}

/// Converts a member's load to a TessariQL value: the totals since the member started, and the current state of its
/// disk, memory and scrubber.
fn load_of(load: &MemberLoad) -> Value {
    // If the member has no bytes to scrub, the percentage is undefined. Show 0 % until the scrubber has completed its
    // first pass, and 100 % afterwards.
    let scrub_percent = (100 * load.scrub_done_bytes).checked_div(load.scrub_total_bytes);
    let scrub_percent = scrub_percent.unwrap_or_else(|| 100 * load.scrub_rounds.min(1));
    let fields = [
        ("appended_bytes", load.appended_bytes.into()),
        ("damaged_segments", load.damaged_segments.into()),
        ("disk_free", load.disk_free.into()),
        ("disk_headroom", load.disk_headroom.into()),
        ("disk_size", load.disk_size.into()),
        ("memory", Some(load.memory).filter(|bytes| *bytes > 0).into()),
        ("repaired_segments", load.repaired_segments.into()),
        ("scrub_percent", scrub_percent.into()),
        ("scrub_rounds", load.scrub_rounds.into()),
        ("version", load.version.as_str().into()),
    ];
    Value::object(fields.into_iter().chain(traffic_of(load.into())))
}

/// The fields of a member's load from which the console draws its charts.
pub(super) fn traffic_of(traffic: Traffic) -> [(&'static str, Value); 6] {
    [
        ("append_seconds", Value::Float(traffic.append_micros as f64 / 1e6)),
        ("appended_records", traffic.appended_records.into()),
        ("appends", traffic.appends.into()),
        ("received_bytes", traffic.received_bytes.into()),
        ("sent_bytes", traffic.sent_bytes.into()),
        ("uptime", Value::Duration(Duration::from_millis(traffic.uptime_ms))),
    ]
}

fn host_and_port((host, port): &(String, u16)) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// The member's address for each named Kafka listener. The address is `NULL` if the member is not advertised on that
/// listener.
fn named_listeners(member: &Member) -> Value {
    let names: BTreeSet<&String> = member
        .listeners
        .keys()
        .chain(member.reported.listeners.keys())
        .collect();
    if names.is_empty() {
        return Value::None;
    }
    let describe = |name: &String| {
        let at = member.kafka_address(Some(name)).map(host_and_port);
        Value::object([
            ("at", at.map_or(Value::Null, Value::from)),
            ("name", name.as_str().into()),
        ])
    };
    Value::Array(names.into_iter().map(describe).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::catalog::CatalogCommand;
    use cluster::routes::NoMajority;

    #[test]
    fn without_a_majority_no_member_is_catching_up() {
        let node = NodeId(1);
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node }).unwrap();
        let member = state.member(node).unwrap().clone();
        let observed = Overview {
            is_alive: true,
            ranges: Vec::new(),
            not_ready: None,
            member: member.clone(),
            state: MemberState::CatchingUp(0),
            lag: 0,
            leading: 0,
            led_partitions: 0,
            replicas: 0,
            bytes: None,
            load: None,
        };
        let member = ObservedMember {
            member,
            observed: Some(observed),
            load: None,
        };
        for (no_majority, state) in [(false, "catching up"), (true, "no majority")] {
            let missing = NoMajority {
                missing: Vec::new(),
                voters: 3,
            };
            let status = MemberStatus {
                no_majority: no_majority.then_some(missing),
                ..MemberStatus::default()
            };
            let described = describe(&member, &status).to_string();
            assert!(described.contains(&format!("state: '{state}'")), "{described}");
            assert_eq!(described.contains("bytes_left"), !no_majority, "{described}");
        }
    }
}
