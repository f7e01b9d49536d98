//! Every statement and value prints as source text that parses back to an equal statement or value. No input makes the
//! parser panic.

use super::super::ast::*;
use super::super::json::Document;
use super::super::value::Object;
use super::super::*;
use crate::MessagePosition;
use crate::topic_clauses::{new_topic, written};
use cluster::catalog::{
    Acknowledge, Cleanup, CleanupChange, CleanupPolicy, MAX_PARTITIONS, MAX_REPLICAS, MemberChange, MemberSpec,
    Operation, Role, Roles, ScopeName, TopicChange,
};
use proptest::collection::{btree_map, vec};
use proptest::option::of;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::NodeId;

/// Words, clause keywords, reserved words, and other valid names.
fn name() -> impl Strategy<Value = String> {
    prop_oneof![
        "t_[A-Za-z0-9_]{0,8}",
        "topic|group|consumer|partition|after|limit|retain|node|by|at|ack|values|into",
        "FROM|from|User|none|true|to|dec",
        "[A-Za-z0-9_-]{1,12}",
        "[A-Za-z0-9_-]{200}",
    ]
}

fn user() -> impl Strategy<Value = String> {
    prop_oneof![name(), "[A-Za-z0-9_.@-]{1,12}"]
}

fn topic() -> impl Strategy<Value = TopicName> {
    (of((name(), name())), name()).prop_map(|(database, name)| TopicName { database, name })
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof!["[ -~]{0,12}", any::<String>()]
}

fn duration() -> impl Strategy<Value = Duration> {
    any::<u64>().prop_map(Duration::from_nanos)
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::None),
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Int),
        any::<f64>()
            .prop_filter("finite", |f| f.is_finite())
            .prop_map(Value::Float),
        (any::<i64>(), 0u32..28).prop_map(|(m, s)| Value::Decimal(rust_decimal::Decimal::new(m, s))),
        text().prop_map(Value::String),
        vec(any::<u8>(), 0..20).prop_map(|bytes| Value::Bytes(bytes.into())),
        duration().prop_map(Value::Duration),
        (-62_167_219_200i64..253_000_000_000, 0i32..1_000_000_000)
            .prop_map(|(s, n)| Value::Datetime(jiff::Timestamp::new(s, 0).unwrap() + jiff::SignedDuration::new(0, n))),
        any::<u128>().prop_map(|id| Value::Uuid(uuid::Uuid::from_u128(id))),
    ];
    leaf.prop_recursive(4, 32, 6, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..6).prop_map(Value::Array),
            btree_map(text(), inner, 0..6).prop_map(Value::Object),
        ]
    })
}

fn object() -> impl Strategy<Value = Object> {
    btree_map(prop_oneof![name(), text()], value(), 0..5)
}

fn count() -> impl Strategy<Value = u64> {
    1..=i64::MAX as u64
}

fn roles() -> impl Strategy<Value = Roles> {
    any::<(bool, bool, bool)>().prop_map(|(serving, writable, coordinating)| Roles {
        serving,
        writable,
        coordinating,
    })
}

fn secret() -> SecretText {
    SecretText::new(SecretText::REDACTED.to_owned())
}

