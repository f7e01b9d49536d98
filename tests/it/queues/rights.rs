//! Rights on message groups and dead letters. Those on share groups are in the matrix of all Kafka requests.

use super::node;
use crate::resp::wire::Wire;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire as KafkaWire;
use kafka_protocol::ResponseError::TopicAuthorizationFailed;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::share_fetch_request::FetchTopic;
use kafka_protocol::messages::*;

const DEFINE: &str = "DEFINE GROUP 'g' ON TOPIC jobs ACK DEADLINE 1h DELIVERIES 1 DEAD LETTER TO dead";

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
    let (status, answer) = node.try_script_as(Some((user, "p")), script);
    assert_eq!(status, 403, "{script}: {answer}");
}

#[test]
fn a_dead_letter_needs_the_right_to_write_when_it_is_written() {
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
    run(
        &node,
        "app",
        "READ FROM jobs FOR CONSUMER 'g'; NACK jobs FOR CONSUMER 'g' AT 1",
    );
    until("the node refuses", || node.log().contains("must have the rights"));
    assert_eq!(run(&node, "root", "READ FROM dead"), "");
    assert!(run(&node, "root", "GRANT write ON dead TO app; READ FROM dead WAIT 30s").contains("group: 'g'"));
}

#[test]
fn dead_letters_count_against_the_quota_of_the_user_who_chose_their_topic() {
    let node = with_users();
    let large = format!("CREATE jobs = {{ text: '{}' }}", "x".repeat(200_000));
    run(&node, "root", &format!("{large}; {large}"));
    let grants = "GRANT read ON jobs TO app; GRANT write ON dead TO app; GRANT all ON GROUP 'g' TO app";
    run(&node, "root", grants);
    run(&node, "app", DEFINE);
    let start = "ALTER QUOTA FOR USER app WRITE 100; ALTER GROUP 'g' ON TOPIC jobs START AT 6";
    run(&node, "root", start);
    // The first letter leaves a debt of half an hour.
    for position in [6, 7] {
        let reject = format!("READ FROM jobs FOR CONSUMER 'g' WAIT 30s; NACK jobs FOR CONSUMER 'g' AT {position}");
        run(&node, "root", &reject);
    }
    until("the node refuses", || node.log().contains("above its quota"));
    assert_eq!(run(&node, "root", "READ FROM dead AFTER 1"), "");
    let lift = "ALTER QUOTA FOR USER app WRITE NONE; READ FROM dead AFTER 1 WAIT 30s";
    assert!(run(&node, "root", lift).contains("position: 7"));
}

#[test]
fn another_user_can_take_over_the_dead_letters_of_a_dropped_user() {
    const ALTER: &str = "ALTER GROUP 'g' ON TOPIC jobs DEAD LETTER TO dead";
    let node = with_users();
    run(
        &node,
        "root",
        "GRANT read ON jobs TO app; GRANT write ON dead TO app; GRANT all ON GROUP 'g' TO app",
    );
    run(&node, "app", DEFINE);
    run(
        &node,
        "root",
        "DROP USER app; READ FROM jobs FOR CONSUMER 'g'; NACK jobs FOR CONSUMER 'g' AT 1",
    );
    until("the node refuses", || node.log().contains("must have the rights"));
    run(
        &node,
        "root",
        "GRANT read ON jobs TO viewer; GRANT all ON GROUP 'g' TO viewer",
    );
    assert_forbidden(&node, "viewer", ALTER);
    run(&node, "root", ALTER);
    assert!(run(&node, "root", "READ FROM dead WAIT 30s").contains("group: 'g'"));
}

