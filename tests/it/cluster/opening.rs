//! When a restarted member opens its client ports.

use harness::cluster::Cluster;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use std::net::TcpStream;

/// The member's catalog is outdated, and the others are suspended. Only the wait prevents clients from getting outdated
/// metadata.
#[test]
#[ignore = "slow"]
fn client_ports_open_after_the_catalog_has_caught_up() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("before", 1);
    assert!(cluster.nodes[2].terminate().success());
    cluster.anywhere(&[0, 1], "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC meanwhile");
    for node in &cluster.nodes[..2] {
        node.signal(libc::SIGSTOP);
    }
    cluster.nodes[2].begin();
    let late = &cluster.nodes[2];
    let is_open = || TcpStream::connect(("127.0.0.1", late.kafka)).is_ok();
    until("it says that it is not ready", || {
        late.get("/ready").is_some_and(|(status, _)| status == 503)
    });
    assert!(!is_open());
    for node in &cluster.nodes[..2] {
        node.signal(libc::SIGCONT);
    }
    until("it opens", is_open);
    let mut wire = Wire::connect(late.kafka);
    let request = MetadataRequest::default().with_topics(None);
    let reported: MetadataResponse = wire.call(ApiKey::Metadata, 9, &request);
    let names: Vec<String> = reported
        .topics
        .iter()
        .filter_map(|topic| Some(topic.name.as_ref()?.to_string()))
        .collect();
    assert_eq!(names, ["shop.orders.before", "shop.orders.meanwhile"]);
}
