//! Appends and reads entries with redis-py, raw commands, and Kafka clients.

use super::python::Python;
use super::wire::{Wire, ids, timeless};
use super::{creating_node, node};
use crate::support::requests::list_offset;
use harness::process::Process;
use harness::wait::TIMEOUT;
use rdkafka::Message;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::{Value, json};
use std::io::Write;

#[test]
#[ignore = "needs Python"]
fn redis_py_appends_and_reads_in_both_versions_of_the_protocol() {
    let node = node();
    let mut python = Python::start(&node, None);
    // Without options, the client uses its default protocol.
    for (client, how) in [
        ("two", json!({"protocol": 2})),
        ("three", json!({"protocol": 3})),
        ("plain", json!({"client_name": "plain"})),
    ] {
        let response = python.connect(client, how);
        assert_eq!(response, json!({"ok": true}), "{client}");
    }
    let mut last = 0;
    let mut added = Vec::new();
    for client in ["two", "three", "plain"] {
        let total = json!({"total": "120.00", "customer": "c-17"});
        let first = last + 1;
        for _ in 0..3 {
            last += 1;
            let id = python.ok(client, "xadd", json!(["t", total]));
            assert_eq!(timeless(&id), format!("\"T-{last}\""), "{client}");
            added.push(id);
        }
        let id = |position: i64| added[position as usize - 1].as_str().expect("an id");
        let entry = |position: i64| json!([id(position), total]);
        assert_eq!(python.ok(client, "xlen", json!(["t"])), json!(last));
        let three = json!([entry(first), entry(first + 1), entry(last)]);
        assert_eq!(python.ok(client, "xrange", json!(["t", id(first), "+"])), three);
        assert_eq!(
            python.ok(client, "xrevrange", json!(["t", "+", "-", 2])),
            json!([entry(last), entry(last - 1)])
        );
        assert_eq!(
            python.ok(client, "xrange", json!(["t", format!("({}", id(first)), "+", 1])),
            json!([entry(first + 1)])
        );
        let read = python.ok(client, "xread", json!([{"t": id(last - 1)}]));
        let reported = if read.is_object() {
            read["t"].clone()
        } else {
            read[0][1].clone()
        };
        // A list of entries, in the form of this client version.
        assert!(reported.to_string().contains(&entry(last).to_string()), "{read}");
        let nothing = python.ok(client, "xread", json!([{"t": id(last)}, null, 1]));
        assert!(
            nothing == json!([]) || nothing == json!({}) || nothing.is_null(),
            "{nothing}"
        );
        let info = python.ok(client, "xinfo_stream", json!(["t"]));
        assert_eq!(info["length"], json!(last), "{info}");
        assert_eq!(info["last-generated-id"], json!(id(last)), "{info}");
        assert_eq!(info["last-entry"], entry(last), "{info}");
        assert_eq!(
            python.ok(client, "exists", json!(["t", "none", "shop.orders.wide"])),
            json!(2)
        );
        assert_eq!(python.ok(client, "type", json!(["t"])), json!("stream"));
        assert_eq!(python.ok(client, "xlen", json!(["none"])), json!(0));
        let (class, says) = python.error(client, "xadd", json!(["none", {"a": "1"}]));
        assert_eq!(class, "ResponseError");
        assert!(says.contains("DEFINE TOPIC"), "{says}");
        let (class, says) = python.error(client, "get", json!(["t"]));
        assert_eq!(
            (class.as_str(), says.as_str()),
            ("ResponseError", "unknown command 'GET'")
        );
        let (_, says) = python.error(client, "xdel", json!(["t", "1-0"]));
        assert!(says.contains("append-only"), "{says}");
    }
    let many: Vec<Value> = (0..200).map(|n| json!(["xadd", "t", {"n": n.to_string()}])).collect();
    let response = python.ask(&json!({"client": "three", "pipeline": many, "transaction": false}));
    let ids: Vec<String> = (1..=200).map(|n| format!("T-{}", last + n)).collect();
    assert_eq!(timeless(&response), json!({"ok": ids}).to_string());
    let trimmed = json!({"client": "two", "call": "xtrim", "args": ["t"], "kwargs": {"minid": response["ok"][0]}});
    assert_eq!(python.ask(&trimmed), json!({"ok": last}));
    assert_eq!(python.ok("two", "xlen", json!(["t"])), json!(200));
    assert_eq!(python.ok("two", "command_count", json!([])), json!(31));
    assert!(python.ok("two", "info", json!([]))["redis_version"].is_string());
}

