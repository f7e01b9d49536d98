//! A node with a full disk: the errors for clients and operators, and the recovery when space is freed.

use crate::support::requests::{batch, create, fetch_from, large, produce};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use record::{BatchBuilder, NewRecord};
use std::fs::File;
use std::io::Read;

/// Returns a script that mounts a small file system on the node's data directory, visible only to the node, and runs
/// the node.
pub(crate) fn on_a_disk(mebibytes: u32) -> String {
    format!(
        r#"mkdir -p "$1" && exec unshare --mount --map-root-user \
        sh -c 'mount -t tmpfs -o size={mebibytes}m tmpfs "$1" && exec "$0" "$@"' "$0" "$@""#
    )
}

/// Remaining space: too little for records, enough for offset commits.
const LEFT: u64 = 150 << 20;

#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_is_reported_to_clients_and_operators() {
    let node = Process::start_by(&on_a_disk(500), &["--kafka-database", "shop.orders"]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t;",
    );
    let mut wire = Wire::connect(node.kafka);
    let mut send = || produce(&mut wire, "t", &[(0, batch(1))]).swap_remove(0);
    until("the topic is led", || send().error_code == 0);
    let ready = || node.get("/ready").expect("a response");
    assert!(!ready().1.contains("warning"), "{:?}", ready());

    let ballast = format!("/proc/{}/root{}/ballast", node.pid(), node.data().display());
    let more = node
        .metric("tessaridb_disk_free_bytes")
        .checked_sub(LEFT)
        .expect("a disk with space");
    let mut file = File::create(&ballast).expect("the node's disk");
    std::io::copy(&mut std::io::repeat(0).take(more), &mut file).expect("space");
    until("it is seen", || node.metric("tessaridb_disk_full") == 1);

    let refused = send();
    let says = refused.error_message.as_deref().unwrap_or_default();
    // KAFKA_STORAGE_ERROR, which clients retry.
    assert_eq!(
        (refused.error_code, says),
        (56, "the disk is full; nothing is stored until space is freed")
    );
    let (status, reported) = node.try_script("USE NAMESPACE shop DATABASE orders; CREATE t = { a: 1 };");
    assert!(
        status == 503 && reported.contains("the disk is full"),
        "{status} {reported}"
    );
    let (status, reported) = ready();
    assert!(
        status == 200 && reported.contains("the disk is full: records are refused"),
        "{status} {reported}"
    );
    let log = node.until_logged("the disk is full: records are refused until");
    assert!(
        log.contains("the disk is full: records are refused until 256 MiB are free, not "),
        "{log}"
    );
    // Commands that free space are accepted, and consumers can continue.
    node.script("USE NAMESPACE shop DATABASE orders; ALTER TOPIC t RETAIN 1h;");
    let read = fetch_from(&mut Wire::connect(node.kafka), "t", 0, 0);
    assert!(read.records.is_some_and(|records| !records.is_empty()));

    std::fs::remove_file(&ballast).expect("the ballast");
    drop(file);
    until("records are accepted again", || send().error_code == 0);
    assert_eq!(node.metric("tessaridb_disk_full"), 0);
    node.until_logged("records are accepted");
}

/// Regression: it kept leading, filled its disk to the last byte, and then could not free anything.
#[test]
#[ignore = "needs user namespaces"]
fn a_member_with_a_full_disk_steps_back_until_space_is_freed() {
    let cluster = Cluster::form_by(
        &[None, None, Some(&on_a_disk(400))],
        &["--retention-check-seconds", "1"],
    );
    let node = &cluster.nodes[0];
    let full = &cluster.nodes[2];
    for (topic, frees) in [
        ("dropped", "DROP TOPIC shop.orders.dropped"),
        ("expired", "ALTER TOPIC shop.orders.expired RETAIN 1s"),
    ] {
        cluster.define_topic(topic, 6);
        let mut wire = Wire::connect(node.kafka);
        let name = format!("shop.orders.{topic}");
        let records = large(900_000);
        // More than its whole disk.
        for partition in (0..6).cycle().take(480) {
            until("records are stored", || {
                produce(&mut wire, &name, &[(partition, records.clone())])[0].error_code == 0
            });
        }
        cluster.until_topic("it leads nothing", &[0], topic, |topic| !topic.is_led_by(2));
        until("it is not ready", || {
            full.get("/ready").is_some_and(|(status, _)| status == 503)
        });
        assert!(
            full.metric("tessaridb_disk_free_bytes") > 100 << 20,
            "it has used up its headroom"
        );
        cluster.verdict(0, frees);
        // Health warns of a disk of this size for good.
        cluster.wait_for("it has caught up", &[0, 2], "INFO FOR HEALTH", |health| {
            !health.contains("critical") && !health.contains("catching up") && !health.contains("behind")
        });
        until("it leads again", || full.metric("tessaridb_ranges_led") > 0);
    }
}

/// Regression: compaction needed free space in order to free space, so writes stopped permanently.
#[test]
#[ignore = "needs user namespaces"]
fn a_compacted_topic_may_be_written_many_times_on_a_small_disk() {
    let node = Process::start_by(
        &on_a_disk(700),
        &["--kafka-database", "shop.orders", "--retention-check-seconds", "1"],
    );
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let mut wire = Wire::connect(node.kafka);
    let value = vec![7; 500_000];
    create(&mut wire, "table", 1, &[("cleanup.policy", "compact")]);
    // A table of 150 MB, five times.
    for key in (0..300u32).cycle().take(1500) {
        let mut builder = BatchBuilder::new();
        let key = key.to_be_bytes();
        builder
            .push(NewRecord {
                key: Some(&key),
                value: Some(&value),
                ..NewRecord::default()
            })
            .expect("a record");
        let batch = builder.build().expect("a batch");
        until("a record is stored", || {
            produce(&mut wire, "table", &[(0, batch.clone())])[0].error_code == 0
        });
    }
}
