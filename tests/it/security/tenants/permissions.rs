//! Grants on groups and prefixes, and a Kafka cluster for each database.

use super::*;
use cluster::catalog::{Operation, ResourceKind};

#[test]
fn consuming_in_a_group_needs_a_grant_or_an_editor_and_the_log_names_the_grant() {
    let store = SharedStore::start(&[]);
    let [mut billing, mut viewer, mut editor] = [("billing", "viewer"), ("viewer", "viewer"), ("editor", "editor")]
        .map(|(name, role)| store.user(name, &format!("ON shop.db ROLE {role}")));
    let commit = |wire: &mut Wire| ["billing", "other"].map(|id| offset_commit(wire, id, "shop.db.t"));
    assert_eq!(commit(&mut billing), [30, 30]);
    store.node.until_logged("GRANT read ON GROUP 'billing' TO billing");

    store.own("GRANT read ON GROUP 'billing' TO billing");
    assert_eq!(
        [&mut billing, &mut viewer, &mut editor].map(commit),
        [[0, 30], [30, 30], [0, 0]]
    );
    assert_eq!(
        [join, offset_fetch].map(|ask| ask(&mut viewer, "billing", "shop.db.t")),
        [30, 0]
    );
    assert_eq!(listed_groups(&mut viewer), ["billing", "other"]);
    let read = "READ FROM shop.db.t FOR CONSUMER 'kafka:billing'";
    assert_eq!(["viewer", "billing"].map(|name| store.try_as(name, read).0), [403, 200]);

    store.own("REVOKE read ON GROUP 'billing' FROM billing");
    assert_eq!(commit(&mut billing), [30, 30]);
}

#[test]
fn a_grant_to_describe_shows_a_group() {
    let store = SharedStore::start(&[]);
    let mut consumer = store.user("consumer", "ON shop.db ROLE editor");
    let mut monitor = store.user("monitor", "ON shop.db ROLE none");
    store.own("GRANT describe ON GROUP 'g' TO monitor");
    assert_eq!(
        ["g", "h"].map(|id| offset_commit(&mut consumer, id, "shop.db.t")),
        [0, 0]
    );
    assert_eq!(listed_groups(&mut monitor), ["g"]);
    store.own("GRANT describe ON STORE TO monitor");
    assert_eq!(listed_groups(&mut monitor), ["g", "h"]);
}

#[test]
fn a_grant_reaches_only_the_group_that_its_user_would_use() {
    let store = SharedStore::start(&[]);
    let mut app = store.user("app", "ROLE none");
    store.own("GRANT read ON shop.db.t TO app; GRANT read ON GROUP 'g' TO app; GRANT all ON GROUP PREFIX '' TO app");
    assert_eq!(offset_commit(&mut app, "@shop.db:g", "shop.db.t"), 30);
    store.own("GRANT read ON GROUP '@shop.db:g' TO app");
    assert_eq!(offset_commit(&mut app, "@shop.db:g", "shop.db.t"), 0);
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

    let mut redis = crate::resp::wire::Wire::connect(store.node.resp);
    redis.ask(&["AUTH", "one", PASSWORD]);
    assert_eq!(redis.ask(&["XLEN", "t"]), ":1");
}

#[test]
fn neither_a_grant_nor_its_revocation_takes_the_role_away() {
    let store = SharedStore::start(&[]);
    let mut editor = store.user("editor", "ROLE editor");
    store.own("GRANT read ON shop.db.t TO editor; GRANT read ON GROUP 'g' TO editor");
    assert_served(&mut editor, "shop.db.t");
    store.own("REVOKE all ON shop.db.t FROM editor; REVOKE all ON GROUP 'g' FROM editor");
    assert_served(&mut editor, "shop.db.t");
}

#[test]
fn an_owner_that_allows_itself_all_topics_stays_an_owner() {
    let store = SharedStore::start(&[]);
    store.user("boss", "ON shop.db ROLE owner");
    for name in ["boss", "root"] {
        let all = acl(name, Operation::All, ResourceKind::Topic, LITERAL, "*");
        assert_eq!(create_acls(&mut store.wire(name), vec![all]), 0);
        assert_eq!(store.try_as(name, "INFO FOR USERS").0, 200);
    }
}

#[test]
fn a_grant_or_a_revocation_without_effect_says_why() {
    let store = SharedStore::start(&[]);
    store.user("ada", "ON shop.db ROLE viewer");
    for (script, note) in [
        ("GRANT read, write ON shop.db.t TO ada", "viewer already allows read. "),
        ("GRANT read ON shop.db.t TO ada", "ALTER USER ada SET ROLE none"),
        ("REVOKE read ON shop.db.t FROM ada", "viewer still allows read. "),
        ("GRANT all ON PREFIX '' IN shop.db TO ada", ""),
        (
            "REVOKE write ON shop.db.t FROM ada",
            "still has the grant all ON PREFIX",
        ),
        ("GRANT read ON GROUP 'g' TO ada", ""),
        ("INFO FOR USER ada", "may: ['read all topics in shop.db'"),
        ("ALTER USER ada SET ROLE none", ""),
        ("REVOKE all ON PREFIX '' IN shop.db FROM ada", ""),
    ] {
        let result = store.own(script);
        assert!(
            result.contains(note) && result.is_empty() == note.is_empty(),
            "{script}: {result}"
        );
    }
}
