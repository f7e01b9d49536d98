//! How clients learn of leaders while a member ends or starts.

use crate::support::requests::{elect_preferred_leaders, fetch_one};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::{text, topic_name};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::ResponseError::NotLeaderOrFollower;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse};
use std::net::TcpStream;

fn connect_as(library: &str, node: &Process) -> Wire {
    let mut wire = Wire::connect(node.kafka);
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text(library))
        .with_client_software_version(text("2.16.0"));
    let _: ApiVersionsResponse = wire.call(ApiKey::ApiVersions, 3, &request);
    wire
}

fn metadata(wire: &mut Wire) -> MetadataResponse {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name("shop.orders.t")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    wire.call(ApiKey::Metadata, 9, &request)
}

/// The broker id under which `node` is listed.
fn listed(response: &MetadataResponse, node: &Process) -> Option<i32> {
    let broker = response.brokers.iter().find(|b| b.port == i32::from(node.kafka))?;
    Some(broker.node_id.0)
}

fn form() -> Cluster {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 3);
    cluster.until_in_sync();
    cluster
}

/// On a busy host, an election can outlast the wait for it. So one of several kills must show the rule.
#[test]
#[ignore = "slow"]
fn the_first_response_after_a_kill_names_the_new_leaders_and_lists_the_old_one() {
    let mut cluster = form();
    for _ in 0..8 {
        let victim = cluster.leading_members("t")[0];
        let survivor = &cluster.nodes[(victim + 1) % 3];
        let mut wire = connect_as("librdkafka", survivor);
        let mut java = connect_as("apache-kafka-java", survivor);
        let victim = &mut cluster.nodes[victim];
        victim.kill();
        let first = metadata(&mut wire);
        let has_moved_from = |old: i32| {
            let mut partitions = first.topics[0].partitions.iter();
            partitions.all(|partition| partition.error_code == 0 && partition.leader_id.0 != old)
        };
        if listed(&first, victim).is_some_and(has_moved_from) && listed(&metadata(&mut java), victim).is_none() {
            return until("the listing ends", || listed(&metadata(&mut wire), victim).is_none());
        }
        victim.restart();
        cluster.until_in_sync();
    }
    panic!("no first response was complete: {}", cluster.logs());
}

#[test]
#[ignore = "slow"]
fn a_restarted_member_is_neither_listed_nor_given_leaderships_before_its_port_is_open() {
    let mut cluster = form();
    elect_preferred_leaders(&cluster.nodes[0]);
    assert!(cluster.nodes[2].terminate().success());
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    let late = &mut cluster.nodes[2];
    until("the member is hidden", || listed(&metadata(&mut wire), late).is_none());
    // With an initial owner, the member replicates, but keeps its ports closed while the store has no users.
    late.add_variable("TESSARIDB_INITIAL_USER", "root");
    late.add_variable("TESSARIDB_INITIAL_PASSWORD", "a long password");
    late.begin();
    until("the member is in sync", || {
        let response = metadata(&mut wire);
        assert_eq!(listed(&response, late), None);
        response.topics[0].partitions.iter().all(|p| p.isr_nodes.len() == 3)
    });
    late.until_refuses("its store has no users");
    assert!(TcpStream::connect(("127.0.0.1", late.kafka)).is_err());

    // The starting member leads the fewest ranges, so it would otherwise be the successor.
    let stopped = cluster.leading_members("t")[0];
    assert_ne!(stopped, 2);
    assert!(cluster.nodes[stopped].terminate().success());
    let remaining = 1 - stopped;
    cluster.until_topic("the serving member leads", &[remaining], "t", |topic| {
        topic.leaders() == Some(vec![remaining; 3])
    });
}

#[test]
#[ignore = "slow"]
fn a_stopping_member_redirects_its_clients_before_it_closes_their_connections() {
    let mut cluster = form();
    elect_preferred_leaders(&cluster.nodes[0]);
    let leader = cluster.leading_members("t")[0];
    let leader = &mut cluster.nodes[leader];
    let mut wire = connect_as("librdkafka", leader);
    let old = listed(&metadata(&mut wire), leader).expect("a listed leader");
    leader.signal(libc::SIGTERM);
    until("the leadership moves", || {
        ![old, -1].contains(&metadata(&mut wire).topics[0].partitions[0].leader_id.0)
    });
    until("the client is redirected", || {
        fetch_one(&mut wire, "shop.orders.t", 0).error_code == NotLeaderOrFollower.code()
    });
    assert!(leader.ended().success());
}
