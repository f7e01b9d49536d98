//! No statement waits for a listing of all manifests.

use super::assert_says;
use harness::process::Process;
use harness::slow_bucket::SlowBucket;
use harness::wait::until;
use std::fs;

const MANIFESTS: usize = 9_500;

#[test]
#[ignore = "slow"]
fn only_the_clean_up_lists_all_manifests() {
    let bucket = SlowBucket::start();
    let mut node = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    node.script("DEFINE TOPIC paid; CREATE paid = { n: 1 }; ALTER STORE BACKUP EVERY 1h KEEP 30d; BACKUP STORE");
    node.kill();
    // The backup continues behind a damaged manifest. The numbers in between are filled afterwards.
    let path = |kind: &str, number: usize| bucket.path().join(format!("{kind}/{number:012}"));
    fs::write(path("manifest", MANIFESTS), "damaged").expect("a file");
    let reads = || bucket.requests("GET", &format!("mirror/{MANIFESTS:012}"));
    node.restart();
    node.script("BACKUP STORE");
    node.kill();
    for number in 10..MANIFESTS {
        for kind in ["manifest", "mirror"] {
            fs::hard_link(path(kind, 1), path(kind, number)).expect("a link");
        }
    }
    let before = reads();
    node.restart();
    until(
        "the clean-up has listed the bucket, and looks for the missing mirror",
        || reads() > before,
    );

    for (script, expected, limit) in [
        ("CREATE paid = { n: 2 }; BACKUP STORE", "point", 100),
        ("DROP TOPIC paid; RESTORE TOPIC paid; READ FROM paid", "n: 2", MANIFESTS),
    ] {
        let before = bucket.listed_objects();
        assert_says(&node, script, expected);
        let listed = bucket.listed_objects() - before;
        assert!(listed < limit, "{script} has listed {listed} objects");
    }
}
