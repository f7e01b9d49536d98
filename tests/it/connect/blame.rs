//! Responses that may be the fault of the record or of the run. Bad records stop no others, and a bad run costs none.

use super::trouble::{file, records};
use super::{Broker, Connector, Reply, Run};
use harness::wait::until;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::sync::atomic::{AtomicUsize, Ordering};

const DEAD_LETTERS: &str = "tessari_connect_dead_letters_total{stage=\"deliver\"}";

/// A run that responds with `status` to the values below `bad`.
fn firewall(status: u16, bad: usize) -> Run {
    Run::judging(move |event| {
        let is_bad = event["data"]["value"].as_u64() < Some(bad as u64);
        Reply::Status(if is_bad { status } else { 202 })
    })
}

/// Writes good records until there are `count` dead letters.
fn produce_until_dead(broker: &Broker, topic: &str, connector: &Connector, count: usize) {
    connector.wait("it runs", |_| true);
    let mut good = records(usize::MAX).skip(10_000);
    until("the bad records have used up their attempts", || {
        broker.produce(topic, good.next());
        connector.metric(DEAD_LETTERS) == count as f64
    });
}

#[test]
fn records_that_a_firewall_blocks_stop_no_other_key() {
    let broker = Broker::start();
    let topic = broker.topic("firewall", 1);
    broker.produce(&topic, records(1_556));
    let run = firewall(403, 100);
    let defaults = format!("[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{}\"", run.url);
    let _connector = Connector::start(&broker, "firewall", &defaults);
    run.accepted(1_456);
}

#[test]
#[ignore = "slow"]
fn more_bad_records_without_keys_than_a_commit_can_list_stop_no_others() {
    let broker = Broker::start();
    let topic = broker.topic("row", 1);
    let producer: BaseProducer = broker.client().create().expect("a producer");
    for (_, value) in records(700) {
        let sent = producer.send(BaseRecord::<str, _>::to(&topic).payload(&value));
        sent.expect("space in the queue");
    }
    producer.flush(harness::wait::TIMEOUT).expect("acknowledged");
    for status in [403, 422, 500] {
        let name = format!("row_{status}");
        let run = firewall(status, 600);
        let dead = broker.topic(&name, 1);
        let file = file(&topic, &run.url, &dead).replace("[deliver]", "order = \"key-only\"\n[deliver]");
        let connector = Connector::start(&broker, &name, &file);
        run.accepted(100);
        produce_until_dead(&broker, &topic, &connector, 600);
    }
}

#[test]
#[ignore = "slow"]
fn a_record_that_is_always_rejected_among_accepted_ones_uses_up_its_attempts() {
    let broker = Broker::start();
    let topic = broker.topic("rejected", 1);
    let dead = broker.topic("rejected_dead", 1);
    let statuses = [302, 401, 403, 404, 406, 410, 415, 431];
    broker.produce(&topic, records(statuses.len()));
    let run = Run::judging(move |event| {
        let value = event["data"]["value"].as_u64().expect("a number");
        Reply::Status(*statuses.get(value as usize).unwrap_or(&202))
    });
    let connector = Connector::start(&broker, "rejected", &file(&topic, &run.url, &dead));
    produce_until_dead(&broker, &topic, &connector, statuses.len());
}

#[test]
#[ignore = "slow"]
fn records_that_a_command_rejects_or_exits_at_use_up_their_attempts() {
    // An id ends with the offset and a checksum.
    const RUN: &str = r#"
while read -r event; do
    id=${event#*\"id\":\"}
    id=${id%%\"*}
    case ${id%-*} in
        *-0) exit 77 ;;
        *-? | *-??) status=403 ;;
        *) status=202 ;;
    esac
    echo "{\"id\": \"$id\", \"status\": $status}"
done
"#;
    let broker = Broker::start();
    let topic = broker.topic("command", 1);
    let dead = broker.topic("command_dead", 1);
    broker.produce(&topic, records(100));
    let file = file(&topic, "", &dead).replace("url = \"\"", &format!("exec = {:?}", ["sh", "-c", RUN]));
    let connector = Connector::start(&broker, "command", &file);
    produce_until_dead(&broker, &topic, &connector, 100);
}

