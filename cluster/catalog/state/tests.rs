use super::super::command::{TopicChange, TopicSpec};
use super::super::model::{Acknowledge, PreviousTopic};
use super::*;
use crate::GroupSetting;
use proptest::prelude::*;
use std::assert_matches;

fn started() -> CatalogState {
    let mut s = CatalogState::default();
    s.apply(CatalogCommand::JoinNode { node: NodeId(7) }).unwrap();
    s
}

fn namespace(name: &str) -> CatalogCommand {
    CatalogCommand::DefineNamespace {
        name: name.into(),
        if_not_exists: false,
        replication: None,
        acknowledge: Acknowledge::Majority,
    }
}

fn database(namespace: &str, name: &str) -> CatalogCommand {
    CatalogCommand::DefineDatabase {
        namespace: namespace.into(),
        name: name.into(),
        if_not_exists: false,
    }
}

fn topic(name: &str, partitions: u32) -> CatalogCommand {
    CatalogCommand::DefineTopic {
        namespace: "shop".into(),
        database: "orders".into(),
        name: name.into(),
        if_not_exists: false,
        spec: TopicSpec {
            partitions,
            ..TopicSpec::default()
        },
        uuid: Uuid::new_v4(),
        now_ms: 1,
    }
}

fn with_database() -> CatalogState {
    let mut s = started();
    s.apply(namespace("shop")).unwrap();
    s.apply(database("shop", "orders")).unwrap();
    s
}

#[test]
fn partitions_are_placed_evenly() {
    let mut s = with_database();
    s.apply(topic("a", 3)).unwrap();
    s.apply(topic("b", 3)).unwrap();
    let loads: Vec<u32> = s.ranges().map(|r| r.partitions).collect();
    assert_eq!(loads, [3, 3]);
    assert_eq!(s.topic("shop", "orders", "a").unwrap().partitions.len(), 3);
}

#[test]
fn a_drop_names_what_is_inside_and_changes_nothing() {
    let mut s = with_database();
    s.apply(topic("a", 1)).unwrap();
    let before = s.clone();
    let e = s
        .apply(CatalogCommand::DropNamespace { name: "shop".into() })
        .unwrap_err();
    assert_eq!(
        e.to_string(),
        "namespace shop still holds 1 database, for example orders"
    );
    let e = s
        .apply(CatalogCommand::DropDatabase {
            namespace: "shop".into(),
            name: "orders".into(),
        })
        .unwrap_err();
    assert_eq!(e.to_string(), "database orders still holds 1 topic, for example a");
    assert_eq!(s, before);
}

#[test]
fn a_recreated_topic_is_another_incarnation() {
    let mut s = with_database();
    s.apply(topic("a", 1)).unwrap();
    let first = s.topic("shop", "orders", "a").unwrap().clone();
    s.apply(CatalogCommand::DropTopic { topic: first.id }).unwrap();
    assert!(s.topic_by_uuid(first.uuid).is_none());
    s.apply(topic("a", 1)).unwrap();
    assert!(s.topic("shop", "orders", "a").unwrap().id > first.id);
}

#[test]
fn a_forced_recovery_retires_the_ids_of_missed_queues_and_scopes() {
    let mut survivor = with_database();
    survivor.store_version = 2;
    let missed = survivor.next;
    let are_retired = |s: &CatalogState| {
        [
            s.was_queue_dropped(TopicId(1), storage::ids::QueueId(1)),
            s.was_scope_dropped(Scope::Namespace(NamespaceId(missed.namespace)).key()),
            s.was_scope_dropped(Scope::Database(DatabaseId(missed.database)).key()),
        ]
    };
    assert_eq!(are_retired(&survivor), [false; 3]);
    let recovery = crate::MemberCommand::BeginIncarnation { id: Uuid::new_v4() };
    survivor.apply(CatalogCommand::Member(recovery)).unwrap();
    assert_eq!(are_retired(&survivor), [true; 3]);
}

