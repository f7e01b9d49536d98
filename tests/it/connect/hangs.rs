//! A Kafka client that hangs ends the connector. Other long silences do not.

use super::trouble::{file, records};
use super::{Broker, Connector, Run};
use std::ptr::null_mut;
use std::sync::mpsc;
use std::time::Duration;

/// Longer than the connector waits for a client that hangs.
const SILENCE: Duration = Duration::from_secs(130);

/// Stops the main thread of one librdkafka client, as a deadlock would, until the process exits. `index` counts the
/// clients in the order of their creation.
#[allow(unsafe_code)]
fn block_client(connector: &Connector, index: usize) {
    let task = std::fs::read_dir(format!("/proc/{}/task", connector.pid()))
        .unwrap()
        .flatten()
        .filter(|task| std::fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name == "rdk:main\n"))
        .nth(index)
        .expect("the client");
    let id: libc::pid_t = task.file_name().to_str().unwrap().parse().unwrap();
    let (sender, stopped) = mpsc::channel();
    // SAFETY: the calls use no memory, and concern a thread of our own child.
    std::thread::spawn(move || unsafe {
        let requests = [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT];
        let _ = sender.send(requests.map(|request| libc::ptrace(request, id, 0usize, 0usize)));
        // A process has ended only when the tracer has collected the status of its threads.
        while libc::waitpid(id, null_mut(), libc::__WALL) == id {}
    });
    assert_eq!(stopped.recv(), Ok([0, 0]), "ptrace is not permitted");
}

#[test]
#[ignore = "slow"]
fn a_client_that_hangs_ends_the_connector() {
    let broker = Broker::own();
    let run = Run::start();
    let topic = broker.topic("orders", 1);
    let consume = format!("[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{}\"", run.url);
    let produce = format!("[produce]\nlisten = \"127.0.0.1:0\"\ntopics = [\"{topic}\"]");
    let cases = [
        ("consumer", &consume, 0),
        ("admin client", &consume, 1),
        ("producer", &produce, 0),
    ];
    let connectors = cases.map(|(client, file, index)| {
        let connector = Connector::start(&broker, client, file);
        connector.wait("it has started", |state| state["assigned"] == true);
        block_client(&connector, index);
        (client, connector)
    });

    std::thread::sleep(SILENCE);

    for (client, mut connector) in connectors {
        assert_eq!(connector.ended().code(), Some(4));
        assert!(connector.log().contains(&format!("the Kafka {client} hangs")));
    }
}

#[test]
#[ignore = "slow"]
fn neither_a_silent_cluster_nor_a_suspended_process_counts_as_a_hang() {
    let start = || {
        let broker = Broker::own();
        let run = Run::start();
        let topic = broker.topic("orders", 1);
        let dead = broker.topic("dead", 1);
        let connector = Connector::start(&broker, "billing", &file(&topic, &run.url, &dead));
        connector.wait("it has started", |state| state["assigned"] == true);
        (broker, topic, run, connector)
    };
    let (silent_broker, _, _run, cut_off) = start();
    let (broker, topic, run, suspended) = start();

    silent_broker.freeze();
    suspended.signal(libc::SIGSTOP);
    std::thread::sleep(SILENCE);
    suspended.signal(libc::SIGCONT);

    broker.produce(&topic, records(10));
    run.accepted(10);
    for connector in [cut_off, suspended] {
        assert!(connector.state().is_some());
        assert!(!connector.log().contains("unresponsive"));
    }
}