#[test]
#[ignore = "slow"]
fn a_record_whose_key_fills_the_buffer_still_uses_up_its_attempts() {
    let broker = Broker::start();
    let topic = broker.topic("filled", 1);
    let dead = broker.topic("filled_dead", 1);
    let padding = " ".repeat(10_000);
    broker.produce(
        &topic,
        (0..400).map(|n| (format!("k{}", n % 2), format!("{n}{padding}"))),
    );
    let run = firewall(403, 1);
    let file = file(&topic, &run.url, &dead)
        .replace("[deliver]", "buffer = \"1MiB\"\n[deliver]")
        .replace("attempts = 3", "attempts = 8");
    let _connector = Connector::start(&broker, "filled", &file);
    run.accepted(399);
}

/// Lets the status depend only on the number of the request, and waits until all records are accepted.
fn costs_no_record(name: &str, attempts: u32, status: fn(usize) -> u16) {
    let broker = Broker::start();
    let topic = broker.topic(name, 1);
    let dead = broker.topic(&format!("{name}_dead"), 1);
    broker.produce(&topic, records(600));
    let requests = AtomicUsize::new(0);
    let run = Run::judging(move |_| Reply::Status(status(requests.fetch_add(1, Ordering::Relaxed))));
    let file = file(&topic, &run.url, &dead)
        .replace("[deliver]", "concurrency = 4\n[deliver]")
        .replace("50ms", "10ms")
        .replace("attempts = 3", &format!("attempts = {attempts}"));
    let _connector = Connector::start(&broker, name, &file);
    run.accepted(600);
}

#[test]
#[ignore = "slow"]
fn a_token_that_expires_between_deliveries_costs_no_record() {
    costs_no_record("expired", 1, |n| if (100..200).contains(&n) { 403 } else { 202 });
}

#[test]
#[ignore = "slow"]
fn a_run_that_flaps_costs_no_record() {
    costs_no_record("flapping", 3, |n| [202, 403, 202, 500][n / 30 % 4]);
}

#[test]
#[ignore = "slow"]
fn a_run_that_sheds_a_share_of_its_requests_costs_no_record() {
    costs_no_record("shedding", 5, |n| [202, 403, 429, 202, 500, 503][n % 6]);
}

#[test]
#[ignore = "slow"]
fn an_outage_behind_a_gateway_costs_no_record() {
    costs_no_record("gateway", 1, |n| if (100..200).contains(&n) { 504 } else { 202 });
}

#[test]
#[ignore = "slow"]
fn a_record_that_always_fails_behind_a_gateway_uses_up_its_attempts() {
    let broker = Broker::start();
    let topic = broker.topic("hanging", 1);
    let dead = broker.topic("hanging_dead", 1);
    let statuses = [408, 502, 504];
    broker.produce(&topic, records(statuses.len()));
    let run = Run::judging(move |event| {
        let value = event["data"]["value"].as_u64().expect("a number");
        Reply::Status(*statuses.get(value as usize).unwrap_or(&202))
    });
    let connector = Connector::start(&broker, "hanging", &file(&topic, &run.url, &dead));
    produce_until_dead(&broker, &topic, &connector, statuses.len());
}

#[test]
#[ignore = "slow"]
fn a_request_to_retry_later_uses_up_no_attempt() {
    use Reply::{RetryAfter, Status};
    const REPLIES: [Reply; 5] = [
        Status(429),
        Status(503),
        RetryAfter(409),
        RetryAfter(413),
        RetryAfter(504),
    ];
    static ATTEMPTS: [AtomicUsize; 5] = [const { AtomicUsize::new(0) }; 5];
    let broker = Broker::start();
    let topic = broker.topic("later", 1);
    let dead = broker.topic("later_dead", 1);
    broker.produce(&topic, records(REPLIES.len()));
    let run = Run::judging(|event| {
        let value = event["data"]["value"].as_u64().expect("a number") as usize;
        let Some(reply) = REPLIES.get(value) else {
            return Status(202);
        };
        ATTEMPTS[value].fetch_add(1, Ordering::Relaxed);
        *reply
    });
    let connector = Connector::start(&broker, "later", &file(&topic, &run.url, &dead));
    connector.wait("it runs", |_| true);
    let mut good = records(usize::MAX).skip(10_000);
    until("each record is retried beyond the limit", || {
        broker.produce(&topic, good.next());
        assert_eq!(connector.metric(DEAD_LETTERS), 0.0);
        ATTEMPTS.iter().all(|count| count.load(Ordering::Relaxed) > 8)
    });
}
