//! A member whose disk is slow, or hangs.

use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use harness::cluster::{Cluster, node_id};
use harness::paths;
use harness::wait::until;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const STREAM: Stream = Stream {
    topic: "shop.orders.kept",
    partitions: 6,
    interval: Duration::from_millis(20),
};

/// Three members. The syncs of the last one can be delayed.
struct SlowMember {
    cluster: Cluster,
    dir: TempDir,
}

impl SlowMember {
    fn form() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let library = dir.path().join("slow_sync.so");
        let delay = dir.path().join("delay");
        let source = paths::root().join("tests/it/storage/slow_sync.c");
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(source)
            .status();
        assert!(built.expect("a C compiler").success());
        let script = format!(
            r#"LD_PRELOAD={} TESSARIDB_TEST_SYNC={} exec "$0" "$@""#,
            library.display(),
            delay.display()
        );
        let cluster = Cluster::form_by(&[None, None, Some(&script)], &[]);
        cluster.define_topic("kept", STREAM.partitions);
        Self { cluster, dir }
    }

    fn delay_syncs(&self, delay: Duration) {
        fs::write(self.dir.path().join("delay"), delay.as_millis().to_string()).expect("a file");
    }

    fn until_it_leads(&self, leads: bool) {
        self.cluster
            .wait_for("leaderships move", &[0], &self.cluster.topic("kept"), |topic| {
                let leaders = Cluster::leaders(topic);
                leaders.len() == STREAM.partitions && leaders.contains(&node_id(2)) == leads
            });
    }
}

const HUNG: Duration = Duration::from_secs(3600);

#[test]
#[ignore = "slow"]
fn a_member_with_a_slow_or_hung_disk_hands_over_and_comes_back() {
    let store = SlowMember::form();
    let acknowledged = Acknowledged::default();
    let nodes = &store.cluster.nodes;
    let load = Load::start(&acknowledged, &nodes[0].bootstrap(), STREAM);
    for delay in [Duration::from_millis(700), HUNG] {
        store.until_it_leads(true);
        let start = Instant::now();
        store.delay_syncs(delay);
        store.until_it_leads(false);
        println!("syncs of {delay:?}: handed over after {:.1?}", start.elapsed());
        for partition in 0..STREAM.partitions {
            let next = load.next(partition);
            until("a partition stands still", || {
                acknowledged.first_from(partition as i32, next).is_some()
            });
        }
        println!(
            "    longest wait of a producer: {:.1?}",
            acknowledged.longest_wait(start)
        );
        until("it is not ready", || {
            nodes[2].get("/ready").is_some_and(|(status, _)| status == 503)
        });
        let is_named = |health: &str| health.contains("the disk of m2 hangs, or is very slow");
        store
            .cluster
            .wait_for("health names it", &[0], "INFO FOR HEALTH", is_named);
        store.delay_syncs(Duration::ZERO);
        store.cluster.until_healthy(&[0, 1, 2]);
    }
    load.finish();
    acknowledged.check(&nodes[0].bootstrap(), STREAM.topic, STREAM.partitions as i32);
}

#[test]
#[ignore = "slow"]
fn a_member_whose_catalog_lags_grants_no_revoked_permissions() {
    let store = SlowMember::form();
    let nodes = &store.cluster.nodes;
    store.until_it_leads(true);
    store.delay_syncs(HUNG);
    store.cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS other");
    store.until_it_leads(false);
    let closes = "DEFINE USER IF NOT EXISTS root ROLE owner PASSWORD 'secret'";
    until("the store is closed", || {
        nodes[0]
            .ask(closes)
            .is_some_and(|(status, _)| [200, 401].contains(&status))
    });
    until("it is not ready", || {
        nodes[2].get("/ready").is_some_and(|(status, _)| status == 503)
    });
    let response = || nodes[2].try_script("READ FROM shop.orders.kept");
    until("it refuses", || {
        response().0 == 401 || response().1.contains("catalog lags behind")
    });
    store.delay_syncs(Duration::ZERO);
    until("it has caught up", || response().0 == 401);
}
