//! Permissions on message groups and dead letters. The matrix of all Kafka requests covers the permissions on share
//! groups.

use super::node;
use crate::resp::wire::Wire;
use crate::support::requests::topic_id;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire as KafkaWire;
use kafka_protocol::ResponseError::TopicAuthorizationFailed;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::messages::*;

const DEFINE: &str = "DEFINE GROUP 'g' ON TOPIC jobs ACK DEADLINE 1h DELIVERIES 1 DEAD LETTER TO dead";
const REJECT: &str = "READ FROM jobs FOR CONSUMER 'g'; NACK jobs FOR CONSUMER 'g' AT 1";
const OTHER_DATABASE: &str = "USE NAMESPACE main; DEFINE DATABASE other; DEFINE TOPIC main.other.dead";

fn with_users() -> Process {
    let node = node();
    node.script("DEFINE USER root ROLE owner PASSWORD 'p'");
    run(
        &node,
        "root",
        "DEFINE USER viewer ROLE viewer PASSWORD 'p'; DEFINE USER app ROLE none PASSWORD 'p'",
    );
    node
}

fn run(node: &Process, user: &str, script: &str) -> String {
    node.script_as(user, "p", script)
}

#[track_caller]
fn assert_forbidden(node: &Process, user: &str, script: &str) {
    let (status, response) = node.try_script_as(Some((user, "p")), script);
    assert_eq!(status, 403, "{script}: {response}");
}

#[test]
fn permissions_are_checked_only_when_the_dead_letter_topic_is_chosen() {
    let node = with_users();
    run(
        &node,
        "root",
        "GRANT read ON jobs TO app; GRANT all ON GROUP 'g' TO app",
    );
    assert_forbidden(&node, "app", DEFINE);
    run(&node, "root", "GRANT write ON dead TO app");
    run(&node, "app", DEFINE);
    run(&node, "root", "REVOKE write ON dead FROM app");
    assert_forbidden(&node, "app", "ALTER GROUP 'g' ON TOPIC jobs DEAD LETTER TO dead");
    run(&node, "root", &format!("DROP USER app; {REJECT}"));
    assert!(run(&node, "root", "READ FROM dead WAIT 30s").contains("group: 'g'"));
}

#[test]
fn a_grant_may_name_the_group_of_its_own_user_in_full() {
    let node = with_users();
    run(
        &node,
        "root",
        "GRANT read ON jobs TO app; GRANT read ON GROUP '@main.main:g' TO app",
    );
    run(&node, "app", "READ FROM jobs FOR CONSUMER 'kafka:g'");
    assert_forbidden(&node, "app", "READ FROM jobs FOR CONSUMER 'kafka:h'");
}

#[test]
fn dead_letters_count_against_the_quota_of_their_database() {
    let node = with_users();
    let large = format!("CREATE jobs = {{ text: '{}' }}", "x".repeat(200_000));
    run(&node, "root", &format!("{large}; {large}"));
    run(&node, "root", DEFINE);
    let start = "ALTER QUOTA FOR DATABASE main.main WRITE 100; ALTER GROUP 'g' ON TOPIC jobs START AT 6";
    run(&node, "root", start);
    // The first dead letter uses up the write quota for half an hour.
    for position in [6, 7] {
        let reject = format!("READ FROM jobs FOR CONSUMER 'g' WAIT 30s; NACK jobs FOR CONSUMER 'g' AT {position}");
        run(&node, "root", &reject);
    }
    until("the node refuses", || node.log().contains("above its quota"));
    assert_eq!(run(&node, "root", "READ FROM dead AFTER 1"), "");
    let lift = "ALTER QUOTA FOR DATABASE main.main WRITE NONE; READ FROM dead AFTER 1 WAIT 30s";
    assert!(run(&node, "root", lift).contains("position: 7"));
}

#[test]
fn a_message_group_takes_no_dead_letter_topic_in_another_database() {
    let node = node();
    node.script(OTHER_DATABASE);
    let (status, response) = node.try_script_as(None, &DEFINE.replace("TO dead", "TO main.other.dead"));
    assert!(
        status == 400 && response.contains("choose a topic in main.main"),
        "{response}"
    );
}

#[test]
fn health_names_a_stopped_queue_to_the_users_who_may_see_it() {
    let node = with_users();
    run(&node, "root", &format!("{DEFINE}; DROP TOPIC dead; {REJECT}"));
    let health = |user| run(&node, user, "INFO FOR HEALTH");
    let stopped = health("root");
    assert!(
        stopped.contains("the queue g on main.main.jobs has stopped") && stopped.contains("degraded"),
        "{stopped}"
    );
    assert!(!health("app").contains("queue"));
    run(&node, "root", "DEFINE TOPIC dead");
    until("the queue goes on", || !health("root").contains("queue"));
}

#[test]
fn moving_or_discarding_work_is_in_the_audit_log() {
    let node = node();
    node.script(DEFINE);
    let mut redis = Wire::connect(node.resp);
    let id = redis.first_id("jobs");
    redis.ask(&["XCLAIM", "jobs", "g", "c", "0", &id, "FORCE"]);
    redis.ask(&["XGROUP", "DELCONSUMER", "jobs", "g", "c"]);
    node.script("ALTER GROUP 'g' ON TOPIC jobs START AT 2; READ FROM jobs FOR CONSUMER 'plain' AFTER 3");
    for line in [
        "xclaim: FORCE",
        "DELCONSUMER main.main.jobs",
        "main.main.jobs START AT 2",
        "CONSUMER 'plain'",
    ] {
        until(line, || node.log().contains(line));
    }
}

