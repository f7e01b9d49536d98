//! A pause of up to 60 % of the lease only delays clients. These clients never retry or reconnect.

use super::late::client::{self, TOPIC};
use crate::kafka::groups::coordinator;
use crate::resp::wire::Wire as RespWire;
use crate::support::requests::elect_preferred_leaders;
use harness::cluster::{Cluster, led};
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, text, topic_name};
use harness::wait::{until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

const ALL: [usize; 3] = [0, 1, 2];
/// How many records a producer sends during one pause.
const RECORDS: u64 = 10;

/// Receives the response to a request that was sent, and asserts that the request has succeeded.
type Check = Box<dyn FnOnce()>;

fn form(arguments: &[&str]) -> Cluster {
    let cluster = Cluster::form_with_arguments(3, arguments);
    cluster.define_topic("late", 4);
    cluster.define_topic("other", 1);
    cluster.until_whole();
    elect_preferred_leaders(&cluster.nodes[0]);
    for node in &cluster.nodes {
        client::append(node, 0);
        client::commit(node, 0);
    }
    cluster
}

/// Stops `members` for `length`, and calls `meanwhile` at the start of that time.
fn pause<T>(cluster: &Cluster, members: &[usize], length: Duration, meanwhile: impl FnOnce() -> T) -> T {
    let nodes = || members.iter().map(|member| &cluster.nodes[*member]);
    let start = Instant::now();
    nodes().for_each(Process::freeze);
    let result = meanwhile();
    sleep(length.saturating_sub(start.elapsed()));
    nodes().for_each(|node| node.signal(libc::SIGCONT));
    result
}

fn send<Q: Request + 'static>(mut wire: Wire, request: &Q, code: fn(Q::Response) -> i16) -> Check {
    let (key, version) = client::api::<Q>();
    let correlation = wire.send(key, version, request);
    Box::new(move || {
        let response = wire.receive_or_close(key, version, correlation);
        assert_eq!(response.map(code), Some(0), "{key:?}");
    })
}

/// Sends the records `numbers`, all but the last with acks=0, and one request of several other kinds.
fn send_all(node: &Process, numbers: Range<u64>, timeout_ms: i32) -> Vec<Check> {
    let connect = || Wire::connect(node.kafka);
    let last = numbers.end - 1;
    let mut producer = connect();
    for number in numbers.start..last {
        producer.send(ApiKey::Produce, 9, &client::append_request(number).with_acks(0));
    }
    let produce = client::append_request(last).with_timeout_ms(timeout_ms);
    let fetch = fetch_request(vec![fetch_topic(TOPIC, vec![fetch_partition(0, 0, 1 << 20)])]);
    let end = ListOffsetsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
    let list = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![end]);
    let commit = client::commit_request(1);
    let alter = client::alter_request("retention.ms", "604800000");
    let join = join_request(&format!("group-{last}"));
    let mut redis = RespWire::connect(node.resp);
    redis.send(&["XADD", "shop.orders.other", "*", "id", "1"]).unwrap();
    vec![
        send(producer, &produce, |r| r.responses[0].partition_responses[0].error_code),
        send(connect(), &fetch, |r| r.responses[0].partitions[0].error_code),
        send(connect(), &list, |r| r.topics[0].partitions[0].error_code),
        send(connect(), &commit, |r| r.topics[0].partitions[0].error_code),
        send(connect(), &alter, |r| r.responses[0].error_code),
        send(connect(), &join, |r| r.error_code),
        send(connect(), &ListGroupsRequest::default(), |r| r.error_code),
        Box::new(move || {
            let reply = redis.next();
            assert!(reply.as_ref().is_some_and(|id| !id.starts_with('-')), "{reply:?}");
        }),
    ]
}

fn join_request(group: &str) -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(6000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("connect"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("plain"))])
}

