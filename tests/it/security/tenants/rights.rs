//! Grants on groups and prefixes, and a Kafka cluster for each database.

use super::*;

#[test]
fn a_granted_group_is_closed_to_other_readers_on_every_port() {
    let store = SharedStore::start(&[]);
    let (mut billing, mut viewer) = (
        store.user("billing", "ROLE none"),
        store.user("viewer", "ON shop.db ROLE viewer"),
    );
    let mut reader = store.user("reader", "ROLE none");
    store.own("GRANT read ON shop.db.t TO billing; GRANT read ON GROUP 'billing' TO billing");
    store.own("GRANT read ON shop.db.t TO reader");
    assert_eq!(
        ["billing", "other"].map(|id| offset_commit(&mut billing, id, "shop.db.t")),
        [0, 30]
    );
    let read = "READ FROM shop.db.t FOR CONSUMER 'kafka:billing'";
    for (name, wire) in [("viewer", &mut viewer), ("reader", &mut reader)] {
        assert_eq!(
            [join, offset_commit, offset_fetch].map(|ask| ask(wire, "billing", "shop.db.t")),
            [30; 3]
        );
        assert_eq!(offset_commit(wire, "open", "shop.db.t"), 0);
        assert_eq!(listed_groups(wire), ["open"]);
        let (_, seen) = store.try_as(name, "INFO FOR GROUPS; INFO FOR TOPIC shop.db.t");
        assert!(seen.contains("kafka:open") && !seen.contains("billing"), "{seen}");
        assert_eq!(store.try_as(name, read).0, 403);
    }
    assert_eq!(store.try_as("billing", read).0, 200);
    assert_eq!(
        offset_commit(
            &mut store.user("editor", "ON shop.db ROLE editor"),
            "billing",
            "shop.db.t"
        ),
        0
    );

    store.own("REVOKE read ON GROUP 'billing' FROM billing");
    assert_eq!(
        ["billing", "open"].map(|id| offset_commit(&mut billing, id, "shop.db.t")),
        [30, 30],
        "a revocation gives no rights"
    );
}

#[test]
fn a_grant_precedes_its_topic_and_outlives_it() {
    let store = SharedStore::start(PLAIN);
    let mut app = store.user("app", "ROLE none");
    assert_eq!(
        [create_topic(&mut app, "app-1"), join(&mut app, "g", "app-1")],
        [29, 30]
    );
    store.own("GRANT create, delete ON PREFIX 'app-' TO app; GRANT write ON `app-1` TO app");
    for _ in 0..2 {
        assert_eq!(["app-1", "apple"].map(|name| create_topic(&mut app, name)), [0, 29]);
        until("the topic takes records", || produce(&mut app, "app-1") == 0);
        assert_eq!(fetch(&mut app, "app-1"), 29);
        assert_eq!(store.try_as("app", "DROP TOPIC `app-1`").0, 200);
    }
    store.own("REVOKE create, delete ON PREFIX 'app-' FROM app; REVOKE write ON `app-1` FROM app");
    assert_eq!(create_topic(&mut app, "app-1"), 29);
}

#[test]
fn with_plain_names_each_database_is_a_cluster_of_its_own() {
    let store = SharedStore::start(PLAIN);
    let [mut one, mut two] =
        [("one", "shop.db"), ("two", "shop.other")].map(|(name, on)| store.user(name, &format!("ON {on} ROLE editor")));
    assert_eq!(
        [
            create_topic(&mut one, "own.v1"),
            produce(&mut one, "t"),
            offset_commit(&mut one, "g", "t")
        ],
        [0; 3]
    );
    assert_eq!(crate::support::requests::list_offset(&mut two, "t", -1).1, 0);
    let all: MetadataResponse = two.call(ApiKey::Metadata, 12, &MetadataRequest::default().with_topics(None));
    assert_eq!(
        Vec::from_iter(all.topics.into_iter().filter_map(|one| one.name)),
        [topic("t")]
    );
    assert_eq!(describe_configs(&mut two, OF_BROKER, "1"), 0);
    assert!(listed_groups(&mut two).is_empty() && listed_groups(&mut store.wire("root")).is_empty());
    assert_eq!(
        [
            join(&mut one, "g", "t"),
            offset_commit(&mut two, "g", "t"),
            delete_group(&mut two, "g")
        ],
        [0; 3]
    );
    assert_eq!(committed_topics(&mut one, "g"), ["t"]);

    store.user("main", "ROLE none");
    store.own("GRANT read ON GROUP 'g' TO main; GRANT read ON GROUP 'g' TO one");
    assert_eq!(
        offset_commit(&mut store.user("viewer", "ON shop.other ROLE viewer"), "g", "t"),
        0,
        "the grants are for other clusters"
    );
    let mut redis = crate::resp::wire::Wire::connect(store.node.resp);
    redis.ask(&["AUTH", "one", PASSWORD]);
    assert_eq!(redis.ask(&["XLEN", "t"]), ":1");
}

#[test]
fn a_slip_with_grants_can_be_undone() {
    let store = SharedStore::start(&[]);
    assert!(
        store
            .try_as("root", "GRANT read ON GROUP 'g' TO root")
            .1
            .contains("last owner")
    );
    let mut editor = store.user("editor", "ROLE editor");
    store.own("GRANT read, write ON shop.db.t TO editor; GRANT read ON GROUP 'g' TO editor");
    store.own("REVOKE all ON shop.db.t FROM editor; REVOKE all ON GROUP 'g' FROM editor");
    assert_eq!(produce(&mut editor, "shop.db.t"), 29);
    store.own("ALTER USER editor SET ROLE editor");
    assert_served(&mut editor, "legacy.db.t");
}
