//! Stores that are formed, changed and recovered with TessariQL.

use crate::support::requests::{batch, create, elect_preferred_leaders, produce};
use harness::cluster::{Cluster, led, metadata, stored_partitions};
use harness::info::TopicInfo;
use harness::launch::node_id;
use harness::process::Process;
use harness::wait::{eventually, until};
use harness::wire::Wire;

#[test]
fn three_nodes_form_a_store_and_survive_the_loss_of_one() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 6);
    let store = "INFO FOR STORE";
    cluster.wait_for("the namespace is everywhere", &[0, 1, 2], store, |reported| {
        reported.contains("'shop'")
    });
    // Every partition has a leader, and all three members report the same ones.
    let topic = "USE NAMESPACE shop DATABASE orders; INFO FOR TOPIC t";
    eventually("the members report the same leaders, which are spread", || {
        let reported = [0, 1, 2].map(|n| cluster.value::<TopicInfo>(&[n], topic).leaders());
        let is_spread = reported[0]
            .as_ref()
            .is_some_and(|leaders| (0..3).all(|n| leaders.contains(&n)));
        let is_agreed = reported.iter().all(|leaders| *leaders == reported[0]);
        (is_spread && is_agreed).then_some(()).ok_or(reported)
    });

    cluster.nodes[0].kill();
    cluster.anywhere(&[1, 2], "DEFINE NAMESPACE after");
    cluster.wait_for("both go on", &[1, 2], store, |reported| reported.contains("'after'"));
    cluster.wait("the loss is reported", &[1, 2], |reported| {
        reported.contains("state: 'unreachable'")
    });
    cluster.until_topic("its partitions are led by others", &[1, 2], "t", |topic| {
        topic.is_led() && !topic.is_led_by(0)
    });
    let health = "INFO FOR HEALTH";
    cluster.wait_for("its loss is a problem", &[1, 2], health, |reported| {
        reported.contains("m0 does not respond") && reported.contains("state: 'degraded'")
    });

    cluster.nodes[0].restart();
    cluster.wait_for("it catches up", &[0], store, |reported| reported.contains("'after'"));
    cluster.until_members("it is back", &[0, 1, 2], |info| {
        info.voting() == 3 && info.members.iter().all(|member| member.load.is_some())
    });
    cluster.wait_for("it responds", &[0, 1, 2], health, |reported| {
        !reported.contains("does not respond")
    });
    cluster.until_topic("it leads its share again", &[0, 1, 2], "t", |topic| topic.is_led_by(0));
}

/// Regression: after a leader was killed, reads failed, because the member knew no other leader yet.
#[test]
#[ignore = "slow"]
fn reads_are_retried_during_a_leader_change() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 6);
    let create = "USE NAMESPACE shop DATABASE orders; CREATE t = {id: 'a'}";
    cluster.anywhere(&[0], create);
    let read = "USE NAMESPACE shop DATABASE orders; READ FROM t LIMIT 100";
    cluster.wait_for("it is read", &[0, 1, 2], read, |reported| reported.contains("id: 'a'"));
    for killed in 0..3 {
        cluster.nodes[killed].kill();
        for other in (0..3).filter(|other| *other != killed) {
            let reported = cluster.nodes[other].script(&cluster.topic("t"));
            assert!(reported.contains("partitions: 6"), "{reported}");
            cluster.wait_for("it is read", &[other], read, |reported| reported.contains("id: 'a'"));
        }
        cluster.nodes[killed].restart();
        cluster.until_members("all vote", &[0, 1, 2], |info| info.voting() == 3);
    }
}