#[test]
fn a_forced_recovery_does_not_reuse_the_id_of_a_topic_that_its_catalog_has_missed() {
    let id_of_new_topic = |s: &mut CatalogState, name| {
        s.apply(topic(name, 1)).unwrap();
        s.topic("shop", "orders", name).unwrap().id
    };
    // Members of 0.1.0 reuse it, so all members must do so at store version 1.
    for (store_version, is_reused) in [(1, true), (2, false)] {
        let mut survivor = with_database();
        survivor.store_version = store_version;
        let missed = id_of_new_topic(&mut survivor.clone(), "missed");
        let recovery = crate::MemberCommand::BeginIncarnation { id: Uuid::new_v4() };
        survivor.apply(CatalogCommand::Member(recovery)).unwrap();
        assert_eq!(id_of_new_topic(&mut survivor, "new") == missed, is_reused);
    }
}

#[test]
fn a_dropped_topic_is_kept_unless_its_records_are_lost() {
    let is_kept = |store_version, are_records_lost: bool, is_dropped_first: bool| {
        let mut s = with_database();
        s.store_version = store_version;
        let schedule = crate::BackupCommand::Schedule(Some(crate::BackupSchedule::default()));
        s.apply(schedule.into()).unwrap();
        s.apply(topic("a", 2)).unwrap();
        let coordinator = s.namespace("shop").unwrap().coordinator;
        let mut row = Topic::clone(s.topic("shop", "orders", "a").unwrap());
        let records = s.ranges().map(|row| row.id).find(|id| *id != coordinator).unwrap();
        row.partitions = [records; 2].into();
        let id = row.id;
        s.put_topic(row);

        let range = if are_records_lost { records } else { coordinator };
        let mut commands = [
            CatalogCommand::Member(crate::MemberCommand::MarkLost { range }),
            CatalogCommand::DropTopic { topic: id },
        ];
        if is_dropped_first {
            commands.reverse();
        }
        for command in commands {
            s.apply(command).unwrap();
        }
        let is_kept = s.kept_topic(id).is_some();
        s.apply(crate::BackupCommand::Release([id].into()).into()).unwrap();
        assert_eq!(s.range(coordinator).unwrap().coordinated_namespaces, 1);
        is_kept
    };
    for is_dropped_first in [false, true] {
        assert!(is_kept(2, false, is_dropped_first));
        assert!(!is_kept(2, true, is_dropped_first));
        // Members of 0.1.0 discard the topic, so all members must do so at store version 1.
        assert!(!is_kept(1, false, is_dropped_first));
    }
}

/// librdkafka ignores a leader whose epoch is below the last epoch that it saw. The epoch is the term of the
/// partition's range.
#[test]
fn a_topic_declared_again_keeps_its_ranges() {
    let mut s = with_database();
    let find = |s: &CatalogState| s.topic("shop", "orders", "a").unwrap().clone();
    s.apply(topic("a", 3)).unwrap();
    let first = find(&s);
    assert_eq!(first.previous, None);
    s.apply(topic("b", 1)).unwrap();
    s.apply(CatalogCommand::AllocateProducerIds { count: 500 }).unwrap();
    s.apply(CatalogCommand::DropTopic { topic: first.id }).unwrap();

    let mut other = s.clone();
    other.apply(topic("c", 3)).unwrap();
    let other = other.topic("shop", "orders", "c").unwrap();
    assert_ne!(other.partitions, first.partitions, "the ranges have other loads now");
    assert_eq!(other.previous, None);

    s.apply(topic("a", 1)).unwrap();
    let second = find(&s);
    assert_eq!(second.partitions, first.partitions[..1]);
    let earlier = PreviousTopic {
        topic: first.id,
        producers: 1500,
    };
    assert_eq!(second.previous, Some(earlier), "with the next id to be given");
    // Partitions that only the first topic had return to their ranges, too.
    s.apply(CatalogCommand::DropTopic { topic: second.id }).unwrap();
    s.apply(topic("a", 2)).unwrap();
    let grown = CatalogCommand::AlterTopic {
        topic: find(&s).id,
        changes: vec![TopicChange::Partitions(4)],
    };
    s.apply(grown).unwrap();
    assert_eq!(find(&s).partitions[..3], first.partitions);
    let loads: u32 = s.ranges().map(|range| range.partitions).sum();
    assert_eq!(loads, 1 + 4);
    let text = serde_json::to_vec(&Rows::from(&s)).unwrap();
    assert_eq!(CatalogState::from(serde_json::from_slice::<Rows>(&text).unwrap()), s);
}

