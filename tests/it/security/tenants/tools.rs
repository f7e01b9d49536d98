//! Applications run with the least permissions, as `kafka-acls` sets them.

use super::*;
use crate::clients::ecosystem::worker::Worker;
use crate::connect::file::ConnectorFile;
use crate::support::machine::documented;
use crate::support::requests::list_offset;
use harness::install;
use harness::program::piped;

/// Accepts each event.
const RUN: &str = "import json, sys
for line in sys.stdin:
    print(json.dumps({'id': json.loads(line)['id'], 'status': 202}))";

fn java_settings(store: &SharedStore, user: &str) -> String {
    let authentication = documented("operate/security.md", "Authenticate a client", "properties")
        .replace("root", user)
        .replace("a long password", PASSWORD);
    format!("bootstrap.servers={}\n{authentication}", store.node.bootstrap())
}

fn kafka_acls(store: &SharedStore, owner: &str, arguments: &str) -> String {
    let mut java = install::java();
    java.args([
        "org.apache.kafka.tools.AclCommand",
        "--bootstrap-server",
        &store.node.bootstrap(),
        "--command-config",
        "/dev/stdin",
    ]);
    String::from_utf8(piped(
        java.args(arguments.split(' ')),
        java_settings(store, owner).as_bytes(),
    ))
    .expect("text")
}

#[test]
#[ignore = "needs Python, Java"]
fn the_connector_needs_only_its_topics_and_its_group() {
    let store = SharedStore::start(PLAIN);
    store.user("tessel", "ROLE none");
    store.own("DEFINE TOPIC orders; DEFINE TOPIC results; CREATE orders = { n: 1 }");
    for permissions in [
        "--consumer --topic orders --group tessel-orders",
        "--operation Write --topic results",
    ] {
        kafka_acls(
            &store,
            "root",
            &format!("--add --allow-principal User:tessel {permissions}"),
        );
    }
    assert_eq!(
        kafka_acls(&store, "root", "--list")
            .matches("principal=User:tessel")
            .count(),
        4
    );
    let settings = "group.id = 'tessel-orders'
        auto.offset.reset = 'earliest'
        security.protocol = 'SASL_PLAINTEXT'
        sasl.mechanism = 'PLAIN'
        sasl.username = 'tessel'
        sasl.password = { file = 'password' }
        [source]
        topics = ['orders']
        [deliver]
        exec = ['python3', '-u', 'run.py']
        dead_letter = 'results'";
    let connector = ConnectorFile::new(&store.node, settings);
    std::fs::write(connector.dir.path().join("password"), PASSWORD).expect("a file");
    std::fs::write(connector.dir.path().join("run.py"), RUN).expect("a file");
    let checked = connector.run("check", &[], "");
    assert_eq!(checked.status, Some(0), "{}{}", checked.out, checked.errors);
    assert_eq!(
        connector
            .run("produce", &["--topic", "results"], "{\"value\": 1}\n")
            .status,
        Some(0)
    );
    let running = connector.start("run", &[]);
    until("the record is committed", || {
        store.own("INFO FOR TOPIC orders").contains("{ lag: 0, position: 1 }")
    });
    running.interrupt();
    assert_eq!(running.end().status, Some(0));
    assert!(
        !store.node.log().contains("refusal"),
        "it asks for nothing that it may not"
    );

    kafka_acls(&store, "root", "--remove --force --group tessel-orders");
    assert!(
        connector
            .run("check", &[], "")
            .out
            .contains("GRANT read ON GROUP 'tessel-orders' TO `tessel`;")
    );
}

#[test]
#[ignore = "needs Java"]
fn kafka_streams_needs_only_its_prefix_and_its_two_topics() {
    let store = SharedStore::start(PLAIN);
    let mut boss = store.user("boss", "ON shop.db ROLE owner");
    store.user("app", "ON shop.db ROLE none");
    store.own("USE NAMESPACE shop DATABASE db; DEFINE TOPIC orders; DEFINE TOPIC history");
    store.own("PRODUCE INTO shop.db.orders { key: '001', value: 'c-1' }");
    for permissions in [
        "--operation All --resource-pattern-type prefixed --topic order.history --group order.history",
        "--operation Read --topic orders",
        "--producer --topic history",
    ] {
        kafka_acls(
            &store,
            "boss",
            &format!("--add --allow-principal User:app {permissions}"),
        );
    }
    let settings = java_settings(&store, "app")
        + "commit.interval.ms=200\nrepartition.purge.interval.ms=200\nwindowed.output=history";
    let _application = Worker::start(
        install::program("ecosystem/OrderHistory.java"),
        "Kafka Streams",
        &settings,
    );
    until("both aggregates are written", || {
        list_offset(&mut boss, "history", -1).1 >= 2
    });
    until("the repartition topic is purged", || {
        store.own("PRODUCE INTO shop.db.orders { key: '002', value: 'c-1' }");
        list_offset(&mut boss, "order.history-customers-repartition", -2).1 > 0
    });
}
