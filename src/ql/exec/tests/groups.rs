//! INFO FOR GROUP.

use super::*;
use crate::ErrorKind;
use cluster::catalog::Scope;
use consumer_groups::{AssignmentProtocol, GroupAddress, JoinRequest, MemberClaim, PartitionCommit, SyncRequest};
use partition_log::Offset;

/// Partitions 0 and 2 of `shop.orders.orders`, as encoded by a consumer group's leader.
const SHARE: &[u8] = b"\0\x01\0\0\0\x01\0\x12shop.orders.orders\0\0\0\x02\0\0\0\0\0\0\0\x02\xff\xff\xff\xff";

pub(super) fn join() -> JoinRequest {
    JoinRequest {
        member_id: Arc::from(""),
        fresh_id: Arc::from("m-1"),
        instance: Some(Arc::from("first")),
        client: consumer_groups::Client {
            id: "reports".into(),
            host: "/10.0.0.7".into(),
            user: None,
        },
        session_timeout: 300_000,
        rebalance_timeout: 300_000,
        protocol_type: Arc::from("consumer"),
        protocols: vec![AssignmentProtocol::new("range", Bytes::new())],
        requires_known_id: false,
        can_skip_assignment: false,
    }
}

/// Adds a member that is assigned [`SHARE`].
pub(super) async fn settle(store: &Store, address: &GroupAddress) -> MemberClaim {
    let groups = &store.engine.groups.coordinator;
    let joined = groups.join(address, join()).await;
    let claim = MemberClaim {
        member_id: joined.member_id.clone(),
        instance: Some(Arc::from("first")),
        generation: joined.generation,
    };
    let sync = SyncRequest {
        claim: claim.clone(),
        protocol_type: None,
        protocol: None,
        assignments: vec![(joined.member_id, Bytes::from_static(SHARE))],
    };
    assert_eq!(groups.sync(address, sync).await.error, None);
    claim
}

#[tokio::test(flavor = "multi_thread")]
async fn info_shows_a_groups_members_and_committed_offsets() {
    let store = Store::with_topic().await;
    store.produce("orders", 2, values("v", 3, Compression::None)).await;
    // This partition has no commit.
    store.produce("orders", 1, values("v", 1, Compression::None)).await;
    let topic = store.topic("orders");
    let groups = &store.engine.groups.coordinator;
    let address = GroupAddress::new("billing", Scope::Database(topic.database));
    let claim = settle(&store, &address).await;
    let commit = |index, offset| PartitionCommit {
        partition: PartitionId { topic: topic.id, index },
        offset,
        leader_epoch: 1,
        metadata: String::new(),
        has_short_name: false,
        retention_seconds: None,
    };
    let commits = vec![commit(0, Offset(0)), commit(2, Offset(1))];
    groups.commit(&address, &claim, commits).await.unwrap();

    let topics = "topics: [{ database: 'orders', each: [{ lag: 0, partition: 0, position: 0 }, { behind_since: \
        T, lag: 1, partition: 1 }, { behind_since: T, lag: 2, partition: 2, position: 1 }], name: \
        'orders', namespace: 'shop' }]";
    let member = "{ assigned: [{ partitions: [0, 2], topic: 'shop.orders.orders' }], client: 'reports', host: \
        '10.0.0.7', id: 'm-1', instance: 'first' }";
    let stable = format!(
        "{{ members: [{member}], name: 'kafka:billing', protocol: 'range', state: 'Stable', {topics}, type: \
         'classic' }}\n"
    );
    let info = "INFO FOR GROUP 'billing'";
    for info in [info, "INFO FOR GROUP 'kafka:billing'"] {
        assert_eq!(store.text(info).await, stable);
    }
    // The group is still found in its own namespace when another namespace is selected.
    store.done("DEFINE NAMESPACE other").await;
    let other = store.run(&format!("USE NAMESPACE other; {info}")).await.unwrap();
    assert_eq!(timeless(&other[1].to_string()), stable);

    let store = store.restart().await;
    assert_eq!(store.text(info).await, stable);
    for name in ["kafka:none", "none", "kafka:"] {
        let refused = store.refusal(&format!("INFO FOR GROUP '{name}'")).await;
        assert_eq!(refused, format!("the group {name} does not exist"));
    }
}

/// Regression: such topics were missing until the group's first commit.
#[tokio::test(flavor = "multi_thread")]
async fn topics_that_a_group_names_without_their_database_are_shown() {
    let store = Store::with_topic().await;
    let address = GroupAddress::new("billing", Scope::Database(store.topic("plain").database));
    let request = JoinRequest {
        protocols: vec![AssignmentProtocol::new(
            "range",
            Bytes::from_static(b"\0\0\0\0\0\x01\0\x05plain"),
        )],
        ..join()
    };
    store.engine.groups.coordinator.join(&address, request).await;
    let reported = store.text("INFO FOR GROUP 'kafka:billing'").await;
    let topics = "topics: [{ database: 'orders', each: [{ lag: 0, partition: 0 }], name: 'plain', namespace: 'shop' }]";
    assert!(reported.contains(topics), "{reported}");
}

