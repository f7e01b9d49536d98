//! Members whose disks are slow, or hang.

mod frozen;

use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use crate::support::requests::{batch, elect_preferred_leaders, leader_epochs, produce};
use crate::support::scripts::until_advises;
use harness::cluster::{Cluster, metadata};
use harness::install;
use harness::wait::{until, until_some};
use harness::wire::Wire;
use std::fs;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const ALL: [usize; 3] = [0, 1, 2];
const STREAM: Stream = Stream {
    topic: "shop.orders.kept",
    partitions: 6,
    interval: Duration::from_millis(20),
};

/// Three members. The syncs of each can be delayed.
struct SlowDisks {
    cluster: Cluster,
    dir: TempDir,
}

impl SlowDisks {
    fn form(arguments: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let library = install::preload_library("tests/it/storage/slow_sync.c", dir.path());
        let delay = dir.path().join("delay");
        let scripts = ALL.map(|member| {
            format!(
                r#"LD_PRELOAD={} TESSARIDB_TEST_SYNC={}{member} exec "$0" "$@""#,
                library.display(),
                delay.display()
            )
        });
        let cluster = Cluster::form_by(&scripts.each_ref().map(|script| Some(script.as_str())), arguments);
        cluster.define_topic("kept", STREAM.partitions);
        Self { cluster, dir }
    }

    fn delay_syncs(&self, members: &[usize], delay: Duration) {
        for member in members {
            let file = self.dir.path().join(format!("delay{member}"));
            fs::write(file, delay.as_millis().to_string()).expect("a file");
        }
    }

    /// Waits until each member leads its share, so that no further election is due.
    fn until_balanced(&self) {
        until("each member leads", || {
            elect_preferred_leaders(&self.cluster.nodes[0]);
            let leaders = self.cluster.leading_members("kept");
            ALL.iter().all(|member| leaders.contains(member))
        });
        self.cluster.until_in_sync();
        until("all partitions accept writes", || self.write().is_empty());
        // The old leader's last report shows all replicas in sync, but the new leader's first report may not. So the
        // check below needs reports that were made after the writes. One may already be on its way, so wait for two.
        self.until_all_report();
        self.until_all_report();
        until("all replicas are reported in sync", || {
            let partitions = metadata(&mut self.connect(), STREAM.topic).partitions;
            partitions
                .iter()
                .all(|partition| partition.isr_nodes.len() == ALL.len())
        });
    }

    /// Waits until the first member has received another status report from each member.
    fn until_all_report(&self) {
        let uptimes = || {
            let members = self.cluster.nodes[0].node_info()?.members;
            Option::<Vec<_>>::from_iter(members.into_iter().map(|member| Some(member.load?["uptime"].take())))
        };
        let before = until_some("each member has reported", uptimes);
        until("each member reports again", || {
            uptimes().is_some_and(|now| now.iter().zip(&before).all(|(now, before)| now != before))
        });
    }

    fn connect(&self) -> Wire {
        Wire::connect(self.cluster.nodes[0].kafka)
    }

    fn epochs(&self) -> Vec<i32> {
        leader_epochs(&self.cluster.nodes[0], STREAM.topic)
    }

    /// Writes to each partition through the first member, and returns the error codes.
    fn write(&self) -> Vec<i16> {
        let batches = Vec::from_iter((0..STREAM.partitions as i32).map(|partition| (partition, batch(1))));
        let responses = produce(&mut self.connect(), STREAM.topic, &batches);
        responses
            .iter()
            .map(|response| response.error_code)
            .filter(|code| *code != 0)
            .collect()
    }

    fn is_slow(&self, member: usize) -> bool {
        self.cluster.nodes[member].metric("tessaridb_disk_slow") == 1
    }

    /// Writes until `is_done` holds, and for three more seconds. No write may fail, no election may take place, and the
    /// `running` members must stay ready and in sync.
    fn stays_calm(&self, running: &[usize], is_done: impl Fn() -> bool) {
        let epochs = self.epochs();
        let mut done_at = None;
        until("the disks change their state", || {
            assert_eq!(self.write(), [0_i16; 0]);
            assert_eq!(self.epochs(), epochs);
            for partition in metadata(&mut self.connect(), STREAM.topic).partitions {
                assert_eq!(partition.isr_nodes.len(), running.len());
            }
            for member in running {
                assert_eq!(self.cluster.nodes[*member].get("/ready").expect("a response").0, 200);
            }
            done_at = done_at.or_else(|| is_done().then(Instant::now));
            done_at.is_some_and(|at| at.elapsed() > Duration::from_secs(3))
        });
    }

    fn slow_down_all(&self) {
        self.until_balanced();
        self.delay_syncs(&ALL, Duration::from_millis(350));
        self.stays_calm(&ALL, || ALL.iter().all(|member| self.is_slow(*member)));
    }

    fn until_it_leads(&self, leads: bool) {
        self.cluster.until_topic("leaderships move", &[0], "kept", |topic| {
            topic.is_led() && topic.is_led_by(2) == leads
        });
    }
}

const HUNG: Duration = Duration::from_secs(3600);

#[test]
#[ignore = "slow"]
fn a_member_with_a_slow_or_hung_disk_hands_over_and_comes_back() {
    let store = SlowDisks::form(&[]);
    let acknowledged = Acknowledged::default();
    let nodes = &store.cluster.nodes;
    let load = Load::start(&acknowledged, &nodes[0].bootstrap(), STREAM);
    for delay in [Duration::from_millis(700), HUNG] {
        store.until_it_leads(true);
        let start = Instant::now();
        store.delay_syncs(&[2], delay);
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
        store.delay_syncs(&[2], Duration::ZERO);
        store.cluster.until_healthy(&[0, 1, 2]);
    }
    load.finish();
    acknowledged.check(&nodes[0].bootstrap(), STREAM.topic, STREAM.partitions as i32);
}

