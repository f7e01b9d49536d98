use super::keys::*;
use super::*;
use cluster::catalog::{Acknowledge, CatalogCommand, Cleanup, MemberCommand, MemberSpec};
use std::time::Duration;
use storage::ids::NodeId;

fn config() -> KafkaConfig {
    KafkaConfig::new("c".into())
}

/// A store with this many members, all of which hold data.
pub(crate) fn members(count: u128) -> CatalogState {
    let mut state = CatalogState::default();
    state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
    for node in 1..=count {
        let spec = MemberSpec {
            name: format!("m{node}"),
            at: format!("m{node}:1"),
            node: Some(NodeId(node)),
            ..MemberSpec::default()
        };
        let define = MemberCommand::Define {
            spec,
            if_not_exists: false,
        };
        state.apply(CatalogCommand::Member(define)).unwrap();
        let joined = MemberCommand::Joined { node: NodeId(node) };
        state.apply(CatalogCommand::Member(joined)).unwrap();
    }
    state
}

#[test]
fn replicas_are_those_declared_as_far_as_members_go() {
    for (count, declared, expected) in [
        (1, None, 1),
        (1, Some(3), 1),
        (3, None, 3),
        (3, Some(1), 1),
        (3, Some(2), 2),
        (3, Some(5), 3),
        (9, None, 3),
    ] {
        assert_eq!(
            members(count).replicas(declared),
            expected,
            "{declared:?} of {count} members"
        );
    }
}

/// Regression: a broker reported 0 and 1 whatever its command line and the number of members.
#[test]
fn broker_keys_report_effective_values() {
    let groups = GroupConfig {
        initial_rebalance_delay: Duration::from_secs(3),
        session_timeout: Duration::from_secs(1)..=Duration::from_secs(9),
        max_offset_metadata: 7,
        offsets_retention: Some(Duration::from_secs(120)),
        ..GroupConfig::default()
    };
    for (name, value, source, built_in) in [
        ("group.initial.rebalance.delay.ms", "3000", ConfigSource::Node, "0"),
        ("group.min.session.timeout.ms", "1000", ConfigSource::Node, "6000"),
        ("group.max.session.timeout.ms", "9000", ConfigSource::Node, "1800000"),
        ("offset.metadata.max.bytes", "7", ConfigSource::Node, "4096"),
        ("offsets.retention.minutes", "2", ConfigSource::Node, "10080"),
        ("default.replication.factor", "3", ConfigSource::Default, "1"),
    ] {
        let key = BROKER_KEYS.iter().find(|key| key.name == name).unwrap();
        let shown = broker_value(&config(), &groups, 3, key);
        assert_eq!(shown, (value.to_owned(), source), "{name}");
        let shown = broker_value(&config(), &GroupConfig::default(), 1, key);
        assert_eq!(shown, (built_in.to_owned(), ConfigSource::Default), "{name}");
    }
}

fn value(settings: &TopicSpec, name: &str) -> (String, ConfigSource) {
    topic_value(settings, &config(), find(name).unwrap())
}

#[test]
fn each_key_sets_and_resets_only_its_own_field() {
    let all = [
        (RETAIN_MS, "60000"),
        (RETAIN_BYTES, "1000"),
        (MAX_BYTES, "50000"),
        (TIMESTAMP_TYPE, "LogAppendTime"),
        (MAX_AHEAD, "9223372036854775807"),
        (MAX_BEHIND, "4"),
        (MIN_IN_SYNC, "2"),
        (POLICY, "compact,delete"),
        (DIRTY_RATIO, "1.0"),
        (MIN_LAG, "0"),
        (MAX_LAG, "1"),
        (TOMBSTONE_MS, "2"),
        (SEGMENT_MS, "3"),
        (SEGMENT_BYTES, "1048576"),
    ];
    for (name, text) in all {
        let mut settings = TopicSpec::default();
        set(&mut settings, name, Some(text)).unwrap();
        for (other, _) in all {
            assert_eq!(
                fields::get(&settings, other).as_deref(),
                (other == name).then_some(text)
            );
        }
        // The key has two changes: one sets the topic's field, and one stores the client's text.
        let [new, default] = [&settings, &TopicSpec::default()].map(|of| changes(of, |key| key == name));
        assert_eq!(
            new.iter().zip(&default).filter(|(new, default)| new != default).count(),
            2,
            "{name}"
        );
        set(&mut settings, name, None).unwrap();
        assert_eq!(settings, TopicSpec::default(), "{name}");
    }
}

