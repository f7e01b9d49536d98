//! No record is lost, and records of a key stay in order, even if connectors fail.

use super::topics::FAST_METADATA;
use super::{Broker, Connector, Reply, Run};
use differential::kafka::Kafka;
use differential::scenarios::Setup;
use harness::cluster::Cluster;
use harness::wait::{TIMEOUT, until_some};
use rdkafka::producer::{BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::{Value, json};
use std::cell::Cell;
use tessaridb_connect::config::Order;
use tessaridb_connect::ledger::Ledger;

/// The configuration of a connector that reads `topic`.
fn file(topic: &str, run: &Run) -> String {
    format!(
        "[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{}\"\ntimeout = \"2s\"\n\
         retry = {{ base = \"50ms\", max = \"1s\" }}",
        run.url
    )
}

/// `count` records. Each value is the record's number within its key.
fn records(count: usize, keys: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(move |n| (format!("k{}", n % keys), (n / keys).to_string()))
}

/// Checks that every record was accepted, and first accepted only after all earlier ones of its key.
fn check(run: &Run, count: usize, keys: usize) {
    let book = run.book();
    assert_eq!(book.accepted.len(), count, "records were lost");
    assert_eq!(book.by_key.len(), keys.min(count));
    for (key, values) in &book.by_key {
        let expected: Vec<_> = (0..values.len()).map(|n| json!(n)).collect();
        assert_eq!(*values, expected, "{key} is out of order");
    }
}

/// Whether one of the commits says that the event's record is finished.
fn is_committed(event: &Value, commits: &TopicPartitionList) -> bool {
    let text = |name: &str| event[name].as_str().expect(name);
    let offset = text("kafkaoffset").parse().expect("an offset");
    commits.elements().iter().any(|commit| match commit.offset() {
        Offset::Offset(from) if event["kafkapartition"] == commit.partition() => {
            let mut ledger = Ledger::restore(from, Order::Key, commit.metadata()).expect("metadata of a ledger");
            ledger.take(offset, Some(text("subject").as_bytes()), 0).is_none()
        }
        _ => false,
    })
}

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |n| n.parse().expect("a number"))
}

/// `CONNECT_RECORDS`, `CONNECT_KEYS` and `CONNECT_KILLS` scale the test. Every third kill comes with a new partition.
#[test]
#[ignore = "slow"]
fn nothing_is_lost_or_reordered_while_connectors_are_killed_and_the_run_fails() {
    let count = number("CONNECT_RECORDS", 20_000);
    let keys = number("CONNECT_KEYS", 500);
    let broker = Broker::start();
    let topic = broker.topic("killed", 6);
    let run = Run::judging(|_| match rand::random_range(0..100) {
        0 | 1 => Reply::Status(500),
        2 => Reply::Late,
        3 | 4 => Reply::Reset,
        _ => Reply::Status(202),
    });
    let file = file(&topic, &run).replace("[deliver]", "from = \"latest\"\n[deliver]");
    let file = format!("{FAST_METADATA}\n{file}");
    let mut connectors: Vec<Connector> = (0..3).map(|_| Connector::start(&broker, "killed", &file)).collect();
    let mut partitions = 6;
    until_some("the group has begun", || {
        let commits = broker.commits("killed", &topic, partitions);
        commits
            .elements()
            .iter()
            .all(|commit| commit.offset() == Offset::Offset(0))
            .then_some(())
    });
    let kills = number("CONNECT_KILLS", 5);
    let share = |part: usize| count * part / (kills + 1);
    let produce = |part: usize| broker.produce(&topic, records(share(part + 1), keys).skip(share(part)));
    produce(0);
    let mut at_kills = Vec::new();
    for kill in 1..=kills {
        if kill % 3 == 1 {
            partitions += 1;
            broker.add_partitions(&topic, partitions);
        }
        produce(kill);
        // The group needs some seconds to notice a killed member. Kill the next one only after records flow again.
        run.accepted(share(kill));
        let victim = &mut connectors[kill % 3];
        victim.kill();
        at_kills.push((broker.commits("killed", &topic, partitions), run.book().repeated.len()));
        victim.restart();
    }
    run.accepted(count);
    // A new partition takes over keys, so their order holds within each partition.
    assert_eq!(run.book().reordered, 0);
    // Only what was in flight, or accepted since the last commit, may come again.
    for (commits, before) in at_kills {
        let book = run.book();
        let needless = book.repeated[before..]
            .iter()
            .find(|event| is_committed(event, &commits));
        assert_eq!(needless, None);
    }
    println!(
        "{count} records, {kills} kills, {partitions} partitions, {} duplicates",
        run.book().duplicates()
    );
}

#[test]
#[ignore = "slow"]
fn partitions_that_move_are_drained_first() {
    move_partitions(&Broker::start(), "");
}

