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
        delete_group(&mut store.user("old", "ON NAMESPACE legacy ROLE editor"), "@:g"),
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
    assert!(store.own("USE NAMESPACE shop; INFO FOR GROUPS").contains("name: 'g'"));
}

#[test]
fn no_flag_hides_offsets_from_a_team_or_from_a_full_name() {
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
            [("root", "@legacy.db:g"), ("tenant", "g")].map(|(user, name)| committed_topics(
                &mut store.wire(user),
                name
            )
            .concat()),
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
fn a_grant_deletes_no_group_of_another_tenant() {
    let store = SharedStore::start(&[]);
    let mut tenant = store.user("tenant", "ON shop.db ROLE viewer");
    assert_eq!(offset_commit(&mut tenant, "app-1", "shop.db.t"), 0);
    let mut app = store.user("app", "ROLE none");
    store.own("GRANT all ON GROUP PREFIX 'app-' TO app");
    assert_eq!(delete_group(&mut app, "app-1"), 69);
    assert_eq!(delete_group(&mut app, "@shop.db:app-1"), 30);
}

#[test]
fn kafka_clients_find_the_committed_offsets_that_statements_set() {
    let store = SharedStore::start(&["--kafka-database", "legacy.db"]);
    let topics = ["shop.db.t", "shop.other.t"];
    for name in topics {
        store.own(&format!(
            "CREATE {name} = {{}}; READ FROM {name} FOR CONSUMER 'kafka:g'"
        ));
    }
    assert_eq!(committed_topics(&mut store.wire("root"), "g"), topics);
}

#[test]
fn a_read_begins_no_second_group_where_the_group_of_a_team_may_be_meant() {
    let store = SharedStore::start(&[]);
    store.own("INSERT INTO shop.db.t (n) VALUES (1), (2), (3)");
    let mut team = store.user("team", "ON shop.db ROLE viewer");
    assert_eq!(offset_commit(&mut team, "billing", "shop.db.t"), 0);
    let read = |group| format!("READ FROM shop.db.t FOR CONSUMER 'kafka:{group}'");
    let (status, response) = store.try_as("root", &read("billing"));
    assert!(
        status == 400 && response.contains("kafka:@shop.db:billing"),
        "{response}"
    );
    assert_eq!(listed_groups(&mut store.wire("root")), ["@shop.db:billing"]);

    // The team's group does not count in another topic, or for a user who may not see it.
    store.own("READ FROM shop.other.t FOR CONSUMER 'kafka:billing'");
    store.user("app", "ON NAMESPACE shop ROLE none");
    store.own("GRANT read ON shop.db.t TO app; GRANT read ON GROUP 'billing' TO app");
    assert_eq!(store.try_as("app", &read("billing")).0, 200);

    let count = |group| store.own(&read(group)).matches("position:").count();
    assert_eq!(["@shop.db:billing", "@:billing", "billing"].map(count), [2, 3, 0]);
}
