//! Redrive: the handler gets dead letters again, and no topic changes.

use super::trouble::{file, records};
use super::{Broker, Connector, Reply, Run};
use harness::wait::until;
use rdkafka::Offset;
use rdkafka::message::{Header, OwnedHeaders};
use serde_json::Value;

const GROUP: &str = "ours";

/// A topic, its dead-letter topic, and a connector.
struct Pipeline {
    broker: Broker,
    topic: String,
    dead: String,
    run: Run,
    connector: Connector,
}

impl Pipeline {
    /// `deliver` has further settings of that section.
    fn start(deliver: &str, judge: impl Fn(&Value) -> Reply + Send + Sync + 'static) -> Self {
        let broker = Broker::start();
        let topic = broker.topic("payments", 1);
        let dead = broker.topic("payments_dead", 1);
        let run = Run::judging(judge);
        let file = file(&topic, &run.url, &dead).replace("attempts = 3", "refusals = 1000");
        let connector = Connector::start(&broker, GROUP, &format!("{file}\n{deliver}"));
        Self {
            broker,
            topic,
            dead,
            run,
            connector,
        }
    }

    fn until_committed(&self, offset: i64) {
        until("all is committed", || {
            self.broker.committed(GROUP, &self.topic) == Offset::Offset(offset)
        });
    }

    /// Redrives, and returns the values that the handler has accepted meanwhile.
    #[track_caller]
    fn redrive(&self, arguments: &[&str], status: i32, summary: &str) -> Vec<u64> {
        let before = std::mem::take(&mut self.run.book().by_key);
        let (code, printed) = self.connector.redrive(arguments);
        assert!(code == Some(status) && printed.contains(summary), "{code:?}: {printed}");
        let accepted = std::mem::replace(&mut self.run.book().by_key, before);
        assert_eq!(self.run.book().duplicates(), 0);
        let mut values = Vec::from_iter(accepted.values().flatten().filter_map(Value::as_u64));
        values.sort_unstable();
        values
    }
}

fn refusing(is_bad: impl Fn(u64) -> bool) -> impl Fn(&Value) -> Reply {
    move |event| match event["data"]["value"].as_u64() {
        Some(value) if is_bad(value) => Reply::Status(if value == 4 { 400 } else { 422 }),
        _ => Reply::Status(202),
    }
}

#[test]
fn a_dead_letter_is_reported_and_redriven_as_the_same_event_without_a_write() {
    let mut pipeline = Pipeline::start("", refusing(|value| value == 1));
    pipeline
        .broker
        .produce(&pipeline.topic, [("order", "1"), ("order", "2")]);
    pipeline.until_committed(2);
    let metadata = || pipeline.broker.metadata(GROUP, &pipeline.topic);
    assert!(metadata().starts_with("t3:,dead="), "{}", metadata());
    let log = pipeline.connector.log();
    assert!(log.contains("is a dead letter: 422"), "{log}");

    pipeline.run.judge(|_| Reply::Status(202));
    assert!(pipeline.redrive(&[], 1, "stop its connectors").is_empty());
    assert!(pipeline.connector.terminate().success());
    assert!(pipeline.redrive(&["--dry-run"], 0, "key order  422").is_empty());
    assert_eq!(pipeline.redrive(&[], 0, "1 dead letters accepted"), [1]);
    assert!(pipeline.redrive(&[], 0, "0 dead letters accepted").is_empty());

    let Pipeline { broker, run, .. } = &pipeline;
    let events = run.book().first.clone();
    assert_eq!((events.len(), &events[2].0), (3, &events[0].0));
    assert_eq!([&pipeline.topic, &pipeline.dead].map(|topic| broker.end(topic)), [2, 1]);
    assert!(broker.metadata(GROUP, &pipeline.topic).starts_with("t3:@"));
    assert_eq!(broker.metadata("ours-redrive", &pipeline.dead), "r1:");
}

#[test]
fn a_connector_renews_the_progress_of_redrives() {
    let mut pipeline = Pipeline::start("", refusing(|_| true));
    pipeline.broker.produce(&pipeline.topic, records(2));
    pipeline.until_committed(2);
    assert!(pipeline.connector.terminate().success());
    let broker = &pipeline.broker;
    let dead = &pipeline.dead;
    assert_eq!(broker.committed("ours-redrive", dead), Offset::Invalid);
    broker.commit("ours-redrive", dead, 1);
    pipeline.connector.restart();
    until("it is renewed", || broker.metadata("ours-redrive", dead) == "r1:");
    assert_eq!(broker.committed("ours-redrive", dead), Offset::Offset(1));
}