/// Regression: the member accepted connections but never responded, so a supervisor would have killed it repeatedly.
#[test]
#[ignore = "slow"]
fn a_member_without_a_majority_responds_to_health_checks() {
    let mut cluster = Cluster::form(3);
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.nodes[0].begin();
    until("it runs", || matches!(cluster.nodes[0].get("/health"), Some((200, _))));
    assert_eq!(cluster.nodes[0].get("/ready").expect("a response").0, 503);
    let (status, reported) = cluster.nodes[0].try_script("INFO FOR NODE");
    assert_eq!((status, reported.contains("starting")), (503, true), "{reported}");
    until("it says what it waits for", || {
        cluster.nodes[0].log().contains("which needs a majority")
    });
    cluster.nodes[1].begin();
    for node in &mut cluster.nodes[..2] {
        node.until_ready();
    }
}

/// Regression: a topic created on one member was missing, or without leaders, on the next one.
#[test]
#[ignore = "slow"]
fn a_topic_created_at_one_member_takes_records_at_any_other_at_once() {
    let cluster = Cluster::form(3);
    cluster.nodes[0].script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t",
    );
    // The namespace's ranges exist, and have their final leaders.
    let topic = "USE NAMESPACE shop DATABASE orders; INFO FOR TOPIC t";
    cluster.wait_for("the first topic is led", &[0, 1, 2], topic, |reported| {
        reported.contains("leader: '")
    });
    let mut wires: Vec<Wire> = cluster.nodes.iter().map(|node| Wire::connect(node.kafka)).collect();
    for round in 0..9 {
        let at = round % 3;
        let name = format!("topic_{round}");
        create(&mut wires[at], &name, 4, &[]);
        let full = format!("shop.orders.{name}");
        for other in [(at + 1) % 3, (at + 2) % 3] {
            let before = led(&mut wires[other], &full);
            let batches: Vec<_> = (0..4).map(|partition| (partition, batch(1))).collect();
            let responses = produce(&mut wires[other], &full, &batches);
            // Errors from a lost leader are acceptable.
            if led(&mut wires[other], &full) == before {
                assert!(before.iter().all(|(leader, _)| *leader > 0), "{before:?}");
                let codes: Vec<i16> = responses.iter().map(|response| response.error_code).collect();
                assert_eq!(codes, [0; 4], "created at {at}, produced at {other}");
            }
        }
        let gone = cluster.nodes[at].try_script(&format!("USE NAMESPACE shop DATABASE orders; DROP TOPIC {name}"));
        assert_eq!(gone.0, 200, "{gone:?}");
        for wire in &mut wires {
            assert_eq!(metadata(wire, &full).error_code, 3);
        }
    }
}

#[test]
fn a_node_with_declarations_of_its_own_is_left_alone() {
    let cluster = Cluster::start(2);
    cluster.nodes[1].script("DEFINE NAMESPACE mine");
    cluster.anywhere(&[0], &cluster.row(0));
    cluster.anywhere(&[0], &cluster.row(1));
    cluster.wait("the reason is reported", &[0], |reported| {
        reported.contains("has declarations of its own")
    });
    assert!(cluster.nodes[1].script("INFO FOR STORE").contains("'mine'"));
}

#[test]
#[ignore = "slow"]
fn a_dropped_member_goes_and_cannot_come_back() {
    let cluster = Cluster::form(3);
    cluster.force_drop(0, 2);
    cluster.wait("its row goes", &[0, 1], |reported| !reported.contains("'m2'"));
    cluster.cannot_come_back(0, 2);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS goes_on");
}

/// Regression: a dropped member got no more catalog updates, so it continued as a broker, and `/ready` reported it as
/// ready.
#[test]
#[ignore = "slow"]
fn a_dropped_member_stops() {
    let mut cluster = Cluster::form(3);
    cluster.force_drop(0, 2);
    let dropped = &mut cluster.nodes[2];
    // Once while it runs, and once after a restart: its own catalog still lists it as a member.
    for times in 1..=2 {
        let status = dropped.ended();
        assert_eq!(status.code(), Some(3), "{}", dropped.log());
        let reported = dropped.log().matches("was dropped from its store").count();
        assert_eq!(reported, times, "{}", dropped.log());
        dropped.begin();
    }
}

