//! Share groups with unchanged clients. tests/clients/worker.py says what a worker does.

use crate::cluster::balancer::haproxy::{self, Balancer};
use crate::cluster::balancer::{self, Members};
use crate::support::scripts::until_says;
use harness::cluster::{Cluster, alone};
use harness::daemon::{Daemon, free_port};
use harness::install;
use harness::process::Process;
use harness::program::piped;
use harness::wait::{TIMEOUT, poll, until, until_some};
use harness::wire::Wire;
use kafka_protocol::ResponseError::ShareSessionLimitReached;
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ApiKey, GroupId, ShareFetchRequest, ShareFetchResponse};
use std::collections::BTreeSet;
use std::process::Command;
use tempfile::TempDir;

/// The settings of the group, separated by commas.
pub const SETTINGS: &str = "share.auto.offset.reset=earliest,share.session.timeout.ms=6000,\
    share.record.lock.duration.ms=10000,\
    errors.deadletterqueue.topic.name=shop.orders.dead";

/// The group `workers` on a topic.
pub struct Workers {
    bootstrap: String,
    topic: &'static str,
    logs: TempDir,
    started: usize,
}

impl Workers {
    /// For a group that already has the [`SETTINGS`].
    pub fn of_configured_group(bootstrap: String, topic: &'static str) -> Self {
        Self {
            bootstrap,
            topic,
            logs: tempfile::tempdir().expect("a directory"),
            started: 0,
        }
    }

    fn new(bootstrap: String, topic: &'static str) -> Self {
        let workers = Self::of_configured_group(bootstrap, topic);
        workers.tool(
            "org.apache.kafka.tools.ConfigCommand",
            &format!("--alter --group workers --add-config {SETTINGS}"),
        );
        workers
    }

    fn produce(&self, records: usize) {
        piped(self.command(false).arg(records.to_string()), b"");
    }

    fn command(&self, is_java: bool) -> Command {
        let (mut command, program) = if is_java {
            (install::java(), "java/Worker.java")
        } else {
            (Command::new(install::python()), "worker.py")
        };
        command
            .arg(install::program(program))
            .args([&self.bootstrap, self.topic]);
        command
    }

    fn start(&mut self, is_java: bool) -> Daemon {
        self.start_with(is_java, &[])
    }

    /// Starts a worker with further properties, as `name=value`.
    pub fn start_with(&mut self, is_java: bool, settings: &[String]) -> Daemon {
        self.started += 1;
        Daemon::spawn(
            self.command(is_java).args(settings),
            &self.logs.path().join(self.started.to_string()),
        )
        .expect("a worker")
    }

    fn tool(&self, class: &str, arguments: &str) -> String {
        let mut java = install::java_with("kafka", "../differential/pom.xml");
        let output = piped(
            java.args([class, "--bootstrap-server", &self.bootstrap])
                .args(arguments.split(' ')),
            b"",
        );
        String::from_utf8(output).expect("text")
    }

    fn share_groups(&self, arguments: &str) -> String {
        self.tool("org.apache.kafka.tools.consumer.group.ShareGroupCommand", arguments)
    }

    /// The records in the complete lines that begin with this word.
    fn reported(&self, word: &str) -> Vec<String> {
        let mut records = Vec::new();
        for number in 1..=self.started {
            let log = std::fs::read_to_string(self.logs.path().join(number.to_string())).expect("a log");
            let lines = log
                .lines()
                .filter_map(|line| line.strip_prefix(word)?.strip_suffix('.'));
            records.extend(lines.flat_map(str::split_whitespace).map(str::to_owned));
            let failure = log.find("Traceback").or_else(|| log.find("Exception in"));
            assert!(failure.is_none(), "{}", &log[failure.unwrap_or(0)..]);
        }
        records
    }

    /// Waits until all records are finished. Each must be accepted or a dead letter, and none confirmed twice.
    pub fn assert_finished(&self, node: &Process, records: usize) {
        until_unfinished(node, 0);
        let dead = dead_letters(node);
        let mut confirmed = BTreeSet::new();
        for record in self.reported("confirmed") {
            assert!(
                !dead.contains(&record) && confirmed.insert(record.clone()),
                "{record} has ended twice"
            );
        }
        let sent = self.reported("sent");
        println!(
            "{} acceptances sent, {} confirmed, {} dead letters",
            sent.len(),
            confirmed.len(),
            dead.len()
        );
        assert!(confirmed.len() > records / 2);
        assert_eq!(sent.iter().chain(&dead).collect::<BTreeSet<_>>().len(), records);
    }
}

/// Waits until at most so many records are unfinished.
fn until_unfinished(node: &Process, most: usize) {
    let reached = poll(3 * TIMEOUT, || {
        let (_, info) = node.ask("INFO FOR QUEUES").unwrap_or_default();
        let field = |name| info.split(name).nth(1)?.split([',', ' ']).next()?.parse::<usize>().ok();
        let counts = field("waiting: ").zip(field("held: "));
        let unfinished = counts.map(|(waiting, held)| waiting + held + field("unwritten_dead_letters: ").unwrap_or(0));
        unfinished.filter(|count| *count <= most).ok_or(info)
    });
    reached.expect("the workers go on");
}