#[test]
fn a_dead_letter_of_a_dropped_topic_is_redriven_only_on_request() {
    let mut pipeline = Pipeline::start("", refusing(|_| true));
    let dead_letter = |pipeline: &mut Pipeline, value| {
        until("a commit names the topic", || {
            pipeline.broker.metadata(GROUP, &pipeline.topic).contains('@')
        });
        pipeline.broker.produce(&pipeline.topic, [("order", value)]);
        pipeline.until_committed(1);
        assert!(pipeline.connector.terminate().success());
    };
    dead_letter(&mut pipeline, "1");
    pipeline.broker.delete_topic(&pipeline.topic);
    pipeline.broker.topic("payments", 1);
    pipeline.connector.restart();
    dead_letter(&mut pipeline, "2");

    pipeline.run.judge(|_| Reply::Status(202));
    assert_eq!(pipeline.redrive(&[], 1, "1 from a dropped topic"), [2]);
    let accepted = pipeline.redrive(&["--include-dropped"], 0, "1 dead letters accepted");
    assert_eq!(accepted, [1]);
}

#[test]
#[ignore = "slow"]
fn what_is_left_out_or_fails_again_stays_and_what_is_accepted_is_not_repeated() {
    for deliver in ["", "batch = { wait = \"10ms\" }"] {
        let mut pipeline = Pipeline::start(deliver, refusing(|_| true));
        pipeline.broker.produce(&pipeline.topic, records(8));
        pipeline.until_committed(8);
        let middle = jiff::Timestamp::now().to_string();
        pipeline.broker.produce(&pipeline.topic, records(10).skip(8));
        pipeline.until_committed(10);
        assert!(pipeline.connector.terminate().success());

        pipeline.run.judge(|_| Reply::Status(503));
        assert!(pipeline.redrive(&[], 1, "the run is unavailable").is_empty());
        pipeline.run.judge(refusing(|value| value == 2));
        assert_eq!(
            pipeline.redrive(&["--key", "k1", "--key", "k5"], 0, "8 left out"),
            [1, 5]
        );
        assert_eq!(pipeline.redrive(&["--error", "400 Bad"], 0, "7 left out"), [4]);
        assert_eq!(
            pipeline.redrive(&["--until", &middle], 1, "1 failed again"),
            [0, 3, 6, 7]
        );
        assert_eq!(pipeline.redrive(&["--since", &middle], 0, "1 left out"), [8, 9]);
        assert!(pipeline.broker.metadata(GROUP, &pipeline.topic).contains(",dead="));
        pipeline.run.judge(|_| Reply::Status(202));
        assert_eq!(pipeline.redrive(&[], 0, "1 dead letters accepted"), [2]);
        assert_eq!(
            [&pipeline.topic, &pipeline.dead].map(|topic| pipeline.broker.end(topic)),
            [10, 10]
        );
    }
}

#[test]
fn a_dead_letter_without_an_id_gets_the_short_one_unless_it_was_copied_back() {
    let mut pipeline = Pipeline::start("", refusing(|_| false));
    pipeline.until_committed(0);
    assert!(pipeline.connector.terminate().success());
    for (offset, group) in [("7", GROUP), ("8", "others"), ("9", GROUP), ("10", "others")] {
        let headers = [
            ("__connect.errors.topic", pipeline.topic.as_str()),
            ("__connect.errors.partition", "0"),
            ("__connect.errors.offset", offset),
            ("tessari.group", group),
        ];
        let add = |headers: OwnedHeaders, (key, value)| {
            headers.insert::<str>(Header {
                key,
                value: Some(value),
            })
        };
        let headers = headers.into_iter().fold(OwnedHeaders::new(), add);
        pipeline
            .broker
            .produce_to(&pipeline.dead, 0, offset.as_bytes(), headers);
    }
    pipeline.broker.commit("ours-redrive", &pipeline.dead, 1);
    assert_eq!(pipeline.redrive(&[], 0, "1 dead letters accepted\n"), [9]);
    assert!(
        pipeline
            .run
            .book()
            .accepted
            .contains_key(&format!("{}-0-9", pipeline.topic))
    );
    assert_eq!(
        pipeline.broker.committed("ours-redrive", &pipeline.dead),
        Offset::Offset(4)
    );
}
