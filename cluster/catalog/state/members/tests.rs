use super::super::super::command::CatalogCommand;
use super::super::super::model::Acknowledge;
use super::*;
use crate::{ReportedAddresses, TopicSpec};
use std::assert_matches;
use uuid::Uuid;

const FIRST: NodeId = NodeId(7);

fn started() -> CatalogState {
    let mut s = CatalogState::default();
    s.apply(CatalogCommand::JoinNode { node: FIRST }).unwrap();
    s
}

fn spec(name: &str, node: Option<u128>) -> MemberSpec {
    MemberSpec {
        name: name.into(),
        at: format!("{name}.internal:9180"),
        node: node.map(NodeId),
        ..MemberSpec::default()
    }
}

fn define(spec: MemberSpec) -> CatalogCommand {
    CatalogCommand::Member(MemberCommand::Define {
        spec,
        if_not_exists: false,
    })
}

fn alter(name: &str, change: MemberChange) -> CatalogCommand {
    CatalogCommand::Member(MemberCommand::Alter {
        name: name.into(),
        change,
    })
}

fn drop_member(name: &str) -> CatalogCommand {
    CatalogCommand::Member(MemberCommand::Drop { name: name.into() })
}

fn joined(node: u128) -> CatalogCommand {
    CatalogCommand::Member(MemberCommand::Joined { node: NodeId(node) })
}

fn three() -> CatalogState {
    let mut s = started();
    s.apply(define(spec("one", Some(7)))).unwrap();
    for (name, node) in [("two", 8), ("three", 9)] {
        s.apply(define(spec(name, Some(node)))).unwrap();
        s.apply(joined(node)).unwrap();
    }
    s
}

fn namespace(name: &str, replication: Option<u8>) -> CatalogCommand {
    CatalogCommand::DefineNamespace {
        name: name.into(),
        if_not_exists: false,
        replication,
        acknowledge: Acknowledge::Majority,
    }
}