#[test]
fn moving_or_discarding_work_is_in_the_audit_log() {
    let node = node();
    node.script(DEFINE);
    let mut redis = Wire::connect(node.resp);
    redis.ask(&["XCLAIM", "jobs", "g", "c", "0", "2-0", "FORCE"]);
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
fn a_named_reader_has_the_rights_of_a_group() {
    const READ: &str = "READ FROM jobs FOR CONSUMER 'g'";
    let node = with_users();
    run(&node, "root", "GRANT read ON jobs TO app");
    assert_forbidden(&node, "app", READ);
    run(&node, "viewer", &format!("{READ} LIMIT 1"));
    assert_forbidden(&node, "viewer", &format!("{READ} AFTER 5"));
    run(&node, "root", "GRANT read ON GROUP 'g' TO app");
    assert_forbidden(&node, "viewer", READ);
    assert!(!run(&node, "viewer", "INFO FOR TOPIC jobs").contains("position: 1"));
    assert_eq!(run(&node, "app", READ).lines().count(), 4);
    assert_eq!(run(&node, "app", &format!("{READ} AFTER 0")).lines().count(), 5);
}

#[test]
fn a_viewer_works_in_open_groups_but_can_neither_move_nor_drop_them() {
    let node = with_users();
    run(&node, "root", DEFINE);
    until("the declaration is in the audit log", || {
        node.log().contains("DEFINE GROUP 'g'")
    });
    let mut redis = Wire::connect(node.resp);
    redis.ask(&["AUTH", "viewer", "p"]);
    let mut assert_refused = |command: &str| {
        let answer = redis.ask(&command.split(' ').collect::<Vec<_>>());
        assert!(answer.starts_with("-NOPERM"), "{command}: {answer}");
    };
    run(&node, "viewer", "READ FROM jobs FOR CONSUMER 'g'");
    assert_forbidden(&node, "viewer", "ALTER GROUP 'g' ON TOPIC jobs START AT 5");
    assert_forbidden(&node, "viewer", "DROP GROUP 'g' ON TOPIC jobs");
    assert_refused("XGROUP SETID jobs g $");
    assert_refused("XCLAIM jobs g c 0 2-0 FORCE");
    assert_refused("XGROUP DELCONSUMER jobs g c");
    assert_refused("XGROUP DESTROY jobs g");
    run(&node, "root", "READ FROM jobs FOR CONSUMER 'plain' LIMIT 1");
    assert_refused("XGROUP CREATE jobs plain $");
    assert_refused("XGROUP CREATE new g $ MKSTREAM");
    run(
        &node,
        "root",
        "GRANT read ON jobs TO app; GRANT read ON GROUP 'g' TO app",
    );
    assert_forbidden(&node, "viewer", "READ FROM jobs FOR CONSUMER 'g'");
    assert_forbidden(&node, "viewer", "ACK jobs FOR CONSUMER 'g' AT 1");
    assert_refused("XREADGROUP GROUP g c STREAMS jobs >");
    assert_refused("XACK jobs g 1-0");
    assert_refused("XPENDING jobs g");
    assert_refused("XAUTOCLAIM jobs g c 0 0");
    assert_eq!(run(&node, "viewer", "INFO FOR QUEUES"), "[]\n");
}

/// Changes a setting of the share group `g` about its dead letters. Returns the error code.
fn configure(node: &Process, user: &str, key: &str, value: &'static str) -> i16 {
    const GROUP: i8 = 32;
    let config = AlterableConfig::default()
        .with_name(format!("errors.deadletterqueue.{key}").into())
        .with_value(Some(value.into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name("g".into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer: IncrementalAlterConfigsResponse =
        KafkaWire::signed_in(node.kafka, user, "p").call(ApiKey::IncrementalAlterConfigs, 1, &request);
    answer.responses[0].error_code
}

#[test]
fn copies_in_dead_letters_do_not_borrow_the_rights_of_another_user() {
    let node = with_users();
    assert_eq!(configure(&node, "root", "topic.name", "dead"), 0);
    run(
        &node,
        "root",
        "GRANT read ON dead TO app; GRANT all ON GROUP 'g' TO app",
    );
    assert_eq!(
        configure(&node, "app", "copy.record.enable", "true"),
        TopicAuthorizationFailed.code()
    );
}