fn declaration() -> impl Strategy<Value = Statement> {
    let replication = of(1..=MAX_REPLICAS).prop_map(Some);
    let level = prop_oneof![Just(Acknowledge::Leader), Just(Acknowledge::Majority)].prop_map(Some);
    let settings = |replication, acknowledge| NamespaceSettings {
        replication,
        acknowledge,
    };
    let some = prop_oneof![Just(None), replication.clone()];
    let some = (some, prop_oneof![Just(None), level.clone()]).prop_map(move |(r, a)| settings(r, a));
    let one = prop_oneof![
        replication.prop_map(move |replication| settings(replication, None)),
        level.prop_map(move |level| settings(None, level)),
    ];
    let retain = (1u64..=u64::MAX / 1_000_000).boxed();
    let setting = prop_oneof![
        of(0.0..=1.0).prop_map(CleanupChange::MinDirtyRatio),
        of(0..1_000_000u64).prop_map(CleanupChange::MinLagMs),
        of(retain.clone()).prop_map(CleanupChange::MaxLagMs),
        of(0..1_000_000u64).prop_map(CleanupChange::TombstoneMs),
        of(retain.clone()).prop_map(CleanupChange::SegmentMs),
        of(u64::from(Cleanup::MIN_SEGMENT_BYTES)..1 << 31).prop_map(CleanupChange::SegmentBytes),
    ]
    .boxed();
    let policy = any::<bool>().prop_map(|compacts| CleanupChange::Policy(CleanupPolicy::new(compacts, false)));
    let change = prop_oneof![
        setting.prop_map(TopicChange::Cleanup),
        policy.prop_map(TopicChange::Cleanup),
        (1..=MAX_PARTITIONS).prop_map(TopicChange::Partitions),
        of(retain).prop_map(TopicChange::RetainMs),
        of(count()).prop_map(TopicChange::RetainBytes),
        of(1..=i32::MAX as u32).prop_map(TopicChange::MaxBytes),
        any::<bool>().prop_map(TopicChange::LogAppendTime),
        of(0..1_000_000u64).prop_map(TopicChange::MaxAheadMs),
        of(0..1_000_000u64).prop_map(TopicChange::MaxBehindMs),
        of(1..=u8::MAX).prop_map(TopicChange::MinInSync),
    ];
    let clauses = vec(change, 1..6).prop_map(|all| {
        let by_keywords = BTreeMap::from_iter(all.into_iter().map(|clause| (written(&clause).0, clause)));
        Vec::from_iter(by_keywords.into_values())
    });
    let clauses = clauses.boxed();
    let of_new_topic = clauses
        .clone()
        .prop_filter("compaction settings need COMPACT", |clauses| {
            let cleanup = new_topic(clauses).cleanup;
            cleanup.policy.compacts() || cleanup.is_default()
        });
    let by = of(of(prop_oneof![name(), text()]));
    let declaration = prop_oneof![
        (any::<bool>(), name(), some).prop_map(|(if_not_exists, name, settings)| Declaration::DefineNamespace {
            if_not_exists,
            name,
            settings,
        }),
        (name(), one).prop_map(|(name, settings)| Declaration::AlterNamespace { name, settings }),
        (any::<bool>(), name()).prop_map(|(if_not_exists, name)| Declaration::DefineDatabase { if_not_exists, name }),
        (any::<bool>(), topic(), by, of_new_topic).prop_map(|(if_not_exists, name, by, clauses)| {
            Declaration::DefineTopic {
                if_not_exists,
                name,
                by: by.filter(|_| {
                    clauses
                        .iter()
                        .any(|clause| matches!(clause, TopicChange::Partitions(_)))
                }),
                clauses,
            }
        }),
        (topic(), clauses).prop_map(|(name, clauses)| Declaration::AlterTopic { name, clauses }),
        name().prop_map(Declaration::DropNamespace),
        name().prop_map(Declaration::DropDatabase),
        topic().prop_map(Declaration::DropTopic),
    ];
    prop_oneof![
        8 => declaration.prop_map(Statement::Declare),
        1 => (of(name()), of(name()))
            .prop_filter("one is given", |(n, d)| n.is_some() || d.is_some())
            .prop_map(|(namespace, database)| Statement::Use { namespace, database }),
        1 => prop_oneof![Just(Statement::Begin), Just(Statement::Commit), Just(Statement::Cancel)],
    ]
}

fn partition() -> impl Strategy<Value = Option<u32>> {
    of(0u32..=i32::MAX as u32)
}

fn point_in_time() -> impl Strategy<Value = PointInTime> {
    prop_oneof![
        (0i64..253_000_000_000).prop_map(|s| PointInTime::At(jiff::Timestamp::new(s, 0).unwrap())),
        duration().prop_map(PointInTime::Ago),
    ]
}

fn produce() -> impl Strategy<Value = Statement> {
    let record = || {
        let fields = (
            value(),
            value(),
            vec((text(), value()), 0..3),
            of(any::<i64>()),
            partition(),
        );
        fields.prop_map(|(key, value, headers, timestamp, partition)| ProducedRecord {
            key,
            value,
            headers,
            timestamp,
            partition,
        })
    };
    let records = prop_oneof![
        record().prop_map(ProducedRecords::One).boxed(),
        vec(record(), 0..3).prop_map(ProducedRecords::Many).boxed(),
        Just(ProducedRecords::NewProducer).boxed(),
        (any::<u128>(), vec((0..100u32, vec(any::<u8>(), 0..4)), 0..3))
            .prop_map(|(id, batches)| ProducedRecords::Idempotent {
                topic_id: uuid::Uuid::from_u128(id),
                batches: batches
                    .into_iter()
                    .map(|(index, bytes)| (index, bytes.into()))
                    .collect(),
            })
            .boxed(),
    ];
    (topic(), records).prop_map(|(topic, records)| Statement::Produce(Produce { topic, records }))
}