/// The partitions and offsets in the headers of all dead letters.
fn dead_letters(node: &Process) -> BTreeSet<String> {
    let mut dead_letters = Vec::new();
    loop {
        let script = format!("READ FROM shop.orders.dead AFTER {} LIMIT 1000", dead_letters.len());
        let (_, page) = until_some("dead letters", || {
            node.ask(&script).filter(|(status, _)| *status == 200)
        });
        if page.is_empty() {
            return dead_letters.into_iter().collect();
        }
        dead_letters.extend(page.lines().map(|line| {
            // In hexadecimal, a digit follows a 3.
            let hex = |name| {
                line.split(&format!("{name}', value: 0x"))
                    .nth(1)
                    .and_then(|rest| rest.split(' ').next())
            };
            ["partition", "offset"]
                .map(|name| hex(name).expect(line).chars().skip(1).step_by(2).collect::<String>())
                .join(":")
        }));
    }
}

#[test]
#[ignore = "needs Python, Java, apt"]
fn both_clients_and_kafkas_tool_work_behind_one_address() {
    const RECORDS: usize = 9_000;
    let command = haproxy::command();
    let port = free_port();
    let members = Members::form(port);
    let proxy = Balancer::start(command, members.behind(), port);
    balancer::declare(proxy.http);
    let node = &members.nodes[0];
    until_says(node, "DEFINE TOPIC IF NOT EXISTS shop.orders.dead", "");
    let mut workers = Workers::new(format!("127.0.0.1:{port}"), balancer::TOPIC);
    workers.produce(RECORDS);
    for is_java in [true, false] {
        workers.logs = tempfile::tempdir().expect("a directory");
        workers.started = 0;
        let worker = workers.start(is_java);
        workers.assert_finished(node, RECORDS);
        assert!(
            workers
                .share_groups("--describe --group workers --members")
                .contains("balanced:0,1,2,3,4,5")
        );
        drop(worker);
        until("the group is empty", || {
            workers.share_groups("--list --state").contains("Empty")
        });
        workers.share_groups("--group workers --reset-offsets --all-topics --to-earliest --execute");
        let offsets = workers.share_groups("--describe --group workers");
        let lags = offsets
            .lines()
            .filter_map(|line| line.split_whitespace().last()?.parse::<usize>().ok());
        assert_eq!(lags.sum::<usize>(), RECORDS, "{offsets}");
    }
    workers.share_groups("--delete --group workers");
    until_says(node, "INFO FOR QUEUES", "[]");
}

#[test]
#[ignore = "slow"]
fn large_sessions_share_a_bounded_capacity_and_small_ones_need_none() {
    let node = super::node();
    let open = |partitions: i32| {
        let partitions = (0..partitions).map(|index| FetchPartition::default().with_partition_index(index));
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId("g".into())))
            .with_member_id(Some("m".into()))
            .with_topics(vec![FetchTopic::default().with_partitions(partitions.collect())]);
        let mut wire = Wire::connect(node.kafka);
        let response: ShareFetchResponse = wire.call(ApiKey::ShareFetch, 2, &request);
        (response.error_code, wire)
    };
    let mut large: Vec<_> = (0..50).map(|_| open(10_000)).collect();
    assert!(large.iter().all(|(code, _)| *code == 0));
    assert_eq!(open(257).0, ShareSessionLimitReached.code());
    assert_eq!(open(256).0, 0);
    large.pop();
    until("the closed connection gives its capacity back", || open(10_000).0 == 0);
}

/// `TESSARIDB_KILLS=30` runs it with a million records.
#[test]
#[ignore = "needs Python, Java"]
fn kills_of_workers_and_members_lose_no_record_and_confirm_none_twice() {
    let _alone = alone();
    let kills: usize = std::env::var("TESSARIDB_KILLS").map_or(6, |kills| kills.parse().expect("a number"));
    let records_per_kill = 1_000_000_usize.div_ceil(30);
    let mut cluster = Cluster::form(3);
    cluster.define_topic("jobs", 1);
    cluster.define_topic("dead", 1);
    cluster.until_healthy(&[0, 1, 2]);
    let bootstrap: Vec<_> = cluster.nodes.iter().map(Process::bootstrap).collect();
    let mut workers = Workers::new(bootstrap.join(","), "shop.orders.jobs");
    let is_java = |number: usize| number >= 18;
    let mut running: Vec<_> = (0..20).map(|number| workers.start(is_java(number))).collect();
    for kill in 0..kills {
        // New records for each kill, so that the workers can't finish early.
        workers.produce(records_per_kill);
        until_unfinished(&cluster.nodes[0], records_per_kill * 9 / 10);
        println!("before kill {kill}: {:?}", cluster.nodes[0].ask("INFO FOR QUEUES"));
        if kill % 2 == 0 {
            running[kill % 20] = workers.start(is_java(kill % 20));
        } else {
            let member = (cluster.leading_members("jobs")[0] + usize::from(kill % 6 == 5)) % 3;
            cluster.nodes[member].kill();
            cluster.nodes[member].restart();
        }
    }
    workers.assert_finished(&cluster.nodes[0], kills * records_per_kill);
}
