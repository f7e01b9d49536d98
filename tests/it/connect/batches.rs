//! `deliver.batch`: a run gets many records at once, and a bad one among them is found by halving.

use super::poison::framed;
use super::trouble::{file, records};
use super::{Broker, Connector, Reply, Run};
use harness::registry::RegistryServer;
use harness::wait::until;
use rdkafka::{Message, Offset};
use std::collections::HashSet;

const DEAD_LETTERS: &str = "tessari_connect_dead_letters_total{stage=\"deliver\"}";

/// A topic with one partition, its dead-letter topic, and a connector with batches.
struct Pipeline {
    broker: Broker,
    topic: String,
    dead: String,
    run: Run,
    file: String,
    connector: Connector,
}

impl Pipeline {
    /// Produces `records` before the connector starts. `batch` has the settings of `deliver.batch`.
    fn start(batch: &str, run: Run, records: impl Iterator<Item = (String, String)>) -> Self {
        let broker = Broker::start();
        let topic = broker.topic("batched", 1);
        let dead = broker.topic("batched_dead", 1);
        broker.produce(&topic, records);
        let file = format!("{}\nbatch = {{ {batch} }}", file(&topic, &run.url, &dead));
        let connector = Connector::start(&broker, "batched", &file);
        Self {
            broker,
            topic,
            dead,
            run,
            file,
            connector,
        }
    }

    fn sizes(&self) -> Vec<usize> {
        self.run.book().batches.iter().map(|batch| batch.events).collect()
    }

    /// Waits until all records are finished, and checks their order.
    fn finish(&self, accepted: usize, end: i64) {
        self.run.accepted(accepted);
        until("all is committed", || {
            self.broker.committed("batched", &self.topic) == Offset::Offset(end)
        });
        let book = self.run.book();
        assert_eq!(book.accepted.len(), accepted);
        assert_eq!((book.reordered, book.overlaps, book.duplicates()), (0, 0, 0));
    }

    fn dead_values(&self, count: usize) -> Vec<String> {
        let letters = self.broker.read(&self.dead, count);
        let values = letters.iter().map(|letter| letter.payload().expect("a value"));
        values
            .map(|value| String::from_utf8_lossy(value).into_owned())
            .collect()
    }
}

/// Records whose values count from 0, and whose keys repeat after `keys` records.
fn cycling(keys: usize, count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(move |n| (format!("k{}", n % keys), n.to_string()))
}

fn failing_at(bad: u64, reply: Reply) -> Run {
    Run::judging(move |event| match event["data"]["value"].as_u64() {
        Some(value) if value == bad => reply,
        _ => Reply::Status(202),
    })
}

#[test]
fn a_batch_is_committed_only_after_it_is_accepted() {
    let run = Run::judging(|_| Reply::WhenReleased);
    let pipeline = Pipeline::start("records = 100, wait = \"1h\"", run, cycling(10, 300));
    pipeline.connector.wait("all is read", |state| {
        state["partitions"][0]["unfinished"] == 300 && state["in_flight"] == 1
    });
    until("the start is committed", || {
        pipeline.broker.committed("batched", &pipeline.topic) == Offset::Offset(0)
    });
    pipeline.run.release();
    pipeline.finish(300, 300);
    assert_eq!(pipeline.sizes(), [100; 3]);
    let book = pipeline.run.book();
    let keys: HashSet<_> = book.batches.iter().map(|batch| &batch.idempotency_key).collect();
    assert_eq!(keys.len(), 3);
}

#[test]
fn a_batch_may_have_more_keys_than_a_commit_can_list() {
    let pipeline = Pipeline::start("records = 2000, wait = \"1h\"", Run::start(), records(2000));
    pipeline.finish(2000, 2000);
    assert_eq!(pipeline.sizes(), [2000]);
}

