//! How long a classic rebalance waits for a member that the new coordinator has not heard from.

use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::text;
use harness::wait::{until, until_some};
use harness::wire::Wire;
use kafka_protocol::ResponseError::UnknownMemberId;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    ApiKey, GroupId, JoinGroupRequest, JoinGroupResponse, OffsetCommitRequest, OffsetCommitResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use std::time::{Duration, Instant};

const SESSION: Duration = Duration::from_secs(25);
/// The part of a session that is left after the 10 s in which members may find a new coordinator.
const REST_OF_SESSION: Duration = Duration::from_secs(15);

fn form() -> Cluster {
    let cluster = Cluster::form_with_arguments(3, &["--kafka-database", "shop.orders"]);
    cluster.define_topic("t", 1);
    cluster.until_in_sync();
    cluster
}

/// Joins with a new member id, and waits for the end of the rebalance. Returns the member's SyncGroup request.
fn join(node: &Process, group: &str) -> SyncGroupRequest {
    let mut request = JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(SESSION.as_millis() as i32)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type(text("other"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("p"))]);
    until_some("the member joins", || {
        let joined: JoinGroupResponse = Wire::connect(node.kafka).ask(ApiKey::JoinGroup, 4, &request)?;
        request.member_id = if joined.error_code == UnknownMemberId.code() {
            text("")
        } else {
            joined.member_id
        };
        let sync = SyncGroupRequest::default()
            .with_group_id(request.group_id.clone())
            .with_member_id(request.member_id.clone())
            .with_generation_id(joined.generation_id);
        (joined.error_code == 0 && renew(node, &sync) == Some(0)).then_some(sync)
    })
}

/// Renews a member's session, and returns the error code.
fn renew(node: &Process, member: &SyncGroupRequest) -> Option<i16> {
    let response: SyncGroupResponse = Wire::connect(node.kafka).ask(ApiKey::SyncGroup, 2, member)?;
    Some(response.error_code)
}

/// Commits an offset as a member, and returns the error code.
fn commit(node: &Process, member: &SyncGroupRequest) -> Option<i16> {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text("t").into())
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(member.group_id.clone())
        .with_member_id(member.member_id.clone())
        .with_generation_id_or_member_epoch(member.generation_id)
        .with_topics(vec![topic]);
    let response: OffsetCommitResponse = Wire::connect(node.kafka).ask(ApiKey::OffsetCommit, 7, &request)?;
    Some(response.topics[0].partitions[0].error_code)
}

fn coordinates(node: &Process) -> bool {
    node.try_metric(r#"tessaridb_groups{type="classic",state="Stable"}"#) > Some(0)
}

/// The coordinator, and the two other members.
fn roles(cluster: &Cluster) -> (&Process, [&Process; 2]) {
    let number = until_some("a coordinator", || cluster.nodes.iter().position(coordinates));
    let others = [1, 2].map(|step| &cluster.nodes[(number + step) % 3]);
    (&cluster.nodes[number], others)
}

#[test]
#[ignore = "slow"]
fn an_outage_counts_towards_a_session_only_if_a_rebalance_waits() {
    let cluster = form();
    let bystander = join(&cluster.nodes[0], "calm");
    let abandoned = join(&cluster.nodes[0], "rebalancing");
    let (coordinator, others) = roles(&cluster);
    others.iter().for_each(|node| node.freeze());
    until("the coordinator resigns", || !coordinates(coordinator));
    std::thread::sleep(REST_OF_SESSION);
    others.iter().for_each(|node| node.signal(libc::SIGCONT));

    // librdkafka first retries the commit that the outage has interrupted, with the id that it has given up.
    until("the commit is stored", || commit(coordinator, &abandoned) == Some(0));
    join(coordinator, "rebalancing");
    // The bystander's session restarted with the other one, so the rebalance has not waited for a full session.
    let code = until_some("a final response", || {
        renew(coordinator, &bystander).filter(|code| [0, UnknownMemberId.code()].contains(code))
    });
    assert_eq!(code, 0);
}

#[test]
#[ignore = "slow"]
fn a_member_that_another_coordinator_has_served_keeps_its_whole_session() {
    let cluster = form();
    // By its own history, the next coordinator could end the session as soon as it checks it.
    std::thread::sleep(REST_OF_SESSION);
    let member = join(&cluster.nodes[0], "moved");
    let (coordinator, others) = roles(&cluster);
    let renewed = Instant::now();
    until("the session is renewed", || renew(coordinator, &member) == Some(0));
    coordinator.freeze();
    until("the group moves", || others.into_iter().any(coordinates));
    coordinator.signal(libc::SIGCONT);

    join(others[0], "moved");
    assert!(renewed.elapsed() >= SESSION);
}
