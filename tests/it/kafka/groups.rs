//! Consumer groups with librdkafka: members join and leave, and each record is read once between commits.

use crate::support::group_member::{CONSUMER_PROTOCOL, Ledger, Member, STATIC};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::{TIMEOUT, until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

/// Produces `each` records to each partition of the group's topic.
fn produce(ledger: &Ledger, partitions: i32, each: usize) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &ledger.bootstrap)
        .create()
        .unwrap();
    for n in 0..each {
        for partition in 0..partitions {
            let payload = format!("{partition}-{n}");
            let record = BaseRecord::<(), _>::to(&ledger.topic)
                .partition(partition)
                .payload(&payload);
            producer.send(record).map_err(|(e, _)| e).unwrap();
        }
        producer.poll(Duration::ZERO);
    }
    producer.flush(TIMEOUT).unwrap();
}

fn node(partitions: i32) -> Process {
    let node = Process::with_database();
    node.script(&format!(
        "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC events PARTITIONS {partitions} BY k;"
    ));
    node
}

const SCALED: i32 = 8;

/// Grows the group to four members, then shrinks it to one. During each rebalance, calls `meanwhile`.
fn scale(ledger: &Arc<Ledger>, settings: &[(&str, &str)], mut meanwhile: impl FnMut()) {
    const EACH: usize = 40;
    let mut members = Vec::new();
    let mut expected = 0;
    let mut numbers = 0..;
    for size in [1, 2, 3, 4, 2, 1] {
        while members.len() > size {
            let (_, member): (usize, Member) = members.remove(0);
            member.stop();
        }
        while members.len() < size {
            let number = numbers.next().unwrap();
            members.push((number, Member::start(ledger, number, settings)));
        }
        // Produce some records during the rebalance, and the rest when every member has its partitions.
        produce(ledger, SCALED, EACH / 2);
        meanwhile();
        until("every member has its share", || {
            let owned: Vec<_> = members.iter().map(|(n, _)| ledger.partitions_of(*n)).collect();
            owned.iter().sum::<usize>() == SCALED as usize && owned.iter().all(|n| *n > 0)
        });
        produce(ledger, SCALED, EACH / 2);
        expected += SCALED as usize * EACH;
        ledger.wait(expected);
    }
    members.into_iter().for_each(|(_, m)| m.stop());
    ledger.check();
}

fn scale_at_one_node(setting: (&str, &str)) {
    let node = node(SCALED);
    let ledger = Ledger::new(&node.bootstrap(), "events");
    let settings = [("group.id", "billing"), setting];
    scale(&ledger, &settings, || ());
}

#[test]
#[ignore = "slow"]
fn cooperative_members_rise_to_four_and_fall_to_one() {
    scale_at_one_node(("partition.assignment.strategy", "cooperative-sticky"));
}

#[test]
fn eager_members_rise_to_four_and_fall_to_one() {
    scale_at_one_node(("partition.assignment.strategy", "range"));
}

#[test]
#[ignore = "slow"]
fn members_of_the_consumer_protocol_rise_to_four_and_fall_to_one() {
    scale_at_one_node(CONSUMER_PROTOCOL);
}

pub(crate) fn coordinator(cluster: &Cluster, group: &str) -> usize {
    let request = FindCoordinatorRequest::default().with_key(StrBytes::from_string(group.to_owned()));
    until_some("the group has a coordinator", || {
        cluster.nodes.iter().find_map(|node| {
            let found: FindCoordinatorResponse = Wire::connect(node.kafka).call(ApiKey::FindCoordinator, 3, &request);
            cluster
                .nodes
                .iter()
                .position(|node| i32::from(node.kafka) == found.port)
        })
    })
}

#[test]
#[ignore = "slow"]
fn members_rise_and_fall_while_the_coordinator_moves() {
    let cluster = Cluster::form(3);
    cluster.define_topic("events", SCALED as usize);
    let ledger = Ledger::new(&cluster.nodes[0].bootstrap(), "shop.orders.events");
    let settings = [
        ("group.id", "billing"),
        ("partition.assignment.strategy", "cooperative-sticky"),
    ];
    scale(&ledger, &settings, || {
        let before = coordinator(&cluster, "billing");
        let roles = |roles: &str| {
            cluster.anywhere(&[before], &format!("ALTER REPLICA m{before} ROLES {roles}"));
        };
        roles("serving, writable");
        until("another coordinates", || coordinator(&cluster, "billing") != before);
        roles("serving, writable, coordinating");
    });
}

