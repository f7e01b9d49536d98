//! A topic's `compression.type`: the broker stores new batches from every writer in the topic's codec.

use crate::resp;
use crate::support::requests::{
    create, elect_preferred_leaders, fetch_one, list_offset, memory_kib, new_producer_id, node, produce, produce_one,
    records, until_led,
};
use bytes::Bytes;
use differential::batch::{Batch, Codec, describe_records};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::program::piped;
use harness::requests::produce_request;
use harness::wait::{until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use record::{Compression, HEADER_LEN, split_batches};
use std::process::Command;

const TYPE: &str = "compression.type";
const PAID: &str = "shop.orders.paid";
const MESSAGE_TOO_LARGE: i16 = 10;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// Sets configs of an existing topic.
pub(crate) fn configure(wire: &mut Wire, topic: &str, configs: &[(&'static str, &'static str)]) {
    let configs = configs.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name((*name).into())
            .with_value(Some((*value).into()))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(StrBytes::from_string(topic.to_owned()))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse = wire.call(ApiKey::IncrementalAlterConfigs, 1, &request);
    assert_eq!(response.responses[0].error_code, 0);
}

/// The first MiB of partition 0.
fn stored(wire: &mut Wire, topic: &str) -> Bytes {
    Bytes::copy_from_slice(records(&fetch_one(wire, topic, 0)))
}

/// The codec of each batch in partition 0.
pub(crate) fn codecs(wire: &mut Wire, topic: &str) -> Vec<Compression> {
    let batches = split_batches(stored(wire, topic));
    batches.map(|batch| batch.unwrap().0.compression().unwrap()).collect()
}

pub(super) fn encode(value: &str, codec: Codec) -> Bytes {
    Batch::of(1, &[value]).codec(codec).encode().unwrap()
}

/// Random text of four letters, in which high compression levels search long for matches.
pub(super) fn letters(len: u32) -> String {
    let letter = |n: u32| char::from(b'a' + (crc_fast::crc32_iscsi(&n.wrapping_mul(n).to_le_bytes()) % 251 % 4) as u8);
    (0..len).map(letter).collect()
}

/// Sends a batch in each codec, and then retries the last one. Checks that `topic` holds each of them once, in `codec`.
fn assert_converts(wire: &mut Wire, topic: &str, codec: Codec) {
    let producer = new_producer_id(wire);
    let end = until_some("the partition has a leader", || {
        let (error, end, _) = list_offset(wire, topic, -1);
        (error == 0).then_some(end)
    });
    let batch = |at: usize| {
        let batch = Batch::of(1000 * at as i64, &["a", "b", "c"]).from_producer(producer, 0, 3 * at as i32);
        batch.with(|batch| batch.records[1].headers = vec![("h".into(), Some("1".into())), ("h".into(), None)])
    };
    // Pipelined, so that a batch that needs no conversion could overtake one that does.
    let order = [0, 1, 2, 3, 4, 5, 5];
    let sent = order.map(|at| {
        let request = produce_request(-1, topic, &[(0, batch(at).codec(Codec::ALL[at]).encode().unwrap())]);
        wire.send(ApiKey::Produce, 9, &request)
    });
    for (at, correlation) in order.into_iter().zip(sent) {
        let response: ProduceResponse = wire.receive(ApiKey::Produce, 9, correlation);
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!((partition.error_code, partition.base_offset), (0, end + 3 * at as i64));
    }
    let mut found = describe_records(records(&fetch_one(wire, topic, end)));
    let mut expected = Vec::new();
    for (at, found) in found.as_array_mut().unwrap().iter_mut().enumerate() {
        found["leader_epoch"] = (-1).into();
        let placed = batch(at).with(|batch| batch.base_offset = end + 3 * at as i64);
        expected.extend(placed.codec(codec).encode().unwrap());
    }
    assert_eq!(found.as_array().unwrap().len(), Codec::ALL.len());
    assert_eq!(found, describe_records(&expected));
}

#[test]
fn batches_get_the_codec_of_their_topic_and_keep_everything_else() {
    let (_node, mut wire) = node();
    for (name, codec) in [
        ("uncompressed", Codec::None),
        ("gzip", Codec::Gzip),
        ("snappy", Codec::SnappyFramed),
        ("lz4", Codec::Lz4),
        ("zstd", Codec::Zstd),
    ] {
        create(&mut wire, name, 1, &[(TYPE, name)]);
        assert_converts(&mut wire, &format!("shop.orders.{name}"), codec);
    }
}

#[test]
#[ignore = "slow"]
fn the_leader_and_each_follower_convert_alike() {
    let cluster = Cluster::form(3);
    cluster.define_topic("paid", 1);
    configure(&mut Wire::connect(cluster.nodes[0].kafka), PAID, &[(TYPE, "gzip")]);
    cluster.until_in_sync();
    elect_preferred_leaders(&cluster.nodes[0]);
    for node in &cluster.nodes {
        assert_converts(&mut Wire::connect(node.kafka), PAID, Codec::Gzip);
    }
}

#[test]
fn a_batch_that_needs_no_conversion_is_stored_as_sent() {
    let (_node, mut wire) = node();
    // The store would write snappy in frames.
    let sent = encode("value", Codec::SnappyRaw);
    for name in ["producer", "snappy"] {
        create(&mut wire, name, 1, &[(TYPE, name)]);
        let topic = format!("shop.orders.{name}");
        assert_eq!(produce_one(&mut wire, &topic, sent.clone()), (0, 0));
        assert_eq!(stored(&mut wire, &topic)[HEADER_LEN..], sent[HEADER_LEN..]);
    }
}

#[test]
fn a_higher_level_stores_fewer_bytes() {
    let (_node, mut wire) = node();
    let sent = encode(&letters(50_000), Codec::None);
    for (codec, levels) in [("gzip", ["1", "9"]), ("zstd", ["-5", "22"])] {
        let [low, high] = levels.map(|level| {
            let name = format!("{codec}{level}");
            create(
                &mut wire,
                &name,
                1,
                &[(TYPE, codec), (&format!("compression.{codec}.level"), level)],
            );
            let topic = format!("shop.orders.{name}");
            assert_eq!(produce_one(&mut wire, &topic, sent.clone()), (0, 0));
            stored(&mut wire, &topic).len()
        });
        assert!(high < low, "{codec}: {high} and {low} bytes");
    }
}

#[test]
fn a_batch_that_grows_beyond_the_limit_fails_alone() {
    let (_node, mut wire) = node();
    create(
        &mut wire,
        "paid",
        2,
        &[(TYPE, "uncompressed"), ("max.message.bytes", "1000")],
    );
    let [large, small] = [1000, 900].map(|len| encode(&"a".repeat(len), Codec::Gzip));
    let responses = produce(&mut wire, PAID, &[(0, large), (1, small)]);
    let errors: Vec<i16> = responses.iter().map(|response| response.error_code).collect();
    assert_eq!(errors, [MESSAGE_TOO_LARGE, 0]);
    assert_eq!(codecs(&mut wire, PAID), []);
}

#[test]
fn growth_counts_towards_the_write_quota() {
    let (node, mut wire) = node();
    create(&mut wire, "paid", 1, &[(TYPE, "uncompressed")]);
    node.script("ALTER QUOTA FOR DEFAULT USER WRITE 20000");
    let request = produce_request(-1, PAID, &[(0, encode(&"a".repeat(900_000), Codec::Zstd))]);
    let response: ProduceResponse = wire.call(ApiKey::Produce, 9, &request);
    assert!(response.throttle_time_ms > 40_000, "{response:?}");
}

#[test]
fn a_request_grows_only_within_the_memory_limit_and_its_rest_can_be_retried() {
    let node = Process::start(&["--max-inflight-bytes", "16777216"]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "paid", 1, &[(TYPE, "uncompressed")]);
    let producer = new_producer_id(&mut wire);
    let megabyte = Batch::of(1, &[&"a".repeat(1_000_000)]).codec(Codec::Zstd);
    let batch = |sequence| {
        (
            0,
            megabyte.clone().from_producer(producer, 0, sequence).encode().unwrap(),
        )
    };
    let batches: Vec<_> = (0..30).map(batch).collect();
    let mut done = 0;
    while done < batches.len() {
        let responses = produce(&mut wire, PAID, &batches[done..]);
        let count = responses.iter().take_while(|response| response.error_code == 0).count();
        assert!((1..16).contains(&count), "{responses:?}");
        assert!(
            responses[count..]
                .iter()
                .all(|rest| rest.error_code == NOT_LEADER_OR_FOLLOWER)
        );
        done += count;
        if let Some((_, later)) = batches.get(done + 1) {
            assert_eq!(produce_one(&mut wire, PAID, later.clone()).0, NOT_LEADER_OR_FOLLOWER);
        }
    }
    assert_eq!(list_offset(&mut wire, PAID, -1).1, 30);
    assert_eq!(node.metric(r#"tessaridb_memory_used_bytes{budget="responses"}"#), 0);
}

/// The slow conversions would take minutes, and the test ends before the first request is finished.
#[test]
#[ignore = "slow"]
fn a_high_level_delays_neither_another_tenant_nor_the_shutdown() {
    let mut node = Process::start_in(&[], &[("TOKIO_WORKER_THREADS", "1")]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; DEFINE DATABASE near;
         DEFINE NAMESPACE far; USE NAMESPACE far; DEFINE DATABASE far;
         DEFINE TOPIC shop.near.t; DEFINE TOPIC far.far.t",
    );
    let mut wire = Wire::connect(node.kafka);
    let limit = ("max.message.bytes", "5000000");
    create(
        &mut wire,
        "paid",
        1,
        &[(TYPE, "zstd"), ("compression.zstd.level", "22"), limit],
    );
    let slow = produce_request(-1, PAID, &vec![(0, encode(&letters(4_000_000), Codec::None)); 6]);
    let _busy = [(); 3].map(|()| {
        let mut wire = Wire::connect(node.kafka);
        wire.send(ApiKey::Produce, 9, &slow);
        wire
    });
    until("zstd's tables are reserved", || {
        node.metric(r#"tessaridb_memory_used_bytes{budget="responses"}"#) > 64 << 20
    });
    // This batch needs both permits for validations, and a conversion.
    let expanding = encode(&"a".repeat(9 << 20), Codec::Zstd);
    for topic in ["shop.near.t", "far.far.t"] {
        until_led(&mut wire, topic);
        configure(&mut wire, topic, &[(TYPE, "lz4")]);
        assert_eq!(produce_one(&mut wire, topic, expanding.clone()), (0, 0));
        assert_eq!(codecs(&mut wire, topic), [Compression::Lz4]);
    }
    assert_eq!(list_offset(&mut wire, PAID, -1).1, 0);
    assert!(node.terminate().success());
}

/// Only one conversion on a member may exceed its share of the memory, and the slow one here does.
#[test]
#[ignore = "slow"]
fn a_large_batch_at_a_regular_level_waits_for_no_other_tenant() {
    let (node, mut wire) = node();
    node.script("DEFINE NAMESPACE far; USE NAMESPACE far; DEFINE DATABASE far; DEFINE TOPIC far.far.t");
    let far = "far.far.t";
    until_led(&mut wire, far);
    configure(&mut wire, far, &[(TYPE, "zstd"), ("compression.zstd.level", "19")]);
    let limit = ("max.message.bytes", "9000000");
    let configs = [(TYPE, "zstd"), ("compression.zstd.level", "22"), limit];
    create(&mut wire, "paid", 1, &configs);
    let slow = produce_request(-1, PAID, &[(0, encode(&letters(8_000_000), Codec::None))]);
    let before = memory_kib(&node);
    let mut busy = Wire::connect(node.kafka);
    busy.send(ApiKey::Produce, 9, &slow);
    until("zstd's tables are allocated", || {
        memory_kib(&node) > before + (100 << 10)
    });
    let large = encode(&"a".repeat(5 << 20), Codec::Lz4);
    assert_eq!(produce_one(&mut wire, far, large), (0, 0));
    assert_eq!(list_offset(&mut wire, PAID, -1).1, 0);
}

#[test]
fn statements_redis_and_dead_letters_write_the_codec_of_the_topic() {
    let (node, mut wire) = node();
    create(&mut wire, "paid", 1, &[(TYPE, "gzip")]);
    create(&mut wire, "dead", 1, &[(TYPE, "zstd")]);
    let run = |script: &str| node.script(&format!("USE shop.orders; {script}"));
    run("CREATE paid = { n: 'created' }; PRODUCE INTO paid { value: 'one' }; PRODUCE INTO paid [{ value: 'many' }]");
    let mut redis = resp::wire::Wire::connect(node.resp);
    redis.run("XADD shop.orders.paid * n added");
    let at = format!("127.0.0.1:{}", node.http);
    piped(
        Command::new(harness::paths::broker()).args(["produce", PAID, "--at", &at]),
        b"piped\n",
    );
    assert_eq!(codecs(&mut wire, PAID), [Compression::Gzip; 5]);
    assert!(run("READ FROM paid").contains("value: { n: 'added' }"));
    let entries = redis.run("XRANGE shop.orders.paid - +");
    for value in ["created", "one", "many", "added", "piped"] {
        assert!(entries.contains(value), "{entries}");
    }

    run("DEFINE GROUP 'g' ON TOPIC paid ACK DEADLINE 1h DELIVERIES 1 DEAD LETTER TO dead");
    run("ALTER GROUP 'g' ON TOPIC paid START AT 1; READ FROM paid FOR CONSUMER 'g' LIMIT 1 WAIT 5s");
    run("NACK paid FOR CONSUMER 'g' AT 1");
    let codec = until_some("the dead letter is written", || {
        codecs(&mut wire, "shop.orders.dead").pop()
    });
    assert_eq!(codec, Compression::Zstd);
    assert!(run("READ FROM dead").contains("created"));
}

#[test]
fn a_restore_keeps_the_batches_and_the_setting() {
    let bucket = tempfile::tempdir().unwrap();
    let node = Process::start(&["--bucket", &format!("file://{}", bucket.path().display())]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "paid", 1, &[]);
    assert_eq!(produce_one(&mut wire, PAID, encode("old", Codec::Lz4)), (0, 0));
    configure(&mut wire, PAID, &[(TYPE, "gzip")]);
    node.script("USE shop.orders; ALTER STORE BACKUP EVERY 1h; BACKUP STORE; RESTORE TOPIC paid AS copy");
    let copy = "shop.orders.copy";
    until_led(&mut wire, copy);
    assert_eq!(produce_one(&mut wire, copy, encode("new", Codec::Lz4)), (0, 1));
    let lz4 = &encode("old", Codec::Lz4)[HEADER_LEN..];
    assert!(stored(&mut wire, copy)[HEADER_LEN..].starts_with(lz4));
    let newest = fetch_one(&mut wire, copy, 1);
    assert_eq!(describe_records(records(&newest))[0]["attributes"], Codec::Gzip.bits());
}

#[test]
fn the_log_names_the_settings_that_have_no_effect() {
    let (node, mut wire) = node();
    let effective = [(TYPE, "lz4"), ("retention.ms", "1000"), ("preallocate", "false")];
    create(&mut wire, "quiet", 1, &effective);
    create(
        &mut wire,
        "compacted",
        1,
        &[("cleanup.policy", "compact"), ("segment.ms", "5")],
    );
    create(&mut wire, "paid", 1, &[("flush.ms", "5"), ("segment.ms", "5")]);
    configure(&mut wire, PAID, &[("compression.lz4.level", "17")]);
    node.until_logged("compression.lz4.level: No effect");
    let log = node.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("have no effect")).collect();
    assert!(
        lines.len() == 2 && lines.iter().all(|line| line.contains(PAID)),
        "{log}"
    );
    assert!(lines[0].contains("flush.ms: No effect") && lines[0].contains("segment.ms: No effect"));
    assert!(!lines[1].contains("flush.ms"));
}