/// Regression: INFO FOR GROUP failed with an internal error for such a group.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_waits_for_a_missing_topic_is_shown() {
    let store = Store::with_topic().await;
    let address = GroupAddress::new("early", Scope::Database(store.topic("orders").database));
    let request = JoinRequest {
        protocols: vec![AssignmentProtocol::new(
            "range",
            Bytes::from_static(b"\0\0\0\0\0\x01\0\x05later"),
        )],
        ..join()
    };
    store.engine.groups.coordinator.join(&address, request).await;
    let response = store.text("INFO FOR GROUP 'kafka:early'").await;
    assert!(
        response.contains("id: 'm-1'") && response.contains("topics: []"),
        "{response}"
    );
}

/// Regression: any reader of the namespace learned which topics other databases have.
#[tokio::test(flavor = "multi_thread")]
async fn groups_that_read_hidden_topics_are_hidden() {
    let store = Store::with_topic().await;
    let address = GroupAddress::new("billing", Scope::Database(store.topic("orders").database));
    settle(&store, &address).await;
    let users = "USE NAMESPACE shop; DEFINE DATABASE hr; BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long one'; \
                 DEFINE USER ada ON shop.orders ROLE viewer PASSWORD 'another'; \
                 DEFINE USER eve ON shop.hr ROLE viewer PASSWORD 'a third one'; COMMIT";
    store.done(users).await;
    let info = "USE NAMESPACE shop; INFO FOR GROUP 'kafka:billing'";
    let ada = store.auth.authenticate("ada", b"another", &ORIGIN).await.unwrap();
    assert!(store.run_as(Subject::User(ada), info).await.is_ok());
    let eve = store.auth.authenticate("eve", b"a third one", &ORIGIN).await.unwrap();
    let refused = store.run_as(Subject::User(eve), info).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::NoSuchGroup("kafka:billing".to_owned()));
}

/// Regression: after the offsets of such a group were moved, a consumer that restarted skipped messages.
#[tokio::test(flavor = "multi_thread")]
async fn the_committed_offsets_of_a_kafka_group_with_members_are_not_moved() {
    let store = Store::with_topic().await;
    store.produce("orders", 2, values("v", 3, Compression::None)).await;
    let topic = store.topic("orders");
    let address = GroupAddress::new("live", Scope::Database(topic.database));
    let claim = settle(&store, &address).await;
    let commits = vec![PartitionCommit {
        partition: PartitionId {
            topic: topic.id,
            index: 2,
        },
        offset: Offset(1),
        leader_epoch: 1,
        metadata: String::new(),
        has_short_name: false,
        retention_seconds: None,
    }];
    store
        .engine
        .groups
        .coordinator
        .commit(&address, &claim, commits)
        .await
        .unwrap();
    let position = async |store: &Store| {
        let positions = store
            .broker
            .committed_offsets
            .of_reader(topic.database.into(), "kafka:live")
            .await
            .unwrap();
        let in_topic = positions.into_iter().find(|(id, _)| id.topic == topic.id);
        in_topic.unwrap().1.offset
    };
    let reset = "READ FROM orders PARTITION 2 AFTER 0 LIMIT 0 FOR CONSUMER 'kafka:live'";
    for script in [reset, "READ FROM orders FOR CONSUMER 'kafka:live'"] {
        let refused = store.refusal(script).await;
        assert!(refused.contains("kafka:live has members"), "{refused}");
    }
    assert_eq!(position(&store).await, 1);
    let store = store.restart().await;
    assert!(store.refusal(reset).await.contains("kafka:live has members"));
    let member_id = claim.member_id;
    let instance = claim.instance;
    let leaving = [consumer_groups::LeavingMember { member_id, instance }];
    store.engine.groups.coordinator.leave(&address, &leaving).await.unwrap();
    store.text(reset).await;
    assert_eq!(position(&store).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn moving_the_committed_offsets_of_a_kafka_group_needs_more_than_read_permission() {
    let store = Store::with_topic().await;
    let users = "BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long one'; \
                 DEFINE USER ada ON shop.orders ROLE editor PASSWORD 'another'; \
                 DEFINE USER eve ON shop.orders ROLE viewer PASSWORD 'a third one'; \
                 DEFINE USER bob ON shop.orders ROLE none PASSWORD 'a fourth one'; COMMIT";
    store.done(users).await;
    let user = async |name: &str, password: &[u8]| {
        Subject::User(store.auth.authenticate(name, password, &ORIGIN).await.unwrap())
    };
    let root = user("root", b"a long one").await;
    let grant = "USE NAMESPACE shop DATABASE orders; GRANT read ON orders TO bob; \
        GRANT read ON GROUP 'reports' TO bob; \
                 GRANT read ON GROUP 'reports' TO eve";
    store.run_as(root, grant).await.unwrap();
    let as_group = "READ FROM orders FOR CONSUMER 'kafka:billing'";
    store.run_as(user("ada", b"another").await, as_group).await.unwrap();
    for subject in [user("eve", b"a third one").await, user("bob", b"a fourth one").await] {
        let refused = store.run_as(subject.clone(), as_group).await.unwrap_err();
        assert!(
            refused.to_string().contains("GRANT read ON GROUP 'billing' TO "),
            "{refused}"
        );
        let own = "READ FROM orders; READ FROM orders FOR CONSUMER 'reports'";
        store.run_as(subject, own).await.unwrap();
    }
}