/// Regression: it exited at its start, although it had the only replicas of some partitions.
#[test]
#[ignore = "slow"]
fn a_dropped_member_that_returns_hands_over_its_replicas() {
    let mut cluster = Cluster::form(3);
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE IF NOT EXISTS lone REPLICATION NONE; USE NAMESPACE lone; DEFINE DATABASE IF NOT EXISTS d; \
         DEFINE TOPIC IF NOT EXISTS lone.d.t PARTITIONS 12 BY id",
    );
    for id in 0..24 {
        cluster.anywhere(&[0], &format!("INSERT INTO lone.d.t (id) VALUES ({id})"));
    }
    let has_all = |read: &str| (0..24).all(|id| read.contains(&format!("id: {id} ")));
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    cluster.nodes[2].kill();
    cluster.force_drop(0, 2);

    cluster.nodes[2].restart();
    cluster.wait_for("it serves meanwhile", &[0, 1], "READ FROM lone.d.t", has_all);
    cluster.anywhere(&[0], "ALTER STORE RESUME MOVES");
    let dropped = &mut cluster.nodes[2];
    assert_eq!(dropped.ended().code(), Some(3), "{}", dropped.log());
    cluster.wait("its row goes", &[0, 1], |reported| !reported.contains("'m2'"));
    cluster.wait_for("all records are there", &[0, 1], "READ FROM lone.d.t", has_all);
}

/// Regression: a member kept the files, log entries and rows of a range that had moved to other members.
#[test]
#[ignore = "slow"]
fn a_range_that_was_moved_to_others_leaves_nothing_behind() {
    let mut cluster = Cluster::start(2);
    cluster.nodes[0].script(
        "DEFINE NAMESPACE shop REPLICATION NONE; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC t PARTITIONS 12 BY id;",
    );
    let ids: Vec<String> = (0..100).map(|id| format!("CREATE t = {{id: '{id}'}};")).collect();
    let fill = format!("USE NAMESPACE shop DATABASE orders; {}", ids.concat());
    cluster.nodes[0].script(&fill);
    for number in 0..2 {
        cluster.anywhere(&[0], &cluster.row(number));
    }
    let wait_until_moved = |cluster: &Cluster| {
        eventually("each member stores only what it leads", || {
            let leaders = cluster.value::<TopicInfo>(&[0, 1], &cluster.topic("t")).leaders();
            let stored = [0, 1].map(|number| stored_partitions(&cluster.nodes[number]));
            let is_settled = |number: usize| {
                let led = (0..)
                    .zip(leaders.iter().flatten())
                    .filter(|(_, leader)| **leader == number);
                !stored[number].is_empty() && stored[number] == Vec::from_iter(led.map(|(partition, _)| partition))
            };
            (is_settled(0) && is_settled(1)).then_some(()).ok_or((leaders, stored))
        });
    };
    wait_until_moved(&cluster);
    // This lasts across a restart, and no record is missing.
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    let read = "USE NAMESPACE shop DATABASE orders; READ FROM t LIMIT 1000";
    cluster.wait_for("all is read", &[0, 1], read, |reported| {
        reported.matches("id: '").count() == 100
    });
    wait_until_moved(&cluster);
}

/// Runs `tessaridb unsafe-recover` on a member's data directory.
fn recover(node: &Process, arguments: &[&str]) -> (Option<i32>, String, String) {
    let data = node.data();
    let data_dir = data.parent().expect("a parent directory");
    harness::process::run(&[&["unsafe-recover", "data"], arguments].concat(), data_dir)
}

