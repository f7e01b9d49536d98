//! Statements load and store no more than they must, and can't hide a change.

use super::*;
use std::io::Write;

const LARGE: usize = 500_000;

/// A store whose topic `shop.db.two` has a small batch in partition 0, and a large one in partition 1.
fn with_large_batch() -> SharedStore {
    let store = SharedStore::start(&["--log-format", "json"]);
    store.own(&format!(
        "DEFINE TOPIC shop.db.two PARTITIONS 2; PRODUCE INTO shop.db.two {{ partition: 0, value: 'a' }}; \
         PRODUCE INTO shop.db.two {{ partition: 1, value: '{}' }}",
        "x".repeat(LARGE)
    ));
    store.user("ada", "ON shop.db ROLE editor");
    store
}

fn loaded(store: &SharedStore) -> usize {
    store.metric("tessaridb_read_bytes_total")
}

#[test]
fn read_batches_loads_only_what_it_serves() {
    let store = with_large_batch();
    let read = |max_bytes| {
        let script = format!("READ BATCHES FROM two OFFSETS [[0, 0], [1, 0]] MAX BYTES {max_bytes}");
        store.try_as("ada", &script).1
    };
    assert!(!read(69).contains("partition: 1"));
    assert_eq!(loaded(&store), 69);
    assert!(read(70).contains("partition: 1"));
}

#[test]
fn a_search_is_charged_for_the_batches_that_it_leaves_out() {
    let store = with_large_batch();
    store.own("ALTER QUOTA FOR USER ada READ 1000");
    let search = "READ FROM two WHERE VALUE CONTAINS 'absent'";
    assert_eq!([0; 2].map(|_| store.try_as("ada", search).0), [200, 503]);
}

#[test]
fn a_script_that_exceeds_its_quota_stops_loading_and_delivers_what_it_has_committed() {
    let store = with_large_batch();
    store.own("ALTER QUOTA FOR USER ada READ 1000");
    let searches = "READ FROM two PARTITION 1 WHERE VALUE CONTAINS 'absent';".repeat(100);
    let (status, body) = store.try_as(
        "ada",
        &format!("READ FROM two PARTITION 1 FOR CONSUMER 'c'; {searches}"),
    );
    assert!(status == 200 && body.len() > LARGE, "{status}");
    assert_eq!(body.matches("too far above its quota").count(), 100);
    assert!(loaded(&store) < 2 * LARGE);
}

#[test]
fn a_disconnect_ends_the_reads_of_a_script_but_not_its_writes() {
    let store = with_large_batch();
    store.own("ALTER QUOTA FOR USER ada WRITE 1000");
    let create = format!("CREATE t = {{ v: '{}' }};", "x".repeat(3000));
    let script = format!(
        "{create} READ FROM t AFTER 1 WAIT 30s; {} {create} {create}",
        "READ BATCHES FROM two OFFSETS [[1, 0]];".repeat(10)
    );
    let has = |end: &str| store.own("READ OFFSETS FROM shop.db.t").contains(end);
    let mut client = TcpStream::connect(("127.0.0.1", store.node.http)).unwrap();
    let head = format!("POST /script HTTP/1.1\r\n{}", headers("ada"));
    write!(client, "{head}Content-Length: {}\r\n\r\n{script}", script.len()).unwrap();
    until("the script has begun", || has("end: 1"));
    drop(client);
    until("the script has ended", || has("end: 3"));
    assert!(loaded(&store) < LARGE);
}

#[test]
fn a_commit_or_a_drop_of_no_offsets_writes_nothing() {
    let store = with_large_batch();
    store.user("bob", "ON shop.db ROLE editor");
    assert_eq!(store.try_as("bob", "RESET NEW GROUP 'g' ON t TO EARLIEST").0, 200);
    let syncs = || store.metric("tessaridb_write_ahead_log_sync_seconds_count");
    let before = syncs();
    let script = "DROP OFFSETS FOR GROUP 'g' ON two; COMMIT GROUP 'g' ON two OFFSETS [];".repeat(100);
    assert_eq!(store.try_as("ada", &script).0, 200);
    // The node may sync a few times for its own upkeep.
    assert!((1..before + 50).contains(&syncs()));
    assert_eq!(store.changes_of("ada"), [""; 0]);
}

#[test]
fn each_copied_group_is_audited_even_if_a_later_one_fails() {
    let store = with_large_batch();
    let long = "\\n".repeat(1000);
    store.own(&format!("RESET NEW GROUP '@shop.db:{long}' ON shop.db.t TO EARLIEST"));
    let script = format!("COPY GROUP '{long}' TO 'billing', '{long}' TO 'other', 'missing' TO 'x' REPLACE");
    assert_ne!(store.try_as("ada", &script).0, 200);
    let lines = store.changes_of("ada");
    assert!(
        matches!(&lines[..], [first, second] if first.ends_with("TO 'billing' REPLACE") && second.contains("'other'")),
        "{lines:?}"
    );
}

#[test]
fn a_moved_reader_is_audited_even_if_its_wait_fails() {
    let store = with_large_batch();
    std::thread::scope(|threads| {
        let read = threads.spawn(|| store.try_as("ada", "READ FROM t FOR CONSUMER 'reports' AFTER 0 WAIT 30s"));
        until("the reader is moved", || {
            store.own("INFO FOR TOPIC shop.db.t").contains("reports")
        });
        store.own("DROP TOPIC shop.db.t");
        assert_ne!(read.join().unwrap().0, 200);
    });
    assert_eq!(store.changes_of("ada").len(), 1);
}

#[test]
fn a_group_gets_no_offsets_in_a_topic_outside_its_scope() {
    let store = with_large_batch();
    assert_eq!(store.try_as("ada", "RESET NEW GROUP 'g' ON t TO EARLIEST").0, 200);
    for script in [
        "COMMIT GROUP '@shop.db:g' ON shop.other.t OFFSETS [[0, NONE, 1]]",
        "RESET GROUP '@shop.db:g' ON shop.other.t TO LATEST",
    ] {
        let (status, body) = store.try_as("root", script);
        assert!(status == 400 && body.contains("outside the scope"), "{script}: {body}");
    }
    assert_eq!(store.try_as("ada", "DROP GROUP 'g'").0, 200);

    // The groups of the default database also serve users of the whole store.
    let store = SharedStore::start(&["--kafka-database", "shop.db"]);
    store.own("COMMIT GROUP '@shop.db:g' ON legacy.db.t OFFSETS [[0, NONE, 0]]");
}