#[test]
fn dropped_topics_are_remembered_within_bounds() {
    let mut s = with_database();
    s.apply(topic("a", 3)).unwrap();
    let mut topic = (**s.topic("shop", "orders", "a").unwrap()).clone();
    let mut dropped = Dropped::default();
    for n in 0..5000 {
        topic.name = format!("t{n}");
        dropped.remember(&topic);
    }
    let known = |dropped: &Dropped| {
        let names = (0..5000).map(|n| format!("shop.orders.t{n}"));
        names.filter(|name| dropped.last(name).is_some()).count()
    };
    assert_eq!(known(&dropped), 4096);
    assert!(dropped.last("shop.orders.t4999").is_some());
    topic.partitions = vec![RangeId(1); MAX_PARTITIONS as usize];
    dropped.remember(&topic);
    assert_eq!(known(&dropped), 1, "a large one takes the place of many");
}

#[test]
fn together_is_all_or_nothing() {
    let mut s = with_database();
    let before = s.clone();
    let both = CatalogCommand::Batch(vec![topic("a", 1), database("shop", "orders")]);
    assert_matches!(s.apply(both), Err(CatalogError::NameTaken { .. }));
    assert_eq!(s, before);
}

#[test]
fn partitions_only_grow() {
    let mut s = with_database();
    s.apply(topic("a", 2)).unwrap();
    let id = s.topic("shop", "orders", "a").unwrap().id;
    for count in [0, 1, 2, MAX_PARTITIONS + 1] {
        let change = CatalogCommand::AlterTopic {
            topic: id,
            changes: vec![TopicChange::Partitions(count)],
        };
        assert!(
            matches!(s.apply(change), Err(CatalogError::InvalidPartitions { .. })),
            "{count}"
        );
    }
    let grown = CatalogCommand::AlterTopic {
        topic: id,
        changes: vec![TopicChange::Partitions(5)],
    };
    s.apply(grown).unwrap();
    assert_eq!(s.topic_by_id(id).unwrap().partitions.len(), 5);
}

fn stored(state: &CatalogState) -> CatalogState {
    let text = serde_json::to_vec(&Rows::from(state)).unwrap();
    serde_json::from_slice::<Rows>(&text).unwrap().into()
}

#[test]
fn the_settings_of_a_group_end_only_with_its_own_group_scope() {
    let mut s = with_database();
    let group_scopes: Vec<_> = s.scopes().collect();
    for group_scope in &group_scopes {
        assert_eq!(group_scope.key().scope(), *group_scope);
        assert!(s.group_settings(*group_scope, "g").is_empty());
        let alter = CatalogCommand::AlterGroup {
            scope: s.name_of_scope(*group_scope).unwrap(),
            group: "g".into(),
            changes: vec![(GroupSetting::SessionTimeout, Some(50_000.into()))],
        };
        s.apply(alter).unwrap();
    }
    let drops = vec![
        CatalogCommand::DropDatabase {
            namespace: "shop".into(),
            name: "orders".into(),
        },
        CatalogCommand::DropNamespace { name: "shop".into() },
    ];
    s.apply(CatalogCommand::Batch(drops)).unwrap();
    for group_scope in group_scopes {
        assert_eq!(
            s.group_settings(group_scope, "g").is_empty(),
            group_scope != Scope::Store
        );
        assert_eq!(s.was_scope_dropped(group_scope.key()), group_scope != Scope::Store);
    }
    assert!(s.ranges().all(|row| row.is_empty()));
    assert_eq!(stored(&s), s);
}

#[test]
fn a_full_database_can_change_its_retention_and_leaves_capacity_for_others() {
    let mut s = with_database();
    s.apply(topic("first", MAX_PARTITIONS)).unwrap();
    assert_eq!(s.apply(topic("second", MAX_PARTITIONS)), Err(CatalogError::NoCapacity));
    s.apply(topic("small", 1)).unwrap();
    let small = s.topic("shop", "orders", "small").unwrap().clone();
    let (account, _) = s.topic_charge(&small);
    s.charges
        .add((account, s.charges.remaining_capacity(account, MAX_DECLARED_BYTES)));
    let mut alter = |change| {
        s.apply(CatalogCommand::AlterTopic {
            topic: small.id,
            changes: vec![change],
        })
        .map(drop)
    };
    assert_eq!(alter(TopicChange::Partitions(2)), Err(CatalogError::NoCapacity));
    assert_eq!(
        alter(TopicChange::KafkaConfig("retention.ms".into(), Some("0".repeat(100)))),
        Err(CatalogError::NoCapacity)
    );
    assert_eq!(alter(TopicChange::RetainMs(Some(86_400_000))), Ok(()));
    s.apply(database("shop", "other")).unwrap();
}

