//! A node with a full disk: the errors for clients and operators, and the recovery when space is freed.

use crate::support::process::{Process, TIMEOUT};
use crate::support::requests::{batch, fetch_from, produce};
use crate::support::wire::Wire;
use std::fs::File;
use std::io::Read;
use std::time::{Duration, Instant};

/// Mounts a small file system on the node's folder, visible only to the node, and runs the node.
const ON_A_DISK: &str = r#"mkdir -p "$1" && exec unshare --mount --map-root-user \
    sh -c 'mount -t tmpfs -o size=500m tmpfs "$1" && exec "$0" "$@"' "$0" "$@""#;
/// Remaining space: too little for records, enough for declarations.
const LEFT: u64 = 150 << 20;

fn until(what: &str, node: &Process, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < TIMEOUT, "{what}: {}", node.log());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_is_reported_to_clients_and_operators() {
    let node = Process::start_by(ON_A_DISK, &["--kafka-database", "shop.orders"]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t;",
    );
    let mut wire = Wire::connect(node.kafka);
    let mut send = || produce(&mut wire, "t", &[(0, batch(1))]).swap_remove(0);
    until("the topic is led", &node, || send().error_code == 0);
    let ready = || node.get("/ready").expect("an answer");
    assert!(!ready().1.contains("warning"), "{:?}", ready());

    let ballast = format!("/proc/{}/root{}/ballast", node.pid(), node.data().display());
    let more = node
        .metric("tessaridb_disk_free_bytes")
        .checked_sub(LEFT)
        .expect("a disk with room");
    let mut file = File::create(&ballast).expect("the node's disk");
    std::io::copy(&mut std::io::repeat(0).take(more), &mut file).expect("room");
    until("it is seen", &node, || node.metric("tessaridb_disk_full") == 1);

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
    let log = node.log();
    assert!(
        log.contains("the disk is full: records are refused until 256 MiB are free, not 1"),
        "{log}"
    );
    // Commands that free space are accepted, and consumers can continue.
    node.script("USE NAMESPACE shop DATABASE orders; ALTER TOPIC t RETAIN 1h;");
    let read = fetch_from(&mut Wire::connect(node.kafka), "t", 0, 0);
    assert!(read.records.is_some_and(|records| !records.is_empty()));

    std::fs::remove_file(&ballast).expect("the ballast");
    drop(file);
    until("records are taken again", &node, || send().error_code == 0);
    assert_eq!(node.metric("tessaridb_disk_full"), 0);
    assert!(node.log().contains("records are taken"));
}
