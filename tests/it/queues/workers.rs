//! What workers may expect on each port that can express it.

use super::ports::{Port, TOPIC, configure, settle};
use crate::resp::wire::{Wire, ids};
use crate::support::scripts::{assert_fails, assert_says, until_says};
use harness::cluster::{Cluster, alone};
use harness::process::Process;
use harness::wait::{TIMEOUT, until};
use std::sync::{Mutex, mpsc};
use std::time::Instant;

const ACQUISITIONS: &str = "tessaridb_queue_acquisitions_total";
const LONG_WAIT_MS: i32 = 30_000;
const NO_JOBS: [i64; 0] = [];

fn node_with(jobs: usize, arguments: &[&str]) -> Process {
    let node = Process::start(arguments);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    node.script(&format!("DEFINE TOPIC {TOPIC}"));
    add_jobs(&node, jobs);
    node
}

fn add_jobs(node: &Process, count: usize) {
    for values in vec!["(1)"; count].chunks(100) {
        node.script(&format!("INSERT INTO {TOPIC} (n) VALUES {}", values.join(", ")));
    }
}

#[test]
fn only_the_job_that_kills_its_worker_becomes_a_dead_letter() {
    for port in Port::ALL {
        for deliveries in [5, if port == Port::Kafka { 3 } else { 2 }] {
            let node = node_with(10, &[]);
            port.define(&node, deliveries, 100);
            let mut worker = port.worker(&node, 0);
            let mut done = Vec::new();
            for _ in 0..deliveries + 10 {
                let jobs = worker.take(10, 1);
                if jobs.contains(&1) {
                    worker.release(&jobs);
                } else {
                    worker.accept(&jobs);
                    done.extend(jobs);
                }
            }
            assert_eq!(done, Vec::from_iter(2..=10), "{port:?}, {deliveries} deliveries");
            assert_says(&node, "INFO FOR QUEUES", "dead_letters: 1,");
        }
    }
}

#[test]
fn a_job_that_is_trimmed_while_held_gets_the_dead_letter_that_is_counted() {
    const DEAD: &str = "shop.orders.dead";
    for port in Port::ALL {
        let node = node_with(10, &[]);
        node.script(&format!("DEFINE TOPIC {DEAD}"));
        if port == Port::Kafka {
            port.define(&node, 2, 100);
            configure(&node, "errors.deadletterqueue.topic.name", DEAD);
        } else {
            let rules = format!("ACK DEADLINE 1h DELIVERIES 2 IN FLIGHT 100 DEAD LETTER TO {DEAD}");
            node.script(&format!("DEFINE GROUP 'g' ON TOPIC {TOPIC} {rules}"));
        }
        let mut worker = port.worker(&node, 0);
        for is_last_delivery in [false, true] {
            let mut jobs = Vec::new();
            until("the worker holds all jobs", || {
                jobs.extend(worker.take(10, 1));
                jobs.len() == 10
            });
            if is_last_delivery {
                assert_eq!(Wire::connect(node.resp).ask(&["XTRIM", TOPIC, "MAXLEN", "3"]), ":7");
            }
            worker.release(&jobs);
        }
        until_says(&node, "INFO FOR QUEUES", " dead_letters: 10,");
        let stored = node.script(&format!("READ FROM {DEAD} LIMIT 100"));
        assert_eq!(stored.lines().count(), 10, "{port:?}: {stored}");
        if port != Port::Kafka {
            assert_eq!(stored.matches("{ n: 1 }").count(), 3, "{stored}");
        }
    }
}

#[test]
fn a_last_delivery_is_alone_among_all_streams_of_a_read() {
    let node = node_with(0, &[]);
    node.script(&format!("ALTER TOPIC {TOPIC} PARTITIONS 2"));
    Port::Redis.define(&node, 2, 100);
    let mut redis = Wire::connect(node.resp);
    let read = format!("XREADGROUP GROUP g c STREAMS {TOPIC}/0 {TOPIC}/1 > >");
    for index in 0..2 {
        node.script(&format!("PRODUCE INTO {TOPIC} {{ value: 'job', partition: {index} }}"));
    }
    assert_eq!(ids(&redis.run(&read)).len(), 2);
    for index in 0..2 {
        node.script(&format!("NACK {TOPIC} PARTITION {index} FOR CONSUMER 'g' AT 1"));
    }
    assert_eq!([(); 3].map(|()| ids(&redis.run(&read)).len()), [1, 1, 0]);
}