fn read() -> impl Strategy<Value = Statement> {
    let start = prop_oneof![
        count().prop_map(MessagePosition).prop_map(ReadStart::After),
        vec(count().prop_map(MessagePosition), 0..4).prop_map(ReadStart::AfterEach),
        point_in_time().prop_map(ReadStart::Since),
    ];
    let filter =
        (of(value()), of(text())).prop_filter("has a condition", |(key, contains)| key.is_some() || contains.is_some());
    let filter = filter.prop_map(|(key, contains)| Filter { key, contains });
    let consumer = of(text().prop_filter("named", |t| !t.is_empty()));
    let wait = (0u64..=30_000).prop_map(Duration::from_millis);
    let until = vec(count().prop_map(MessagePosition), 0..4);
    let clauses = (
        of(start),
        of(count()),
        of(filter),
        of(wait),
        of(count()),
        of(until),
        of(count()),
    );
    (topic(), partition(), consumer, clauses).prop_map(|(topic, partition, consumer, clauses)| {
        let (start, last, filter, wait, limit, until, topic_id) = clauses;
        let until = until.filter(|_| consumer.is_none() && wait.is_none());
        Statement::Read(Read {
            topic,
            partition,
            consumer,
            start,
            until,
            topic_id,
            last,
            filter,
            wait,
            limit,
        })
    })
}

fn quota() -> impl Strategy<Value = Administration> {
    use cluster::catalog::{QuotaEntity, QuotaKind, QuotaName};
    let name = |name: Option<String>| name.map_or(QuotaName::Default, QuotaName::Named);
    let entity = (of(of(user()).prop_map(name)), of(of(text()).prop_map(name)))
        .prop_map(|(user, client)| QuotaEntity {
            scope: None,
            user,
            client,
        })
        .prop_filter("has a part", |entity| *entity != QuotaEntity::default());
    let entity = prop_oneof![
        entity,
        self::name().prop_map(|name| QuotaEntity::of_scope(ScopeName::Namespace(name))),
        (self::name(), self::name())
            .prop_map(|(namespace, name)| QuotaEntity::of_scope(ScopeName::Database { namespace, name })),
    ];
    let rate = || of(1..=i64::MAX as u64);
    (entity, rate(), rate(), rate(), 0..3usize).prop_map(|(entity, write, read, storage, skipped)| {
        Administration::AlterQuota {
            entity,
            changes: [
                (QuotaKind::Write, write),
                (QuotaKind::Read, read),
                (QuotaKind::Storage, storage),
            ][skipped..]
                .to_vec(),
        }
    })
}

fn reset() -> impl Strategy<Value = Statement> {
    let to = prop_oneof![
        Just(ResetTarget::Earliest),
        Just(ResetTarget::Latest),
        point_in_time().prop_map(ResetTarget::Time),
        point_in_time().prop_map(ResetTarget::Timestamp),
        count().prop_map(MessagePosition).prop_map(ResetTarget::Position),
    ];
    (text(), topic(), partition(), to, any::<[bool; 2]>()).prop_map(
        |(group, topic, partition, to, [is_new, preview])| {
            Statement::Reset(ResetGroup {
                is_new,
                group,
                topic,
                partition,
                to,
                preview,
            })
        },
    )
}

