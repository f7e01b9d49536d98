//! Real clients on a network that is half broken. With `--nocapture`, the tests print how long they waited.

mod idle;
mod network;
mod patterns;
mod pauses;
mod slow;
mod two_networks;

use super::balancer::TOPIC;
use super::balancer::watch::Watch;
use crate::support::requests::produce_one;
use bytes::Bytes;
use harness::firewall::Loss;
use harness::requests::text;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, InitProducerIdRequest, InitProducerIdResponse,
};
use network::{ALL, BALANCER, LINKS_OF_FIRST, Network, clients};
use record::{BatchBuilder, NewRecord};
use std::time::Duration;

fn finish(what: &str, network: &Network, mut clients: Watch) {
    println!("{what}: {}", clients.longest_waits());
    network.firewall.heal();
    network.cluster.until_whole();
    assert_eq!(clients.finish(), Ok(()));
}

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn the_third_member_relays_around_a_broken_link() {
    let mut network = Network::form();
    let mut clients = clients(BALANCER);
    network.cut(&[(0, 1), (1, 0)], Loss::Everything);
    clients.goes_on("one link is broken");
    network
        .cluster
        .wait_for("all copies are in sync", &ALL, "INFO FOR HEALTH", |health| {
            health.contains("the link between m0 and m1 is broken, so m2 relays") && !health.contains("partition")
        });
    until("all are ready", || {
        ALL.into_iter().all(|member| network.is_ready(member))
    });
    finish("one link", &network, clients);
}

fn direct_clients_leave_the_first_member(loss: Loss) {
    let mut network = Network::form();
    let mut clients = clients(&network.direct());
    network.cut(&LINKS_OF_FIRST, loss);
    clients.goes_on("a member is cut off");
    until("only the others are ready", || {
        ALL.map(|member| network.is_ready(member)) == [false, true, true]
    });
    until("it resigns", || {
        network.cluster.nodes[0].metric("tessaridb_ranges_led") == 0
    });
    network
        .cluster
        .wait_for("health names it", &[1, 2], "INFO FOR HEALTH", |health| {
            health.contains("m0 does not respond")
        });
    finish(&format!("{loss:?}"), &network, clients);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn direct_clients_leave_a_member_that_is_cut_off() {
    direct_clients_leave_the_first_member(Loss::Everything);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn links_that_drop_large_packets_count_as_broken() {
    direct_clients_leave_the_first_member(Loss::LargePackets);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn a_flapping_member_leads_again_only_after_its_hold_down() {
    let mut network = Network::form();
    let mut clients = clients(BALANCER);
    // Short outages first, so that the hold-down is far longer than the time for which the test looks.
    for round in 0..3 {
        network.restore();
        clients.goes_on("the member leads");
        network.unplug_first();
        network
            .cluster
            .wait_for("it is missed", &[1, 2], "INFO FOR HEALTH", |health| {
                health.contains("m0 does not respond")
            });
        clients.pass(Duration::from_secs(2));
        clients.goes_on("a member is unplugged");
        network.firewall.heal();
        network.cluster.until_whole();
        println!("outage {round}: {}", clients.longest_waits());
    }
    clients.pass(Duration::from_secs(8));
    assert!(!network.leads(0));
    network.restore();
    assert!(network.leads(0), "an operator can override the hold-down");
    finish("preferred election", &network, clients);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn direct_clients_follow_the_leaders_away_from_a_drained_member() {
    let mut network = Network::form();
    let mut clients = clients(&network.direct());
    network.cluster.anywhere(&[1], "ALTER REPLICA m0 ROLES serving");
    let received = || network.cluster.nodes[0].metric("tessaridb_kafka_received_bytes_total");
    until("no client uses it", || {
        let before = received();
        clients.pass(Duration::from_secs(4));
        received() == before
    });
    network.unplug_first();
    clients.goes_on("it is unplugged");
    finish("drain", &network, clients);
}

fn batch(producer: i64, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new().producer(producer, 0, sequence);
    builder.push(NewRecord::default()).expect("a small record");
    builder.build().expect("a small batch")
}

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn a_producer_that_gave_up_a_batch_learns_of_the_gap() {
    let mut network = Network::form();
    let port = network.cluster.nodes[0].kafka;
    // The member closes its connections when it loses or regains its majority.
    let connect = |library| {
        let mut wire = Wire::connect(port);
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text(library))
            .with_client_software_version(text("1"));
        let _: ApiVersionsResponse = wire.call(ApiKey::ApiVersions, 3, &request);
        wire
    };
    let send = |wire: &mut Wire, id, sequence| produce_one(wire, TOPIC, batch(id, sequence)).0;
    let producers = ["apache-kafka-java", "another"].map(|library| {
        let mut wire = connect(library);
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let issued: InitProducerIdResponse = wire.call(ApiKey::InitProducerId, 4, &request);
        until("the first batch is stored", || {
            send(&mut wire, issued.producer_id.0, 0) == 0
        });
        (library, issued.producer_id.0)
    });
    network.cut(&[(0, 1), (1, 2), (2, 0)], Loss::Everything);
    until("it has resigned", || {
        network.cluster.nodes[0].try_metric("tessaridb_ranges_led") == Some(0)
    });
    for (library, id) in producers {
        assert_ne!(send(&mut connect(library), id, 1), 0);
    }
    network.firewall.heal();
    network.cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop");
    for (library, id) in producers {
        let mut wire = connect(library);
        until("the gap is final", || {
            send(&mut wire, id, 3) == ResponseError::OutOfOrderSequenceNumber.code()
        });
    }
}
