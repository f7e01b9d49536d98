//! A stop or a rebalance reorders no key, even if the run is slow.

use super::file::ConnectorFile;
use super::{Broker, Connector, Reply, Run};
use harness::wait::{TIMEOUT, poll, until};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::block_in_place;

/// How long the slow runs go on after a hand-over has begun. It exceeds the session timeout.
const SLOW: Duration = Duration::from_secs(7);
/// Enough keys for both partitions.
const KEYS: usize = 8;
const REBALANCES: &str = "tessari_connect_rebalances_total";

#[derive(Default)]
struct Runs {
    /// The keys whose first run has begun.
    begun: HashSet<String>,
    may_end: bool,
    /// The number of first runs that have ended.
    slow_ended: usize,
    /// The values of each key, in the order in which their runs ended.
    ended: BTreeMap<String, Vec<String>>,
}

/// A connector that is in the middle of the first run of each order. Those runs go on if their request is cancelled.
struct Orders {
    first: Connector,
    broker: Broker,
    topic: String,
    file: String,
    runs: Arc<Mutex<Runs>>,
    run: Run,
}

impl Orders {
    /// `protocol` is a line of `[kafka]`.
    fn start(protocol: &str) -> Self {
        let broker = Broker::own();
        let topic = broker.topic("orders", 2);
        let runs = Arc::new(Mutex::new(Runs::default()));
        let shared = runs.clone();
        let run = Run::judging(move |event| {
            let runs = || shared.lock().expect("no panic");
            let key = event["subject"].as_str().expect("a key").to_owned();
            let Some(value) = event["data"]["value"].as_str() else {
                return Reply::RetryAfter(409);
            };
            let is_slow = runs().begun.insert(key.clone());
            if is_slow {
                let _ = block_in_place(|| poll(TIMEOUT, || runs().may_end.then_some(()).ok_or(())));
            }
            runs().ended.entry(key).or_default().push(value.to_owned());
            runs().slow_ended += usize::from(is_slow);
            Reply::Status(202)
        });
        for value in [r#""placed""#, r#""shipped""#] {
            broker.produce(&topic, (0..KEYS).map(|n| (format!("o{n}"), value)));
        }
        let file = format!(
            "{protocol}\n[source]\ntopics = ['{topic}']\n[deliver]\nurl = '{}'\n\
             retry = {{ base = '50ms', max = '50ms' }}",
            run.url
        );
        let first = Connector::start(&broker, "orders", &file);
        let orders = Self {
            first,
            broker,
            topic,
            file,
            runs,
            run,
        };
        until("the slow runs have begun", || orders.runs().begun.len() == KEYS);
        orders
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.runs.lock().expect("no panic")
    }

    fn second(&self) -> Connector {
        Connector::start(&self.broker, "orders", &self.file)
    }

    /// Starts a second connector, and waits until the group revokes partitions from the first.
    fn rebalance(&self) -> Connector {
        let before = self.first.metric(REBALANCES);
        let second = self.second();
        until("the rebalance begins", || self.first.metric(REBALANCES) > before);
        second
    }

    fn stop(&self) {
        self.first.signal(libc::SIGTERM);
        self.first.wait("it is stopping", |state| state["stopping"] == true);
    }

    fn expect_order(&self) {
        self.runs().may_end = true;
        until("all runs have ended", || {
            let runs = self.runs();
            runs.slow_ended == KEYS && runs.ended.values().all(|values| values.len() >= 2)
        });
        for (key, values) in &self.runs().ended {
            assert_eq!(*values, ["placed", "shipped"], "{key}");
        }
    }
}

/// Runs `case` with the cooperative, the eager and the consumer protocol (KIP-848).
fn with_each_protocol(case: fn(Orders)) {
    std::thread::scope(|scope| {
        for protocol in [
            "",
            "partition.assignment.strategy = 'range'",
            "group.protocol = 'consumer'",
        ] {
            scope.spawn(move || case(Orders::start(protocol)));
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_stop_reorders_no_key() {
    with_each_protocol(|mut orders| {
        orders.stop();
        let _second = orders.second();
        std::thread::sleep(SLOW);
        orders.expect_order();
        assert!(orders.first.ended().success());
    });
}

#[test]
#[ignore = "slow"]
fn a_rebalance_reorders_no_key() {
    with_each_protocol(|orders| {
        let _second = orders.rebalance();
        std::thread::sleep(SLOW);
        orders.expect_order();
    });
}

#[test]
#[ignore = "slow"]
fn no_delivery_begins_after_a_stop_during_a_rebalance() {
    let mut orders = Orders::start("");
    // These records are retried all the time, also in the partition that the rebalance leaves alone.
    orders
        .broker
        .produce(&orders.topic, (0..KEYS).map(|n| (format!("busy{n}"), "0")));
    until("they are retried", || orders.run.book().deliveries > 3 * KEYS);
    let _second = orders.rebalance();
    orders.stop();
    orders
        .first
        .wait("only the slow runs are left", |state| state["in_flight"] == KEYS);
    let before = orders.run.book().deliveries;
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(orders.run.book().deliveries, before);
    orders.expect_order();
    assert!(orders.first.ended().success());
}

#[test]
fn a_command_that_crashes_during_a_stop_gets_no_event_again() {
    let broker = Broker::start();
    let topic = broker.topic("interrupted", 1);
    broker.produce(&topic, [("a", "1"), ("b", "2")]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let script = format!(
        "cd {}; read a; echo >> events; read b; echo >> events; until [ -e crash ]; do sleep 0.05; done; exit 1",
        directory.path().display()
    );
    let file = format!("[source]\ntopics = ['{topic}']\n[deliver]\nexec = ['sh', '-c', '{script}']");
    let mut connector = Connector::start(&broker, "interrupted", &file);
    let events = || std::fs::read(directory.path().join("events")).map_or(0, |lines| lines.len());
    until("the command has both events", || events() == 2);
    connector.signal(libc::SIGTERM);
    connector.wait("it is stopping", |state| state["stopping"] == true);
    std::fs::write(directory.path().join("crash"), "").expect("a file");
    assert!(connector.ended().success());
    assert_eq!(events(), 2);
}

#[test]
fn a_drain_that_is_shorter_than_the_timeout_gets_a_warning() {
    const WARNING: &str = "source.drain (5s) is shorter than deliver.timeout (30s)";
    let broker = Broker::own();
    let topic = broker.topic("hasty", 1);
    let file = format!("[source]\ntopics = ['{topic}']\ndrain = '5s'\n[deliver]\nexec = ['cat']");
    let connector = Connector::start(&broker, "hasty", &file);
    until("the log has the warning", || connector.log().contains(WARNING));
    let file = ConnectorFile::with_text(&format!("{}group.id = 'hasty'\n{file}", broker.section()));
    let checked = file.run("check", &[], "");
    assert!(checked.out.contains(WARNING), "{}", checked.out);
    assert_eq!(checked.status, Some(0));
}