#[test]
#[ignore = "slow"]
fn unsafe_recover_continues_from_one_of_three_members() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 3);
    for id in 0..9 {
        cluster.anywhere(
            &[0],
            &format!("USE NAMESPACE shop DATABASE orders; CREATE t = {{id: '{id}'}}"),
        );
    }
    let read = "USE NAMESPACE shop DATABASE orders; READ FROM t LIMIT 100";
    let held = |reported: &str| (0..9).all(|id| reported.contains(&format!("id: '{id}'")));
    cluster.wait_for("all are read", &[2], read, held);
    // Entries on a majority may still be missing on the third member, but not for long.
    cluster.until_members("no member lags", &[2], |info| info.has_no_lag());
    for node in &mut cluster.nodes {
        node.kill();
    }

    let (status, reported, error) = recover(&cluster.nodes[2], &[]);
    assert_eq!(status, Some(0), "{error}");
    assert!(reported.contains("the catalog is held; last entry"), "{reported}");
    assert!(reported.contains("voters m0, m1, m2 (this node)"), "{reported}");
    let stranger = node_id(9);
    let refused = [
        (vec!["--lost", "m0,nobody"], "nobody is neither a member nor a node id"),
        (vec!["--lost", "m2"], "m2 is this node"),
        (vec!["--lost", &stranger], "knows no member"),
    ];
    for (arguments, why) in refused {
        let (status, _, error) = recover(&cluster.nodes[2], &arguments);
        assert_eq!(status, Some(2), "{error}");
        assert!(error.contains(why), "{error}");
    }
    let (status, reported, error) = recover(&cluster.nodes[2], &["--lost", "m0"]);
    assert_eq!(status, Some(0), "{error}");
    assert!(reported.contains("the catalog is left as it is"), "{reported}");
    let (status, reported, error) = recover(&cluster.nodes[2], &["--lost", "m0", "--lost", &node_id(1)]);
    assert_eq!(status, Some(0), "{error}");
    assert!(
        reported.contains("the catalog continues with this node alone"),
        "{reported}"
    );
    assert!(!reported.contains("is left as it is"), "{reported}");

    cluster.nodes[2].restart();
    cluster.wait_for("all is there", &[2], read, held);
    cluster.drop_member(2, 0);
    cluster.drop_member(2, 1);
    cluster.anywhere(&[2], "USE NAMESPACE shop DATABASE orders; CREATE t = {id: 'after'}");
    cluster.wait_for("it takes more", &[2], read, |reported| {
        held(reported) && reported.contains("id: 'after'")
    });
    cluster.wait("they are gone", &[2], |reported| {
        !reported.contains("'m0'") && !reported.contains("'m1'")
    });
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    cluster.wait_for("it stays", &[2], read, |reported| {
        held(reported) && reported.contains("id: 'after'")
    });
}

/// Regression: the shell refused the data directory, because the lost members were still in the catalog.
#[test]
#[ignore = "slow"]
fn a_shell_resets_a_password_after_a_forced_recovery() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 3);
    let script = "CREATE shop.orders.t = {id: 'kept'}; DEFINE USER root ROLE owner PASSWORD 'forgotten'";
    cluster.nodes[2].script(script);
    cluster.nodes[2].set_user("root", "forgotten");
    cluster.until_members("no member lags", &[2], |info| info.has_no_lag());
    cluster.nodes.iter_mut().for_each(Process::kill);
    let data = cluster.nodes[2].data();
    let reset = || harness::process::run(&[".", "-e", "ALTER USER root SET PASSWORD 'new'"], &data);
    assert_eq!(reset().0, Some(2), "one member of three is no majority");
    assert_eq!(recover(&cluster.nodes[2], &["--lost", "m0,m1"]).0, Some(0));
    let (status, _, error) = reset();
    assert_eq!(status, Some(0), "{error}");

    cluster.nodes[2].restart();
    cluster.nodes[..2].iter_mut().for_each(Process::wipe);
    for node in &mut cluster.nodes {
        node.set_user("root", "new");
        node.remove_flags("--node-id");
    }
    cluster.nodes[..2].iter_mut().for_each(Process::begin);
    cluster.until_members("all vote", &[0, 1, 2], |info| info.voting() == 3);
    cluster.wait_for("all is there", &[0], "READ FROM shop.orders.t", |read| {
        read.contains("kept")
    });
}

