//! Gateways before the bucket, and servers that differ from S3. None of them makes a restore or a check claim too much.

use super::faults::flip;
use super::{assert_fails, assert_says, offsets};
use axum::http::request::Parts;
use harness::process::Process;
use harness::slow_bucket::SlowBucket;
use harness::wait::until;
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

const SAVE: &str = "DEFINE TOPIC paid; INSERT INTO paid (n) VALUES (1), (2), (3); ALTER STORE BACKUP EVERY 1h; \
                    BACKUP STORE";

fn empty_node(bucket: &SlowBucket) -> Process {
    Process::start_by(&bucket.launcher(), &["--kafka-plain-names"])
}

fn is_listing(request: &Parts, directory: &str) -> bool {
    let query = request.uri.query().unwrap_or_default();
    query.contains(&format!("prefix={directory}"))
}

#[test]
fn only_the_services_own_no_such_key_means_that_an_object_is_gone() {
    let bucket = SlowBucket::start();
    empty_node(&bucket).script(SAVE);
    let node = empty_node(&bucket);
    let responses = [
        (404, "404 page not found"),
        (404, "<Error><Code>NoSuchBucket</Code></Error>"),
        (200, ""),
    ];
    for (number, response) in responses.into_iter().enumerate() {
        // The outage begins with the first download, and lasts for eight requests.
        let mut refused = 0;
        bucket.set_quirk(move |request| {
            refused += usize::from(refused > 0 || request.uri.path().contains("/data/"));
            (1..=8).contains(&refused).then_some(response)
        });
        let restored = node.script(&format!("RESTORE TOPIC paid AS copy{number} SKIP DAMAGED"));
        assert!(
            restored.contains("'done'") && !restored.contains("skipped"),
            "{restored}"
        );
        assert_eq!(node.script(&format!("READ FROM copy{number}")).lines().count(), 3);
    }

    bucket.set_quirk(|request| request.uri.path().ends_with("0002").then_some((404, "")));
    assert_fails(&node, "RESTORE TOPIC paid SKIP DAMAGED", "404");
    bucket.set_quirk(|_| None);
    fs::remove_dir_all(bucket.path().join("data")).expect("a directory");
    assert_says(&node, "RESTORE TOPIC paid SKIP DAMAGED", "is missing");
}

#[test]
fn a_deletion_that_a_gateway_refuses_does_not_count() {
    let bucket = SlowBucket::start();
    let attempts = Arc::new(AtomicUsize::new(0));
    let counter = attempts.clone();
    bucket.set_quirk(move |request| {
        let is_refused = request.method == "DELETE" && request.uri.path().ends_with("manifest/000000000001");
        counter.fetch_add(usize::from(is_refused), Relaxed);
        is_refused.then_some((404, "404 page not found"))
    });
    let node = empty_node(&bucket);
    node.script("ALTER STORE BACKUP EVERY 100ms KEEP 400ms");
    until("several clean-ups have tried", || attempts.load(Relaxed) > 8);
    // Fencing needs the manifests to go in their order.
    assert!(bucket.path().join("manifest/000000000002").exists());
}

#[test]
fn a_refused_overwrite_is_no_repair() {
    let bucket = SlowBucket::start();
    let node = empty_node(&bucket);
    node.script(SAVE);
    let conflict = (409, "<Error><Code>OperationAborted</Code></Error>");
    for kind in ["data", "mirror"] {
        let object = bucket.path().join(kind).read_dir().expect("a directory").next();
        let name = flip(&object.expect("an object").expect("an entry").path());
        let refused = name.clone();
        bucket.set_quirk(move |request| {
            (request.method == "PUT" && request.uri.path().ends_with(&refused)).then_some(conflict)
        });
        for text in [&*name, "the repair has failed", "409"] {
            assert_fails(&node, "CHECK BACKUP", text);
        }
        bucket.set_quirk(|_| None);
        assert_fails(&node, "CHECK BACKUP", "repaired now");
        node.script("CHECK BACKUP");
    }
}

#[test]
fn a_restore_from_a_wrong_listing_is_complete_or_fails() {
    const LAST: usize = 1_100;
    let bucket = SlowBucket::start();
    let mut original = empty_node(&bucket);
    original.script(SAVE);
    original.kill();
    // The backup continues behind a damaged manifest. The numbers in between are filled afterwards.
    let path = |kind: &str, number: usize| bucket.path().join(format!("{kind}/{number:012}"));
    fs::write(path("manifest", LAST), "damaged").expect("a file");
    original.restart();
    original.script("CREATE paid = { n: 4 }; BACKUP STORE; CREATE paid = { n: 5 }; BACKUP STORE");
    original.kill();
    for number in 10..LAST {
        for kind in ["manifest", "mirror"] {
            fs::hard_link(path(kind, 1), path(kind, number)).expect("a link");
        }
    }

    let node = empty_node(&bucket);
    bucket.set_quirk(|request| {
        let ignored = request.uri.to_string().replace("start-after", "ignored");
        request.uri = ignored.parse().expect("a URI");
        None
    });
    assert_says(&node, "RESTORE TOPIC paid SKIP DAMAGED", "state: 'done'");
    assert_eq!(offsets(&node, "paid"), [0, 5]);

    let outdated = "<ListBucketResult><Contents><Key>manifest/000000001101</Key><Size>1</Size>\
                    <LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>";
    bucket.set_quirk(move |request| {
        let is_mirror = is_listing(request, "mirror").then_some((200, "<ListBucketResult/>"));
        is_mirror.or_else(|| is_listing(request, "manifest").then_some((200, outdated)))
    });
    assert_fails(&node, "RESTORE TOPIC paid AS copy", "does not list it");
}

#[test]
fn the_error_of_a_bucket_with_object_lock_names_the_cure() {
    let bucket = SlowBucket::start();
    let refusal = "<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header is required \
                   for Put Object requests with Object Lock parameters</Message></Error>";
    bucket.set_quirk(move |request| {
        (request.method == "PUT" && !request.headers.contains_key("x-amz-checksum-sha256")).then_some((400, refusal))
    });
    let mut node = empty_node(&bucket);
    assert_fails(&node, "ALTER STORE BACKUP", "AWS_CHECKSUM_ALGORITHM=sha256");
    node.kill();
    node.add_variable("AWS_CHECKSUM_ALGORITHM", "sha256");
    node.restart();
    node.script(&format!("{SAVE}; CHECK BACKUP"));
}

/// R2 has this limit.
#[test]
#[ignore = "slow"]
fn the_backup_starts_with_one_write_a_second_for_each_name() {
    let bucket = SlowBucket::start();
    let mut written = BTreeMap::new();
    bucket.set_quirk(move |request| {
        if request.method != "PUT" && request.method != "DELETE" {
            return None;
        }
        let name = request.uri.path().to_owned();
        if written
            .get(&name)
            .is_some_and(|at: &Instant| at.elapsed() < Duration::from_secs(1))
        {
            return Some((429, "<Error><Code>TooManyRequests</Code></Error>"));
        }
        written.insert(name, Instant::now());
        None
    });
    empty_node(&bucket).script(&format!("{SAVE}; CHECK BACKUP"));
}
