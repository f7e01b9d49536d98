//! An upgrade as operators meet it: the store is secured and in full use, and members fail while their builds differ.

use super::{programs, release_version, restore, run, store_version};
use crate::cluster::balancer::client::Task;
use crate::cluster::balancer::watch::{Watch, read_all};
use crate::operations::upgrade::{PASSWORD, bucket_url, define_root};
use crate::queues::share::{self, Workers};
use harness::certificates::Certificates;
use harness::cluster::{Cluster, ClusterFlags, alone};
use harness::daemon::free_port;
use harness::process::Process;
use serde_json::Value;
use std::path::Path;

/// Each group protocol has a group and a topic of its name.
const PROTOCOLS: [&str; 2] = ["classic", "consumer"];
const PARTITIONS: i32 = 3;
/// The topic that a share group reads too.
const JOBS: &str = "shop.orders.classic";
const READ_MIGRATED: &str = "READ FROM main.main.migrated";

/// Forms a store with users, TLS, a backup, a migrated topic and a share group, and holds its version.
fn secured_cluster(program: &Path, bucket: &Path, certificates: &Certificates) -> Cluster {
    let peers = (0..3).map(|_| free_port()).collect();
    let mut cluster = Cluster::stopped(peers, ClusterFlags::Members, &["--bucket", &bucket_url(bucket)]);
    cluster.nodes.iter_mut().for_each(|node| node.set_program(program));
    cluster.start_all();
    let mut cluster = Cluster::declare_members(cluster);
    for topic in PROTOCOLS {
        cluster.define_topic(topic, PARTITIONS as usize);
    }
    cluster.define_topic("dead", 1);
    define_root(&cluster.nodes[0]);
    for line in [
        &format!("DEFINE USER IF NOT EXISTS app ON shop.orders ROLE owner PASSWORD '{PASSWORD}'"),
        &format!(
            "as app kafka configure group workers {}",
            share::SETTINGS.replace(',', " ")
        ),
        "move begin migrated",
        "move finish migrated",
        "ALTER STORE BACKUP EVERY 1s; ALTER STORE HOLD VERSION",
    ] {
        run(&cluster.nodes[0], line);
    }
    // TLS comes last, because the requests above have none.
    for node in &mut cluster.nodes {
        assert!(node.terminate().success());
        node.add_tls(certificates);
        node.set_user("root", PASSWORD);
    }
    cluster.start_all();
    cluster.until_in_sync();
    cluster
}

fn task(cluster: &Cluster, certificates: &Certificates, protocol: &str) -> Task {
    let ca = certificates.path("ca.pem");
    let login = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let with_sasl = |more: &[&str]| {
        let all = [&["security.protocol=SASL_SSL", "sasl.mechanism=PLAIN"], more].concat();
        Vec::from_iter(all.into_iter().map(str::to_owned))
    };
    Task {
        bootstrap: Vec::from_iter(cluster.nodes.iter().map(Process::bootstrap)).join(","),
        topic: format!("shop.orders.{protocol}"),
        group: protocol.to_owned(),
        partitions: PARTITIONS,
        key_bytes: 0,
        java_settings: with_sasl(&[
            &format!("sasl.jaas.config={login} required username='app' password='{PASSWORD}';"),
            "ssl.truststore.type=PEM",
            &format!("ssl.truststore.location={ca}"),
        ]),
        librdkafka_settings: with_sasl(&[
            "sasl.username=app",
            &format!("sasl.password={PASSWORD}"),
            &format!("ssl.ca.location={ca}"),
        ]),
    }
}

/// A Java client and a librdkafka client, which both produce and share one group.
fn start_group(mut task: Task) -> Watch {
    // Few requests, because tests/upgrade/run does not optimise the builds.
    let settings = [format!("group.protocol={}", task.group), "linger.ms=500".to_owned()];
    task.java_settings.extend(settings.clone());
    task.librdkafka_settings.extend(settings);
    Watch::start_task(task, &["python", "java"])
}

/// The members, and the groups that must keep working.
struct Upgrade {
    cluster: Cluster,
    groups: [Watch; 2],
    migrated: Value,
}

