use super::proto::{queue::Kind, setting::Value};
use super::*;

const GROUP_SCOPE: proto::Scope = proto::Scope {
    namespace: None,
    database: Some(2),
};

fn dead_letters() -> proto::DeadLetterTopic {
    proto::DeadLetterTopic {
        namespace: "shop".into(),
        database: "orders".into(),
        topic: "dead".into(),
        given_name: "shop.orders.dead".into(),
    }
}

fn topic() -> proto::Topic {
    proto::Topic {
        id: 3,
        uuid: vec![4; 16],
        namespace: 1,
        database: 2,
        namespace_name: "shop".into(),
        database_name: "orders".into(),
        name: "paid".into(),
        partitions: 5,
        by: Some("customer".into()),
        retain_ms: Some(6),
        retain_bytes: Some(7),
        max_bytes: Some(8),
        log_append_time: true,
        max_ahead_ms: Some(9),
        max_behind_ms: Some(10),
        min_in_sync: Some(11),
        cleanup: Some(proto::Cleanup {
            compacts: false,
            deletes: false,
            min_dirty_ratio: Some(0.25),
            min_lag_ms: Some(12),
            max_lag_ms: Some(13),
            tombstone_ms: Some(14),
            segment_ms: Some(15),
            segment_bytes: Some(16),
        }),
        kafka_configs: [("retention.ms".into(), "6".into())].into(),
        created_ms: 17,
        store_version: 4,
        gap_steps: 18,
    }
}

fn queue(id: u64, kind: Kind) -> proto::Queue {
    proto::Queue {
        id,
        topic: 3,
        group: "g".into(),
        kind: Some(kind),
        starts: vec![4, 5],
        stream_start: Some(proto::StreamStart {
            partition: 1,
            last_id_ms: 6,
            last_id_position: 7,
            entries_read: Some(8),
        }),
        account: Some(proto::Account {
            namespace: Some(1),
            database: Some(2),
            user: Some(9),
            is_for_readers: true,
        }),
    }
}

fn user() -> proto::User {
    proto::User {
        id: 9,
        name: "ada".into(),
        scope: Some(GROUP_SCOPE),
        role: "viewer".into(),
        hash: "new".into(),
        old_hash: Some("old".into()),
        subject: Some("CN=billing".into()),
        credential: 2,
        revision: 3,
        grants: vec![proto::Grant {
            resource_kind: 2,
            operation: 4,
            name: "shop.orders.p".into(),
            is_prefix: true,
            has_short_name: true,
        }],
    }
}

fn declarations() -> proto::Declarations {
    let setting = |name: &str, value| proto::Setting {
        name: name.into(),
        value: Some(value),
    };
    let rules = proto::MessageGroup {
        partition: Some(1),
        lock_ms: Some(2),
        max_deliveries: Some(3),
        max_unfinished: Some(4),
        dead_letters: Some(dead_letters()),
    };
    proto::Declarations {
        store: Some(vec![1; 16]),
        default_retain_ms: Some(2),
        keeps_store_groups: true,
        next_topic: 4,
        next_producer_id: 5,
        namespaces: vec![proto::Namespace {
            id: 1,
            name: "shop".into(),
            replication: Some(5),
            acknowledge: "leader".into(),
            default_retain_ms: Some(6),
        }],
        databases: vec![proto::Database {
            id: 2,
            namespace: 1,
            name: "orders".into(),
        }],
        topics: vec![topic()],
        groups: vec![proto::Group {
            group_scope: Some(GROUP_SCOPE),
            id: "g".into(),
            settings: vec![
                setting("offset_reset", Value::Text("earliest".into())),
                setting("lock_duration", Value::Number(7)),
                setting("allows_renewal", Value::Flag(false)),
                setting("dead_letters", Value::Topic(dead_letters())),
            ],
        }],
        queues: vec![queue(1, Kind::Share(GROUP_SCOPE)), queue(2, Kind::Message(rules))],
        users: vec![user()],
        quotas: vec![proto::Quota {
            scope: vec!["shop".into(), "orders".into()],
            user: Some(proto::QuotaName { name: None }),
            client: Some(proto::QuotaName {
                name: Some("app".into()),
            }),
            limits: [("read".into(), 1), ("storage".into(), 2), ("write".into(), 3)].into(),
        }],
    }
}

#[test]
fn every_field_survives_a_round_trip() {
    let saved = decode(&declarations().encode_to_vec()).unwrap();
    assert_eq!(proto::Declarations::decode(encode(&saved)).unwrap(), declarations());
    assert_eq!(saved.to_saved(), saved);
}

#[test]
fn an_unknown_role_is_refused() {
    let mut stored = declarations();
    stored.users[0].role = "auditor".into();
    assert!(
        decode(&stored.encode_to_vec())
            .unwrap_err()
            .to_string()
            .contains("auditor")
    );
}
