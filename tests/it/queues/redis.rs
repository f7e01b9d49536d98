//! The consumer groups of Redis.

use super::node;
use crate::resp::wire::Wire;
use harness::cluster::Cluster;
use harness::daemon::free_port;
use harness::install;
use harness::program::{Program, piped};
use harness::wait::until;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// `TESSARIDB_SEQUENCES` sets their number.
#[test]
#[ignore = "needs Python, micromamba"]
fn generated_sequences_get_the_answers_of_redis() {
    let port = free_port().to_string();
    let server = install::conda_package("redis", "redis-server=8.8.0").join("redis-server");
    let mut redis = Program::start(Command::new(server).args(["--port", &port, "--bind", "127.0.0.1", "--save", ""]));
    redis.until("Ready to accept connections");
    let node = node();
    let count = std::env::var("TESSARIDB_SEQUENCES").unwrap_or_else(|_| "30".into());
    piped(
        Command::new(install::python())
            .arg(install::program("redis_groups.py"))
            .args([port, node.resp.to_string(), count]),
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
    redis.ask(&["XCLAIM", "taskiq", "taskiq", "dead", "0", "1-0", "IDLE", "3600000"]);
    let mut worker = Program::start(command("-m taskiq worker tasks:broker --workers 1").process_group(0));
    worker.until_all(&["done 0", "done 1", "done 2"]);
    until("all are acknowledged", || {
        redis.ask(&["XPENDING", "taskiq", "taskiq"]).starts_with("[:0 ")
    });
    // It has a child process, and its own shutdown may wait for one more task.
    install::run(Command::new("sh").args(["-c", &format!("kill -9 -{}", worker.child.id())]));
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
    let answer = blocked.next().expect("an answer");
    assert!(answer.starts_with("-NOGROUP"), "{answer}");
}

#[test]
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
        let mut answer = blocked.next().expect("an answer");
        // The kill may have met the request before it began to wait.
        if answer.starts_with("-ERR it is not known") {
            answer = blocked.ask(&read);
        }
        assert_eq!(answer, format!("[[{key} [[{position}-0 [n 1]]]]]"));
    }
    assert_eq!(redis.ask(&["XPENDING", key, "g"]), "[:2 1-0 2-0 [[c 2]]]");
}