fn data() -> impl Strategy<Value = Statement> {
    let rows = (1usize..4, 1usize..4).prop_flat_map(|(fields, rows)| {
        let names = proptest::collection::btree_set(prop_oneof![name(), text()], fields..=fields);
        (names, vec(vec(value(), fields..=fields), rows..=rows))
    });
    let rows = rows.prop_map(|(names, rows)| {
        let message = |row: Vec<Value>| names.iter().cloned().zip(row).collect::<Object>();
        rows.into_iter().map(message).collect()
    });
    prop_oneof![
        (topic(), object()).prop_map(|(topic, message)| Statement::Append {
            topic,
            messages: vec![message]
        }),
        (topic(), rows).prop_map(|(topic, messages)| Statement::Append { topic, messages }),
        produce(),
        read(),
        reset(),
        prop_oneof![
            Just(Info::Store),
            Just(Info::Namespace),
            Just(Info::Database),
            Just(Info::Topics),
            topic().prop_map(Info::Topic),
            Just(Info::Node),
            Just(Info::Health),
            prop_oneof![
                Just(Info::Users),
                Just(Info::Quotas),
                proptest::option::of(0..1000_usize).prop_map(Info::Clients)
            ],
            user().prop_map(Info::User),
            Just(Info::Groups),
            text().prop_map(Info::Group),
        ]
        .prop_map(Statement::Info),
    ]
}

fn administration() -> impl Strategy<Value = Statement> {
    let change = prop_oneof![
        text().prop_map(MemberChange::At),
        of(text()).prop_map(MemberChange::ClientsAt),
        of(text()).prop_map(MemberChange::HttpAt),
        of(text()).prop_map(MemberChange::KafkaAt),
        (name(), of(text())).prop_map(|(name, at)| MemberChange::ListenerAt(name, at)),
        roles().prop_map(MemberChange::Roles),
        of(any::<u32>()).prop_map(MemberChange::Leads),
    ];
    let role = prop_oneof![
        Just(Role::None),
        Just(Role::Viewer),
        Just(Role::Editor),
        Just(Role::Owner)
    ];
    let scope = prop_oneof![
        Just(ScopeName::Store),
        name().prop_map(ScopeName::Namespace),
        (name(), name()).prop_map(|(namespace, name)| ScopeName::Database { namespace, name }),
    ];
    let credential = prop_oneof![
        Just(Credential::Password(secret())),
        Just(Credential::Hash(secret())),
        Just(Credential::NoPassword)
    ];
    let credentials = (of(credential), of(of(text()))).prop_filter("one is needed", |both| *both != (None, None));
    let operations = vec(
        proptest::sample::select(Vec::from_iter((0..20).filter_map(Operation::from_repr))),
        1..4,
    );
    let keyword = |name: &str| {
        GrantTarget::Topic(TopicName {
            database: None,
            name: name.into(),
        })
    };
    let target = prop_oneof![
        topic().prop_map(GrantTarget::Topic),
        topic().prop_map(GrantTarget::TopicPrefix),
        text().prop_map(GrantTarget::FullPrefix),
        text().prop_map(GrantTarget::Group),
        text().prop_map(GrantTarget::GroupPrefix),
        Just(GrantTarget::Store),
        Just(keyword("group")),
        Just(keyword("prefix"))
    ];
    let grant = (operations, target, user())
        .prop_map(|(operations, on, user)| Grant {
            operations: operations.into_iter().collect(),
            on,
            user,
        })
        .boxed();
    let addresses = (text(), of(text()), of(text()), of(of(text())));
    let spec = (name(), addresses, of(any::<u128>().prop_map(NodeId)), of(roles()));
    let spec = spec.prop_map(|(name, (at, clients_at, http_at, kafka), node, roles)| MemberSpec {
        rack: http_at.clone(),
        listeners: kafka.iter().map(|at| (name.clone(), at.clone())).collect(),
        name,
        at,
        clients_at,
        http_at,
        hidden: kafka == Some(None),
        kafka_at: kafka.flatten(),
        node,
        roles,
    });
    prop_oneof![
        (any::<bool>(), spec).prop_map(|(if_not_exists, spec)| Administration::DefineReplica { if_not_exists, spec }),
        (name(), change).prop_map(|(name, change)| Administration::AlterReplica { name, change }),
        (name(), any::<bool>()).prop_map(|(name, is_forced)| Administration::DropReplica { name, is_forced }),
        name().prop_map(Administration::CancelDrop),
        proptest::collection::vec(1..u32::MAX, 1..3).prop_map(Administration::GiveUpRanges),
        roles().prop_map(Administration::NodeRoles),
        (any::<bool>(), user(), scope, role.clone(), credentials).prop_map(
            |(if_not_exists, name, scope, role, (credential, subject))| Administration::DefineUser {
                if_not_exists,
                name,
                scope,
                role,
                credential,
                subject,
            }
        ),
        (
            user(),
            prop_oneof![
                role.prop_map(AlterUserClause::Role),
                Just(AlterUserClause::Password(secret())),
                Just(AlterUserClause::RemovePassword),
                of(text()).prop_map(AlterUserClause::Subject),
            ]
        )
            .prop_map(|(name, change)| Administration::AlterUser { name, change }),
        (user(), any::<bool>()).prop_map(|(name, opens_store)| Administration::DropUser { name, opens_store }),
        quota(),
        grant.clone().prop_map(Administration::Grant),
        grant.prop_map(Administration::Revoke),
    ]
    .prop_map(Statement::Administer)
}