/// Regression: new partitions were assigned to ranges without any replica, so a lost topic could not be declared again.
#[test]
#[ignore = "slow"]
fn a_topic_lost_with_its_only_replica_can_be_declared_again() {
    let mut cluster = Cluster::form(3);
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE IF NOT EXISTS lone REPLICATION NONE; USE NAMESPACE lone; DEFINE DATABASE IF NOT EXISTS d; \
         USE DATABASE d; DEFINE TOPIC IF NOT EXISTS t PARTITIONS 12 BY id;",
    );
    let topic = "USE NAMESPACE lone DATABASE d; INFO FOR TOPIC t";
    cluster.until_value("each has a leader", &[0, 1], topic, TopicInfo::is_led);
    cluster.nodes[2].kill();
    cluster.wait("its silence is noticed", &[0, 1], |reported| {
        reported.contains("unreachable")
    });
    cluster.drop_member(0, 2);
    until("a new topic has leaders", || {
        // Fails if an earlier attempt succeeded but its response was lost.
        cluster.nodes[0].ask("USE NAMESPACE lone DATABASE d; DROP TOPIC t");
        let declare = "USE NAMESPACE lone DATABASE d; DEFINE TOPIC IF NOT EXISTS t PARTITIONS 12 BY id";
        cluster.anywhere(&[0, 1], declare);
        std::thread::sleep(std::time::Duration::from_secs(1));
        cluster.value::<TopicInfo>(&[0], topic).is_led()
    });
}

#[test]
#[ignore = "slow"]
fn a_stopped_leader_hands_over_first() {
    let mut cluster = Cluster::form(3);
    let status = cluster.nodes[0].terminate();
    assert!(status.success(), "{status:?}: {}", cluster.nodes[0].log());
    // The control loop also transfers the leaderships of a stopping member, and may be first.
    let log = cluster.nodes[0].log();
    let transfers = ["leadership transferred", "changed the leader of a range"];
    assert!(transfers.iter().any(|line| log.contains(line)), "{log}");
    cluster.anywhere(&[1, 2], "DEFINE NAMESPACE after");
}

#[test]
fn certificates_come_all_together() {
    let data_dir = tempfile::tempdir().expect("a temporary directory");
    let (status, _, error) = harness::process::run(
        &["data", "--serve", "127.0.0.1:0", "--cluster-address", "127.0.0.1:0"],
        data_dir.path(),
    );
    assert_eq!(status, Some(2), "{error}");
    assert!(error.contains("--cluster-credential"), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_member_with_a_first_owner_never_serves_a_store_without_users() {
    let mut cluster = Cluster::start(2);
    let secured = &mut cluster.nodes[1];
    secured.kill();
    secured.add_variable("TESSARIDB_INITIAL_USER", "root");
    secured.add_variable("TESSARIDB_INITIAL_PASSWORD", "a long password");
    secured.restart();
    (0..2).for_each(|number| drop(cluster.anywhere(&[0], &cluster.row(number))));
    cluster.until_members("both vote", &[0], |info| info.voting() == 2);
    cluster.nodes[1].until_refuses("its store has no users");
    cluster.wait_for("health gives the reason", &[0], "INFO FOR HEALTH", |health| {
        health.contains("m1 is not ready") && health.contains("its store has no users")
    });
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
         DEFINE TOPIC IF NOT EXISTS shop.orders.t PARTITIONS 4",
    );
    // The store itself gives no leadership to a member with closed ports.
    elect_preferred_leaders(&cluster.nodes[0]);
    cluster.until_topic("the member leads", &[0], "t", |topic| topic.is_led_by(1));
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    until("no client is sent to its closed port", || {
        led(&mut wire, "shop.orders.t").iter().all(|(leader, _)| *leader == 1)
    });
    cluster.verdict(0, "DEFINE USER root ROLE owner PASSWORD 'a long password'");
    cluster.nodes[1].until_ready();
    assert_eq!(cluster.nodes[1].try_script("INFO FOR STORE").0, 401);
    until("the store is healthy", || {
        let health = cluster.nodes[0].script_as("root", "a long password", "INFO FOR HEALTH");
        health.contains("state: 'ok'")
    });
}