#[test]
#[ignore = "needs Python"]
fn fields_and_values_of_any_bytes_come_back_as_they_were() {
    let node = node();
    let mut python = Python::start(&node, None);
    python.connect("plain", json!({}));
    // A name and a value that are not UTF-8, and texts that look like hex.
    let fields = json!({"hex:ff00": "hex:00fe", "name": "hex:80", "0xaa": "80"});
    let id = python.ok("plain", "xadd", json!(["t", fields]));
    let read = python.ok("plain", "xrange", json!(["t"]));
    assert_eq!(read, json!([[id, {"[255, 0]": [0, 254], "name": [128], "0xaa": "80"}]]));
    let reported = node.script("USE NAMESPACE shop DATABASE orders; READ FROM t;");
    assert!(
        reported.contains("value: { '0xaa': '80', '0xff00': 0x00fe, name: 0x80 }"),
        "{reported}"
    );
}

#[test]
fn ids_go_on_where_a_topic_is_declared_again() {
    let node = node();
    let mut wire = Wire::connect(node.resp);
    let mut last = String::from("0-0");
    for _ in 0..3 {
        for value in ["1", "2", "3"] {
            let id = wire.ask(&["XADD", "t", "*", "a", value]);
            assert!(ids(&id) > ids(&last), "{id} behind {last}");
            // A reader that resumes from the last id misses no entry.
            let next = wire.ask(&["XREAD", "STREAMS", "t", &last]);
            assert_eq!(next, format!("[[t [[{id} [a {value}]]]]]"));
            last = id;
        }
        node.script("USE NAMESPACE shop DATABASE orders; DROP TOPIC t; DEFINE TOPIC t;");
        assert_eq!(wire.ask(&["XREAD", "STREAMS", "t", &last]), "*-1");
    }
    assert_eq!(wire.ask(&["XRANGE", "t", "-", &last]), "[]");
}

#[test]
#[ignore = "needs Python"]
fn an_append_trims_its_stream() {
    let node = node();
    let mut python = Python::start(&node, None);
    python.connect("plain", json!({}));
    let mut add = |options: Value| {
        let task = json!({"client": "plain", "call": "xadd", "args": ["t", {"a": "1"}], "kwargs": options});
        let response = python.ask(&task);
        assert!(response["ok"].is_string(), "{options}: {response}");
        python.ok("plain", "xlen", json!(["t"])).as_i64().expect("a length")
    };
    for expected in [1, 2, 3, 3, 3] {
        assert_eq!(add(json!({"maxlen": 3, "approximate": false})), expected);
    }
    // By default, redis-py requests approximate trimming: more entries may remain, but not without limit.
    let longest = (0..250).map(|_| add(json!({"maxlen": 3}))).max();
    assert!(longest > Some(3) && longest < Some(200), "{longest:?}");
    assert_eq!(add(json!({"minid": "99999999999999", "approximate": false})), 0);
}

#[test]
#[ignore = "needs Python"]
fn redis_py_pipelines_are_transactions() {
    let node = node();
    let mut python = Python::start(&node, None);
    for (client, how) in [("two", json!({"protocol": 2})), ("three", json!({"protocol": 3}))] {
        python.connect(client, how);
        let before = python.ok(client, "xlen", json!(["t"])).as_i64().expect("a length");
        let ids = [before + 1, before + 2].map(|position| format!("T-{position}"));
        let commands = json!([["xadd", "t", {"n": "1"}], ["xadd", "t", {"n": "2"}], ["xlen", "t"]]);
        let response = python.ask(&json!({"client": client, "pipeline": commands}));
        assert_eq!(
            timeless(response),
            json!({"ok": [ids[0], ids[1], before + 2]}).to_string()
        );
        // An unsupported command prevents the others from running.
        let commands = json!([["xadd", "t", {"n": "3"}], ["get", "t"], ["xadd", "t", {"n": "4"}]]);
        let response = python.ask(&json!({"client": client, "pipeline": commands}));
        assert!(
            response["says"].to_string().contains("unknown command 'GET'"),
            "{response}"
        );
        assert_eq!(python.ok(client, "xlen", json!(["t"])), json!(before + 2));
    }
}

