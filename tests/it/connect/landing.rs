//! The example `land-orders` under load and faults, with a real PostgreSQL.

use super::slow_runs::documented_memory_mib;
use super::{Broker, Connector};
use crate::support::docs::read;
use crate::support::postgres::Postgres;
use harness::wait::until;
use harness::{install, paths};
use rdkafka::Message;

const ORDERS: u64 = 1_000_000;
/// Each order with a number that is a multiple of this gets a second record, some thousand records later.
const SHIPPED_EVERY: u64 = 10;
const BAD: &str = r#"{"status":"placed","total":"a lot"}"#;

fn orders() -> impl Iterator<Item = (String, String)> {
    let order = |number: u64, status| {
        let value = format!(r#"{{"status":"{status}","total":{number}.25}}"#);
        (format!("o-{number}"), value)
    };
    (0..ORDERS + 5000).flat_map(move |step| {
        let placed = (step < ORDERS).then(|| order(step, "placed"));
        let shipped = step.checked_sub(5000).filter(|number| number % SHIPPED_EVERY == 0);
        let bad = (step == ORDERS / 10 * 8).then(|| ("o-7".into(), BAD.into()));
        [placed, shipped.map(|number| order(number, "shipped")), bad]
            .into_iter()
            .flatten()
    })
}

fn number(database: &Postgres, query: &str) -> u64 {
    let output = database.psql(query).arg("-At").output().expect("psql starts");
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().parse().unwrap_or_else(|_| panic!("{query}: {output:?}"))
}

/// Waits until the table has `rows` rows. Each step of progress has its own time limit.
fn until_rows(database: &Postgres, rows: u64) {
    let count = || number(database, "SELECT count(*) FROM orders");
    let mut landed = count();
    while landed < rows {
        until("more orders land", || {
            std::thread::sleep(std::time::Duration::from_millis(500));
            count() > landed
        });
        landed = count();
    }
}

/// Creates the table and the topics, produces `records`, and starts the example's connector.
fn start(broker: &Broker, database: &Postgres, records: impl Iterator<Item = (String, String)>) -> Connector {
    let example = paths::root().join("examples/land-orders");
    let python = install::environment("examples", &paths::root().join("examples/requirements.txt"));
    let table = "CREATE TABLE orders (id VARCHAR(64) PRIMARY KEY, status VARCHAR(16), \
                 total NUMERIC(12, 2) CHECK (total >= 0), deleted BOOLEAN, version BIGINT)";
    install::run(&mut database.psql(table));
    broker.topic("orders", 3);
    broker.topic("orders_dead", 1);
    broker.produce("orders", records);
    let command = format!(
        r#"["env", "PGHOST=127.0.0.1", "PGPORT={}", "PGUSER=postgres", {python:?}, {:?}]"#,
        database.port,
        example.join("land.py")
    );
    let file = read(&example.join("landing.toml")).replace(r#"["python3", "land.py"]"#, &command);
    Connector::start(broker, "landing", &file[file.find("[source]").expect("a section")..])
}

fn until_finished(connector: &Connector) {
    connector.wait("all is finished", |state| {
        let partitions = state["partitions"].as_array().expect("a list");
        partitions.len() == 3 && partitions.iter().all(|partition| partition["lag"] == 0)
    });
}

#[test]
#[ignore = "needs Python, PostgreSQL"]
fn orders_land_exactly_through_a_kill_stops_and_a_redrive() {
    const COUNT: u64 = 100_000;
    let database = Postgres::start();
    let broker = Broker::own();
    let order = |number: u64, status, sign| {
        (
            format!("o-{number}"),
            format!(r#"{{"status":"{status}","total":{sign}{number}}}"#),
        )
    };
    // Five orders break the table's constraint. Later, one of them is shipped, and another is deleted.
    let placed = (1..=COUNT).map(|number| order(number, "placed", if number % 20_000 == 7 { "-" } else { "" }));
    let mut connector = start(&broker, &database, placed);
    until_rows(&database, COUNT / 10);
    connector.kill();
    for rows in [COUNT / 10 * 4, COUNT / 10 * 7] {
        connector.restart();
        connector.wait("it has joined", |state| state["assigned"] == true);
        until_rows(&database, rows);
        assert!(connector.terminate().success());
    }
    connector.restart();
    until_rows(&database, COUNT - 5);
    until_finished(&connector);
    broker.produce("orders", [order(7, "shipped", "")]);
    broker.delete_key("orders", "o-20007");
    until_rows(&database, COUNT - 3);
    assert!(connector.terminate().success());

    let (status, printed) = connector.redrive(&[]);
    assert!(status == Some(1) && printed.contains("failed again"), "{printed}");
    install::run(&mut database.psql("ALTER TABLE orders DROP CONSTRAINT orders_total_check"));
    let (status, printed) = connector.redrive(&[]);
    assert_eq!(status, Some(0), "{printed}");

    let exact = "SELECT count(*) FROM orders, CAST(substr(id, 3) AS INT) AS n WHERE CASE \
                 WHEN n = 7 THEN status = 'shipped' AND total = 7 AND NOT deleted WHEN n = 20007 THEN deleted \
                 ELSE status = 'placed' AND total = CASE WHEN n % 20000 = 7 THEN -n ELSE n END AND NOT deleted END";
    assert_eq!(
        [exact, "SELECT count(*) FROM orders"].map(|query| number(&database, query)),
        [COUNT; 2]
    );
    let seen_by_another_group = super::file::read(broker.node.as_ref().expect("a node"), "orders");
    assert_eq!(seen_by_another_group.len() as u64, COUNT + 2);
}

#[test]
#[ignore = "needs Python, PostgreSQL"]
fn a_million_orders_land_exactly_through_a_kill_and_a_restart_of_the_database() {
    let mut database = Postgres::start();
    let broker = Broker::own();
    let mut connector = start(&broker, &database, orders());
    until_rows(&database, ORDERS / 5);
    connector.kill();
    connector.restart();
    until_rows(&database, ORDERS / 2);
    database.crash();
    connector.wait("it notices the outage", |state| state["waiting"][0]["status"] == 503);
    database.restart();
    until_rows(&database, ORDERS);
    until_finished(&connector);

    let exact = format!(
        "SELECT count(*) FROM orders WHERE id = 'o-' || floor(total) AND total - floor(total) = 0.25 \
         AND status = CASE WHEN floor(total) % {SHIPPED_EVERY} = 0 THEN 'shipped' ELSE 'placed' END"
    );
    assert_eq!(number(&database, &exact), ORDERS);
    assert_eq!(number(&database, "SELECT count(*) FROM orders"), ORDERS);
    assert_eq!(broker.read("orders_dead", 1)[0].payload(), Some(BAD.as_bytes()));
    assert_eq!(
        connector.metric("tessari_connect_dead_letters_total{stage=\"deliver\"}"),
        1.0
    );
    let peak_mib = connector.peak_memory_kib() >> 10;
    // The page adds half of the buffer for batches.
    assert!(peak_mib <= documented_memory_mib(3) + 32, "{peak_mib} MiB");
}
