//! Generated records pass through `consume | produce` on a cluster with TLS and users.

use super::command;
use harness::certificates::Certificates;
use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::wait::TIMEOUT;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::process::Stdio;

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const RECORDS_PER_CODEC: usize = 300;
const PASSWORD: &str = "Xk3-pipe-wQ8";

fn data(random: &mut StdRng) -> Option<Vec<u8>> {
    let length = if random.random_ratio(1, 500) { 40_000 } else { 20 };
    Some(match random.random_range(0..6) {
        0 => return None,
        1 => Vec::new(),
        2 => b"two\r\nlines \\ \"".to_vec(),
        3 => br#"{"base64":"AA=="}"#.to_vec(),
        4 => (0..length)
            .map(|_| random.random::<char>())
            .collect::<String>()
            .into_bytes(),
        _ => (0..length).map(|_| random.random()).collect(),
    })
}

fn generate(config: &ClientConfig) {
    let random = &mut StdRng::seed_from_u64(1);
    for codec in CODECS {
        let mut config = config.clone();
        config.set("compression.type", codec).set("enable.idempotence", "true");
        let producer: BaseProducer = config.create().unwrap();
        for _ in 0..RECORDS_PER_CODEC {
            let mut headers = OwnedHeaders::new();
            for _ in 0..random.random_range(0..5) {
                let key = ["z", "", "ä\n"][random.random_range(0..3)];
                headers = headers.insert(Header {
                    key,
                    value: data(random).as_ref(),
                });
            }
            let key = data(random);
            let value = data(random);
            let timestamp = [-1, 1, random.random_range(2..1 << 40)][random.random_range(0..3)];
            let mut record = BaseRecord::<Vec<u8>, Vec<u8>>::to("shop.orders.old")
                .partition(random.random_range(0..3))
                .timestamp(timestamp)
                .headers(headers);
            record.key = key.as_ref();
            record.payload = value.as_ref();
            assert!(producer.send(record).is_ok());
        }
        producer.flush(TIMEOUT).unwrap();
    }
}

/// What a Kafka client sees of each record, by partition and offset.
fn records(config: &ClientConfig, topic: &str) -> BTreeMap<(i32, i64), String> {
    let consumer: BaseConsumer = config.clone().set("group.id", "check").create().unwrap();
    let mut partitions = TopicPartitionList::new();
    let mut count = 0;
    for index in 0..3 {
        partitions
            .add_partition_offset(topic, index, Offset::Beginning)
            .unwrap();
        count += consumer.fetch_watermarks(topic, index, TIMEOUT).unwrap().1 as usize;
    }
    assert_eq!(count, CODECS.len() * RECORDS_PER_CODEC);
    consumer.assign(&partitions).unwrap();
    let next = |_| {
        let record = consumer.poll(TIMEOUT).unwrap().unwrap();
        let headers: Option<Vec<_>> = record.headers().map(|headers| headers.iter().collect());
        let content = (record.timestamp(), record.key(), record.payload(), headers);
        ((record.partition(), record.offset()), format!("{content:?}"))
    };
    (0..count).map(next).collect()
}

#[test]
#[ignore = "slow"]
fn generated_records_survive_the_pipe_on_a_secured_cluster() {
    let certificates = Certificates::make();
    let mut cluster = Cluster::stopped((0..3).map(|_| free_port()).collect(), ClusterFlags::IdAndMembers, &[]);
    cluster.nodes.iter_mut().for_each(|node| node.add_tls(&certificates));
    cluster.start_all();
    let cluster = Cluster::declare_members(cluster);
    cluster.define_topic("old", 3);
    cluster.define_topic("new", 3);
    cluster.nodes[0].script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    let users = format!(
        "DEFINE USER reader ROLE none PASSWORD '{PASSWORD}'; DEFINE USER writer ROLE none PASSWORD '{PASSWORD}';
         GRANT read ON shop.orders.old TO reader; GRANT read ON GROUP 'copy' TO reader;
         GRANT write ON shop.orders.new TO writer"
    );
    cluster.nodes[0].script_as("root", PASSWORD, &users);
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", cluster.nodes[0].bootstrap())
        .set("security.protocol", "SASL_SSL")
        .set("ssl.ca.location", certificates.path("ca.pem"))
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "root")
        .set("sasl.password", PASSWORD);
    generate(&config);

    let secured = |member: usize, arguments: &str| {
        let mut command = command(cluster.nodes[member].http, arguments);
        command.args(["--format", "json", "--tls-authority", &certificates.path("ca.pem")]);
        command.env("TESSARIDB_PASSWORD", PASSWORD);
        command
    };
    for end in ["--count 700", "--until-end"] {
        let consume = format!("consume shop.orders.old --user reader --group copy {end}");
        let mut consumer = secured(1, &consume).stdout(Stdio::piped()).spawn().unwrap();
        let produced = secured(2, "produce shop.orders.new --user writer")
            .stdin(consumer.stdout.take().unwrap())
            .status();
        assert!(consumer.wait().unwrap().success() && produced.unwrap().success());
    }
    let copies = records(&config, "shop.orders.new");
    for (place, record) in records(&config, "shop.orders.old") {
        assert_eq!(copies[&place], record, "{place:?}");
    }
    for forbidden in [
        "consume shop.orders.old --until-end --user reader --group other",
        "consume shop.orders.new --until-end --user writer",
        "produce shop.orders.old --user reader",
    ] {
        let errors = secured(0, forbidden).output().unwrap().stderr;
        assert!(String::from_utf8_lossy(&errors).contains("grant"), "{forbidden}");
    }
}