#[test]
fn no_array_exceeds_the_size_limit_unless_it_has_one_event() {
    // The keys appear three times in an event, so the events are larger than their records suggest.
    let long_keys = (0..200).map(|n| (format!("{:0>500}", n % 7), n.to_string()));
    let large = ("large".into(), format!("\"{}\"", "x".repeat(30_000)));
    let pipeline = Pipeline::start("bytes = 20000, wait = \"50ms\"", Run::start(), long_keys.chain([large]));
    pipeline.finish(201, 201);
    let book = pipeline.run.book();
    assert!(
        book.batches
            .iter()
            .all(|batch| batch.bytes <= 20_000 || batch.events == 1)
    );
    assert!(
        book.batches
            .iter()
            .any(|batch| batch.bytes > 18_000 && batch.events > 1)
    );
}

#[test]
fn a_refused_batch_is_halved_until_only_the_bad_record_is_a_dead_letter() {
    let run = failing_at(37, Reply::Status(422));
    let pipeline = Pipeline::start("records = 64, wait = \"1h\"", run, cycling(1, 64));
    pipeline.finish(63, 64);
    assert_eq!(pipeline.sizes()[..4], [64, 32, 32, 16]);
    assert_eq!(pipeline.dead_values(1), ["37"]);
    assert_eq!(pipeline.connector.metric(DEAD_LETTERS), 1.0);
}

#[test]
#[ignore = "slow"]
fn a_batch_that_keeps_failing_is_halved_and_its_keys_keep_their_order() {
    for reply in [Reply::Status(500), Reply::Reset, Reply::Status(409), Reply::Status(403)] {
        let pipeline = Pipeline::start(
            "records = 200, wait = \"20ms\"",
            failing_at(37, reply),
            cycling(10, 200),
        );
        // As for single events, a failure counts only if the run accepts other records meanwhile.
        let mut others = 0;
        until("the bad record is given up", || {
            others += 1;
            pipeline.broker.produce(&pipeline.topic, [("other", "1000")]);
            pipeline.connector.metric(DEAD_LETTERS) == 1.0
        });
        pipeline.finish(199 + others, 200 + others as i64);
        assert_eq!(pipeline.dead_values(1), ["37"], "{reply:?}");
    }
}

#[test]
fn an_unavailable_run_splits_nothing() {
    let run = Run::judging(|_| Reply::Status(503));
    let pipeline = Pipeline::start("records = 50, wait = \"1h\"", run, cycling(10, 50));
    for (reply, deliveries) in [
        (Reply::Status(429), 2),
        (Reply::RetryAfter(500), 4),
        (Reply::Status(202), 6),
    ] {
        until("the batch is retried", || pipeline.run.book().deliveries >= deliveries);
        pipeline.run.judge(move |_| reply);
    }
    pipeline.finish(50, 50);
    let book = pipeline.run.book();
    let first = &book.batches[0].idempotency_key;
    assert!(
        book.batches
            .iter()
            .all(|batch| batch.events == 50 && batch.idempotency_key == *first)
    );
}

#[test]
#[ignore = "slow"]
fn a_broken_run_costs_no_record_and_leaves_the_batches_large() {
    for status in [400, 500] {
        let run = Run::judging(move |_| Reply::Status(status));
        let pipeline = Pipeline::start("records = 1000", run, records(20_000));
        pipeline
            .connector
            .wait("deliveries pause", |state| state["run"]["seconds"].as_u64() >= Some(2));
        let before = pipeline.run.book().deliveries;
        pipeline.run.judge(|_| Reply::Status(202));
        pipeline.finish(20_000, 20_000);
        assert_eq!(pipeline.connector.metric(DEAD_LETTERS), 0.0);
        let deliveries = pipeline.run.book().deliveries - before;
        assert!(deliveries < 2000, "{deliveries} deliveries after {status}");
    }
}

#[test]
fn an_undecodable_record_leaves_its_batch_and_keeps_its_place() {
    let with_garbage = cycling(3, 30).map(|(key, value)| (key, value.replace("13", "{ no JSON")));
    let pipeline = Pipeline::start("records = 30, wait = \"50ms\"", Run::start(), with_garbage);
    pipeline.finish(29, 30);
    assert_eq!(pipeline.dead_values(1), ["{ no JSON"]);
}

