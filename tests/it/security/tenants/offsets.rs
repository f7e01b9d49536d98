//! Offsets end with their group or their topic, and only then.

use super::*;

#[test]
fn another_namespace_can_neither_delete_nor_drop_the_offsets_of_a_group() {
    let mut store = SharedStore::start(&[]);
    let mut app = store.user("app", "ROLE viewer");
    assert_eq!(
        ["legacy.db.t", "shop.db.t"].map(|name| offset_commit(&mut app, "g", name)),
        [0, 0]
    );
    assert_eq!(
        delete_group(&mut store.user("old", "ON NAMESPACE legacy ROLE editor"), "g"),
        30
    );
    store.own("DROP USER old; DROP TOPIC legacy.db.t; USE NAMESPACE legacy; DROP DATABASE db; DROP NAMESPACE legacy");
    assert_eq!(committed_topics(&mut app, "g"), ["shop.db.t"]);

    store.node.kill();
    store.node.restart();
    let mut app = store.wire("app");
    assert_eq!(committed_topics(&mut app, "g"), ["shop.db.t"]);
    assert_eq!(offset_commit(&mut app, "g", "shop.other.t"), 0);
    assert!(store.own("INFO FOR TOPIC shop.other.t").contains("kafka:g"));
    assert_eq!(delete_group(&mut store.wire("root"), "g"), 0);
    assert_eq!(offset_commit(&mut app, "g", "shop.db.t"), 0);
    assert!(store.own("INFO FOR GROUPS").contains("namespace: 'shop'"));
}

#[test]
fn no_flag_hides_offsets() {
    let mut store = SharedStore::start(&["--kafka-database", "legacy.db"]);
    assert_eq!(offset_commit(&mut store.wire("root"), "g", "shop.db.t"), 0);
    assert_eq!(
        offset_commit(
            &mut store.user("tenant", "ON shop.other ROLE viewer"),
            "g",
            "shop.other.t"
        ),
        0
    );
    let mut check_with = |change: fn(&mut Process), expected: [&str; 2]| {
        store.node.terminate();
        change(&mut store.node);
        store.node.restart();
        assert_eq!(
            ["root", "tenant"].map(|user| committed_topics(&mut store.wire(user), "g").concat()),
            expected
        );
    };
    check_with(
        |node| node.set_argument("--kafka-database", "shop.db"),
        ["shop.db.t", "shop.other.t"],
    );
    check_with(|node| node.add_argument("--kafka-plain-names"), ["t", "t"]);
    check_with(
        |node| {
            node.remove_argument("--kafka-plain-names");
            node.remove_flags("--kafka-database");
        },
        ["shop.db.t", "shop.other.t"],
    );
}

#[test]
fn the_tools_of_an_owner_reach_the_group_of_a_tenant() {
    let store = SharedStore::start(&[]);
    assert_eq!(
        offset_commit(&mut store.user("tenant", "ON shop.db ROLE viewer"), "g", "shop.db.t"),
        0
    );
    store.own("DROP USER tenant");
    let mut root = store.wire("root");
    assert_eq!(committed_topics(&mut root, "g"), ["shop.db.t"]);
    assert_eq!(delete_group(&mut root, "g"), 0);
}

#[test]
fn the_reset_of_an_owner_changes_the_group_of_the_topics_tenant() {
    for arguments in [&[][..], &["--kafka-database", "shop.other"]] {
        let store = SharedStore::start(arguments);
        for namespace in ["legacy", "shop"] {
            let topics = ["t", "u"].map(|name| format!("{namespace}.db.{name}"));
            store.own(&format!("DEFINE TOPIC {}", topics[1]));
            let mut tenant = store.user(namespace, &format!("ON {namespace}.db ROLE viewer"));
            assert_eq!(offset_commit(&mut tenant, "g", &topics[0]), 0);
            assert_eq!(offset_commit(&mut store.wire("root"), "g", &topics[1]), 0);
            assert_eq!(committed_topics(&mut tenant, "g"), topics);
        }
    }
}

#[test]
fn a_grant_deletes_no_group_of_another_tenant() {
    let store = SharedStore::start(&[]);
    let mut tenant = store.user("tenant", "ON shop.db ROLE viewer");
    assert_eq!(offset_commit(&mut tenant, "app-1", "shop.db.t"), 0);
    let mut app = store.user("app", "ROLE none");
    store.own("GRANT all ON GROUP PREFIX 'app-' TO app");
    assert_eq!(delete_group(&mut app, "app-1"), 69);
}

#[test]
fn kafka_clients_find_the_positions_that_statements_set() {
    let store = SharedStore::start(&["--kafka-database", "legacy.db"]);
    let topics = ["shop.db.t", "shop.other.t"];
    for name in topics {
        store.own(&format!(
            "CREATE {name} = {{}}; READ FROM {name} FOR CONSUMER 'kafka:g'"
        ));
    }
    assert_eq!(committed_topics(&mut store.wire("root"), "g"), topics);
}
