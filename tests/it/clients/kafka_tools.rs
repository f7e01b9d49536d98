//! Kafka's command-line tools with three members, one of which is killed, then one suspended.
//!
//! Each tool sends requests to all brokers in the metadata. A listed member that does not respond makes the tools fail
//! or wait.

use harness::cluster::Cluster;
use harness::install;
use harness::process::Process;
use harness::wait::{TIMEOUT, eventually, poll, until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse, TopicName};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Deadline for a dead member to disappear from the metadata: Apache Kafka's 15 s, plus the lease.
const GONE: Duration = Duration::from_secs(15 + 5);
const PARTITIONS: usize = 6;
const TOPIC: &str = "shop.orders.t";

const TOPICS: &str = "TopicCommand";
const GROUPS: &str = "consumer.group.ConsumerGroupCommand";
const LOG_DIRS: &str = "LogDirsCommand";

/// Runs one of Kafka's tools against a member, and returns the tool's output. Fails if a listed broker does not
/// respond.
fn tool(at: &Process, name: &str, arguments: &[&str]) -> String {
    let mut java: Command = install::java();
    let out = java
        .arg(format!("org.apache.kafka.tools.{name}"))
        .args(["--bootstrap-server", &at.bootstrap()])
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the tool runs");
    let reported = String::from_utf8_lossy(&out.stdout).into_owned();
    let error = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{name} {arguments:?}: {reported}{error}");
    reported
}

fn metadata(at: &Process) -> MetadataResponse {
    // A member without a majority does not list all topics.
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName(TOPIC.into())));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    // A member closes its connections when it loses its majority, or continues after a pause.
    until_some("the member responds", || {
        Wire::connect(at.kafka).ask(ApiKey::Metadata, 12, &request)
    })
}

fn brokers(at: &Process) -> Vec<i32> {
    metadata(at).brokers.iter().map(|broker| broker.node_id.0).collect()
}

fn until_brokers(cluster: &Cluster, at: usize, expected: &[i32], within: Duration) {
    let listed = poll(within, || {
        let reported = brokers(&cluster.nodes[at]);
        (reported == expected).then_some(()).ok_or(reported)
    });
    assert_eq!(listed, Ok(()), "these are not {expected:?}");
}

/// The ids in `"broker":1` of kafka-log-dirs' output.
fn log_dirs(at: &Process) -> Vec<i32> {
    let reported = tool(at, LOG_DIRS, &["--describe"]);
    let json = reported.lines().find(|line| line.starts_with('{')).expect("JSON");
    let json: serde_json::Value = serde_json::from_str(json).expect("JSON");
    let brokers = json["brokers"].as_array().expect("brokers");
    let mut ids: Vec<i32> = brokers
        .iter()
        .map(|b| b["broker"].as_i64().expect("an id") as i32)
        .collect();
    ids.sort_unstable();
    ids
}

fn lines<'t>(reported: &'t str, with: &str) -> Vec<&'t str> {
    reported.lines().filter(|line| line.contains(with)).collect()
}

/// Checks the output of each tool at member `at` while only the brokers `living` respond.
fn all_are_correct(cluster: &Cluster, at: usize, living: &[i32]) {
    let at = &cluster.nodes[at];
    let listed = tool(at, GROUPS, &["--list"]);
    assert_eq!(lines(&listed, "billing").len(), 1, "{listed}");
    let described = tool(at, GROUPS, &["--describe", "--group", "billing"]);
    assert_eq!(lines(&described, TOPIC).len(), PARTITIONS, "{described}");
    assert_eq!(log_dirs(at), living);
    let under = tool(at, TOPICS, &["--describe", "--under-replicated-partitions"]);
    let expected = if living.len() < 3 { PARTITIONS } else { 0 };
    assert_eq!(lines(&under, "Partition: ").len(), expected, "{under}");
    let unavailable = tool(at, TOPICS, &["--describe", "--unavailable-partitions"]);
    assert_eq!(lines(&unavailable, "Partition: ").len(), 0, "{unavailable}");
}

#[test]
#[ignore = "needs Java"]
fn kafkas_tools_list_live_members_only() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", PARTITIONS);
    let reset = [
        "--reset-offsets",
        "--group",
        "billing",
        "--topic",
        TOPIC,
        "--to-earliest",
        "--execute",
    ];
    tool(&cluster.nodes[0], GROUPS, &reset);
    until_in_sync(&cluster, 0);
    all_are_correct(&cluster, 0, &[1, 2, 3]);

    cluster.nodes[2].kill();
    until_brokers(&cluster, 0, &[1, 2], GONE);
    all_are_correct(&cluster, 0, &[1, 2]);
    cluster.nodes[2].restart();
    until_brokers(&cluster, 0, &[1, 2, 3], TIMEOUT);
    until_in_sync(&cluster, 0);

    cluster.nodes[0].signal(libc::SIGSTOP);
    until_brokers(&cluster, 1, &[2, 3], GONE);
    all_are_correct(&cluster, 1, &[2, 3]);

    // Without a majority nothing can be stored, and the remaining member reports that.
    cluster.nodes[1].signal(libc::SIGSTOP);
    let left = &cluster.nodes[2];
    let refusal = poll(GONE, || match left.get("/ready").expect("a response") {
        (503, why) => Ok(why),
        other => Err(other),
    });
    let why = refusal.expect("it is no longer ready");
    assert!(why.contains("2 of 3 members are unreachable: m0, m1"), "{why}");
    until("it leads nothing, and shows the others as offline", || {
        let reported = metadata(left);
        let mut partitions = reported.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.all(|p| p.leader_id.0 == -1 && p.isr_nodes.len() < 2 && p.offline_replicas.len() == 2)
    });

    for frozen in [0, 1] {
        cluster.nodes[frozen].signal(libc::SIGCONT);
    }
    for at in 0..3 {
        until_brokers(&cluster, at, &[1, 2, 3], TIMEOUT);
        until_in_sync(&cluster, at);
    }
    cluster.nodes[2].until_ready();
}

/// Waits until every partition has all replicas in sync.
fn until_in_sync(cluster: &Cluster, at: usize) {
    eventually("all replicas are in sync", || {
        let response = metadata(&cluster.nodes[at]);
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let is_in_sync = partitions.all(|p| p.leader_id.0 > 0 && p.replica_nodes.len() == 3 && p.isr_nodes.len() == 3);
        is_in_sync.then_some(()).ok_or(response)
    });
}

#[test]
#[ignore = "needs Java"]
fn the_tools_for_elections_and_the_quorum_work() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", PARTITIONS);
    cluster.until_healthy(&[0, 1, 2]);
    let at = &cluster.nodes[1];
    let status = tool(at, "MetadataQuorumCommand", &["describe", "--status"]);
    let voters = status
        .lines()
        .find(|line| line.starts_with("CurrentVoters"))
        .expect("voters");
    assert_eq!(voters.matches(r#""id""#).count(), 3, "{status}");
    let replicas = tool(
        at,
        "MetadataQuorumCommand",
        &["describe", "--replication", "--human-readable"],
    );
    assert_eq!(
        ["Leader", "Follower"].map(|role| replicas.matches(role).count()),
        [1, 2],
        "{replicas}"
    );

    tool(
        at,
        "LeaderElectionCommand",
        &["--election-type=preferred", "--all-topic-partitions"],
    );
    let one = ["--election-type=preferred", "--topic", TOPIC, "--partition=0"];
    let elected = tool(at, "LeaderElectionCommand", &one);
    assert!(elected.contains(&format!("{TOPIC}-0")), "{elected}");
}