#[test]
fn a_change_by_tessariql_hides_the_text_that_a_client_has_set() {
    let mut settings = TopicSpec::default();
    set(&mut settings, RETAIN_MS, Some("5000")).unwrap();
    settings.retain_ms = Some(7);
    assert_eq!(value(&settings, RETAIN_MS), ("7".to_owned(), ConfigSource::Topic));
    settings.retain_ms = None;
    assert_eq!(value(&settings, RETAIN_MS), ("-1".to_owned(), ConfigSource::Default));
}

#[test]
fn an_empty_policy_neither_deletes_nor_compacts() {
    let mut settings = TopicSpec::default();
    set(&mut settings, POLICY, Some("")).unwrap();
    assert!(!settings.cleanup.policy.deletes() && !settings.cleanup.policy.compacts());
}

#[test]
fn reported_defaults_are_those_of_the_catalog() {
    for (name, default) in [
        (DIRTY_RATIO, Cleanup::MIN_DIRTY_RATIO.to_string()),
        (TOMBSTONE_MS, Cleanup::TOMBSTONE_MS.to_string()),
        (SEGMENT_MS, Cleanup::SEGMENT_MS.to_string()),
    ] {
        assert_eq!(find(name).unwrap().default, default);
    }
}

#[test]
fn replicas_in_sync_are_taken_up_to_what_writes_wait_for() {
    for (count, replication, acknowledge, most) in [
        (1, None, Acknowledge::Majority, 1),
        (3, None, Acknowledge::Majority, 2),
        (3, Some(2), Acknowledge::Majority, 2),
        (3, Some(1), Acknowledge::Majority, 1),
        (5, Some(5), Acknowledge::Majority, 3),
        (3, None, Acknowledge::Leader, 2),
    ] {
        let mut state = members(count);
        let define = CatalogCommand::DefineNamespace {
            name: "n".into(),
            if_not_exists: false,
            replication,
            acknowledge,
        };
        state.apply(define).unwrap();
        let namespace = state.namespace("n").unwrap();
        let check = |requested| {
            let min_in_sync = Some(requested);
            let settings = TopicSpec {
                min_in_sync,
                ..TopicSpec::default()
            };
            super::check(&settings, &state, namespace.replication).map_err(|error| error.message)
        };
        assert_eq!(check(most), Ok(()), "{count} {replication:?} {acknowledge:?}");
        // A value above the number of replicas counts as all replicas.
        let is_all = usize::from(most) == state.replicas(replication);
        let is_refused = check(most + 1).is_err_and(|why| why.contains(&format!("so set {most} or less")));
        assert_eq!(is_refused, !is_all, "{count} {replication:?}");
    }
}

#[test]
fn a_default_that_is_set_reads_back_as_the_topics_own() {
    for key in TOPIC_KEYS {
        let (value, source) = topic_value(&TopicSpec::default(), &config(), key);
        assert_eq!(source, ConfigSource::Default, "{}", key.name);
        let mut settings = TopicSpec::default();
        set(&mut settings, key.name, Some(&value)).unwrap();
        assert_eq!(topic_value(&settings, &config(), key), (value, ConfigSource::Topic));
    }
}

#[test]
fn invalid_settings_are_refused() {
    let mut settings = TopicSpec::default();
    for (name, value) in [
        (RETAIN_MS, "-2"),
        (RETAIN_MS, "x"),
        (RETAIN_BYTES, ""),
        (MAX_BYTES, "-1"),
        (MAX_BYTES, "3000000000"),
        (TIMESTAMP_TYPE, "logappendtime"),
        (POLICY, "burn"),
        (MAX_AHEAD, "-1"),
        (MIN_IN_SYNC, "0"),
        (MIN_IN_SYNC, "all"),
        // JSON has no NaN, so the catalog could not store this value.
        (DIRTY_RATIO, "NaN"),
        (REMOTE_STORAGE, "true"),
        ("nope", "1"),
    ] {
        let error = set(&mut settings, name, Some(value)).unwrap_err();
        assert!(error.message.contains(name), "{error:?}");
    }
    assert_eq!(settings, TopicSpec::default());
}