/// The workers must finish each job once, and get no error.
fn assert_all_done(port: Port, node: &Process, workers: usize, jobs: usize) {
    port.define(node, 5, 10_000);
    let done = &Mutex::new(Vec::new());
    let deadline = Instant::now() + TIMEOUT;
    std::thread::scope(|scope| {
        for number in 0..workers {
            let mut worker = port.worker(node, number);
            scope.spawn(move || {
                while done.lock().unwrap().len() < jobs && Instant::now() < deadline {
                    let taken = worker.take(10, 500);
                    worker.accept(&taken);
                    done.lock().unwrap().extend(taken);
                }
            });
        }
    });
    let mut done = done.lock().unwrap();
    done.sort_unstable();
    assert_eq!(*done, Vec::from_iter(1..=jobs as i64), "{port:?}");
}

#[test]
#[ignore = "slow"]
fn a_hundred_workers_get_no_errors() {
    for port in Port::ALL {
        assert_all_done(port, &node_with(3_000, &[]), 100, 3_000);
    }
}

#[test]
#[ignore = "slow"]
fn reads_of_a_group_wait_for_scarce_memory() {
    let node = node_with(500, &["--max-inflight-bytes", "16777216"]);
    for _ in 0..20 {
        node.script(&format!("CREATE {TOPIC} = {{ text: '{}' }}", "x".repeat(300_000)));
    }
    assert_all_done(Port::Http, &node, 40, 520);
}

/// Each worker takes one job through `node`. The first jobs come one by one, and the others at once.
fn assert_few_wake_up(port: Port, node: &Process, leader: &Process) {
    const WORKERS: usize = 100;
    const SINGLE_JOBS: usize = 20;
    port.define(node, 5, 1_000);
    until_says(leader, "INFO FOR QUEUES", "name: 'g'");
    let attempts = || leader.metric(ACQUISITIONS) as usize;
    let before = attempts();
    let (done, finished) = mpsc::channel();
    std::thread::scope(|scope| {
        for number in 0..WORKERS {
            let mut worker = port.worker(node, number);
            let done = &done;
            scope.spawn(move || {
                let jobs = worker.take(1, LONG_WAIT_MS);
                worker.accept(&jobs);
                done.send(jobs.len()).unwrap();
            });
        }
        until("all workers wait", || attempts() >= before + WORKERS);
        let before = attempts();
        for _ in 0..SINGLE_JOBS {
            add_jobs(leader, 1);
            assert_eq!(finished.recv_timeout(TIMEOUT), Ok(1));
        }
        let woken = attempts() - before;
        add_jobs(leader, WORKERS - SINGLE_JOBS);
        // A change of the routes wakes all workers once.
        assert!(woken <= 2 * SINGLE_JOBS + WORKERS, "{port:?}: {woken} attempts");
    });
    assert_eq!(finished.try_iter().sum::<usize>(), WORKERS - SINGLE_JOBS);
}

#[test]
#[ignore = "slow"]
fn a_job_wakes_one_blocked_worker() {
    for port in Port::ALL {
        let node = node_with(0, &[]);
        assert_few_wake_up(port, &node, &node);
    }
}

#[test]
#[ignore = "slow"]
fn a_job_wakes_one_blocked_worker_of_a_follower() {
    let _alone = alone();
    for port in Port::ALL {
        let cluster = Cluster::form(3);
        cluster.define_topic("jobs", 1);
        cluster.until_healthy(&[0, 1, 2]);
        let leader = cluster.leading_members("jobs")[0];
        assert_few_wake_up(port, &cluster.nodes[(leader + 1) % 3], &cluster.nodes[leader]);
    }
}

#[test]
#[ignore = "slow"]
fn altered_rules_apply_and_no_finished_job_returns() {
    for port in Port::ALL {
        let node = node_with(103, &[]);
        port.define(&node, 5, 100);
        let mut worker = port.worker(&node, 0);
        assert_eq!(worker.take(200, 1).len(), 100);
        port.alter(&node, 3_600_000, 5, 102);
        assert_eq!(worker.take(200, 1), [101, 102], "{port:?}");
        worker.accept(&Vec::from_iter(1..=102));
        port.alter(&node, 1_000, 2, 102);
        for _ in 0..2 {
            assert_eq!(worker.take(200, LONG_WAIT_MS), [103], "{port:?}");
        }
        until_says(&node, "INFO FOR QUEUES", "dead_letters: 1,");
    }
}

