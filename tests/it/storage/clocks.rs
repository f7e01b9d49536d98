//! A single node whose clock is set back or ahead, and then corrected.

use crate::resp::wire::Wire as RedisWire;
use crate::support::requests::{batch, create, idempotent_batch, list_offset, new_producer_id, produce_one, until_led};
use crate::support::scripts::until_says;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;

const EARLIEST: i64 = -2;

/// A script that starts a node with a shifted clock.
fn shifted(shift: &str) -> String {
    format!(
        r#"LD_PRELOAD={} FAKETIME={shift} FAKETIME_DONT_FAKE_MONOTONIC=1 exec "$0" "$@""#,
        chaos::faketime().expect("libfaketime").display()
    )
}

/// Restarts the node with a shifted clock, and connects to it once the topic `t` has a leader.
fn restart_with_clock(node: &mut Process, shift: &str) -> Wire {
    node.kill();
    node.set_script(&shifted(shift));
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "t");
    wire
}

/// Waits for a whole pass of retention, which lies between the first and the third expiry in the new `topic`.
fn until_retention_has_run(wire: &mut Wire, topic: &str) {
    create(wire, topic, 1, &[("retention.ms", "1")]);
    for end in 1..=3 {
        produce_one(wire, topic, batch(1));
        until("retention runs", || list_offset(wire, topic, EARLIEST).1 == end);
    }
}

#[test]
#[ignore = "needs faketime"]
fn no_record_expires_by_the_earlier_time_of_another() {
    let mut node = Process::with_database();
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "t", 1, &[]);
    assert_eq!(produce_one(&mut wire, "t", batch(100)), (0, 0));
    let mut wire = restart_with_clock(&mut node, "-30d");
    assert_eq!(produce_one(&mut wire, "t", batch(1)), (0, 100));

    node.add_argument("--retention-check-seconds=1");
    let mut wire = restart_with_clock(&mut node, "+0d");
    node.script("ALTER TOPIC shop.orders.t RETAIN 7d");
    until_retention_has_run(&mut wire, "brief");
    assert_eq!(list_offset(&mut wire, "t", EARLIEST).1, 0);

    let mut wire = restart_with_clock(&mut node, "+8d");
    until("the records expire", || list_offset(&mut wire, "t", EARLIEST).1 == 101);
}

#[test]
#[ignore = "needs faketime"]
fn a_retry_is_stored_once_although_the_clock_was_corrected_meanwhile() {
    let mut node = Process::with_database();
    create(&mut Wire::connect(node.kafka), "t", 1, &[]);
    let mut wire = restart_with_clock(&mut node, "-30d");
    let batch = idempotent_batch(new_producer_id(&mut wire), 0, 0);
    assert_eq!(produce_one(&mut wire, "t", batch.clone()), (0, 0));
    let mut wire = restart_with_clock(&mut node, "+0d");
    assert_eq!(produce_one(&mut wire, "t", batch), (0, 0));
}

#[test]
#[ignore = "needs faketime"]
fn health_names_records_from_the_future_that_delay_retention() {
    let mut node = Process::with_database();
    create(&mut Wire::connect(node.kafka), "t", 1, &[("retention.ms", "86400000")]);
    let mut wire = restart_with_clock(&mut node, "+365d");
    assert_eq!(produce_one(&mut wire, "t", batch(3)), (0, 0));
    node.add_argument("--retention-check-seconds=1");
    restart_with_clock(&mut node, "+0d");
    until_says(&node, "INFO FOR HEALTH", "shop.orders.t (partition 0, before offset 3)");

    assert_eq!(RedisWire::connect(node.resp).ask(&["XTRIM", "t", "MAXLEN", "0"]), ":3");
    until("the warning ends", || {
        !node.script("INFO FOR HEALTH").contains("dated in the future")
    });
    assert_eq!(node.log().matches("dated in the future").count(), 1);
}

#[test]
#[ignore = "needs faketime"]
fn a_jump_of_the_clock_does_not_count_towards_the_age_of_records() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let shift = dir.path().join("shift");
    let set_clock = |text: &str| {
        let draft = dir.path().join("draft");
        std::fs::write(&draft, text).expect("a file");
        std::fs::rename(&draft, &shift).expect("a file");
    };
    set_clock("+0d");
    let script = format!(
        r#"LD_PRELOAD={} FAKETIME_TIMESTAMP_FILE={} FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 exec "$0" "$@""#,
        chaos::faketime().expect("libfaketime").display(),
        shift.display()
    );
    let flags = ["--kafka-database=shop.orders", "--retention-check-seconds=1"];
    let node = Process::start_by(&script, &flags);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders;
         DEFINE TOPIC t RETAIN 7d; CREATE t = { n: 1 }; DEFINE TOPIC soon RETAIN 3s; CREATE soon = { n: 1 }",
    );
    let mut wire = Wire::connect(node.kafka);
    assert!(!node.log().contains("the time has jumped"));
    set_clock("+30d");
    node.until_logged("the time has jumped");
    until_retention_has_run(&mut wire, "brief");
    assert_eq!(list_offset(&mut wire, "t", EARLIEST).1, 0);
    until("records still age", || list_offset(&mut wire, "soon", EARLIEST).1 == 1);
}

#[test]
#[ignore = "needs faketime"]
fn a_restore_skips_the_producer_ids_of_a_restart_after_the_last_backup() {
    // A clock that was ahead makes the original skip by a random distance. Otherwise it skips to the time.
    for shift in ["-30m", "+30m"] {
        let bucket = tempfile::tempdir().expect("a temporary directory");
        let url = format!("file://{}", bucket.path().display());
        let start = |shift| Process::start_by(&shifted(shift), &["--kafka-plain-names", "--bucket", &url]);
        let mut original = start(shift);
        original.script("DEFINE TOPIC t");
        restart_with_clock(&mut original, "-30m");
        original.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
        let standby = start("+0d");
        new_producer_id(&mut Wire::connect(standby.kafka));
        let unsaved = new_producer_id(&mut restart_with_clock(&mut original, "+0d"));
        original.kill();
        standby.script("RESTORE STORE");
        assert!(new_producer_id(&mut Wire::connect(standby.kafka)) > unsaved, "{shift}");
    }
}
