//! A viewer changes nothing.

use super::*;
use crate::security::authorization::matrix::MATRIX;
use crate::support::requests::topic_id;

const TOPIC: &str = "shop.orders.orders";

/// What the requests, statements and commands of the other tests would change or drop.
const OBJECTS: &str =
    "USE NAMESPACE shop; DEFINE DATABASE orders; USE shop.orders; DEFINE TOPIC orders; DEFINE TOPIC gone_g;
    INSERT INTO orders (n) VALUES (1), (2), (3); RESET NEW GROUP 'g' ON orders TO EARLIEST;
    USE shop.db; INSERT INTO t (n) VALUES (1), (2), (3); RESET GROUP 'g' ON t TO EARLIEST;
    DEFINE GROUP 'workers' ON TOPIC t ACK DEADLINE 1h IN FLIGHT 10; READ FROM t FOR CONSUMER 'workers' LIMIT 2;
    READ FROM t FOR CONSUMER 'reader' LIMIT 1";
const MORE_OBJECTS: &str = "DEFINE NAMESPACE n; USE NAMESPACE shop; DEFINE DATABASE d; USE shop.db; DEFINE TOPIC u;
    COPY GROUP 'g' TO 'h'; DEFINE USER ada ROLE none PASSWORD 'correct horse'; GRANT read ON t TO ada";

fn state(store: &SharedStore) -> String {
    store.own(
        "INFO FOR STORE; INFO FOR USERS; INFO FOR QUOTAS; INFO FOR GROUPS; INFO FOR GROUP 'g'; INFO FOR QUEUES;
         INFO FOR TOPIC shop.db.t; INFO FOR TOPIC shop.orders.orders;
         USE shop.db; INFO FOR NAMESPACE; INFO FOR DATABASE; USE shop.orders; INFO FOR DATABASE",
    )
}

#[test]
fn no_request_statement_or_redis_command_of_a_viewer_changes_anything() {
    let store = SharedStore::start(&[
        "--kafka-database",
        "shop.db",
        "--kafka-auto-create",
        "--log-format",
        "json",
    ]);
    let mut viewer = store.user("viewer", "ROLE viewer");
    store.own(OBJECTS);
    let mut root = store.wire("root");
    let id = topic_id(&mut root, TOPIC);
    let creates_share_group = MATRIX.iter().find(|row| row.0 == ApiKey::AlterShareGroupOffsets);
    assert_eq!(creates_share_group.unwrap().2(&mut root, id, "g"), 0);
    let mut redis = store.try_redis("root").unwrap();
    let entry = redis.first_id("t");
    assert_eq!(redis.run("XGROUP CREATE t g 0"), "+OK");
    assert!(redis.run("XREADGROUP GROUP g c COUNT 1 STREAMS t >").contains(&entry));

    // The first round would create the objects that the second would drop.
    for more in ["INFO FOR STORE", MORE_OBJECTS] {
        store.own(more);
        let before = state(&store);
        for (key, _, ask, _) in MATRIX {
            ask(&mut viewer, id, "g");
            assert_eq!(state(&store), before, "{key:?}");
        }
        for (_, statement) in super::statements::statements() {
            let script = format!("USE shop.db; {}", statement.replace("THIS", &"7".repeat(32)));
            store.try_as("viewer", &script);
            assert_eq!(state(&store), before, "{statement}");
        }
        for (command, ..) in super::redis_commands::COMMANDS {
            let mut redis = store.try_redis("viewer").unwrap();
            redis.run(&command.replace(" ID", &format!(" {entry}")));
            assert_eq!(state(&store), before, "{command}");
        }
    }
    assert_eq!(store.changes_of("viewer"), [""; 0]);
    assert_eq!(fetch(&mut viewer, TOPIC), 0);
    assert_eq!(listed_groups(&mut viewer), listed_groups(&mut root));
    let new_password = "ALTER USER viewer SET PASSWORD 'another horse'";
    assert_eq!(store.try_as("viewer", new_password).0, 200);
}

#[test]
fn the_last_user_is_dropped_only_with_the_clause_that_opens_the_store() {
    let store = SharedStore::start(&[]);
    store.user("ada", "ROLE none");
    for script in [
        "BEGIN; DROP USER ada; DROP USER root; COMMIT",
        "DROP USER ada; DROP USER root",
    ] {
        let (status, response) = store.try_as("root", script);
        assert!(
            status == 409 && response.contains("DROP USER root OPEN STORE"),
            "{status} {response}"
        );
        assert_eq!(store.node.try_script("INFO FOR STORE").0, 401);
    }
    store.own("DROP USER root OPEN STORE");
    assert_eq!(store.node.try_script("INFO FOR STORE").0, 200);
}