fn reads_back(statement: &Statement) {
    let printed = match statement {
        Statement::Commit | Statement::Cancel => format!("BEGIN; {statement}"),
        Statement::Begin => format!("{statement}; COMMIT"),
        _ => statement.to_string(),
    };
    let read = parse(&printed, &Parameters::new()).unwrap_or_else(|error| panic!("{printed}: {error}"));
    assert!(read.iter().any(|one| one.statement == *statement), "{printed}");
}

proptest! {
    #[test]
    fn values_read_back(value in value()) {
        let printed = value.to_string();
        prop_assert_eq!(parse_literal(&printed).map_err(|e| format!("{printed}: {e}")), Ok(value));
    }

    #[test]
    fn documents_read_back(value in object()) {
        fn without_absent(fields: Object) -> Object {
            let mut kept = Object::new();
            for (name, value) in fields {
                match value {
                    Value::None => {}
                    other => { kept.insert(name, stored(other)); }
                }
            }
            kept
        }
        fn stored(value: Value) -> Value {
            match value {
                Value::Object(fields) => Value::Object(without_absent(fields)),
                Value::Array(items) => Value::Array(items.into_iter().map(stored).collect()),
                other => other,
            }
        }
        let document = Document::encode(&value, &[], usize::MAX).unwrap();
        let back = Document::decode(&document.json, document.types.as_deref());
        prop_assert_eq!(back, Some(Value::Object(without_absent(value))));
    }

    #[test]
    fn declarations_read_back(statement in declaration()) {
        reads_back(&statement);
    }

    #[test]
    fn data_statements_read_back(statement in data()) {
        reads_back(&statement);
    }

    #[test]
    fn administration_reads_back(statement in administration()) {
        reads_back(&statement);
    }

    #[test]
    fn no_bytes_panic(script in vec(any::<u8>(), 0..200)) {
        let _ = parse_bytes(&script, &Parameters::new());
    }

    #[test]
    fn random_tokens_never_panic(words in vec(prop_oneof![
        "[A-Z]{1,9}", "[a-z0-9.:;,=$'\"\\\\(){}\\[\\]-]{1,4}", any::<String>(),
        "USE|DEFINE|ALTER|DROP|TOPIC|READ|FROM|CREATE|INSERT|INTO|VALUES|PARTITIONS|BY|RETAIN|GROUP|REPLICA|USER|ROLES",
        "PRODUCE|RESET|AFTER|SINCE|LAST|WHERE|key|value|CONTAINS|AND|WAIT|LIMIT|ON|TO|TIME|POSITION|PREVIEW",
    ], 0..30)) {
        let script = words.join(" ");
        if let Err(error) = parse(&script, &Parameters::new())
            && let Some(span) = error.span
        {
            prop_assert!(script.get(span.start..span.end).is_some(), "{error} cuts a character");
        }
    }
}

#[test]
fn statements_about_the_backup_print_as_they_are_written() {
    for source in [
        "ALTER STORE BACKUP",
        "ALTER STORE BACKUP EVERY 5s KEEP 2h",
        "ALTER STORE BACKUP NONE",
        "BACKUP STORE",
        "BACKUP STORE FORCE",
        "CHECK BACKUP",
        "INFO FOR BACKUP AT 1h",
        "RESTORE STORE",
        "RESTORE STORE SKIP DAMAGED SKIP EXPIRED",
        "RESTORE TOPIC shop.orders.paid AT 10m AS copy RETAIN NONE SKIP DAMAGED",
        "CANCEL RESTORE",
    ] {
        assert_eq!(
            crate::parse(source, &Default::default()).unwrap()[0]
                .statement
                .to_string(),
            source
        );
    }
}
