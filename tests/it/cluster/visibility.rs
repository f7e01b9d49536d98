//! Metrics and logs show what the cluster does, and tell a failure from maintenance.

use crate::support::requests::{batch, fetch_from, produce};
use cluster::timing::Timing;
use harness::cluster::Cluster;
use harness::launch::node_id;
use harness::paths;
use harness::process::Process;
use harness::requests::text;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, GroupId, HeartbeatRequest, HeartbeatResponse};

const TOPIC: &str = "shop.orders.t";

/// Three members, each of which leads a partition.
fn form() -> Cluster {
    let cluster = Cluster::form_with_arguments(3, &["--kafka-database", "shop.orders"]);
    cluster.define_topic("t", 12);
    cluster.until_whole();
    until("each member leads", || {
        let leaders = cluster.leading_members("t");
        (0..3).all(|member| leaders.contains(&member))
    });
    cluster.until_in_sync();
    cluster
}

fn sum(nodes: &[Process], series: &str) -> u64 {
    nodes
        .iter()
        .map(|node| node.metric(&format!("tessaridb_{series}")))
        .sum()
}

fn elections(nodes: &[Process], reason: &str) -> u64 {
    sum(nodes, &format!("elections_total{{reason=\"{reason}\"}}"))
}

fn errors(node: &Process, api: &str, error: &str) -> u64 {
    node.metric(&format!(
        "tessaridb_kafka_errors_total{{api=\"{api}\",error=\"{error}\"}}"
    ))
}

#[test]
fn each_error_of_a_partition_is_counted() {
    let node = Process::start(&[]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    node.script("USE shop.orders; DEFINE TOPIC t PARTITIONS 1");
    let mut wire = Wire::connect(node.kafka);
    produce(&mut wire, TOPIC, &[0, 7, 8].map(|partition| (partition, batch(1))));
    fetch_from(&mut wire, TOPIC, 0, 100);
    assert_eq!(errors(&node, "Produce", "UNKNOWN_TOPIC_OR_PARTITION"), 2);
    assert_eq!(errors(&node, "Produce", "REQUEST_TIMED_OUT"), 0);
    assert_eq!(errors(&node, "Fetch", "OFFSET_OUT_OF_RANGE"), 1);
}

#[test]
fn a_log_line_names_its_connection() {
    let node = Process::start(&[]);
    let mut wire = Wire::connect(node.kafka);
    wire.raw(&[0xff; 8]);
    until("the invalid frame is logged", || {
        node.log().contains("connection{client=127.0.0.1:")
    });
}

#[test]
#[ignore = "slow"]
fn the_error_of_a_forwarded_request_is_counted_once_where_the_client_is() {
    let cluster = form();
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_member_id(text("stranger"));
    let forwarded = |kind: &str| sum(&cluster.nodes, &format!("forwarded_requests_total{{kind=\"{kind}\"}}"));
    let writes = forwarded("write");
    for node in &cluster.nodes {
        let mut wire = Wire::connect(node.kafka);
        until("the coordinator responds", || {
            let response: HeartbeatResponse = wire.call(ApiKey::Heartbeat, 4, &heartbeat);
            response.error_code == ResponseError::UnknownMemberId.code()
        });
        until("a record is stored", || {
            produce(&mut wire, TOPIC, &[(0, batch(1))])[0].error_code == 0
        });
        // Only the leader can tell that an offset is beyond the end.
        until("the leader responds", || {
            fetch_from(&mut wire, TOPIC, 0, 1000).error_code == ResponseError::OffsetOutOfRange.code()
        });
    }
    for node in &cluster.nodes {
        assert_eq!(errors(node, "Heartbeat", "UNKNOWN_MEMBER_ID"), 1);
        assert_eq!(errors(node, "Fetch", "OFFSET_OUT_OF_RANGE"), 1);
    }
    assert!(forwarded("group") > 0 && forwarded("write") > writes);
    assert!(sum(&cluster.nodes, "follower_read_fallbacks_total") > 0 && forwarded("read") > 0);
}

/// On an overloaded machine, transfers time out and leases expire, which deserves a warning.
#[test]
#[ignore = "slow; alone"]
fn a_clean_rolling_restart_logs_no_warning() {
    let mut cluster = form();
    let starts = Vec::from_iter(cluster.nodes.iter().map(|node| node.log().len()));
    // The first stop outlasts the member's leases, and the others do not.
    assert!(cluster.nodes[0].terminate().success());
    std::thread::sleep(Timing::default().response());
    cluster.nodes[0].restart();
    cluster.roll_to(paths::broker(), |_| {});
    for (node, start) in cluster.nodes.iter().zip(starts) {
        let log = node.log().split_off(start);
        // The limit on open files depends on the machine.
        let mut lines = log.lines().filter(|line| !line.contains("open_files"));
        let warning = lines.find(|line| line.contains(" WARN ") || line.contains(" ERROR "));
        assert_eq!(warning, None, "{log}");
        assert!(log.contains("a member has stopped member=\"m"), "{log}");
        for line in log
            .lines()
            .filter(|line| (0..3).any(|member| line.contains(&node_id(member))))
        {
            assert!(line.contains(" ready ") || line.contains("member=\"m"), "{line}");
        }
    }
    assert!(elections(&cluster.nodes, "transfer") > 0);
}

#[test]
#[ignore = "slow"]
fn a_crash_is_logged_once_and_is_the_reason_of_its_elections() {
    let mut cluster = form();
    let crashes = |node: &Process| node.log().matches("without a clean stop member=\"m0\"").count();
    cluster.nodes[0].kill();
    let survivors = &cluster.nodes[1..];
    until("a survivor is elected", || elections(survivors, "leader_ended") > 0);
    until("the crash is logged", || survivors.iter().all(|node| crashes(node) > 0));
    cluster.nodes[0].restart();
    cluster.until_in_sync();
    assert!(cluster.nodes[1..].iter().all(|node| crashes(node) == 1));
    let logs = String::from_iter(cluster.nodes.iter().map(Process::log));
    let is_election = |line: &str| line.contains("range{id=") && line.contains("\"leader_ended\" previous=\"m0\"");
    assert!(logs.lines().any(is_election), "{logs}");
}

#[test]
#[ignore = "slow"]
fn a_long_pause_shows_in_leases_tenures_and_elections() {
    let cluster = form();
    let (paused, others) = cluster.nodes.split_at(1);
    let expired = sum(others, "leases_expired_total");
    let ended = sum(paused, "tenures_ended_total");
    paused[0].freeze();
    std::thread::sleep(Timing::DEFAULT_LEASE);
    until("another member is elected", || elections(others, "leader_silent") > 0);
    until("both leases have expired", || {
        sum(others, "leases_expired_total") >= expired + 2
    });
    until("the member is named", || {
        others[0].log().contains("its lease has expired member=\"m0\"")
    });
    paused[0].signal(libc::SIGCONT);
    until("its tenure has ended", || sum(paused, "tenures_ended_total") > ended);
}