/// Asserts that the pauses cause no error, no closed connection and no election, and lose or reorder no record.
fn assert_only_delays(cluster: &Cluster, timeout_ms: i32, pauses: &[(&[usize], u64)]) {
    let mut wires = ALL.map(|member| Wire::connect(cluster.nodes[member].kafka));
    let leaders = led(&mut wires[0], TOPIC);
    for (round, &(members, ms)) in pauses.iter().enumerate() {
        if round > 0 {
            // Two pauses count as one unless the leases are renewed twice between them.
            sleep(Duration::from_secs(2));
        }
        println!("members {members:?} pause for {ms} ms");
        let numbers = |member: usize| {
            let first = (1 + round * ALL.len() + member) as u64 * RECORDS;
            first..first + RECORDS
        };
        std::thread::scope(|scope| {
            let checks = pause(cluster, members, Duration::from_millis(ms), || {
                ALL.map(|member| {
                    let node = &cluster.nodes[member];
                    scope.spawn(move || node.script("USE NAMESPACE shop DATABASE orders; CREATE other = { id: 1 }"));
                    send_all(node, numbers(member), timeout_ms)
                })
            });
            checks.into_iter().flatten().for_each(|check| check());
        });
        let stored = client::append_and_read(&cluster.nodes[0], 1000 + round as u64);
        for member in ALL {
            let own = stored.iter().copied().filter(|number| numbers(member).contains(number));
            assert_eq!(Vec::from_iter(own), Vec::from_iter(numbers(member)));
            assert_eq!(led(&mut wires[member], TOPIC), leaders);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_pause_of_one_or_all_members_only_delays_clients() {
    let cluster = form(&[]);
    let leader = cluster.leading_members("late")[0];
    let follower = (leader + 1) % 3;
    assert_only_delays(
        &cluster,
        10_000,
        &[(&[follower], 1500), (&[leader], 3000), (&ALL, 3000)],
    );
}

#[test]
#[ignore = "slow"]
fn a_long_lease_allows_a_long_pause_of_both_followers_or_the_leader() {
    let cluster = form(&["--lease-ms", "10000"]);
    let leader = cluster.leading_members("late")[0];
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    assert_only_delays(&cluster, 30_000, &[(&followers, 5000), (&[leader], 6000)]);
}

/// Joins the group `paused` as its only member. Returns that member's heartbeat.
fn join_and_sync(node: &Process) -> HeartbeatRequest {
    let mut wire = Wire::connect(node.kafka);
    let joined = until_some("the consumer has joined", || {
        let response: JoinGroupResponse = wire.call(ApiKey::JoinGroup, 1, &join_request("paused"));
        (response.error_code == 0).then_some(response)
    });
    let sync = SyncGroupRequest::default()
        .with_group_id(text("paused").into())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    send(Wire::connect(node.kafka), &sync, |r| r.error_code)();
    HeartbeatRequest::default()
        .with_group_id(text("paused").into())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id)
}

/// The pause is longer than the session, so the session's deadline passes while a heartbeat is waiting.
#[test]
#[ignore = "slow"]
fn a_pause_ends_no_session_whose_heartbeat_it_delays() {
    let cluster = form(&["--lease-ms", "12000"]);
    let heartbeat = join_and_sync(&cluster.nodes[0]);
    let wire = Wire::connect(cluster.nodes[0].kafka);
    let check = pause(&cluster, &ALL, Duration::from_secs(7), || {
        send(wire, &heartbeat, |r| r.error_code)
    });
    check();
    until("the session ends without heartbeats", || {
        cluster.logs().contains("its session timed out")
    });
}

/// Regression: the coordinator trusted its last confirmation for a second, by a clock that a suspension stops.
#[test]
#[ignore = "slow"]
fn no_heartbeat_succeeds_without_a_majority() {
    let cluster = form(&[]);
    let heartbeat = join_and_sync(&cluster.nodes[0]);
    let leader = coordinator(&cluster, "paused");
    let mut wire = Wire::connect(cluster.nodes[leader].kafka);
    let mut succeeds = || {
        let response: Option<HeartbeatResponse> = wire.ask(ApiKey::Heartbeat, 1, &heartbeat);
        response.is_some_and(|response| response.error_code == 0)
    };
    assert!(succeeds());
    let followers: Vec<usize> = ALL.into_iter().filter(|member| *member != leader).collect();
    assert!(!pause(&cluster, &followers, Duration::ZERO, succeeds));
}
