//! Failures: their cause decides whether a record is retried, waits or becomes a dead letter.

use super::poison::framed;
use super::{Broker, Connector, Reply, Run};
use harness::registry::{Fault, RegistryServer};
use harness::wait::until_some;
use rdkafka::Message;
use rdkafka::message::{Header, Headers, OwnedHeaders};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

/// Additional duration of an outage. `CONNECT_OUTAGE` sets it, in seconds.
fn outage() -> Duration {
    let seconds = std::env::var("CONNECT_OUTAGE").map_or(0, |text| text.parse().expect("seconds"));
    Duration::from_secs(seconds)
}

pub fn file(topic: &str, run: &str, dead: &str) -> String {
    format!(
        "[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{run}\"\ndead_letter = \"{dead}\"\n\
         retry = {{ base = \"50ms\", max = \"500ms\", attempts = 3 }}"
    )
}

pub fn records(count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(|n| (format!("k{n}"), n.to_string()))
}

#[test]
#[ignore = "slow"]
fn a_run_that_refuses_the_credentials_costs_no_record() {
    let broker = Broker::start();
    let topic = broker.topic("guarded", 3);
    let dead = broker.topic("guarded_dead", 1);
    let run = Run::judging(|_| Reply::Status(401));
    let connector = Connector::start(&broker, "guarded", &file(&topic, &run.url, &dead));
    broker.produce(&topic, records(500));
    connector.wait("deliveries stop", |state| {
        state["run"]["reason"].as_str().is_some_and(|r| r.contains("401"))
    });
    assert_eq!(connector.ready().map(|(status, _)| status), Some(503));
    // Far more probes than the maximal number of attempts for a record.
    while run.book().deliveries < 80 {
        std::thread::sleep(Duration::from_millis(20));
    }
    std::thread::sleep(outage());
    run.judge(|_| Reply::Status(202));
    run.accepted(500);
    assert_eq!(
        connector.metric("tessari_connect_dead_letters_total{stage=\"deliver\"}"),
        0.0
    );
    assert_eq!(run.book().duplicates(), 0);
}

#[test]
fn a_run_that_does_not_take_the_media_type_costs_no_record() {
    refuse_everything(415, 1);
}

#[test]
fn a_run_that_refuses_every_record_costs_none_and_fails_readiness() {
    refuse_everything(400, 200);
}

/// Makes a run respond with `status` to each of `count` records, more often than `retry.attempts`. Then lets the run
/// succeed again.
fn refuse_everything(status: u16, count: usize) {
    let broker = Broker::start();
    let topic = broker.topic("refusing", 1);
    let dead = broker.topic("refusing_dead", 1);
    let run = Run::judging(move |_| Reply::Status(status));
    broker.produce(&topic, records(count));
    let mut connector = Connector::start(&broker, "refusing", &file(&topic, &run.url, &dead));
    until_some("the records are tried again", || {
        (run.book().deliveries >= 4 * count).then_some(())
    });
    until_some("/ready names the response", || {
        (connector.ready()).filter(|(ready, why)| *ready == 503 && why.contains(&status.to_string()))
    });
    // A refusal that is under way during the repair would count against its record.
    assert!(connector.terminate().success());
    run.judge(|_| Reply::Status(202));
    connector.restart();
    run.accepted(count);
}

#[test]
fn a_run_that_is_busy_with_every_record_costs_none() {
    let broker = Broker::start();
    let topic = broker.topic("busy", 1);
    let dead = broker.topic("busy_dead", 1);
    let run = Run::judging(|_| Reply::Status(409));
    broker.produce(&topic, records(1));
    let _connector = Connector::start(&broker, "busy", &file(&topic, &run.url, &dead));
    until_some("it is tried more often than retry.attempts", || {
        (run.book().deliveries > 3).then_some(())
    });
}

#[test]
fn refused_records_in_a_row_become_dead_letters_once_the_run_accepts_another() {
    let broker = Broker::start();
    let topic = broker.topic("burst", 1);
    let dead = broker.topic("burst_dead", 1);
    let run = Run::judging(|event| Reply::Status(if event["data"]["value"] == 20 { 202 } else { 422 }));
    broker.produce(&topic, records(20));
    let connector = Connector::start(&broker, "burst", &file(&topic, &run.url, &dead));
    connector.wait("the run counts as broken", |state| state["run"].is_object());
    broker.produce(&topic, records(21).skip(20));
    broker.read(&dead, 20);
    until_some("it is ready", || connector.ready().filter(|(status, _)| *status == 200));
}

