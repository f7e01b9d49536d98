//! A range without replicas blocks only what depends on it, and stays until an operator gives it up.

use super::given_up_ranges::FIRST;
use super::late::client::{self, TOPIC};
use crate::support::requests::{large, produce};
use crate::support::scripts::{until_advises, until_says};
use harness::cluster::{Cluster, metadata};
use harness::info::Health;
use harness::process::{Process, run};
use harness::wait::{until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{ApiKey, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};

const GIVE_UP: &str = "ALTER STORE GIVE UP RANGE ";

fn partition(node: &Process) -> MetadataResponsePartition {
    metadata(&mut Wire::connect(node.kafka), TOPIC).partitions.remove(0)
}

fn write(node: &Process, bytes: usize) {
    until("a write", || {
        produce(&mut Wire::connect(node.kafka), TOPIC, &[(0, large(bytes))])[0].error_code == 0
    });
}

/// Declares the topic with one replica on one of the first `members`, and returns that member.
pub(super) fn define_scratch_topic(cluster: &Cluster, members: usize) -> usize {
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic_among(members, "late", 1);
    cluster.until_healthy(&Vec::from_iter(0..members));
    partition(&cluster.nodes[0]).leader_id.0 as usize - 1
}

/// In a store of four, the member with the topic's only replica is dropped, and dies while the replica moves. Returns
/// that member, and the target of the move.
pub(crate) fn die_during_a_move(cluster: &mut Cluster) -> [usize; 2] {
    let dead = define_scratch_topic(cluster, 4);
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 1");
    // The first chunk of a reassignment does not wait for the rate.
    (0..4).for_each(|_| write(&cluster.nodes[dead], 900_000));
    let other = (dead + 1) % 4;
    cluster.drop_member(other, dead);
    let target = until_some("the move begins", || {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        let mut wire = Wire::connect(cluster.nodes[other].kafka);
        let listed: ListPartitionReassignmentsResponse = wire.call(ApiKey::ListPartitionReassignments, 0, &request);
        Some(listed.topics.first()?.partitions[0].adding_replicas.first()?.0 as usize - 1)
    });
    cluster.nodes[dead].kill();
    cluster.drop_member(other, dead);
    cluster.anywhere(&[other], "ALTER STORE MOVE RATE NONE");
    [dead, target]
}

/// The statement that health advises for the topic's range.
pub(super) fn advised_statement(cluster: &Cluster, node: usize) -> String {
    let what = format!("[1 partition ({TOPIC})");
    until_advises(&cluster.nodes[node], &what, GIVE_UP);
    let health: Health = cluster.value(&[node], "INFO FOR HEALTH");
    let mut problems = health.problems.iter().filter(|problem| problem.what.contains(&what));
    let (_, range) = problems
        .find_map(|problem| problem.advice.split_once(GIVE_UP))
        .expect("advice");
    format!("{GIVE_UP}{range}")
}

pub(crate) fn give_up_as_advised(cluster: &Cluster, node: usize) {
    let statement = advised_statement(cluster, node);
    cluster.anywhere(&[node], &statement);
    cluster.nodes[node].until_logged(&statement);
}

/// The topic takes a write and a commit.
pub(crate) fn assert_is_usable(node: &Process) {
    write(node, 10);
    client::commit(node, FIRST + 1);
    assert_eq!(client::committed(node), FIRST + 1);
}

#[test]
#[ignore = "slow"]
fn a_member_that_dies_during_a_move_stops_only_its_own_topics() {
    let mut cluster = Cluster::start(5);
    cluster.nodes[4].kill();
    cluster.add_members(0..4);
    let [dead, target] = die_during_a_move(&mut cluster);
    let others = Vec::from_iter((0..4).filter(|member| ![dead, target].contains(member)));
    let (replaced, dropped) = (others[0], others[1]);
    let until_voting = |cluster: &Cluster, what, count| {
        cluster.until_members(what, &[target], |info| info.voting() == count);
    };

    cluster.nodes[4].restart();
    cluster.anywhere(&[target], &cluster.row(4));
    until_voting(&cluster, "a new member gets in sync", 4);

    cluster.nodes[replaced].wipe();
    cluster.nodes[replaced].remove_flags("--node-id");
    cluster.nodes[replaced].restart();
    cluster.wait("a replaced disk joins", &[replaced], |info| info.contains("'m4'"));
    until_voting(&cluster, "the replaced disk gets in sync", 4);

    cluster.drop_member(target, dropped);
    assert_eq!(cluster.nodes[dropped].ended().code(), Some(3));

    give_up_as_advised(&cluster, target);
    cluster.until_healthy(&[target, replaced, 4]);
    cluster.until_members("the dead member is gone", &[target], |info| info.members.len() == 3);
    assert_is_usable(&cluster.nodes[target]);
}

#[test]
#[ignore = "slow"]
fn a_dropped_member_brings_its_range_back_until_that_is_given_up() {
    let mut cluster = Cluster::form(4);
    let first = define_scratch_topic(&cluster, 4);
    let other = (first + 1) % 4;
    cluster.anywhere(&[other], &format!("CREATE {TOPIC} = {{ id: 'early' }}"));
    client::commit(&cluster.nodes[other], 1);
    let (status, refusal) = cluster.verdict(other, &format!("{GIVE_UP}1"));
    assert!(status != 200 && refusal.contains("has a leader"), "{refusal}");

    cluster.nodes[first].kill();
    cluster.drop_member(other, first);
    until_advises(&cluster.nodes[other], "has no leader", GIVE_UP);
    assert_eq!(client::committed(&cluster.nodes[other]), 1, "the groups have replicas");
    cluster.nodes[first].begin();
    assert_eq!(cluster.nodes[first].ended().code(), Some(3));
    until_says(&cluster.nodes[other], &format!("READ FROM {TOPIC}"), "early");
}

#[test]
#[ignore = "slow"]
fn a_member_that_returns_after_its_range_was_given_up_deletes_its_replica() {
    let mut cluster = Cluster::form(3);
    let away = define_scratch_topic(&cluster, 3);
    let other = (away + 1) % 3;
    cluster.anywhere(&[other], &format!("CREATE {TOPIC} = {{ id: 'early' }}"));
    let epoch = |node: &Process| partition(node).leader_epoch;
    let before = epoch(&cluster.nodes[other]);
    client::commit(&cluster.nodes[other], 1);
    cluster.nodes[away].terminate();
    let (status, refusal) = cluster.verdict(other, &format!("{}, 99", advised_statement(&cluster, other)));
    assert!(status != 200 && refusal.contains("no range 99"), "{refusal}");
    assert_eq!(client::committed(&cluster.nodes[other]), 1, "a refusal moves no group");
    give_up_as_advised(&cluster, other);
    assert_eq!(
        client::committed(&cluster.nodes[other]),
        FIRST,
        "the group must not skip new records"
    );
    cluster.anywhere(&[other], &format!("CREATE {TOPIC} = {{ id: 'late' }}"));
    until("the leader epoch rises", || epoch(&cluster.nodes[other]) > before);

    cluster.nodes[away].restart();
    cluster.anywhere(&[other], "ALTER NAMESPACE shop REPLICATION FACTOR 3");
    cluster.until_healthy(&[0, 1, 2]);
    let records = cluster.anywhere(&[away], &format!("READ FROM {TOPIC}"));
    assert!(records.contains("late") && !records.contains("early"), "{records}");
}

#[test]
#[ignore = "slow"]
fn a_range_with_a_running_replica_is_not_given_up() {
    let mut cluster = Cluster::form(3);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION FACTOR 2");
    cluster.define_topic("late", 1);
    cluster.until_whole();
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    let partition = partition(&cluster.nodes[0]);
    let follower = partition.replica_nodes.iter().find(|id| **id != partition.leader_id);
    let [dead, running] = [follower.expect("two replicas"), &partition.leader_id].map(|id| id.0 as usize - 1);
    cluster.nodes[dead].kill();
    let what = format!("[1 partition ({TOPIC})] has no leader");
    until_advises(
        &cluster.nodes[running],
        &what,
        &format!("unsafe-recover` on m{running}"),
    );
    let health = cluster.anywhere(&[running], "INFO FOR HEALTH");
    let before = health.split(&what).next().expect("the problem");
    let range = before.rsplit("range ").next().expect("a range");
    let assert_refused = || {
        let (status, refusal) = cluster.verdict(running, &format!("{GIVE_UP}{range}"));
        assert!(status != 200 && refusal.contains("has a replica"), "{refusal}");
    };
    assert_refused();
    // The catalog then plans a move, and no longer shows who has the records.
    cluster.anywhere(&[running], "ALTER STORE RESUME MOVES");
    cluster.drop_member(running, dead);
    assert_refused();
}

#[test]
#[ignore = "slow"]
fn leader_epochs_rise_if_the_successor_of_a_lost_range_is_lost_too() {
    let mut cluster = Cluster::form(3);
    define_scratch_topic(&cluster, 3);
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    let mut earlier = partition(&cluster.nodes[0]);
    for _ in 0..2 {
        let away = earlier.leader_id.0 as usize - 1;
        let other = (away + 1) % 3;
        cluster.nodes[away].terminate();
        give_up_as_advised(&cluster, other);
        write(&cluster.nodes[other], 10);
        let successor = partition(&cluster.nodes[other]);
        assert!(successor.leader_epoch > earlier.leader_epoch + 20_000);
        cluster.nodes[away].restart();
        cluster.until_members("the member is back", &[other], |info| info.voting() == 3);
        earlier = partition(&cluster.nodes[other]);
    }
}

#[test]
#[ignore = "slow"]
fn two_surviving_voters_of_the_catalog_both_keep_their_records() {
    let mut cluster = Cluster::form(5);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("late", 10);
    // Both survivors are voters of these ranges.
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE wide REPLICATION FACTOR 5; USE NAMESPACE wide; DEFINE DATABASE db",
    );
    cluster.anywhere(
        &[0],
        "DEFINE TOPIC wide.db.early; CREATE wide.db.early = { id: 'kept' }",
    );
    cluster.until_whole();
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    let leaders = cluster.leading_members("late");
    let kept = Vec::from_iter((0..10).filter(|partition| leaders[*partition as usize] < 2));
    for partition in &kept {
        until("a write", || {
            let batches = [(*partition, large(10))];
            produce(&mut Wire::connect(cluster.nodes[0].kafka), TOPIC, &batches)[0].error_code == 0
        });
    }
    // The second survivor gets the newer catalog.
    cluster.nodes[0].kill();
    cluster.anywhere(&[1], "DEFINE TOPIC wide.db.missed");
    cluster.nodes[1..].iter_mut().for_each(Process::kill);

    let recover = |node: &Process, flags: &[&str]| {
        let arguments = [&["unsafe-recover", ".", "--lost", "m2,m3,m4"], flags].concat();
        run(&arguments, &node.data())
    };
    let (status, _, error) = recover(&cluster.nodes[0], &[]);
    assert!(status == Some(2) && error.contains("--keep"), "{error}");
    let (status, _, error) = recover(&cluster.nodes[0], &["--keep", "m1"]);
    assert!(
        status == Some(2) && error.contains("--give-up-only-replicas"),
        "{error}"
    );
    let (status, report, error) = recover(&cluster.nodes[0], &["--keep", "m1", "--give-up-only-replicas"]);
    assert_eq!(status, Some(0), "{error}");
    let incarnation = report
        .split("--incarnation ")
        .nth(1)
        .and_then(|rest| rest.lines().next());
    let mistyped = ["--incarnation", "00000000-0000-4000-8000-000000000001"];
    let (status, _, error) = recover(&cluster.nodes[0], &mistyped);
    assert!(status == Some(2) && error.contains("only voter"), "{error}");
    let incarnation = incarnation.expect("an id");
    let (_, repeated, _) = recover(&cluster.nodes[0], &["--keep", "m1"]);
    assert!(repeated.contains(incarnation), "{repeated}");
    for is_first in [true, false] {
        let (status, report, error) = recover(&cluster.nodes[1], &["--incarnation", incarnation]);
        assert_eq!(status, Some(0), "{error}");
        assert_eq!(
            report.contains("has missed the topic wide.db.missed"),
            is_first,
            "{report}"
        );
        assert!(!report.contains("has missed the topic wide.db.early"), "{report}");
    }
    cluster.nodes[..2].iter_mut().for_each(Process::begin);
    cluster.nodes[..2].iter_mut().for_each(Process::until_ready);
    for partition in kept {
        let read = format!("READ FROM {TOPIC} PARTITION {partition}");
        until_says(&cluster.nodes[1], &read, "position: 1");
    }
    until_says(&cluster.nodes[1], "READ FROM wide.db.early", "kept");
}

#[test]
#[ignore = "slow"]
fn a_recovery_names_the_only_replicas_of_a_dropped_member_before_it_gives_them_up() {
    let mut cluster = Cluster::form(3);
    let dead = define_scratch_topic(&cluster, 3);
    let pairs = "DEFINE NAMESPACE pair REPLICATION FACTOR 2; USE NAMESPACE pair; DEFINE DATABASE db; \
                 DEFINE TOPIC pair.db.t PARTITIONS 6";
    cluster.anywhere(&[0], pairs);
    cluster.until_whole();
    let others = [(dead + 1) % 3, (dead + 2) % 3];
    cluster.nodes[dead].kill();
    cluster.drop_member(others[0], dead);
    advised_statement(&cluster, others[0]);
    let errors = others.map(|other| {
        let node = &mut cluster.nodes[other];
        node.terminate();
        let (_, output, error) = run(&["unsafe-recover", ".", "--lost", &format!("m{dead}")], &node.data());
        assert!(!output.contains("takes effect"), "{output}");
        error
    });
    let errors = errors.concat();
    assert!(
        errors.contains(TOPIC) && errors.contains("--give-up-only-replicas"),
        "{errors}"
    );
}