#[test]
#[ignore = "slow"]
fn partitions_of_other_brokers_are_drained_first_too() {
    move_partitions(&Broker::mocked(), "");
}

#[test]
#[ignore = "slow"]
fn partitions_are_drained_first_with_the_consumer_protocol_too() {
    move_partitions(&Broker::start(), "group.protocol = \"consumer\"\n");
}

/// `CONNECT_MOVES` scales the test. `settings`: more lines for the connector's Kafka client.
fn move_partitions(broker: &Broker, settings: &str) {
    let moves = number("CONNECT_MOVES", 6);
    let topic = broker.topic("moved", 6);
    let run = Run::start();
    let file = settings.to_owned() + &file(&topic, &run);
    let first = Connector::start(broker, "moved", &file);
    // Records keep coming while the test waits for a move.
    let count = Cell::new(0);
    let partitions = |state: &Value| {
        let before = count.replace(count.get() + 200);
        broker.produce(&topic, records(count.get(), 200).skip(before));
        state["partitions"].as_array().map_or(0, Vec::len)
    };
    let mut second_drained = true;
    for _ in 0..moves {
        let mut second = Connector::start(broker, "moved", &file);
        second.wait("it has partitions", |state| partitions(state) > 0);
        // 130: the cluster did not accept the last offsets in time.
        let status = second.terminate().code();
        let log = second.log();
        assert!(matches!(status, Some(0 | 130)), "{log}");
        second_drained &= status == Some(0) && !log.contains("interrupted") && !log.contains("not committed");
        first.wait("it has all partitions again", |state| partitions(state) == 6);
    }
    run.accepted(count.get());
    check(&run, count.get(), 200);
    println!(
        "{} records, {moves} moves, {} duplicates",
        count.get(),
        run.book().duplicates()
    );
    // A drain times out if the machine stalls. It also does on the mock cluster, which refuses a SyncGroup that follows
    // the leader's, and then refuses commits until all members have rejoined. Kafka does neither.
    let timeouts = first.metric("tessari_connect_drain_timeouts_total");
    if timeouts == 0.0 && second_drained {
        assert_eq!(run.book().duplicates(), 0, "{}", first.log());
    }
}

#[test]
#[ignore = "slow"]
fn a_refused_key_holds_up_no_other_and_finished_work_is_not_repeated() {
    refuse_a_key(&Broker::start());
}

#[test]
#[ignore = "slow"]
fn finished_work_is_not_repeated_with_other_brokers_either() {
    refuse_a_key(&Broker::mocked());
}

#[test]
#[ignore = "slow"]
fn a_record_that_waits_occupies_no_delivery_slot() {
    let broker = Broker::start();
    let topic = broker.topic("slots", 1);
    let run = Run::judging(|event| match event["data"]["key"].as_str() {
        Some("k0") => Reply::Status(422),
        _ => Reply::Status(202),
    });
    let one_slot = file(&topic, &run).replace("[deliver]", "concurrency = 1\n[deliver]");
    let _connector = Connector::start(&broker, "slots", &one_slot);
    broker.produce(&topic, records(500, 10));
    run.accepted(450);
}

fn refuse_a_key(broker: &Broker) {
    let topic = broker.topic("refused", 1);
    let run = Run::judging(|event| match event["data"]["key"].as_str() {
        Some("k7") => Reply::Status(422),
        _ => Reply::Status(202),
    });
    let mut connector = Connector::start(broker, "refused", &file(&topic, &run));
    broker.produce(&topic, records(15_000, 10));
    run.accepted(13_500);
    assert!(connector.terminate().success(), "{}", connector.log());
    let before = run.book().deliveries;
    assert!(
        13_500 * 100 / before >= 95,
        "the other keys got 13,500 of {before} deliveries"
    );

    connector.restart();
    connector.wait("the refused record waits", |state| state["waiting"][0]["status"] == 422);
    broker.produce(&topic, [("k1".to_owned(), "1500".to_owned())]);
    run.accepted(13_501);
    run.judge(|_| Reply::Status(202));
    run.accepted(15_001);
    let book = run.book();
    assert_eq!(book.duplicates(), 0);
    assert!(
        book.deliveries - before < 1_600,
        "{} deliveries after the restart",
        book.deliveries - before
    );
    drop(book);
    check(&run, 15_001, 10);
}

#[test]
#[ignore = "slow"]
fn a_standby_takes_over_with_an_eager_assignor() {
    let broker = Broker::start();
    let topic = broker.topic("eager", 1);
    let run = Run::start();
    let file = format!("partition.assignment.strategy = \"range\"\n{}", file(&topic, &run));
    let mut connectors = [0, 1].map(|_| {
        let connector = Connector::start(&broker, "eager", &file);
        connector.wait("it has joined", |state| state["assigned"] == true);
        connector
    });
    // The first one may not have shown its revocation yet.
    let second_owns = until_some("its state", || connectors[1].state())["partitions"][0].is_object();
    connectors[usize::from(second_owns)].terminate();
    broker.produce(&topic, records(1, 1));
    run.accepted(1);
}