impl Upgrade {
    fn check(&mut self, what: &str) {
        self.cluster.until_in_sync();
        for group in &mut self.groups {
            group.goes_on(what);
            eprintln!("{what}: {}", group.longest_waits());
        }
        for node in &self.cluster.nodes {
            assert_eq!(super::records(node, READ_MIGRATED), self.migrated, "{what}");
        }
    }

    fn restart_with(&mut self, number: usize, program: &Path) {
        self.cluster.restart_with(number, program);
        self.check(&format!("member {number} runs {}", program.display()));
    }

    fn kill(&mut self, number: usize) {
        self.cluster.nodes[number].kill();
        let what = format!("member {number} is killed");
        self.groups.iter_mut().for_each(|group| group.goes_on(&what));
        self.cluster.nodes[number].restart();
        self.check(&what);
    }

    fn replace_disk(&mut self, number: usize) {
        self.cluster.nodes[number].wipe();
        self.cluster.nodes[number].restart();
        let all = [0, 1, 2];
        self.cluster
            .until_members("all vote", &all, |info| info.voting() == all.len());
        self.check(&format!("member {number} has a new disk"));
    }
}

#[test]
#[ignore = "needs Python, Java"]
fn a_secured_store_loses_nothing_although_members_fail_while_their_builds_differ() {
    let _alone = alone();
    let [old, new] = &programs();
    let bucket = tempfile::tempdir().expect("a temporary directory");
    let certificates = Certificates::make();
    let cluster = secured_cluster(old, bucket.path(), &certificates);
    let old_version = store_version(&cluster.nodes[0]);
    let tasks = PROTOCOLS.map(|protocol| task(&cluster, &certificates, protocol));
    let jobs = &tasks[0];
    let mut queue = Workers::of_configured_group(jobs.bootstrap.clone(), JOBS);
    let _workers = [(true, &jobs.java_settings), (false, &jobs.librdkafka_settings)]
        .map(|(is_java, settings)| queue.start_with(is_java, settings));
    let mut upgrade = Upgrade {
        groups: tasks.clone().map(start_group),
        migrated: super::records(&cluster.nodes[0], READ_MIGRATED),
        cluster,
    };
    let saved = tasks.each_ref().map(read_all);
    let old_point = run(&upgrade.cluster.nodes[0], "BACKUP STORE")["value"]["point"].take();

    for program in [new, old] {
        (0..3).for_each(|number| upgrade.restart_with(number, program));
    }
    // Each fault hits a member of each build.
    upgrade.restart_with(0, new);
    upgrade.kill(1);
    upgrade.replace_disk(2);
    upgrade.restart_with(1, new);
    upgrade.kill(1);
    upgrade.replace_disk(0);
    upgrade.restart_with(2, new);
    assert_eq!(store_version(&upgrade.cluster.nodes[0]), old_version);
    release_version(&upgrade.cluster, new);
    upgrade.check("the version is raised");

    for group in upgrade.groups {
        assert_eq!(group.finish(), Ok(()));
    }
    let member = &upgrade.cluster.nodes[0];
    let stored = tasks.each_ref().map(read_all);
    queue.assert_finished(member, stored[0].values().map(Vec::len).sum());

    run(member, "BACKUP STORE; CHECK BACKUP");
    let clause = format!("AT datetime '{}'", old_point.as_str().expect("a time"));
    let mut restored = restore(new, bucket.path(), &clause);
    assert_eq!(super::records(&restored, READ_MIGRATED), upgrade.migrated);
    assert!(restored.terminate().success());
    restored.add_tls(&certificates);
    restored.restart();
    for (number, task) in tasks.into_iter().enumerate() {
        let bootstrap = restored.bootstrap();
        for (partition, values) in read_all(&Task { bootstrap, ..task }) {
            let all = &stored[number][&partition];
            assert!(values.starts_with(&saved[number][&partition]) && all.starts_with(&values));
            assert!(values.len() < all.len(), "the restore point is older than the upgrade");
        }
    }
}
