//! Scripts lose no results and no offsets.

use crate::support::scripts::{assert_fails, assert_says};
use harness::cluster::Cluster;
use harness::info::TopicInfo;
use harness::process::{Process, run};
use serde_json::{Value, json};

fn failure((status, body): (u16, String)) -> Value {
    assert_ne!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn an_error_comes_with_the_messages_that_an_earlier_read_has_taken() {
    let node = Process::start(&["--kafka-plain-names"]);
    node.script("DEFINE TOPIC t; INSERT INTO t (n) VALUES (1), (2), (3), (4), (5)");
    let error = failure(node.try_script("READ FROM t FOR CONSUMER 'r'; CREATE typo = {}"));
    assert_eq!(error["results"][0]["records"].as_array().unwrap().len(), 5);
    assert_eq!(
        json!([
            error["code"],
            error["reason"],
            error["statement"],
            error["partly_applied"]
        ]),
        json!(["invalid", "unknown_topic", 1, true])
    );

    let at = format!("127.0.0.1:{}", node.http);
    let script = "READ FROM t FOR CONSUMER 's'; READ FROM typo FOLLOW";
    let (status, output, _) = run(&["--at", &at, "-e", script], &node.data());
    assert_eq!((status, output.lines().count()), (Some(1), 5));
    let script = "CREATE t = {}; READ FROM t; CREATE typo = {}";
    let (_, _, errors) = run(&["--at", &at, "-e", script], &node.data());
    assert!(errors.contains("earlier statements have taken effect"), "{errors}");
}

#[test]
#[ignore = "slow"]
fn a_failure_after_a_write_never_invites_a_retry() {
    let mut cluster = Cluster::form_with_arguments(3, &["--lease-ms", "1200"]);
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE lone REPLICATION NONE; USE NAMESPACE lone; DEFINE DATABASE d;
         DEFINE TOPIC lone.d.t PARTITIONS 6",
    );
    let info = "INFO FOR TOPIC lone.d.t";
    cluster.until_value("all partitions have leaders", &[0], info, TopicInfo::is_led);
    let leaders = cluster.value::<TopicInfo>(&[0], info).leaders().unwrap();
    let dead = *leaders.iter().find(|leader| **leader != leaders[0]).unwrap();
    let lost = leaders.iter().position(|leader| *leader == dead).unwrap();
    cluster.nodes[dead].kill();
    let alive = [leaders[0]];
    cluster.until_value("the member is missed", &alive, info, |topic: &TopicInfo| {
        !topic.is_led()
    });

    let produce = |partition| format!("PRODUCE INTO lone.d.t {{ value: 1, partition: {partition} }};");
    let node = &cluster.nodes[alive[0]];
    let error = failure(node.try_script(&(produce(0) + &produce(lost))));
    assert_eq!(
        json!([
            error["code"],
            error["statement"],
            error["results"][0]["records"][0]["id"]
        ]),
        json!(["unknown", 1, "t:0:1"]),
        "{error}"
    );
}

#[test]
fn a_database_is_not_dropped_with_groups_that_read_other_databases() {
    let node = Process::start(&["--kafka-plain-names"]);
    node.script(
        "DEFINE TOPIC first; DROP TOPIC first;
         DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; DEFINE TOPIC shop.orders.t;
         CREATE shop.orders.t = {}; READ FROM shop.orders.t FOR CONSUMER 'kafka:export'",
    );
    for script in [
        "DROP DATABASE main",
        "BEGIN; DROP DATABASE main; DROP NAMESPACE main; COMMIT",
    ] {
        assert_fails(
            &node,
            &format!("USE NAMESPACE main; {script}"),
            "the group @main.main:export",
        );
    }
    assert_says(&node, "INFO FOR GROUP 'export'", "position: 1");
    node.script("DROP GROUP '@main.main:export'; USE NAMESPACE main; DROP DATABASE main");
}
