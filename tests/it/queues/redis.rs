//! The consumer groups of Redis.

use super::node;
use crate::resp::wire::{Wire, timeless};
use harness::cluster::Cluster;
use harness::daemon::free_port;
use harness::install;
use harness::program::{Program, piped};
use harness::wait::until;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Starts a real Redis, and returns it with its port.
pub(crate) fn start_redis() -> (Program, u16) {
    let port = free_port();
    let server = install::conda_package("redis", "redis-server=8.8.0").join("redis-server");
    let arguments = ["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""];
    let mut redis = Program::start(Command::new(server).args(arguments));
    redis.until("Ready to accept connections");
    (redis, port)
}

/// `TESSARIDB_SEQUENCES` sets their number.
#[test]
#[ignore = "needs Python, micromamba"]
fn generated_sequences_get_the_responses_of_redis() {
    let (_redis, port) = start_redis();
    let node = node();
    let count = std::env::var("TESSARIDB_SEQUENCES").unwrap_or_else(|_| "30".into());
    piped(
        Command::new(install::python())
            .arg(install::program("redis_groups.py"))
            .args([port.to_string(), node.resp.to_string(), count]),
        b"",
    );
}

#[test]
#[ignore = "needs Python"]
fn taskiq_runs_its_tasks_and_claims_those_of_a_dead_worker() {
    let node = node();
    let python = install::environment("taskiq", &install::program("taskiq/requirements.txt"));
    let command = |arguments: &str| {
        let mut command = Command::new(&python);
        command
            .current_dir(install::program("taskiq"))
            .arg("-B")
            .args(arguments.split(' '));
        command.env("REDIS_URL", format!("redis://127.0.0.1:{}", node.resp));
        command
    };
    piped(&mut command("tasks.py"), b"");
    let mut redis = Wire::connect(node.resp);
    redis.ask(&[
        "XREADGROUP",
        "GROUP",
        "taskiq",
        "dead",
        "COUNT",
        "1",
        "STREAMS",
        "taskiq",
        ">",
    ]);
    let id = redis.first_id("taskiq");
    redis.ask(&["XCLAIM", "taskiq", "taskiq", "dead", "0", &id, "IDLE", "3600000"]);
    let mut worker = Program::start(command("-m taskiq worker tasks:broker --workers 1").process_group(0));
    worker.until_all(&["done 0", "done 1", "done 2"]);
    until("all are acknowledged", || {
        redis.ask(&["XPENDING", "taskiq", "taskiq"]).starts_with("[:0 ")
    });
    // It has a child process, and its own shutdown may wait for one more task.
    install::run(Command::new("sh").args(["-c", &format!("kill -9 -{}", worker.child.id())]));
}

/// The values of a field in a reply of XINFO.
fn field<'r>(reply: &'r str, name: &str) -> Vec<&'r str> {
    let words: Vec<_> = reply.split([' ', ']']).collect();
    words
        .windows(2)
        .filter(|pair| pair[0] == name)
        .map(|pair| pair[1])
        .collect()
}

#[test]
fn a_consumer_that_polls_an_empty_stream_is_not_idle() {
    let node = node();
    let mut redis = Wire::connect(node.resp);
    let idle = |reply: String| -> Vec<i64> {
        field(&reply, "idle")
            .iter()
            .map(|ms| ms[1..].parse().unwrap())
            .collect()
    };
    redis.run("XGROUP CREATE jobs g $");
    redis.run("XREADGROUP GROUP g polling STREAMS jobs >");
    redis.run("XREADGROUP GROUP g silent STREAMS jobs >");
    until("time passes", || idle(redis.run("XINFO CONSUMERS jobs g"))[1] > 1);
    redis.run("XREADGROUP GROUP g polling STREAMS jobs >");
    let reply = redis.run("XINFO CONSUMERS jobs g");
    assert_eq!(field(&reply, "inactive"), [":-1", ":-1"]);
    let idle = idle(reply);
    assert!(idle[0] < idle[1], "{idle:?}");
}

