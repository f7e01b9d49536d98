//! A dropped topic is hidden at once, and its logs stay until they are saved or the disk needs the space.

use super::{DirectoryBucket, assert_fails, assert_says, offsets, until_says};
use crate::cluster::late::client;
use crate::storage::full_disk::on_a_disk;
use crate::support::requests::{batch, large, produce_one};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::slow_bucket::SlowBucket;
use harness::wait::{until, until_some};
use harness::wire::Wire;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, thread};

/// The literals by which a restore asks for the dropped topics, the oldest first.
pub(super) fn dropped_times(node: &Process) -> Vec<String> {
    let info = node.script("INFO FOR BACKUP");
    let list = info.split("dropped: [").nth(1).and_then(|rest| rest.split(']').next());
    let times = list.expect("dropped topics").split("datetime '").skip(1);
    times
        .map(|rest| format!("datetime '{}'", rest.split('\'').next().expect("a time")))
        .collect()
}

/// A node with one saved record in the topic `paid`.
fn node_on(bucket: &SlowBucket) -> Process {
    let node = Process::start_by(
        &bucket.launcher(),
        &[
            "--kafka-plain-names",
            "--checkpoint-seconds=1",
            "--retention-check-seconds=1",
        ],
    );
    node.script("DEFINE TOPIC paid; CREATE paid = { n: 1 }; ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    node
}

fn has_logs(node: &Process) -> bool {
    node.data()
        .join("topics")
        .read_dir()
        .expect("the logs")
        .next()
        .is_some()
}

#[test]
#[ignore = "slow"]
fn a_topic_that_is_dropped_under_its_producers_returns_with_all_acknowledged_records() {
    let bucket = SlowBucket::start();
    let launcher = bucket.launcher();
    let cluster = Cluster::form_by(&[Some(launcher.as_str()); 3], &[]);
    cluster.define_topic("paid", 1);
    cluster.anywhere(&[0], "ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    bucket.set_latency(Duration::from_millis(75));
    let end = &AtomicI64::new(0);
    thread::scope(|scope| {
        for node in &cluster.nodes {
            let mut wire = Wire::connect(node.kafka);
            scope.spawn(move || {
                until("the topic is unknown", || {
                    let (code, offset) = produce_one(&mut wire, "shop.orders.paid", batch(1));
                    end.fetch_max(offset + 1, Relaxed);
                    // UNKNOWN_TOPIC_OR_PARTITION.
                    code == 3
                });
            });
        }
        until("the producers run", || end.load(Relaxed) > 10);
        cluster.verdict(1, "DROP TOPIC shop.orders.paid");
    });
    let (_, response) = cluster.verdict(2, "RESTORE TOPIC shop.orders.paid");
    assert!(
        response.contains("'done'") && !response.contains("skipped"),
        "{response}"
    );
    let [start, restored] = offsets(&cluster.nodes[2], "shop.orders.paid");
    assert!(start == 0 && restored >= end.load(Relaxed), "{restored} of {end:?}");
}

#[test]
fn records_and_offsets_outlast_an_outage_a_crash_and_the_drop_of_their_namespace() {
    let bucket = SlowBucket::start();
    let mut node = node_on(&bucket);
    bucket.set_away(true);
    node.script(
        "DEFINE NAMESPACE shop REPLICATION NONE; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC t; DEFINE GROUP 'jobs' ON TOPIC t ACK DEADLINE 1h; INSERT INTO t (n) VALUES (1), (2), (3); \
         READ FROM t FOR CONSUMER 'jobs' LIMIT 1; ACK t FOR CONSUMER 'jobs' AT 1; \
         READ FROM t FOR CONSUMER 'reports' LIMIT 2; DROP TOPIC t; DROP DATABASE orders; DROP NAMESPACE shop",
    );
    node.kill();
    node.restart();
    bucket.set_away(false);
    assert_says(&node, "RESTORE TOPIC shop.orders.t", "state: 'done'");
    assert_says(&node, "READ FROM shop.orders.t FOR CONSUMER 'reports' LIMIT 1", "n: 3");
    assert_says(&node, "READ FROM shop.orders.t FOR CONSUMER 'jobs' LIMIT 1", "n: 2");
}

#[test]
fn each_dropped_topic_of_one_name_is_saved_and_then_deleted() {
    let bucket = SlowBucket::start();
    let node = node_on(&bucket);
    until("the record is in a file", || has_logs(&node));
    bucket.set_away(true);
    node.script("CREATE paid = { n: 2 }; DROP TOPIC paid");
    assert_fails(&node, "READ FROM paid", "does not exist");
    node.script("DEFINE TOPIC paid; CREATE paid = { n: 3 }; DROP TOPIC paid; DEFINE TOPIC paid");
    bucket.set_away(false);
    until("the logs are deleted", || !has_logs(&node));

    let other = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    other.script("RESTORE STORE");
    assert_eq!(offsets(&other, "paid"), [0, 0]);
    let times = dropped_times(&node);
    assert_eq!(times.len(), 2);
    for (time, n) in times.iter().zip([2, 3]) {
        assert_says(
            &other,
            &format!("RESTORE TOPIC paid AT {time} AS t{n}; READ FROM t{n}"),
            &format!("n: {n}"),
        );
    }
}

#[test]
fn a_stop_of_the_backup_deletes_dropped_topics_and_a_restore_names_the_lack() {
    let bucket = SlowBucket::start();
    let mut node = node_on(&bucket);
    until("the record is in a file", || has_logs(&node));
    bucket.set_away(true);
    node.script("CREATE paid = { n: 2 }; DROP TOPIC paid; ALTER STORE BACKUP NONE");
    until("the logs are deleted", || !has_logs(&node));
    // This ends the round that still waits for the bucket.
    node.kill();
    node.restart();
    bucket.set_away(false);
    assert_says(&node, "RESTORE TOPIC paid AS early", "offsets from 1 on");
    until_says(&node, "ALTER STORE BACKUP; BACKUP STORE", "point");
    assert_says(&node, "RESTORE TOPIC paid", "offsets from 1 on");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_does_not_wait_for_the_backup_of_a_dropped_topic() {
    let bucket = DirectoryBucket::new();
    let node = Process::start_by(&on_a_disk(500), &["--kafka-plain-names", "--bucket", &bucket.url()]);
    node.script("DEFINE TOPIC paid; CREATE paid = { n: 1 }; ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    let away = DirectoryBucket::new();
    fs::rename(bucket.0.path(), away.0.path()).expect("the bucket is moved");
    let mut wire = Wire::connect(node.kafka);
    let records = large(900_000);
    while produce_one(&mut wire, "paid", records.clone()).0 == 0 {}
    node.script("DROP TOPIC paid");
    until("the disk has space", || {
        node.metric("tessaridb_disk_free_bytes") > 300 << 20
    });
    fs::rename(away.0.path(), bucket.0.path()).expect("the bucket is back");
    until_says(&node, "RESTORE TOPIC paid", "offsets from 1 on");
}

#[test]
fn a_dropped_topic_is_kept_until_its_lost_objects_are_replaced() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script("CREATE paid = { n: 4 }; BACKUP STORE; CREATE paid = { n: 5 }; BACKUP STORE");
    let objects = bucket.objects("data");
    fs::remove_file(&objects[1]).expect("an object");
    fs::write(&objects[2], b"cut").expect("an object");
    node.script("DROP TOPIC paid; RESTORE TOPIC paid");
    assert_eq!(node.script("READ FROM paid").lines().count(), 5);
}

/// A cluster in which a group of another namespace has committed offset 2 in a topic. The backup still has offset 1.
/// The other namespace's topics have one replica, and all else has a replica on each member.
fn cluster_with_foreign_group(members: usize, bucket: &DirectoryBucket, schedule: &str) -> Cluster {
    let arguments = [
        "--bucket",
        &bucket.url(),
        "--kafka-database=other.db",
        "--checkpoint-seconds=1",
        "--retention-check-seconds=1",
    ];
    let cluster = Cluster::form_with_arguments(members, &arguments);
    let everywhere = format!("DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION FACTOR {members}");
    cluster.anywhere(&[0], &everywhere);
    cluster.define_topic("late", 1);
    for script in [
        "INSERT INTO shop.orders.late (id) VALUES (1), (2), (3)",
        "DEFINE NAMESPACE IF NOT EXISTS other REPLICATION NONE; USE NAMESPACE other; DEFINE DATABASE IF NOT EXISTS db",
        &format!("ALTER STORE BACKUP {schedule}"),
    ] {
        cluster.anywhere(&[0], script);
    }
    client::commit(&cluster.nodes[0], 1);
    cluster.anywhere(&[0], "BACKUP STORE");
    client::commit(&cluster.nodes[0], 2);
    until("the records are in files", || cluster.nodes.iter().all(has_logs));
    cluster.until_whole();
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    cluster
}

/// Kills the group's coordinator, `count` times. Returns these members, and a member that still runs.
fn kill_coordinators(cluster: &mut Cluster, count: usize) -> (Vec<usize>, usize) {
    let mut killed = Vec::new();
    let mut survivor = 0;
    for _ in 0..count {
        let coordinator = until_some("a coordinator", || {
            let port = client::coordinator_port(&cluster.nodes[survivor])?;
            let member = cluster.nodes.iter().position(|node| i32::from(node.kafka) == port);
            member.filter(|member| !killed.contains(member))
        });
        cluster.nodes[coordinator].kill();
        killed.push(coordinator);
        survivor = (0..).find(|member| !killed.contains(member)).expect("a member");
    }
    (killed, survivor)
}

#[test]
#[ignore = "slow"]
fn a_dropped_topic_is_kept_until_the_offsets_of_other_namespaces_are_saved() {
    let bucket = DirectoryBucket::new();
    let mut cluster = cluster_with_foreign_group(5, &bucket, "EVERY 1h");
    let (killed, survivor) = kill_coordinators(&mut cluster, 2);
    cluster.verdict(survivor, "DROP TOPIC shop.orders.late");
    // This waits for the round that saves the records.
    cluster.verdict(survivor, "RESTORE TOPIC shop.orders.late AS shop.orders.early");
    let why = "dropped topics wait for the committed offsets of the namespace other";
    until_says(&cluster.nodes[survivor], "INFO FOR BACKUP", why);

    killed.iter().for_each(|member| cluster.nodes[*member].restart());
    cluster.anywhere(&[survivor], "BACKUP STORE");
    let restored = cluster.verdict(survivor, "RESTORE TOPIC shop.orders.late");
    assert_eq!(client::committed(&cluster.nodes[survivor]), 2, "{restored:?}");
}

#[test]
#[ignore = "slow"]
fn a_dropped_topic_goes_while_the_groups_of_another_namespace_are_down() {
    for (members, down) in [(3, 1), (5, 2)] {
        let bucket = DirectoryBucket::new();
        let mut cluster = cluster_with_foreign_group(members, &bucket, "EVERY 1s KEEP 6s");
        let (_, survivor) = kill_coordinators(&mut cluster, down);
        cluster.verdict(survivor, "DROP TOPIC shop.orders.late");
        until("the logs are deleted", || !has_logs(&cluster.nodes[survivor]));
        until_says(&cluster.nodes[survivor], "INFO FOR BACKUP", "dropped: []");
    }
}