/// Regression: the coordinator ended the sessions of members whose heartbeats it refused.
#[test]
#[ignore = "slow"]
fn no_session_ends_while_the_coordinator_has_no_majority() {
    // The lease must end well before the session does.
    let cluster = Cluster::form_with_arguments(3, &["--lease-ms=1200"]);
    cluster.define_topic("events", 1);
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId("billing".into()))
        .with_member_id("m".into())
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![TopicName("shop.orders.events".into())]))
        .with_topic_partitions(Some(Vec::new()));
    let session = AlterableConfig::default().with_name("consumer.session.timeout.ms".into());
    let group = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name("billing".into());
    let alter = vec![group.with_configs(vec![session.with_value(Some("6000".into()))])];
    let alter = IncrementalAlterConfigsRequest::default().with_resources(alter);
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    until("the session is short", || {
        let response: IncrementalAlterConfigsResponse = wire.call(ApiKey::IncrementalAlterConfigs, 1, &alter);
        response.responses[0].error_code == 0
    });
    let send =
        |wire: &mut Wire| -> ConsumerGroupHeartbeatResponse { wire.call(ApiKey::ConsumerGroupHeartbeat, 1, &join) };
    until("the member has joined", || send(&mut wire).error_code == 0);

    let leader = coordinator(&cluster, "billing");
    let others = || cluster.nodes.iter().enumerate().filter(|(number, _)| *number != leader);
    let start = Instant::now();
    others().for_each(|(_, node)| node.signal(libc::SIGSTOP));
    while start.elapsed() < Duration::from_secs(8) {
        // The coordinator closes its connections when it loses its majority.
        let mut wire = Wire::connect(cluster.nodes[leader].kafka);
        let _: Option<ConsumerGroupHeartbeatResponse> = wire.ask(ApiKey::ConsumerGroupHeartbeat, 1, &join);
        std::thread::sleep(Duration::from_millis(200));
    }
    others().for_each(|(_, node)| node.signal(libc::SIGCONT));
    assert!(!cluster.nodes[leader].log().contains("its session timed out"));
}

#[test]
fn a_static_member_restarts_without_a_rebalance() {
    const PARTITIONS: i32 = 4;
    let node = node(PARTITIONS);
    let ledger = Ledger::new(&node.bootstrap(), "events");
    let start = |instance: &str, number: usize| {
        let settings = [
            ("group.id", "billing"),
            ("group.instance.id", instance),
            ("session.timeout.ms", "60000"),
        ];
        Member::start(&ledger, number, &settings)
    };
    let a = start("a", STATIC);
    let b = start("b", STATIC + 1);
    until("both have their share", || {
        ledger.partitions_of(STATIC) == 2 && ledger.partitions_of(STATIC + 1) == 2
    });
    produce(&ledger, PARTITIONS, 10);
    until("all is read", || ledger.count() == 40);
    let before = b.rebalances.load(SeqCst);
    a.stop();
    ledger.owners.lock().unwrap().retain(|_, m| *m != STATIC);
    let a = start("a", STATIC);
    until("a has its share again", || ledger.partitions_of(STATIC) == 2);
    produce(&ledger, PARTITIONS, 10);
    until("all is read", || ledger.count() == 80);
    assert_eq!(b.rebalances.load(SeqCst), before, "b was not disturbed");
    a.stop();
    b.stop();
    ledger.check();
}

#[test]
fn members_go_on_where_they_were_when_the_node_restarts() {
    const PARTITIONS: i32 = 4;
    let mut node = node(PARTITIONS);
    let ledger = Ledger::new(&node.bootstrap(), "events");
    let settings = [
        ("group.id", "billing"),
        ("partition.assignment.strategy", "cooperative-sticky"),
    ];
    let members: Vec<_> = (0..2).map(|n| Member::start(&ledger, n, &settings)).collect();
    produce(&ledger, PARTITIONS, 25);
    until("all is read", || ledger.count() == 100);
    until("both have their share", || (0..2).all(|n| ledger.partitions_of(n) == 2));
    let rebalances = || {
        members
            .iter()
            .map(|member| member.rebalances.load(SeqCst))
            .sum::<usize>()
    };
    let before = rebalances();
    for round in 2..=3 {
        if round == 2 {
            node.kill();
        } else {
            let status = node.terminate();
            assert!(status.success(), "{status:?}");
        }
        node.restart();
        produce(&ledger, PARTITIONS, 25);
        until("all is read", || ledger.count() == 100 * round);
    }
    assert_eq!(rebalances(), before);
    members.into_iter().for_each(Member::stop);
    ledger.check();
    let info = node.script("USE NAMESPACE shop DATABASE orders; INFO FOR TOPIC events;");
    assert!(info.contains("'kafka:billing': { lag: 0, position: 75 }"), "{info}");
}

#[test]
fn a_group_and_tessariql_share_their_committed_offsets() {
    let node = node(1);
    let ledger = Ledger::new(&node.bootstrap(), "events");
    produce(&ledger, 1, 6);
    let read = |from: &str| node.script(&format!("USE NAMESPACE shop DATABASE orders; READ FROM events {from};"));
    read("FOR CONSUMER 'kafka:billing' LIMIT 4");
    let member = Member::start(&ledger, 0, &[("group.id", "billing")]);
    until("the group goes on from there", || ledger.count() == 2);
    assert_eq!(ledger.read.lock().unwrap().keys().map(|(_, o)| *o).min(), Some(4));
    member.stop();
    assert!(
        !read("FOR CONSUMER 'kafka:billing'").contains("position:"),
        "all is read"
    );
    produce(&ledger, 1, 1);
    assert!(read("FOR CONSUMER 'kafka:billing'").contains("position: 7"));
}
