//! Debezium publishes the rows and the changes of a table in a real PostgreSQL.

use super::run;
use super::store::TestStore;
use super::worker::{Worker, documented};
use crate::connect::Run;
use crate::connect::file::ConnectorFile;
use crate::support::postgres::Postgres;
use harness::install;
use serde_json::json;

#[test]
#[ignore = "needs Java, PostgreSQL"]
fn changes_of_a_table_arrive_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let store = TestStore::start(members);
    let database = Postgres::start();
    install::run(&mut database.psql(
        "CREATE SCHEMA inventory; CREATE TABLE inventory.customers (id int PRIMARY KEY, name text,
         debt numeric, credit numeric(8, 2), born date, seen timestamp);
         INSERT INTO inventory.customers VALUES (1, 'Ada', 19.99, -5, '2024-10-04', '2024-10-04 12:00:00.5')",
    ));
    let connector = format!(
        "{}database.port={}",
        documented("Debezium", "properties"),
        database.port
    );
    let _worker = Worker::standalone(&store.bootstrap(), &[&connector]);
    let customers = store.topic("dbserver1.inventory.customers");
    customers.until_values(&["Ada"]);
    install::run(&mut database.psql(
        "INSERT INTO inventory.customers VALUES (2, 'Grace'); UPDATE inventory.customers SET name = 'Edsger' \
         WHERE id = 1",
    ));
    customers.until_values(&["Ada", "Grace", "Edsger"]);
    expect_typed_events(&store);
}

fn expect_typed_events(store: &TestStore) {
    let run = Run::start();
    let connector = ConnectorFile::with_text(&format!(
        "[kafka]\nbootstrap.servers = \"{}\"\ngroup.id = \"typed\"\n[deliver]\nurl = \"{}\"\n\
         [source]\ntopics = [\"dbserver1.inventory.customers\"]\nkey = \"connect\"\nvalue = \"connect\"",
        store.bootstrap(),
        run.url
    ));
    let _running = connector.start("run", &[]);
    run.accepted(3);
    let row = json!({"id": 1, "name": "Ada", "debt": "19.99", "credit": "-5.00", "born": "2024-10-04",
        "seen": "2024-10-04T12:00:00.500"});
    assert_eq!(run.book().by_key[r#"{"id":1}"#][0]["after"], row);
}