#[test]
fn a_blocked_consumer_is_not_idle_while_others_get_the_entries() {
    const CONSUMERS: usize = 60;
    let node = node();
    let mut redis = Wire::connect(node.resp);
    let idle = || -> Vec<i64> {
        let reply = Wire::connect(node.resp).run("XINFO CONSUMERS jobs g");
        field(&reply, "idle")
            .iter()
            .map(|ms| ms[1..].parse().unwrap())
            .collect()
    };
    redis.run("XGROUP CREATE jobs g $");
    let mut blocked = [(); CONSUMERS].map(|()| Wire::connect(node.resp));
    for (number, wire) in blocked.iter_mut().enumerate() {
        let read = format!("XREADGROUP GROUP g blocked{number} BLOCK 0 STREAMS jobs >");
        wire.send(&read.split(' ').collect::<Vec<_>>()).expect("sent");
    }
    until("all wait", || idle().len() == CONSUMERS);
    redis.run("XREADGROUP GROUP g silent STREAMS jobs >");
    until("time passes", || idle()[CONSUMERS] > 200);
    let attempts = || node.metric("tessaridb_queue_acquisitions_total");
    let before = attempts();
    redis.run("XADD jobs * n 1");
    until("the blocked consumers were seen after the silent one", || {
        let idle = idle();
        idle[..CONSUMERS].iter().all(|ms| *ms < idle[CONSUMERS])
    });
    assert!(attempts() - before < CONSUMERS as u64 / 2, "they were not woken");
}

#[test]
fn entries_read_is_unknown_until_it_is_set_or_can_be_counted() {
    let mut node = node();
    let id = Wire::connect(node.resp).first_id("jobs");
    for (command, expected) in [
        ("XGROUP CREATE jobs g 0", "$-1"),
        ("XREADGROUP GROUP g c COUNT 2 STREAMS jobs >", ":2"),
        ("XGROUP SETID jobs g $", "$-1"),
        (&format!("XGROUP SETID jobs g {id} ENTRIESREAD 3"), ":3"),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS jobs >", ":4"),
    ] {
        Wire::connect(node.resp).run(command);
        assert!(node.terminate().success());
        node.restart();
        let reply = Wire::connect(node.resp).run("XINFO GROUPS jobs");
        assert_eq!(field(&reply, "entries-read"), [expected], "{command}");
    }
}

#[test]
fn a_blocked_consumer_learns_that_its_group_was_destroyed() {
    let node = super::node();
    let [mut blocked, mut redis] = [(); 2].map(|()| Wire::connect(node.resp));
    assert_eq!(redis.ask(&["XGROUP", "CREATE", "jobs", "g", "$"]), "+OK");
    let read = ["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "jobs", ">"];
    blocked.send(&read).expect("sent");
    until("the consumer has begun to read", || {
        redis.ask(&["XINFO", "CONSUMERS", "jobs", "g"]) != "[]"
    });
    assert_eq!(redis.ask(&["XGROUP", "DESTROY", "jobs", "g"]), ":1");
    let response = blocked.next().expect("a response");
    assert!(response.starts_with("-NOGROUP"), "{response}");
}

#[test]
#[ignore = "slow"]
fn a_blocked_consumer_goes_on_through_the_loss_of_the_leader() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("jobs", 1);
    cluster.until_healthy(&[0, 1, 2]);
    let key = "shop.orders.jobs";
    let leader = cluster.leading_members("jobs")[0];
    let other = (leader + 1) % 3;
    let [mut blocked, mut redis] = [(); 2].map(|()| Wire::connect(cluster.nodes[other].resp));
    let read = [
        "XREADGROUP",
        "GROUP",
        "g",
        "c",
        "COUNT",
        "1",
        "BLOCK",
        "0",
        "STREAMS",
        key,
        ">",
    ];
    until("the group exists", || {
        redis
            .ask(&["XGROUP", "CREATE", key, "g", "0"])
            .starts_with("-BUSYGROUP")
    });
    for position in 1..=2 {
        blocked.send(&read).expect("sent");
        if position == 2 {
            cluster.nodes[leader].kill();
        }
        cluster.anywhere(&[other], &format!("CREATE {key} = {{ n: 1 }}"));
        let mut response = blocked.next().expect("a response");
        // The kill may have met the request before it began to wait.
        if response.starts_with("-ERR it is not known") {
            response = blocked.ask(&read);
        }
        assert_eq!(timeless(response), format!("[[{key} [[T-{position} [n 1]]]]]"));
    }
    assert_eq!(timeless(redis.ask(&["XPENDING", key, "g"])), "[:2 T-1 T-2 [[c 2]]]");
}