#[test]
fn a_named_reader_has_the_permissions_of_a_group() {
    const READ: &str = "READ FROM jobs FOR CONSUMER 'g'";
    let node = with_users();
    run(&node, "root", "GRANT read ON jobs TO app");
    assert_forbidden(&node, "app", READ);
    assert_forbidden(&node, "viewer", READ);
    run(
        &node,
        "root",
        &format!("{READ} LIMIT 1; GRANT read ON GROUP 'g' TO app"),
    );
    assert!(run(&node, "viewer", "INFO FOR TOPIC jobs").contains("position: 1"));
    assert_eq!(run(&node, "app", READ).lines().count(), 4);
    assert_eq!(run(&node, "app", &format!("{READ} AFTER 0")).lines().count(), 5);
}

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const COPIES: &str = "errors.deadletterqueue.copy.record.enable";

/// Changes a setting of the share group `g`. Returns the error code.
fn configure(node: &Process, user: &str, key: &'static str, value: &'static str) -> i16 {
    const GROUP: i8 = 32;
    let config = AlterableConfig::default()
        .with_name(key.into())
        .with_value(Some(value.into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name("g".into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        KafkaWire::authenticated(node.kafka, user, "p").call(ApiKey::IncrementalAlterConfigs, 1, &request);
    response.responses[0].error_code
}

#[test]
fn copies_in_dead_letters_do_not_borrow_the_permissions_of_another_user() {
    let node = with_users();
    assert_eq!(configure(&node, "root", DEAD_LETTER_TOPIC, "dead"), 0);
    run(
        &node,
        "root",
        "GRANT read ON dead TO app; GRANT all ON GROUP 'g' TO app",
    );
    assert_eq!(configure(&node, "app", COPIES, "true"), TopicAuthorizationFailed.code());
}

#[test]
fn copies_in_dead_letters_need_the_permission_to_read_topics_that_the_group_gets_later() {
    let node = with_users();
    run(&node, "root", "GRANT all ON dead TO app; GRANT all ON GROUP 'g' TO app");
    assert_eq!(configure(&node, "app", DEAD_LETTER_TOPIC, "dead"), 0);
    assert_eq!(configure(&node, "app", COPIES, "true"), TopicAuthorizationFailed.code());
    run(&node, "root", "ALTER USER app SET ROLE viewer");
    assert_eq!(configure(&node, "app", COPIES, "true"), 0);
}

/// Rejects the first record of a topic, as a new member of the share group `g`.
fn reject_first(node: &Process, name: &'static str) {
    const REJECTED: i8 = 3;
    let mut wire = KafkaWire::authenticated(node.kafka, "root", "p");
    let id = topic_id(&mut wire, name);
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_member_id(name.into())
        .with_subscribed_topic_names(Some(vec![TopicName(name.into())]));
    until("the member has joined", || {
        wire.call::<_, ShareGroupHeartbeatResponse>(ApiKey::ShareGroupHeartbeat, 1, &join)
            .error_code
            == 0
    });
    let rejection = AcknowledgementBatch::default().with_acknowledge_types(vec![REJECTED]);
    for (epoch, batches) in [(0, Vec::new()), (1, vec![rejection])] {
        let partition = FetchPartition::default().with_acknowledgement_batches(batches);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId("g".into())))
            .with_member_id(Some(name.into()))
            .with_share_session_epoch(epoch)
            .with_max_records(1)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(id).with_partitions(vec![partition]),
            ]);
        let response: ShareFetchResponse = wire.call(ApiKey::ShareFetch, 2, &request);
        let partition = &response.responses[0].partitions[0];
        assert_eq!((partition.error_code, partition.acknowledge_error_code), (0, 0));
    }
}

#[test]
fn a_share_group_copies_no_record_to_another_team_or_for_a_user_who_may_not_read_it() {
    let node = Process::start(&[]);
    for team in ["a", "b"] {
        node.script(&format!(
            "DEFINE NAMESPACE {team}; USE NAMESPACE {team}; DEFINE DATABASE db; USE DATABASE db;
             DEFINE TOPIC jobs; DEFINE TOPIC dead; CREATE jobs = {{ text: 'secret of {team}' }}"
        ));
    }
    node.script("DEFINE USER root ROLE owner PASSWORD 'p'");
    run(
        &node,
        "root",
        "DEFINE USER app ROLE none PASSWORD 'p'; GRANT all ON a.db.dead TO app; GRANT all ON GROUP 'g' TO app",
    );
    for (key, value) in [
        ("share.auto.offset.reset", "earliest"),
        (DEAD_LETTER_TOPIC, "a.db.dead"),
        (COPIES, "true"),
    ] {
        assert_eq!(configure(&node, "root", key, value), 0);
    }
    reject_first(&node, "a.db.jobs");
    reject_first(&node, "b.db.jobs");
    let dead_letters = || run(&node, "root", "READ FROM a.db.dead");
    until("both dead letters are written", || dead_letters().lines().count() == 2);
    // Values are shown in hexadecimal digits. These are those of "secret of a" and "secret of b".
    let copied = ["736563726574206f662061", "736563726574206f662062"].map(|text| dead_letters().contains(text));
    assert_eq!(copied, [true, false], "{}", dead_letters());
    assert_eq!(
        configure(&node, "app", DEAD_LETTER_TOPIC, "a.db.dead"),
        TopicAuthorizationFailed.code()
    );
}