#[test]
fn a_record_that_was_left_out_of_a_batch_does_not_wait_again() {
    // If each undecodable record began the wait anew, the last one would be due after 80 seconds.
    let garbage = std::iter::repeat_n(("k0".into(), "{ no JSON".into()), 40);
    let pipeline = Pipeline::start("wait = \"2s\"", Run::start(), garbage.chain(cycling(1, 1)));
    pipeline.finish(1, 41);
}

#[test]
fn records_that_wait_for_their_schema_stay_in_one_batch() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    let schema = registry.register("numbers", "AVRO", "\"long\"", &[]);
    let broker = Broker::start();
    let topic = broker.topic("typed", 1);
    broker.produce(&topic, (0..500).map(|n| (format!("k{}", n % 50), framed(schema, &[2]))));
    let run = Run::start();
    let file = format!(
        "[source]\ntopics = [\"{topic}\"]\nvalue = \"registry\"\n[registry]\nurl = \"{}\"\n\
         [deliver]\nurl = \"{}\"\nbatch = {{ records = 500, wait = \"1h\" }}",
        registry.url(),
        run.url
    );
    let _connector = Connector::start(&broker, "typed", &file);
    run.accepted(500);
    let book = run.book();
    assert_eq!((book.deliveries, book.reordered), (1, 0));
}

#[test]
#[ignore = "slow"]
fn a_stop_repeats_nothing_although_many_keys_wait() {
    // The keys of the first batch come again, mixed with new ones.
    let mixed = (0..6000).map(|n| (format!("k{}", if n % 2 == 0 { n % 2000 } else { n }), n.to_string()));
    let mut pipeline = Pipeline::start("records = 2000", failing_at(0, Reply::WhenReleased), mixed);
    pipeline.connector.wait("a later batch is accepted", |state| {
        let partition = &state["partitions"][0];
        partition["gap"] == 6000 && partition["unfinished"].as_u64() < Some(6000) && state["in_flight"] == 1
    });
    pipeline.connector.signal(libc::SIGTERM);
    pipeline.connector.wait("it stops", |state| state["stopping"] == true);
    pipeline.run.release();
    assert!(pipeline.connector.ended().success());
    pipeline.connector = Connector::start(&pipeline.broker, "batched", &pipeline.file);
    pipeline.finish(6000, 6000);
}

#[test]
#[ignore = "needs Python"]
fn a_command_gets_the_array_and_a_crash_halves_it() {
    const COMMAND: &str = r#"
import json, sys
for line in sys.stdin:
    events = json.loads(line)
    if any(event["data"]["value"] == 5 for event in events):
        sys.exit(1)
    print(json.dumps({"id": events[0]["id"], "status": 200}), flush=True)
"#;
    let broker = Broker::start();
    let topic = broker.topic("piped", 1);
    broker.produce(&topic, records(16));
    let file = format!(
        "[source]\ntopics = [\"{topic}\"]\n[deliver]\nexec = [\"python3\", \"-c\", '''{COMMAND}''']\n\
         retry = {{ base = \"50ms\", max = \"500ms\" }}\nbatch = {{ records = 16, wait = \"1h\" }}"
    );
    let connector = Connector::start(&broker, "piped", &file);
    connector.wait("only the bad record is left", |state| {
        state["partitions"][0]["unfinished"] == 1 && state["partitions"][0]["committed"] == 5
    });
}

#[test]
#[ignore = "slow"]
fn a_stop_repeats_nothing_although_events_are_larger_than_their_records() {
    // A key appears three times in its event, so each batch is full long before its last record.
    let records = (0..3000).map(|n| (format!("{n:0400}"), n.to_string()));
    let run = Run::judging(|_| Reply::WhenReleased);
    let mut pipeline = Pipeline::start("bytes = \"1MiB\"", run, records);
    until("two batches are under way", || pipeline.run.book().deliveries >= 2);
    pipeline.connector.signal(libc::SIGTERM);
    pipeline.connector.wait("it stops", |state| state["stopping"] == true);
    pipeline.run.release();
    assert!(pipeline.connector.ended().success());
    pipeline.connector.restart();
    pipeline.finish(3000, 3000);
}