#[test]
fn a_worker_that_polls_between_drop_and_define_skips_no_job() {
    let mut node = node_with(3, &[]);
    Port::Http.define(&node, 5, 100);
    for port in Port::OF_MESSAGE_GROUPS {
        node.script(&format!("DROP GROUP 'g' ON TOPIC {TOPIC}"));
        node.terminate();
        node.restart();
        assert_fails(&node, &format!("READ FROM {TOPIC} FOR CONSUMER 'g'"), "was dropped");
        let reply = Wire::connect(node.resp).run(&format!("XREADGROUP GROUP g c STREAMS {TOPIC} >"));
        assert!(reply.starts_with("-NOGROUP"), "{reply}");
        port.define(&node, 5, 100);
        assert_eq!(port.worker(&node, 0).take(10, 1), [1, 2, 3]);
    }
}

#[test]
fn a_redis_worker_that_creates_its_group_between_drop_and_define_skips_no_job() {
    let node = node_with(3, &[]);
    let mut redis = Wire::connect(node.resp);
    let create = format!("XGROUP CREATE {TOPIC} g $");
    let define = format!("DEFINE GROUP 'g' ON TOPIC {TOPIC} ACK DEADLINE 1h IN FLIGHT 10");
    let mut worker = Port::Redis.worker(&node, 0);
    assert_eq!(redis.run(&create), "+OK");
    assert_fails(&node, &define, "already");

    node.script(&format!("DROP GROUP 'g' ON TOPIC {TOPIC}"));
    assert_eq!(redis.run(&create), "+OK");
    node.script(&define);
    assert_eq!(worker.take(10, 1), [1, 2, 3]);
    assert_fails(&node, &define, "already");

    assert_eq!(redis.run(&format!("XGROUP DESTROY {TOPIC} g")), ":1");
    assert_eq!(redis.run(&create), "+OK");
    assert_eq!(worker.take(10, 1), NO_JOBS);
}

#[test]
fn delayed_jobs_hold_up_others_only_in_an_ordered_queue() {
    for port in Port::OF_MESSAGE_GROUPS {
        for (in_flight, expected) in [(100, Vec::from_iter(101..=200)), (1, Vec::new())] {
            let node = node_with(300, &[]);
            port.define(&node, 5, in_flight);
            let mut worker = port.worker(&node, 0);
            settle(&node, "NACK", &worker.take(300, 1), "DELAY 1h");
            assert_eq!(worker.take(300, 1), expected, "{port:?}");
        }
    }
}

#[test]
fn jobs_that_return_do_not_exceed_the_limit_in_flight() {
    for port in Port::OF_MESSAGE_GROUPS {
        let node = node_with(10, &[]);
        port.define(&node, 5, 5);
        let mut worker = port.worker(&node, 0);
        worker.take(10, 1);
        node.script(&format!("ALTER GROUP 'g' ON TOPIC {TOPIC} IN FLIGHT 2"));
        assert_says(&node, "INFO FOR QUEUES", "deliveries: 5, held: 5, in_flight: 2");
        settle(&node, "NACK", &[1, 2, 3, 4], "DELAY 1ms");
        // The first read may come before the end of the delay, and then takes a new job.
        assert_eq!(worker.take(10, LONG_WAIT_MS).len(), 1);
        assert_eq!(worker.take(10, 10), NO_JOBS);
    }
}

#[test]
fn a_group_on_each_partition_gets_those_that_are_added() {
    let node = node_with(0, &[]);
    let mut redis = Wire::connect(node.resp);
    node.script(&format!("ALTER TOPIC {TOPIC} PARTITIONS 2"));
    for (index, group) in [(0, "g"), (1, "g"), (0, "part")] {
        assert_eq!(redis.run(&format!("XGROUP CREATE {TOPIC}/{index} {group} $")), "+OK");
    }
    node.script(&format!("ALTER TOPIC {TOPIC} PARTITIONS 4"));
    for index in 0..4 {
        node.script(&format!("PRODUCE INTO {TOPIC} {{ value: 'job', partition: {index} }}"));
    }
    let mut read = |group: &str| redis.run(&format!("XREADGROUP GROUP {group} c STREAMS {TOPIC}/3 >"));
    assert_eq!(ids(&read("g")).len(), 1);
    assert!(read("part").starts_with("-NOGROUP"));
    assert_eq!(Port::Http.worker(&node, 0).take(10, 1).len(), 3);
}
