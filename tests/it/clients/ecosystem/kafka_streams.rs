//! Kafka Streams aggregates through a repartition topic, and restores its state from compacted changelogs.

use super::store::TestStore;
use super::worker::Worker;
use super::{run, until};
use harness::install;
use std::collections::BTreeMap;
use std::ops::Range;

const APPLICATION: &str = "order.history";
const REPARTITION: &str = "order.history-customers-repartition";
const CHANGELOGS: [(&str, &str); 2] = [
    ("order.history-all-changelog", "compact"),
    ("order.history-windowed-changelog", "compact,delete"),
];
const OUTPUTS: [&str; 2] = ["history", "windowed-history"];
const CUSTOMERS: usize = 10;

/// Without a cache, each update reaches the changelog, so the cleaner has records to remove.
const OVERRIDES: &str = "\
statestore.cache.max.bytes=0
commit.interval.ms=200
repartition.purge.interval.ms=200
session.timeout.ms=6000
heartbeat.interval.ms=1000
";

#[test]
#[ignore = "needs Java"]
fn state_is_restored_after_kills_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let mut store = TestStore::start(members);
    store.topic("orders").create(3);
    for topic in OUTPUTS {
        store.topic(topic).create(1);
    }
    let application = start(&store);
    order(&store, 0..100);
    until_aggregated(&store, 100);

    order(&store, 100..200);
    store.kill_coordinator(APPLICATION);
    order(&store, 200..300);
    until_aggregated(&store, 300);
    store.restart_killed();

    // The first orders leave the repartition topic and the input, so only the changelogs can restore them.
    // Streams purges after a commit. Repeated orders cause further commits.
    let oldest = || {
        order(&store, 290..300);
        store
            .topic(REPARTITION)
            .records()
            .into_iter()
            .filter_map(|record| record.value)
            .min()
    };
    until("the first orders are purged", oldest, |oldest| {
        oldest.as_deref().is_none_or(|order| order >= "100")
    });
    store.topic("orders").set("retention.ms", "1");
    until(
        "the input has expired",
        || store.topic("orders").records(),
        Vec::is_empty,
    );
    store.topic("orders").set("retention.ms", "-1");
    drop(application);
    for (topic, policy) in CHANGELOGS {
        store.topic(topic).until_setting("cleanup.policy", policy);
        store.topic(topic).compact();
    }

    let _application = start(&store);
    order(&store, 300..400);
    until_aggregated(&store, 400);
}

/// Starts the application with an empty state directory.
fn start(store: &TestStore) -> Worker {
    let overrides = format!("{OVERRIDES}bootstrap.servers={}", store.bootstrap());
    Worker::start(
        install::program("ecosystem/OrderHistory.java"),
        "Kafka Streams",
        &overrides,
    )
}

fn order(store: &TestStore, orders: Range<usize>) {
    let record = |order| (format!("{order:03}"), Some(format!("c-{}", order % CUSTOMERS)));
    store.topic("orders").produce(orders.map(record));
}

/// Waits until both outputs list exactly the first `count` orders, each with its customer.
fn until_aggregated(store: &TestStore, count: usize) {
    let history = |customer: usize| {
        let orders: Vec<String> = (customer..count)
            .step_by(CUSTOMERS)
            .map(|order| format!("{order:03}"))
            .collect();
        (format!("c-{customer}"), orders.join(" "))
    };
    let expected: BTreeMap<_, _> = (0..CUSTOMERS).map(history).collect();
    for topic in OUTPUTS {
        until(
            &format!("{topic} has {count} orders"),
            || store.topic(topic).table(),
            |table| *table == expected,
        );
    }
}
