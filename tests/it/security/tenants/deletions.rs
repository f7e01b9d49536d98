//! TRIM TOPIC, DROP OFFSETS and DROP GROUP follow the rules of Kafka's requests.

use super::*;

#[test]
fn deletions_need_their_permissions_and_are_audited() {
    let store = SharedStore::start(PLAIN);
    let mut wire = store.user("ada", "ON shop.db ROLE viewer");
    store.user("eve", "ON legacy.db ROLE owner");
    store.own("GRANT read ON GROUP PREFIX '' TO ada");
    assert_eq!(
        [offset_commit(&mut wire, "g", "t"), offset_commit(&mut wire, "h", "t")],
        [0; 2]
    );
    for (statement, resource) in [
        ("TRIM TOPIC shop.db.t TO LATEST", "shop.db.t"),
        ("DROP OFFSETS FOR GROUP '@shop.db:g' ON shop.db.t", "GROUP 'g'"),
        ("DROP GROUP '@shop.db:h'", "GROUP 'h'"),
    ] {
        assert_ne!(store.try_as("eve", statement).0, 200, "{statement}");
        assert_eq!(store.try_as("ada", statement).0, 403, "{statement}");
        store.own(&format!("GRANT delete ON {resource} TO ada"));
        store
            .node
            .script_as("ada", PASSWORD, &statement.replace("shop.db.t", "t"));
        let is_entry = |line: &str| [statement, "ada", "done"].iter().all(|text| line.contains(text));
        until("the change is logged", || store.node.log().lines().any(is_entry));
    }
    assert!(committed_topics(&mut wire, "g").is_empty() && committed_topics(&mut wire, "h").is_empty());
}

#[test]
fn offsets_that_members_or_other_tenants_use_are_not_deleted() {
    let store = SharedStore::start(&["--kafka-plain-names", "--kafka-database", "shop.db"]);
    let mut wire = store.user("ada", "ON shop.db ROLE editor");
    store.own("CREATE legacy.db.t = {}; READ FROM legacy.db.t FOR CONSUMER 'kafka:mixed'");
    assert_eq!(store.try_as("ada", "DROP GROUP 'mixed'").0, 403);
    store.own("DROP GROUP '@shop.db:mixed'; DEFINE TOPIC shop.db.old");

    assert_eq!(
        [offset_commit(&mut wire, "g", "t"), offset_commit(&mut wire, "g", "old")],
        [0; 2]
    );
    join_with_much_metadata(&mut wire, "g", "t");
    for statement in ["DROP GROUP 'g'", "DROP OFFSETS FOR GROUP 'g' ON t"] {
        let (status, error) = store.try_as("ada", statement);
        assert!(status == 409 && error.contains("stop its consumers"), "{error}");
    }
    store.own("DROP OFFSETS FOR GROUP '@shop.db:g' ON shop.db.old");
    assert_eq!(committed_topics(&mut wire, "g"), ["t"]);
}