#[test]
fn every_attempt_has_its_number() {
    let broker = Broker::start();
    let topic = broker.topic("counted", 1);
    let seen = AtomicU32::new(0);
    let run = Run::judging(move |_| {
        Reply::Status(if seen.fetch_add(1, Ordering::Relaxed) < 3 {
            500
        } else {
            202
        })
    });
    broker.produce(&topic, records(1));
    let file = file(&topic, &run.url, "none") + "\n[observe]\ntrace = \"trace\"";
    let trace = Connector::start(&broker, "counted", &file).trace(4);
    let traced: Vec<_> = trace.iter().map(|line| &line["attempt"]).collect();
    let sent: Vec<u32> = run.book().first.iter().map(|(_, attempt)| *attempt).collect();
    assert_eq!(sent, [1, 2, 3, 4]);
    assert_eq!(serde_json::json!(traced), serde_json::json!(sent));
}

#[test]
fn the_warning_about_a_crashing_command_names_the_record() {
    let broker = Broker::start();
    let topic = broker.topic("crashing", 1);
    broker.produce(&topic, records(1));
    let file = format!("[source]\ntopics = [\"{topic}\"]\n[deliver]\nexec = [\"sh\", \"-c\", \"read event; exit 7\"]");
    let connector = Connector::start(&broker, "crashing", &file);
    let log = until_some("a warning", || {
        Some(connector.log()).filter(|log| log.contains("started again"))
    });
    assert!(log.contains(&format!("exit status: 7 with {topic}-0-0-")), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_run_in_trouble_costs_no_record_though_it_is_the_only_one() {
    let broker = Broker::start();
    let topic = broker.topic("alone", 1);
    let dead = broker.topic("alone_dead", 1);
    let run = Run::judging(|_| Reply::Status(500));
    let mut connector = Connector::start(&broker, "alone", &file(&topic, &run.url, &dead));
    broker.produce(&topic, records(1));
    // More than the maximal number of attempts, in each run of the connector.
    for deliveries in [5, 10] {
        until_some("it is tried again", || {
            (run.book().deliveries >= deliveries).then_some(())
        });
        assert!(connector.terminate().success(), "{}", connector.log());
        connector.restart();
    }
    run.judge(|_| Reply::Status(202));
    run.accepted(1);
}

#[test]
#[ignore = "slow"]
fn a_run_that_limits_its_rate_costs_no_record() {
    let broker = Broker::start();
    let topic = broker.topic("limited", 1);
    let dead = broker.topic("limited_dead", 1);
    let run = Run::judging(|_| Reply::Status([202, 429, 503][rand::random_range(0..3)]));
    let _connector = Connector::start(&broker, "limited", &file(&topic, &run.url, &dead));
    broker.produce(&topic, records(60));
    run.accepted(60);
}

#[test]
#[ignore = "slow"]
fn records_that_keep_failing_hold_up_no_other_key() {
    let broker = Broker::start();
    let topic = broker.topic("failing", 1);
    let run = Run::judging(|event| match event["data"]["value"].as_i64() {
        Some(..80) => Reply::Status(500),
        Some(..100) => Reply::Status(503),
        _ => Reply::Status(202),
    });
    // If each of them doubled the pause between probes, the last record would wait for hours.
    let file = file(&topic, &run.url, "none").replace("500ms", "1h");
    broker.produce(&topic, records(100));
    let _connector = Connector::start(&broker, "failing", &file);
    until_some("the run is probed", || (run.book().deliveries > 64).then_some(()));
    broker.produce(&topic, records(101).skip(100));
    run.accepted(1);
}

#[test]
#[ignore = "slow"]
fn a_partition_without_a_leader_holds_up_no_other() {
    let broker = Broker::mocked();
    let topic = broker.topic("headless", 2);
    broker.produce_to(&topic, 1, b"1", OwnedHeaders::new());
    broker.depose_leader(&topic, 0);
    let run = Run::start();
    let _connector = Connector::start(&broker, "headless", &file(&topic, &run.url, "none"));
    run.accepted(1);
}

#[test]
#[ignore = "slow"]
#[allow(unsafe_code)]
fn header_names_may_hold_any_bytes() {
    let broker = Broker::mocked();
    let topic = broker.topic("headers", 1);
    // SAFETY: librdkafka does not interpret the name, and no other code uses it as text.
    let name = unsafe { String::from_utf8_unchecked(vec![0xff]) };
    let header = Header {
        key: &name,
        value: Some("x"),
    };
    broker.produce_to(&topic, 0, b"1", OwnedHeaders::new().insert(header));
    let run = Run::start();
    let _connector = Connector::start(&broker, "headers", &file(&topic, &run.url, "none"));
    run.accepted(1);
}

#[test]
#[ignore = "slow"]
fn a_large_record_that_came_compressed_fits_the_dead_letter_topic() {
    let broker = Broker::start();
    let topic = broker.topic("large", 1);
    let dead = broker.topic("large_dead", 1);
    let run = Run::start();
    let _connector = Connector::start(&broker, "large", &file(&topic, &run.url, &dead));
    let large = "no JSON ".repeat(400_000);
    broker.produce(&topic, [("k".to_owned(), &large)]);
    assert_eq!(broker.read(&dead, 1)[0].payload(), Some(large.as_bytes()));
}

#[test]
#[ignore = "slow"]
fn a_schema_registry_that_does_not_respond_costs_no_record() {
    let runtime = Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    let schema = registry.register("numbers", "AVRO", "\"long\"", &[]);
    registry.fail(Some(Fault::Status(503)));
    let broker = Broker::start();
    let topic = broker.topic("typed", 3);
    let dead = broker.topic("typed_dead", 1);
    let run = Run::start();
    let file = file(&topic, &run.url, &dead).replace("[deliver]", "value = \"registry\"\n[deliver]");
    let file = format!("{file}\n[registry]\nurl = \"{}\"", registry.url());
    let connector = Connector::start(&broker, "typed", &file);
    broker.produce(&topic, (0..500).map(|n| (format!("k{n}"), framed(schema, &[2]))));
    // Far more requests than the maximal number of attempts for a record.
    until_some("the connector goes on asking", || {
        (registry.requests().len() >= 20).then_some(())
    });
    std::thread::sleep(outage());
    assert_eq!(run.book().deliveries, 0);
    registry.fail(None);
    run.accepted(500);
    assert_eq!(
        connector.metric("tessari_connect_dead_letters_total{stage=\"decode\"}"),
        0.0
    );
}

#[test]
#[ignore = "slow"]
fn refused_and_undecodable_records_become_unchanged_dead_letters() {
    let broker = Broker::start();
    let topic = broker.topic("judged", 1);
    let dead = broker.topic("judged_dead", 1);
    let run = Run::judging(|event| match event["data"]["value"].as_i64() {
        Some(1) => Reply::Status(422),
        Some(2) => Reply::Status(500),
        _ => Reply::Status(202),
    });
    let connector = Connector::start(&broker, "judged", &file(&topic, &run.url, &dead));
    let odd = [("k".to_owned(), "{ no JSON".to_owned())];
    broker.produce(&topic, records(20).chain(odd));
    run.accepted(18);
    // A failure counts as an attempt only if the run has accepted other events since the last one.
    let mut others = (100..).map(|n| (format!("k{n}"), n.to_string()));
    until_some("the failed records are given up", || {
        broker.produce(&topic, others.next());
        (connector.metric("tessari_connect_dead_letters_total{stage=\"deliver\"}") == 2.0).then_some(())
    });
    let dead_letters = broker.read(&dead, 3);
    let mut found: Vec<(String, String, String)> = dead_letters
        .iter()
        .map(|dead_letter| {
            let headers = dead_letter.headers().expect("headers");
            let header = |name: &str| {
                let header = headers.iter().find(|h| h.key == name).expect(name);
                String::from_utf8(header.value.expect("a value").to_vec()).expect("text")
            };
            let value = String::from_utf8(dead_letter.payload().expect("a value").to_vec()).expect("text");
            assert_eq!(header("__connect.errors.topic"), topic);
            (value, header("__connect.errors.stage"), header("tessari.attempts"))
        })
        .collect();
    found.sort();
    // Attempts that did not count are attempts, too.
    let failed = run
        .book()
        .first
        .iter()
        .filter(|(event, _)| event.contains("\"k2\""))
        .count()
        .to_string();
    let expected = [
        ("1", "deliver", "1"),
        ("2", "deliver", &failed),
        ("{ no JSON", "decode", "1"),
    ];
    assert_eq!(
        found,
        expected.map(|(a, b, c)| (a.to_owned(), b.to_owned(), c.to_owned()))
    );
    connector.wait("no records are waiting", |state| state["partitions"][0]["lag"] == 0);
}

#[test]
#[ignore = "slow"]
fn a_record_that_waits_for_the_dead_letter_topic_stops_no_probe_of_the_run() {
    let broker = Broker::start();
    let topic = broker.topic("probed", 1);
    let run = Run::judging(|_| Reply::Status(422));
    let dead = format!("{topic}_dead");
    let connector = Connector::start(&broker, "probed", &file(&topic, &run.url, &dead));
    broker.produce(&topic, records(1));
    until_some("the dead letter has no topic", || {
        connector
            .log()
            .contains(&format!("dead-letter topic {dead}:"))
            .then_some(())
    });
    run.judge(|_| Reply::Status(401));
    broker.produce(&topic, records(10).skip(1));
    connector.wait("deliveries stop", |state| state["run"]["reason"].is_string());
    broker.topic("probed_dead", 1);
    let dead_letter = broker.read(&dead, 1).remove(0);
    let status = dead_letter
        .headers()
        .expect("headers")
        .iter()
        .find(|h| h.key == "tessari.status");
    assert_eq!(
        status.and_then(|h| h.value),
        Some(&b"422"[..]),
        "the letter keeps its cause"
    );
    run.judge(|_| Reply::Status(202));
    run.accepted(9);
}

#[test]
#[ignore = "slow"]
fn a_connector_ends_though_the_cluster_does_not_respond() {
    let broker = Broker::own();
    let topic = broker.topic("frozen", 1);
    let run = Run::start();
    let file = format!(
        "[source]\ntopics = [\"{topic}\"]\ndrain = \"1s\"\n[deliver]\nurl = \"{}\"",
        run.url
    );
    let mut connector = Connector::start(&broker, "frozen", &file);
    broker.produce(&topic, records(100));
    run.accepted(1);
    broker.freeze();
    assert_eq!(connector.terminate().code(), Some(130), "{}", connector.log());
}

#[test]
fn no_delivery_waits_for_the_log() {
    let broker = Broker::start();
    let topic = broker.topic("unlogged", 1);
    let dead = broker.topic("unlogged_dead", 1);
    let run = Run::judging(|_| Reply::Status(202));
    let mut connector = Connector::start(&broker, "unlogged", &file(&topic, &run.url, &dead));
    let mut pipe = connector.restart_with_paused_log();
    broker.produce(&topic, records(10));
    run.accepted(10);
    pipe.read_until("INFO");
    assert!(connector.terminate().success());
}

#[test]
fn sighup_does_not_end_a_connector() {
    let broker = Broker::start();
    let topic = broker.topic("reloaded", 1);
    let dead = broker.topic("reloaded_dead", 1);
    let run = Run::judging(|_| Reply::Status(202));
    let mut connector = Connector::start(&broker, "reloaded", &file(&topic, &run.url, &dead));
    connector.wait("it runs", |_| true);
    connector.signal(libc::SIGHUP);
    connector.wait("it logs the signal", |_| connector.log().contains("SIGHUP"));
    broker.produce(&topic, records(10));
    run.accepted(10);
    assert!(connector.terminate().success());
}

#[test]
#[ignore = "slow"]
fn a_connector_whose_session_has_expired_is_not_ready() {
    let broker = Broker::own();
    let run = Run::start();
    let topic = broker.topic("orders", 1);
    let dead = broker.topic("dead", 1);
    let connector = Connector::start(&broker, "billing", &file(&topic, &run.url, &dead));
    connector.wait("it has joined", |state| state["assigned"] == true);
    broker.freeze();
    until_some("it is not ready", || {
        connector.ready().filter(|(status, _)| *status == 503)
    });
}

#[test]
#[ignore = "slow"]
fn a_connector_that_joins_or_rejoins_without_partitions_is_ready() {
    let broker = Broker::own();
    let run = Run::start();
    let topic = broker.topic("orders", 1);
    let dead = broker.topic("dead", 1);
    let has_the_partition = |state: &serde_json::Value| state["partitions"][0].is_object();
    let stands_by = |state: &serde_json::Value| !has_the_partition(state) && state["assigned"] == true;
    // With KIP-848, the broker's session timeout of 45 seconds applies.
    for (group, protocol) in [("classic", ""), ("consumer", "group.protocol = 'consumer'")] {
        let file = format!("{protocol}\n{}", file(&topic, &run.url, &dead));
        let first = Connector::start(&broker, group, &file);
        first.wait("it has the partition", has_the_partition);
        let second = Connector::start(&broker, group, &file);
        second.wait("it stands by", stands_by);
        first.signal(libc::SIGSTOP);
        second.wait("it has taken over", has_the_partition);
        first.signal(libc::SIGCONT);
        first.wait("it stands by", stands_by);
    }
}

#[test]
fn a_paused_connector_says_so_in_its_commits_and_its_metrics() {
    const READY: &str = "tessari_connect_ready{group=\"paused\"}";
    let broker = Broker::start();
    let topic = broker.topic("paused", 1);
    broker.produce(&topic, records(1));
    let run = Run::judging(|_| Reply::Status(503));
    let connector = Connector::start(&broker, "paused", &file(&topic, &run.url, "paused_dead"));
    let until_paused = |expected: bool| {
        harness::wait::until("the commit and the metric agree", || {
            let is_marked = broker.metadata("paused", &topic).contains(",paused=handler:");
            is_marked == expected && connector.metric(READY) == f64::from(!expected)
        });
    };
    until_paused(true);
    run.judge(|_| Reply::Status(202));
    until_paused(false);
}