#[test]
#[ignore = "slow"]
fn a_member_whose_catalog_lags_grants_no_revoked_permissions() {
    let store = SlowDisks::form(&[]);
    let nodes = &store.cluster.nodes;
    store.until_it_leads(true);
    store.delay_syncs(&[2], HUNG);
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
    store.delay_syncs(&[2], Duration::ZERO);
    until("it has caught up", || response().0 == 401);
}

#[test]
#[ignore = "slow"]
fn a_catalog_that_lags_is_reported_until_the_disk_works_again() {
    let store = SlowDisks::form(&[]);
    store.delay_syncs(&[2], HUNG);
    // One of the drains moves the catalog's leadership, and m2 can't store its vote for the new leader.
    for member in ["m0", "m1"] {
        store
            .cluster
            .anywhere(&[0], &format!("ALTER REPLICA {member} ROLES serving, writable"));
        store.cluster.until_members("it is drained", &[0], |info| {
            info.members.iter().filter(|member| member.leading == Some(0)).count() == 2
        });
        let roles = format!("ALTER REPLICA {member} ROLES serving, writable, coordinating");
        store.cluster.anywhere(&[0], &roles);
    }
    until_advises(
        &store.cluster.nodes[0],
        "the catalog of m2 lags behind",
        "Check its disk",
    );
    store.delay_syncs(&[2], Duration::ZERO);
    store.cluster.until_healthy(&ALL);
}

#[test]
#[ignore = "slow"]
fn slow_syncs_on_all_members_depose_no_leader() {
    let store = SlowDisks::form(&[]);
    store.slow_down_all();
    store.delay_syncs(&ALL, Duration::ZERO);
    store.stays_calm(&ALL, || !ALL.iter().any(|member| store.is_slow(*member)));
}

#[test]
#[ignore = "slow"]
fn status_names_the_cause_of_slow_writes() {
    let store = SlowDisks::form(&[]);
    store.until_balanced();
    store.delay_syncs(&ALL, Duration::from_millis(700));
    let at = format!("127.0.0.1:{}", store.cluster.nodes[0].http);
    until("status names the writes and the disks", || {
        store.write();
        let (_, status, _) = harness::process::run(&["status", "--at", &at], store.dir.path());
        status.contains("warning: writes through m0") && status.contains("slow: the disk of m0")
    });
    store.delay_syncs(&ALL, Duration::ZERO);
    store.cluster.until_healthy(&ALL);
}

#[test]
#[ignore = "slow"]
fn a_slow_leader_stays_if_the_majority_needs_it() {
    let mut store = SlowDisks::form(&[]);
    store.until_balanced();
    assert!(store.cluster.nodes[1].terminate().success());
    until("two members continue", || {
        let partitions = metadata(&mut store.connect(), STREAM.topic).partitions;
        partitions.iter().all(|partition| partition.isr_nodes.len() == 2) && store.write().is_empty()
    });
    store.delay_syncs(&[2], Duration::from_millis(800));
    store.stays_calm(&[0, 2], || store.is_slow(2));
}

#[test]
#[ignore = "slow"]
fn a_hung_leader_hands_over_to_slow_members() {
    let store = SlowDisks::form(&[]);
    store.slow_down_all();
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &store.cluster.nodes[0].bootstrap(), STREAM);
    store.delay_syncs(&[2], HUNG);
    store.until_it_leads(false);
    until("all partitions accept writes", || store.write().is_empty());
    store.delay_syncs(&ALL, Duration::ZERO);
    load.finish();
}

#[test]
#[ignore = "slow"]
fn a_stopping_leader_hands_over_to_slow_members() {
    let mut store = SlowDisks::form(&[]);
    store.slow_down_all();
    let node = &mut store.cluster.nodes[2];
    assert!(node.terminate().success());
    assert!(node.log().contains("leadership transferred"), "{}", node.log());
}

#[test]
#[ignore = "slow"]
fn an_election_finishes_although_each_sync_outlasts_the_lease() {
    let mut store = SlowDisks::form(&["--lease-ms", "600"]);
    store.until_balanced();
    let before = store.epochs();
    store.delay_syncs(&ALL, Duration::from_secs(2));
    store.cluster.nodes[2].kill();
    let killed_at = Instant::now();
    store.until_it_leads(false);
    let elections = Vec::from_iter(store.epochs().iter().zip(before).map(|(now, before)| now - before));
    println!("elections by partition: {elections:?}, in {:.1?}", killed_at.elapsed());
    // A busy host can cause a split vote.
    assert!(elections.iter().all(|count| *count <= 3), "{elections:?}");
    until("all partitions accept writes", || store.write().is_empty());
}

#[test]
#[ignore = "slow"]
fn a_stopping_member_passes_over_a_successor_whose_disk_has_just_hung() {
    // The stopping member may prefer either of the others.
    for hung in [0, 1] {
        let mut store = SlowDisks::form(&[]);
        store.until_balanced();
        store.delay_syncs(&[hung], Duration::from_secs(600));
        let node = &mut store.cluster.nodes[2];
        assert!(node.terminate().success());
        let log = node.log();
        assert!(
            log.contains("leadership transferred") && !log.contains("not transferred"),
            "{log}"
        );
    }
}