fn topic(namespace: &str, name: &str, partitions: u32) -> CatalogCommand {
    CatalogCommand::DefineTopic {
        namespace: namespace.into(),
        database: "d".into(),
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

#[test]
fn a_row_for_the_first_node_keeps_its_broker_id() {
    let mut s = started();
    let broker = s.member(FIRST).unwrap().broker;
    assert_eq!(s.apply(define(spec("one", Some(7)))), Ok(CatalogReply::Broker(broker)));
    assert_eq!(s.members().count(), 1);
    assert_eq!(s.member_named("one").unwrap().phase, MemberPhase::Joined);
}

#[test]
fn a_row_without_a_node_takes_the_one_found_at_its_address() {
    let mut s = started();
    let first = s.member(FIRST).unwrap().broker;
    for (name, node) in [("one", 7), ("two", 8)] {
        let Ok(CatalogReply::Broker(broker)) = s.apply(define(spec(name, None))) else {
            panic!("the definition of a member must return its broker id")
        };
        let node = NodeId(node);
        s.apply(CatalogCommand::Member(MemberCommand::Bind { broker, node }))
            .unwrap();
        assert_eq!(s.member_named(name).unwrap().node, Some(node));
    }
    assert_eq!(s.member_named("one").unwrap().broker, first);
    assert_eq!(s.member_named("one").unwrap().phase, MemberPhase::Joined);
    assert_eq!(s.member_named("two").unwrap().phase, MemberPhase::Declared);
    assert_eq!(s.members().count(), 2);
}

#[test]
fn a_member_that_lost_its_disk_keeps_its_row_and_gets_another_node() {
    let mut s = three();
    let before = s.member_named("two").unwrap().clone();
    let unbind = |node| {
        CatalogCommand::Member(MemberCommand::Unbind {
            broker: before.broker,
            node: NodeId(node),
        })
    };
    assert!(s.apply(unbind(9)).is_err(), "the row names another node");
    s.apply(unbind(8)).unwrap();
    let row = s.member_named("two").unwrap();
    assert_eq!((row.node, row.phase), (None, MemberPhase::Declared));
    assert!(s.is_banned(NodeId(8)));
    assert!(s.apply(CatalogCommand::JoinNode { node: NodeId(8) }).is_err());
    assert!(s.apply(unbind(8)).is_err(), "once");

    let bind = |node| {
        CatalogCommand::Member(MemberCommand::Bind {
            broker: before.broker,
            node: NodeId(node),
        })
    };
    assert!(s.apply(bind(8)).is_err());
    s.apply(bind(10)).unwrap();
    s.apply(joined(10)).unwrap();
    let after = Member {
        node: Some(NodeId(10)),
        was_found: true,
        ..(*before).clone()
    };
    assert_eq!(**s.member_named("two").unwrap(), after);
}

#[test]
fn the_last_member_that_holds_data_keeps_its_node() {
    let mut s = three();
    for name in ["one", "three"] {
        let roles = Roles {
            serving: false,
            ..Roles::ALL
        };
        s.apply(alter(name, MemberChange::Roles(roles))).unwrap();
    }
    let two = s.member_named("two").unwrap().clone();
    let unbind = MemberCommand::Unbind {
        broker: two.broker,
        node: NodeId(8),
    };
    assert!(s.apply(CatalogCommand::Member(unbind)).is_err());
    assert_eq!(s.member_named("two"), Some(&two));
}

#[test]
fn broker_ids_are_never_given_twice() {
    let mut s = started();
    let mut given = vec![s.member(FIRST).unwrap().broker];
    for node in 20..25 {
        s.apply(define(spec("passing", Some(node)))).unwrap();
        let broker = s.member_named("passing").unwrap().broker;
        assert!(!given.contains(&broker));
        given.push(broker);
        s.apply(drop_member("passing")).unwrap();
    }
}

#[test]
fn a_dropped_node_is_banned_for_ever() {
    let mut s = three();
    s.apply(drop_member("three")).unwrap();
    assert_eq!(s.member_named("three").unwrap().phase, MemberPhase::Leaving);
    assert!(s.is_banned(NodeId(9)));
    s.apply(CatalogCommand::Member(MemberCommand::Left { node: NodeId(9) }))
        .unwrap();
    assert!(s.member_named("three").is_none());
    let refused = Err(CatalogError::NodeTombstoned { node: NodeId(9) });
    assert_eq!(s.apply(define(spec("again", Some(9)))), refused);
    assert_eq!(s.apply(CatalogCommand::JoinNode { node: NodeId(9) }), refused);
}

#[test]
fn a_row_goes_only_when_nothing_is_left_on_its_node() {
    let mut s = three();
    s.apply(namespace("n", None)).unwrap();
    s.apply(drop_member("three")).unwrap();
    let left = CatalogCommand::Member(MemberCommand::Left { node: NodeId(9) });
    assert!(s.apply(left.clone()).is_err());
    for range in s.ranges().map(|row| row.id).collect::<Vec<_>>() {
        s.apply(CatalogCommand::Member(MemberCommand::Place {
            range,
            voters: vec![NodeId(8), FIRST],
            leader: Some(FIRST),
        }))
        .unwrap();
    }
    s.apply(left).unwrap();
}

#[test]
fn the_last_voter_and_the_last_data_holder_stay() {
    let mut s = started();
    s.apply(define(spec("one", Some(7)))).unwrap();
    s.apply(define(spec("two", Some(8)))).unwrap();
    let roles = |serving, coordinating| Roles {
        serving,
        writable: false,
        coordinating,
    };
    let give = |roles| CatalogCommand::Member(MemberCommand::NodeRoles { node: FIRST, roles });
    let before = s.clone();
    // The second member has not joined yet, so the first must keep its roles.
    for refused in [give(roles(true, false)), give(roles(false, true)), drop_member("one")] {
        assert_matches!(s.apply(refused), Err(CatalogError::InvalidValue(_)));
        assert_eq!(s, before);
    }
    s.apply(joined(8)).unwrap();
    s.apply(give(roles(true, false))).unwrap();
    assert!(s.apply(drop_member("two")).is_err());
}

#[test]
fn unusable_addresses_are_refused() {
    let mut s = three();
    for bad in ["", "h", "h:0", ":9", "0.0.0.0:9", "[::]:9", "a b:9", "::1:9", "h:70000"] {
        let kafka = MemberChange::KafkaAt(Some(bad.into()));
        for change in [
            kafka,
            MemberChange::At(bad.into()),
            MemberChange::ClientsAt(Some(bad.into())),
        ] {
            assert!(s.apply(alter("two", change)).is_err(), "{bad:?}");
        }
    }
    let taken = MemberChange::At("three.internal:9180".into());
    assert!(s.apply(alter("two", taken)).is_err());
    assert!(
        s.apply(alter("two", MemberChange::HttpAt(Some("db:9080".into()))))
            .is_err()
    );
    let http = MemberChange::HttpAt(Some("https://db.example".into()));
    s.apply(alter("two", http)).unwrap();
    // Members behind one load balancer share an address.
    for name in ["two", "three"] {
        s.apply(alter(name, MemberChange::KafkaAt(Some("[fd00::1]:9092".into()))))
            .unwrap();
        let address = s.member_named(name).unwrap().kafka_address(None).cloned();
        assert_eq!(address, Some(("fd00::1".into(), 9092)));
    }
}

#[test]
fn a_declared_kafka_address_overrides_the_reported_one() {
    let mut s = three();
    let addresses = ReportedAddresses {
        listeners: [].into(),
        rack: None,
        kafka: Some(("told".into(), 9092)),
        serve: None,
    };
    s.apply(CatalogCommand::Member(MemberCommand::ReportAddresses {
        node: FIRST,
        addresses,
    }))
    .unwrap();
    let address = |s: &CatalogState| {
        s.member_named("one")
            .unwrap()
            .kafka_address(None)
            .map(|(host, _)| host.clone())
    };
    assert_eq!(address(&s).as_deref(), Some("told"));
    s.apply(alter("one", MemberChange::KafkaAt(Some("row:9092".into()))))
        .unwrap();
    assert_eq!(address(&s).as_deref(), Some("row"));
    s.apply(alter("one", MemberChange::KafkaAt(None))).unwrap();
    assert_eq!(address(&s), None);
}

#[test]
fn a_range_begins_on_as_many_members_as_the_factor_says_and_load_is_even() {
    let mut s = three();
    s.apply(namespace("all", None)).unwrap();
    s.apply(namespace("two", Some(2))).unwrap();
    s.apply(namespace("lone", Some(1))).unwrap();
    let voters = |replication| s.ranges().filter(move |r| r.replication == replication);
    assert_eq!(voters(None).count(), 6);
    assert!(voters(None).all(|r| r.voters.len() == 3 && r.founders == r.voters));
    assert!(voters(Some(2)).all(|r| r.voters.len() == 2));
    for node in [7, 8, 9] {
        let of = |replication| voters(replication).filter(|r| r.voters.contains(&NodeId(node))).count();
        assert_eq!((of(Some(2)), of(Some(1))), (4, 2));
    }
}

#[test]
fn the_pool_grows_when_members_join() {
    let mut s = started();
    s.apply(namespace("n", None)).unwrap();
    let database = CatalogCommand::DefineDatabase {
        namespace: "n".into(),
        name: "d".into(),
        if_not_exists: false,
    };
    s.apply(database).unwrap();
    s.apply(topic("n", "a", 4)).unwrap();
    assert_eq!(s.ranges().count(), 2);
    s.apply(define(spec("two", Some(8)))).unwrap();
    s.apply(topic("n", "b", 1)).unwrap();
    assert_eq!(s.ranges().count(), 2, "one that has not joined holds nothing");
    s.apply(joined(8)).unwrap();
    s.apply(topic("n", "c", 4)).unwrap();
    assert_eq!(s.ranges().count(), 4);
    let c = s.topic("n", "d", "c").unwrap();
    assert!(c.partitions.iter().all(|range| range.0 > 2), "the new ones have fewest");
}

#[test]
fn a_range_has_what_its_most_demanding_namespace_wants() {
    let mut s = three();
    s.apply(namespace("n", Some(1))).unwrap();
    s.apply(namespace("m", Some(1))).unwrap();
    let n = s.namespace("n").unwrap().coordinator;
    let m = s.namespace("m").unwrap().coordinator;
    assert_eq!(s.replicas_wanted()[&n], 1);
    let more = CatalogCommand::AlterNamespace {
        name: "n".into(),
        replication: Some(Some(5)),
        acknowledge: None,
    };
    s.apply(more).unwrap();
    assert_eq!(s.replicas_wanted()[&n], 3, "there are no more members");
    assert_eq!(s.replicas_wanted()[&m], 1);
}

#[test]
fn the_groups_of_the_store_keep_their_range_and_three_replicas_whatever_a_namespace_does() {
    for factor in [None, Some(1), Some(2)] {
        let mut s = three();
        s.apply(namespace("first", factor)).unwrap();
        let range = s.store_coordinator().unwrap();
        assert_eq!(s.range(range).unwrap().voters.len(), 3);
        let fewer = CatalogCommand::AlterNamespace {
            name: "first".into(),
            replication: Some(Some(1)),
            acknowledge: None,
        };
        let drop = CatalogCommand::DropNamespace { name: "first".into() };
        for command in [fewer, namespace("second", Some(1)), drop] {
            s.apply(command).unwrap();
            assert_eq!(s.store_coordinator(), Some(range));
            assert_eq!(s.replicas_wanted()[&range], 3);
            assert!(!s.spare_ranges().contains(&range));
        }
        s.apply(CatalogCommand::Member(MemberCommand::MarkLost { range }))
            .unwrap();
        assert_ne!(s.store_coordinator().unwrap(), range);
    }
}

/// If a reassigned range were created again, founders that have lost their replicas could elect a leader with an empty
/// log.
#[test]
fn a_moved_range_is_never_created_anew() {
    let mut s = three();
    s.apply(namespace("n", Some(2))).unwrap();
    let row = s.ranges().next().unwrap().clone();
    let place = |voters: &[NodeId]| {
        CatalogCommand::Member(MemberCommand::Place {
            range: row.id,
            voters: voters.to_vec(),
            leader: None,
        })
    };
    s.apply(place(&row.voters)).unwrap();
    assert_eq!(s.range(row.id).unwrap().founders, row.voters);
    s.apply(place(&[FIRST, NodeId(8), NodeId(9)])).unwrap();
    s.apply(place(&row.voters)).unwrap();
    assert!(s.range(row.id).unwrap().founders.is_empty());
}

#[test]
fn rows_of_members_read_back() {
    let mut s = three();
    s.apply(drop_member("three")).unwrap();
    let text = serde_json::to_vec(&super::super::Rows::from(&s)).unwrap();
    assert_eq!(
        CatalogState::from(serde_json::from_slice::<super::super::Rows>(&text).unwrap()),
        s
    );
}

#[test]
fn a_range_is_removed_only_while_it_is_empty() {
    let mut s = three();
    s.apply(namespace("shop", Some(1))).unwrap();
    let range = s.namespace("shop").unwrap().coordinator;
    let remove = CatalogCommand::Member(MemberCommand::RemoveRange { range });
    s.apply(remove.clone()).unwrap_err();
    s.apply(CatalogCommand::DropNamespace { name: "shop".into() }).unwrap();
    s.apply(remove).unwrap();
    assert!(s.was_removed(range) && !s.was_removed(RangeId(0)) && !s.was_removed(RangeId(99)));
    s.apply(namespace("shop", Some(1))).unwrap();
    assert_eq!(s.ranges().filter(|row| row.replication == Some(1)).count(), 6);
}

#[test]
fn a_pool_whose_ranges_all_lack_voters_grows_up_to_a_limit() {
    let mut s = three();
    s.apply(namespace("first", None)).unwrap();
    for count in 6..30 {
        let name = format!("n{count}");
        let ranges: Vec<RangeId> = s.ranges().map(|row| row.id).collect();
        let avoiding = CatalogCommand::Avoiding {
            members: Vec::new(),
            ranges: ranges.clone(),
            command: Box::new(namespace(&name, None)),
        };
        s.apply(avoiding).unwrap();
        assert_eq!(ranges.contains(&s.namespace(&name).unwrap().coordinator), count >= 24);
    }
    assert_eq!(s.ranges().count(), 24);
}

#[test]
fn a_range_gets_another_leader_while_its_row_lists_a_lost_voter() {
    let mut s = three();
    s.apply(namespace("n", None)).unwrap();
    let node = NodeId(9);
    let broker = s.member(node).unwrap().broker;
    s.apply(CatalogCommand::Member(MemberCommand::Unbind { broker, node }))
        .unwrap();
    let place = MemberCommand::Place {
        range: RangeId(1),
        voters: vec![FIRST, NodeId(8), node],
        leader: Some(FIRST),
    };
    s.apply(CatalogCommand::Member(place)).unwrap();
}