#[test]
fn a_dropped_group_cannot_be_altered() {
    let alter = CatalogCommand::AlterQueues {
        topic: TopicId(1),
        group: "g".into(),
        changes: Box::default(),
    };
    assert_matches!(started().apply(alter), Err(CatalogError::Unknown { .. }));
}

#[test]
fn producer_id_blocks_never_overlap() {
    let mut s = started();
    let Ok(CatalogReply::ProducerIds(a)) = s.apply(CatalogCommand::AllocateProducerIds { count: 1000 }) else {
        panic!()
    };
    let Ok(CatalogReply::ProducerIds(b)) = s.apply(CatalogCommand::AllocateProducerIds { count: 1000 }) else {
        panic!()
    };
    assert_eq!(b, a + 1000);
}

#[test]
fn names_are_checked_when_applied() {
    let mut s = with_database();
    for bad in ["", "..", "a b"] {
        for command in [namespace(bad), database("shop", bad), topic(bad, 1)] {
            assert!(
                matches!(s.apply(command.clone()), Err(CatalogError::BadName { .. })),
                "{command:?}"
            );
        }
    }
    s.apply(topic("payment-events", 1)).unwrap();
}

proptest! {
    #[test]
    fn rows_read_back_as_the_same_state(counts in proptest::collection::vec(1u32..9, 0..6)) {
        let mut s = with_database();
        for (i, n) in counts.iter().enumerate() {
            s.apply(topic(&format!("t{i}"), *n)).unwrap();
        }
        prop_assert_eq!(stored(&s), s);
    }
}

#[test]
fn every_command_reads_as_it_was_written() {
    let alter = |replication| CatalogCommand::AlterNamespace {
        name: "shop".into(),
        replication,
        acknowledge: Some(Acknowledge::Leader),
    };
    let changes = vec![
        TopicChange::RetainMs(None),
        TopicChange::RetainBytes(Some(5)),
        TopicChange::LogAppendTime(true),
        TopicChange::MaxAheadMs(Some(5)),
        TopicChange::MinInSync(Some(2)),
    ];
    let commands = [
        CatalogCommand::JoinNode { node: NodeId(7) },
        namespace("shop"),
        alter(None),
        alter(Some(None)),
        alter(Some(Some(3))),
        CatalogCommand::DropNamespace { name: "shop".into() },
        database("shop", "orders"),
        topic("a", 1),
        topic("payment-events", 1),
        CatalogCommand::AlterTopic {
            topic: TopicId(1),
            changes,
        },
        CatalogCommand::DropTopic { topic: TopicId(1) },
        CatalogCommand::AllocateProducerIds { count: 3 },
        CatalogCommand::Batch(vec![namespace("shop"), CatalogCommand::Batch(vec![topic("a", 1)])]),
    ];
    for command in commands {
        let bytes = serde_json::to_vec(&command).unwrap();
        assert_eq!(CatalogCommand::decode(&bytes).unwrap(), command);
    }
}

/// An older member that ignored an unknown field would end up with a different catalog than the other members.
#[test]
fn commands_with_unknown_fields_are_refused() {
    let newer = [
        r#"{"do":"drop_everything"}"#,
        r#"{"do":"drop_topic","with":{"topic":1,"soon":true}}"#,
        r#"{"do":"drop_topic","with":{"topic":1},"unless":7}"#,
        r#"{"do":"batch","with":[{"do":"drop_topic","with":{"topic":1,"soon":true}}]}"#,
        r#"{"do":"member","with":{"do":"drop","with":{"name":"one","soon":true}}}"#,
    ];
    for command in newer {
        let error = CatalogCommand::decode(command.as_bytes())
            .expect_err(command)
            .to_string();
        assert!(error.contains("upgrade this node"), "{error}");
    }
    CatalogCommand::decode(br#"{"do":"drop_topic","with":{"topic":1}}"#).unwrap();
}
