//! The late produce with stock parts: haproxy closes the connections of a frozen member, and librdkafka retries.

use super::client::{self, TOPIC, value};
use super::store::other_than;
use crate::cluster::balancer::haproxy::{self, Balancer, MemberPorts};
use harness::cluster::Cluster;
use harness::daemon::free_port;
use harness::wait::{TIMEOUT, until};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

/// Each producer writes this number, and has one record in flight.
fn write(producers: &[BaseProducer], number: u64) {
    let value = value(number);
    for producer in producers {
        let record = BaseRecord::<(), str>::to(TOPIC).payload(&value);
        producer.send(record).expect("space in the queue");
    }
    for producer in producers {
        producer.flush(2 * TIMEOUT).expect("the record is delivered");
    }
}

/// Three members, their balancer, and its address. This is the set-up of 0.1.0, which names no lease.
fn balanced_cluster() -> (Cluster, Balancer, String) {
    let command = haproxy::command();
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let arguments = ["--kafka-advertise", &address, "--proxy-protocol-from", haproxy::SOURCE];
    let cluster = Cluster::form_with_arguments(3, &arguments);
    cluster.define_topic("late", 1);
    cluster.until_whole();
    let ports = std::array::from_fn(|member| MemberPorts {
        kafka: cluster.nodes[member].kafka,
        http: cluster.nodes[member].http,
    });
    (cluster, Balancer::start(command, ports, port), address)
}

/// A client whose connection is cut would not wait for the fence of its last request.
#[test]
#[ignore = "needs apt"]
fn haproxy_drains_a_member_that_is_not_ready_and_leaves_a_silent_one() {
    let (mut cluster, balancer, _) = balanced_cluster();
    let is_reported = |state: &str| balancer.log().contains(&format!("kafka_members/one is {state}"));
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    until("the member without a majority is drained", || is_reported("stopping"));
    assert!(!is_reported("DOWN, reason: Layer7 wrong status"));
    cluster.nodes[0].freeze();
    until("the silent member is given up", || is_reported("DOWN"));
}

#[test]
#[ignore = "needs apt"]
fn librdkafka_without_idempotence_keeps_its_order_behind_haproxy() {
    let (cluster, _balancer, address) = balanced_cluster();
    let follower = &cluster.nodes[other_than(cluster.leading_members("late")[0])];
    let mut producers = Vec::new();
    until("a producer writes through the follower", || {
        let producer = ClientConfig::new().set("bootstrap.servers", &address).create();
        producers.push(producer.expect("a producer"));
        write(&producers, 0);
        let received = || follower.metric("tessaridb_kafka_received_bytes_total");
        let before = received();
        write(&producers, 0);
        received() > before
    });

    follower.freeze();
    write(&producers, 1);
    write(&producers, 2);
    follower.signal(libc::SIGCONT);
    cluster.until_whole();
    assert_eq!(client::append_and_read(follower, 3), [0, 1, 2, 3]);
}
