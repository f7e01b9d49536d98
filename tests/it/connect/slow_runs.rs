//! A slow key, partition or schema holds back only what depends on it, and a requested pause holds.

use super::poison::framed;
use super::trouble::records;
use super::{Broker, Connector, Reply, Run};
use harness::registry::{Fault, RegistryServer};
use harness::wait::until;

/// A connector file whose deliveries never time out in a test.
fn file(topic: &str, source: &str, run: &Run) -> String {
    let url = &run.url;
    format!("[source]\ntopics = [\"{topic}\"]\n{source}\n[deliver]\nurl = \"{url}\"\ntimeout = \"1h\"")
}

fn run_with_slow_key() -> Run {
    Run::judging(|event| match event["subject"].as_str() {
        Some("slow") => Reply::WhenReleased,
        _ => Reply::Status(202),
    })
}

/// 3 MB in 300 records.
fn slow_records() -> impl Iterator<Item = (String, String)> {
    std::iter::repeat_n(("slow".into(), format!("\"{}\"", "x".repeat(10_000))), 300)
}

#[test]
fn a_partition_uses_the_buffer_that_idle_ones_leave() {
    let broker = Broker::start();
    let topic = broker.topic("uneven", 48);
    broker.produce_in(&topic, Some(0), slow_records().chain(records(50)));
    let run = run_with_slow_key();
    let _connector = Connector::start(&broker, "uneven", &file(&topic, "", &run));
    run.accepted(50);
    run.release();
    run.accepted(350);
}

#[test]
fn a_partition_that_fills_the_buffer_stops_no_other() {
    let broker = Broker::start();
    let topic = broker.topic("reserved", 2);
    broker.produce_in(&topic, Some(0), slow_records());
    let run = run_with_slow_key();
    let connector = Connector::start(&broker, "reserved", &file(&topic, "buffer = \"1MiB\"", &run));
    connector.wait("the buffer is full", |state| {
        state["buffered_bytes"].as_u64() >= Some(7 << 17)
    });
    broker.produce_in(&topic, Some(1), records(500));
    run.accepted(500);
    assert!(connector.metric("tessari_connect_buffered_bytes") < f64::from(1 << 20) + 20_000.0);
}

#[test]
fn slow_runs_with_large_records_leave_memory_for_other_partitions() {
    let broker = Broker::start();
    let topic = broker.topic("large", 2);
    let large = |key: String| (key, format!("\"{}\"", "x".repeat(200_000)));
    broker.produce_in(&topic, Some(0), (0..12).map(|n| large(format!("slow{n}"))));
    let run = Run::judging(|event| match event["subject"].as_str() {
        Some("quick") => Reply::Status(202),
        _ => Reply::WhenReleased,
    });
    let connector = Connector::start(&broker, "large", &file(&topic, "buffer = \"4MiB\"", &run));
    connector.wait("the slow records are taken", |state| state["in_flight"] == 12);
    broker.produce_in(&topic, Some(1), std::iter::once(large("quick".into())));
    run.accepted(1);
    run.release();
    run.accepted(13);
}

#[test]
#[ignore = "slow"]
fn a_registry_that_hangs_delays_no_record_with_a_cached_schema() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    let cached = registry.register("numbers", "AVRO", "\"long\"", &[]);
    let new = registry.register("numbers", "AVRO", "\"int\"", &[]);
    let of_schema = |id, prefix, count| (0..count).map(move |n| (format!("{prefix}{n}"), framed(id, &[2])));
    let broker = Broker::start();
    let topic = broker.topic("schemas", 2);
    let run = Run::start();
    let file = file(&topic, "value = \"registry\"", &run);
    let connector = Connector::start(
        &broker,
        "schemas",
        &format!("{file}\n[registry]\nurl = \"{}\"", registry.url()),
    );
    broker.produce_in(&topic, Some(1), of_schema(cached, "first", 1));
    run.accepted(1);

    registry.fail(Some(Fault::Silence));
    // More keys than a commit can list, and than may be in flight.
    broker.produce_in(
        &topic,
        Some(0),
        of_schema(new, "new", 1000).chain(of_schema(cached, "behind", 100)),
    );
    broker.produce_in(&topic, Some(1), of_schema(cached, "beside", 1000));
    run.accepted(1101);
    until("/ready names the registry", || {
        (connector.ready()).is_some_and(|(status, why)| status == 503 && why.contains("schema registry"))
    });
    until("the log names the registry", || {
        connector.log().contains("schema registry")
    });
    assert_eq!(run.book().accepted.len(), 1101);

    registry.fail(None);
    run.accepted(2101);
    until("it is ready", || {
        connector.ready().is_some_and(|(status, _)| status == 200)
    });
}

#[test]
fn the_success_of_an_older_request_does_not_end_a_requested_pause() {
    let broker = Broker::start();
    let topic = broker.topic("limited", 1);
    broker.produce(&topic, records(300));
    let run = Run::judging(|event| match event["data"]["value"].as_u64() {
        Some(..10) => Reply::WhenReleased,
        _ => Reply::TooManyRequests,
    });
    let connector = Connector::start(&broker, "limited", &file(&topic, "concurrency = 16", &run));
    connector.wait("only the slow requests are left", |state| {
        state["run"].is_object() && state["in_flight"] == 10
    });
    let before = run.book().deliveries.max(20);
    run.release();
    connector.wait("they are accepted", |state| {
        state["partitions"][0]["committed"] == 10 && state["in_flight"] == 0
    });
    assert!(run.book().deliveries <= before, "{}", run.book().deliveries);
}

/// The rule in docs/connect/connect.md, for the default buffer.
pub fn documented_memory_mib(partitions: u64) -> u64 {
    50 + 64 * 3 / 2 + 2 * partitions
}

#[test]
#[ignore = "slow"]
fn large_records_take_no_more_memory_than_the_page_says() {
    const PARTITIONS: u64 = 48;
    const RECORDS: usize = 600;
    let broker = Broker::start();
    let topic = broker.topic("large", PARTITIONS as i32);
    let digits = (0..900_000 / 32).map(|_| format!("{:032x}", rand::random::<u128>()));
    let value = format!("\"{}\"", String::from_iter(digits));
    broker.produce(&topic, (0..RECORDS).map(|n| (format!("k{n}"), &value)));
    let run = Run::judging(|_| Reply::WhenReleased);
    let connector = Connector::start(&broker, "large", &file(&topic, "", &run));
    connector.wait("the buffer is full", |state| {
        state["buffered_bytes"].as_u64() >= Some(60 << 20)
    });
    run.release();
    run.accepted(RECORDS);
    let peak_mib = connector.peak_memory_kib() >> 10;
    assert!(peak_mib <= documented_memory_mib(PARTITIONS), "{peak_mib} MiB");
}