#[test]
#[ignore = "slow"]
fn a_commit_that_failed_is_repeated() {
    let broker = Broker::mocked();
    let topic = broker.topic("commits", 1);
    let run = Run::start();
    let connector = Connector::start(&broker, "commits", &file(&topic, &run));
    connector.wait("it has its partition", |state| state["partitions"][0]["lag"] == 0);
    broker.refuse_commits(3);
    broker.produce(&topic, records(10, 10));
    until_some("the offset is committed", || {
        (broker.committed("commits", &topic) == Offset::Offset(10)).then_some(())
    });
    assert_eq!(connector.metric("tessari_connect_commit_failures_total"), 3.0);
}

#[test]
#[ignore = "slow"]
fn a_move_without_its_last_commit_counts_as_a_drain_timeout() {
    let broker = Broker::mocked();
    let topic = broker.topic("uncommitted", 2);
    let run = Run::start();
    let file = file(&topic, &run).replace("[deliver]", "drain = \"200ms\"\n[deliver]");
    broker.refuse_commits(1_000);
    let first = Connector::start(&broker, "uncommitted", &file);
    first.wait("it has joined", |state| state["assigned"] == true);
    let _second = Connector::start(&broker, "uncommitted", &file);
    until_some("the timeout is counted", || {
        (first.metric("tessari_connect_drain_timeouts_total") > 0.0).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_killed_connector_repeats_nothing_that_it_had_committed() {
    let broker = Broker::start();
    let topic = broker.topic("committed", 1);
    let run = Run::start();
    let mut connector = Connector::start(&broker, "committed", &file(&topic, &run));
    broker.produce(&topic, records(1_000, 50));
    until_some("the offset is committed", || {
        (broker.committed("committed", &topic) == Offset::Offset(1_000)).then_some(())
    });
    connector.kill();
    connector.restart();
    broker.produce(&topic, [("k0".to_owned(), "20".to_owned())]);
    run.accepted(1_001);
    assert_eq!(run.book().deliveries, 1_001);
}

#[test]
#[ignore = "slow"]
fn nothing_is_skipped_where_the_committed_offset_is_no_longer_in_the_log() {
    let broker = Broker::start();
    let topic = broker.topic("made_anew", 1);
    broker.produce(&topic, records(5, 5));
    broker.commit("made_anew", &topic, 1_000);
    let run = Run::start();
    let _connector = Connector::start(&broker, "made_anew", &file(&topic, &run));
    run.accepted(5);
}

#[test]
#[ignore = "slow"]
fn a_member_of_the_cluster_is_killed_and_no_record_is_lost() {
    let mut cluster = Cluster::form(3);
    let broker = Broker::members(&cluster);
    let topic = broker.topic("payments", 6);
    let run = Run::start();
    let file = file(&topic, &run);
    let _connectors: Vec<Connector> = (0..2).map(|_| Connector::start(&broker, "killed", &file)).collect();
    broker.produce(&topic, records(5_000, 100));
    run.accepted(1_000);
    cluster.nodes[1].kill();
    let later = records(10_000, 100).skip(5_000);
    broker.produce(&topic, later);
    run.accepted(10_000);
    check(&run, 10_000, 100);
}

#[test]
#[ignore = "needs Java"]
fn aborted_transactions_start_no_run() {
    let kafka = Kafka::start(Setup::Plain).expect("Kafka starts");
    let broker = Broker::apache(&kafka);
    let producer = broker.transactional();
    let topic = broker.topic("transactions", 2);
    let run = Run::start();
    let connector = Connector::start(&broker, "transactions", &file(&topic, &run));
    for round in 0..20 {
        producer.begin_transaction().expect("a transaction");
        for n in 0..10 {
            let key = format!("k{n}");
            let value = if round % 2 == 0 { "0" } else { "1" };
            let sent = producer.send(BaseRecord::to(&topic).key(&key).payload(value));
            sent.map_err(|(e, _)| e).expect("space in the queue");
        }
        producer.flush(TIMEOUT).expect("sent");
        let ended = if round % 2 == 0 {
            producer.commit_transaction(TIMEOUT)
        } else {
            producer.abort_transaction(TIMEOUT)
        };
        ended.expect("the end of the transaction");
    }
    run.accepted(100);
    connector.wait("everything is read", |state| {
        let partitions = state["partitions"].as_array().expect("partitions");
        !partitions.is_empty() && partitions.iter().all(|p| p["lag"] == 0)
    });
    let book = run.book();
    assert_eq!(book.deliveries, 100);
    assert!(
        book.by_key.values().flatten().all(|value| *value == 0),
        "an aborted record was delivered"
    );
}