#[test]
#[ignore = "needs Python"]
fn a_read_that_waits_is_woken_by_an_append_of_any_port() {
    let node = node();
    let mut python = Python::start(&node, None);
    python.connect("reader", json!({"protocol": 3}));
    let mut writer = Wire::connect(node.resp);
    let wait = json!({"client": "reader", "call": "xread", "args": [{"t": "$", "wide/1": "$"}, 10, 0]});
    let waits = || {
        let metrics = node.get("/metrics").expect("metrics").1;
        // The metrics show its connection, but not a waiting command.
        metrics.contains("tessaridb_resp_connections 2")
    };
    for (from, what) in [("resp", "XADD"), ("http", "CREATE")] {
        python.send(&wait);
        harness::wait::until("the read is under way", waits);
        // Keep appending until the read returns, because the read may not have begun yet.
        let response = std::thread::scope(|scope| {
            let reading = scope.spawn(|| python.response());
            while !reading.is_finished() {
                match from {
                    "resp" => drop(writer.ask(&["XADD", "t", "*", "by", what])),
                    _ => drop(node.script("USE NAMESPACE shop DATABASE orders; CREATE t = { by: 'CREATE' };")),
                }
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
            reading.join().expect("a response")
        });
        assert!(response["ok"].to_string().contains(what), "{response}");
    }
}

#[test]
fn keys_name_topics_and_their_partitions() {
    let node = node();
    let mut wire = Wire::connect(node.resp);
    // The documentation states the partitions of these customers.
    assert_eq!(timeless(wire.ask(&["XADD", "wide", "*", "customer", "c-42"])), "T-1");
    assert_eq!(timeless(wire.ask(&["XADD", "wide", "*", "customer", "c-17"])), "T-1");
    assert_eq!(timeless(wire.ask(&["XADD", "wide/2", "*", "customer", "c-17"])), "T-1");
    assert_eq!(wire.ask(&["XLEN", "wide"]), ":3");
    assert_eq!(wire.ask(&["XLEN", "shop.orders.wide/1"]), ":1");
    assert_eq!(
        timeless(wire.ask(&["XRANGE", "wide/2", "-", "+"])),
        "[[T-1 [customer c-17]]]"
    );
    assert_eq!(
        timeless(wire.ask(&["XREAD", "STREAMS", "wide/0", "wide/1", "wide/2", "0", "$", "+"])),
        "[[wide/0 [[T-1 [customer c-42]]]] [wide/2 [[T-1 [customer c-17]]]]]"
    );
    for (command, says) in [
        (
            &["XRANGE", "wide", "-", "+"][..],
            "-ERR wide has 3 partitions, each a stream of its own: use wide/0 to wide/2",
        ),
        (
            &["XLEN", "wide/3"],
            "-ERR wide has no partition 3: it has 3, numbered from 0",
        ),
        (&["XLEN", "a.b"], "-ERR a topic is named"),
        (&["XLEN", "wide/x"], ":0"),
        (&["DEL", "t"], "-ERR del is not supported: a topic is append-only"),
        (&["WATCH", "t"], "-ERR watch is not supported"),
        (
            &["XADD", "wide", "MAXLEN", "10", "*", "a", "b"],
            "-ERR wide has 3 partitions, each a stream of its own: use wide/0 to wide/2",
        ),
        (&["XADD", "t", "*", "a", "1", "a", "2"], "-ERR duplicate field"),
        (
            &["XADD", "t", "*", "a"],
            "-ERR wrong number of arguments for 'xadd' command",
        ),
        (&["XRANGE", "t", "x", "+"], "-ERR Invalid stream ID"),
        (&["SELECT", "1"], "-ERR DB index is out of range"),
        (&["AUTH", "secret"], "-ERR AUTH needs a user and a password"),
        (&["HELLO", "4"], "-NOPROTO"),
    ] {
        let response = wire.ask(command);
        assert!(response.starts_with(says), "{command:?}: {response}");
    }
    assert_eq!(wire.ask(&["XADD", "none", "NOMKSTREAM", "*", "a", "1"]), "$-1");
    assert_eq!(wire.ask(&["RESET"]), "+RESET");
    assert_eq!(wire.ask(&["QUIT"]), "+OK");
    assert!(wire.is_closed());
    let mut words = Wire::connect(node.resp);
    words.stream.write_all(b"ECHO \"a b\"\r\nPING\n").expect("taken");
    assert_eq!(
        (words.next(), words.next()),
        (Some("a b".to_owned()), Some("+PONG".to_owned()))
    );
}

#[test]
fn xadd_creates_a_stream_within_the_limit_of_topics() {
    let flags = "--kafka-plain-names --kafka-auto-create --kafka-auto-create-limit 1 --kafka-partitions 3";
    let node = Process::start(&flags.split(' ').collect::<Vec<_>>());
    let mut redis = Wire::connect(node.resp);
    for (command, expected) in [
        ("XADD a NOMKSTREAM * n 1", "$-1"),
        ("XADD b * n 1 n 2", "-ERR duplicate field"),
        ("XADD c/0 * n 1", "-ERR c/0 names a partition"),
        ("XADD __consumer_offsets * n 1", "-ERR Kafka reserves"),
        ("XADD d * n 1", "T-1"),
        ("XRANGE d - +", "[[T-1 [n 1]]]"),
        ("XADD e * n 1", "-ERR"),
        ("EXISTS a b c d e", ":1"),
    ] {
        let reply = timeless(redis.run(command));
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

#[test]
fn trimmed_entries_do_not_fill_a_storage_quota() {
    let node = node();
    node.script("ALTER QUOTA FOR DATABASE shop.orders STORAGE 1000000");
    let mut redis = Wire::connect(node.resp);
    let stored = || node.script("INFO FOR QUOTAS");
    for size in [700_000, 500_000] {
        redis.ask(&["XADD", "t", "MAXLEN", "1", "*", "n", &"x".repeat(size)]);
        harness::wait::until("only the last entry counts", || {
            stored().contains(&format!("stored: {}", size / 1000))
        });
    }
}

#[test]
fn each_key_has_a_topic_of_its_own() {
    let node = creating_node();
    let mut redis = Wire::connect(node.resp);
    for key in [
        "jobs:mail",
        "jobs.mail",
        "jobs-mail",
        "jobs_mail",
        "jobs/mail",
        "jobs_x3A_mail",
        "{jobs}é",
    ] {
        assert_eq!(timeless(redis.ask(&["XADD", key, "*", "n", "1"])), "T-1", "{key}");
    }
    redis.run("XADD jobs:mail * n 2");
    let (error, end, _) = list_offset(&mut harness::wire::Wire::connect(node.kafka), "jobs_x3A_mail", -1);
    assert_eq!((error, end), (0, 2));
}

#[test]
fn what_kafka_writes_resp_reads_and_the_reverse() {
    let node = node();
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .set("compression.type", "lz4")
        .create()
        .expect("a producer");
    let headers = || {
        OwnedHeaders::new().insert(Header {
            key: "source",
            value: Some("web"),
        })
    };
    let record = || BaseRecord::<str, [u8]>::to("t");
    let send = |record: BaseRecord<'_, str, [u8]>| {
        producer.send(record).map_err(|(error, _)| error).expect("taken");
        // One at a time, so that their order is fixed.
        producer.flush(TIMEOUT).expect("acknowledged");
    };
    send(record().key("c-17").payload(b"120.00").headers(headers()));
    send(record().key("k").payload(br#"{"z": 1.50, "a": {"b": [1]}}"#));
    send(record().payload(br#"{"z":"\u00e9"}"#));
    send(record().key("gone"));
    let mut wire = Wire::connect(node.resp);
    assert_eq!(
        timeless(wire.ask(&["XRANGE", "t", "-", "+"])),
        "[[T-1 [value 120.00 kafka.key c-17 kafka.header.source web]] \
          [T-2 [z 1.50 a {\"b\": [1]} kafka.key k]] [T-3 [z é]] [T-4 [kafka.key gone]]]"
    );
    assert_eq!(
        timeless(wire.ask(&["XADD", "t", "*", "total", "33.10", "customer", "c-17"])),
        "T-5"
    );
    let reported = node.script("USE NAMESPACE shop DATABASE orders; READ FROM t AFTER 4;");
    assert!(
        reported.contains("value: { customer: 'c-17', total: '33.10' }"),
        "{reported}"
    );
    node.script("USE NAMESPACE shop DATABASE orders; CREATE t = { customer: 'c-42', total: 8.5, at: 1h };");
    assert_eq!(
        timeless(wire.ask(&["XREVRANGE", "t", "+", "-", "COUNT", "1"])),
        "[[T-6 [at 1h customer c-42 total 8.5]]]"
    );

    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .set("group.id", "unused")
        .set("enable.auto.commit", "false")
        .create()
        .expect("a consumer");
    let mut partitions = TopicPartitionList::new();
    partitions
        .add_partition_offset("t", 0, Offset::Offset(4))
        .expect("an offset");
    consumer.assign(&partitions).expect("assigned");
    let message = consumer.poll(TIMEOUT).expect("a message in time").expect("a message");
    assert_eq!((message.offset(), message.key()), (4, None));
    assert_eq!(message.payload(), Some(&br#"{"total":"33.10","customer":"c-17"}"#[..]));
    assert!(message.timestamp().to_millis().is_some_and(|at| at > 1_600_000_000_000));
}
