//! `tessaridb produce` of a stream that outlasts changes of its topic and of the members.

use super::{command, node, stored};
use harness::cluster::Cluster;
use harness::paths::broker;
use harness::wait::{until, until_some};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

const LINE_BYTES: usize = 1000;

#[test]
fn a_stream_follows_the_changes_of_its_topic() {
    let node = node();
    let mut producer = command(node.http, "produce one -K :")
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = producer.stdin.take().unwrap();
    let mut write = |lines: &str, count: usize| {
        input.write_all(lines.as_bytes()).unwrap();
        until("the lines are stored", || stored(&node, "one").lines().count() == count);
    };
    write("c-17:a\n", 1);
    node.script("ALTER TOPIC one MAX BYTES 200");
    write(&"c-17:b\n".repeat(1000), 1001);
    node.script("DROP TOPIC one; DEFINE TOPIC one PARTITIONS 3");
    write("c-17:c\n", 1);
    drop(input);
    assert!(producer.wait().unwrap().success());
    assert_eq!(stored(&node, "one --print partition,value"), "1\tc\n");
}

#[test]
#[ignore = "slow"]
fn a_stream_leaves_a_frozen_member_long_before_its_timeout() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    let [first, second] = [0, 1].map(|number| &cluster.nodes[number]);
    let ports = format!("{},localhost:{}", first.http, second.http);
    let mut producer = command(ports, "produce shop.orders.t --timeout-seconds 3600");
    let mut producer = producer.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"a\n").unwrap();
    until("the first line is stored", || stored(second, "shop.orders.t") == "a\n");
    first.freeze();
    input.write_all(b"b\n").unwrap();
    drop(input);
    assert!(until_some("the producer ends", || producer.try_wait().unwrap()).success());
    assert_eq!(stored(second, "shop.orders.t"), "a\nb\n");
}

/// `TESSARIDB_STREAM_MB` sets the least size of the stream.
#[test]
#[ignore = "slow"]
fn each_line_is_stored_once_and_in_order_although_members_die_and_restart() {
    let megabytes = std::env::var("TESSARIDB_STREAM_MB").map_or(14, |text| text.parse().unwrap());
    let lines_per_step = (megabytes * 1_000_000 / LINE_BYTES).div_ceil(7);
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 6);
    let at = Vec::from_iter(cluster.nodes.iter().map(|node| format!("localhost:{}", node.http))).join(",");
    let command = |arguments: &str| {
        let mut command = Command::new(broker());
        command.args(arguments.split(' ')).args(["--at", &at]);
        command
    };
    let mut producer = command("produce shop.orders.t -K :")
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = producer.stdin.take().unwrap();
    let (written, wanted, is_done) = (AtomicUsize::new(0), AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(SeqCst) {
                let number = written.load(SeqCst);
                let line = format!("{}:{number:LINE_BYTES$}\n", number % 100);
                input.write_all(line.as_bytes()).expect("the producer runs");
                // Keep a trickle going, so that each fault meets a request.
                if written.fetch_add(1, SeqCst) > wanted.load(SeqCst) {
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
        });
        let _stops_writer = Finally(|| is_done.store(true, SeqCst));
        let write_more = |count: usize| {
            let start = written.load(SeqCst);
            wanted.store(start + 2 * count, SeqCst);
            until("the stream goes on", || {
                written.load(SeqCst) > start + count || writer.is_finished()
            });
        };
        // The producer goes to the next address after each failure, so it loses the member that it talks to.
        for step in 0..6 {
            write_more(lines_per_step);
            let node = &mut cluster.nodes[step % 3];
            if step < 3 {
                node.kill();
            } else {
                node.terminate();
            }
            node.restart();
            cluster.until_in_sync();
        }
        write_more(lines_per_step);
    });
    drop(input);
    assert!(producer.wait().unwrap().success());

    let mut consumer = command("consume shop.orders.t -o start -e --print partition,value");
    let mut consumer = consumer.stdout(Stdio::piped()).spawn().unwrap();
    let mut counts = vec![0; written.into_inner()];
    let mut latest = BTreeMap::new();
    for line in BufReader::new(consumer.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap)
    {
        let (partition, number) = line.split_once('\t').unwrap();
        let number: usize = number.trim_start().parse().unwrap();
        assert!(
            latest.insert(partition.to_owned(), number) < Some(number),
            "{number} is out of order"
        );
        counts[number] += 1;
    }
    assert!(consumer.wait().unwrap().success());
    println!("{} lines of {LINE_BYTES} bytes", counts.len());
    assert_eq!(counts.iter().position(|count| *count != 1), None);
}

/// Runs a function when it is dropped, also after a panic.
struct Finally<F: FnMut()>(F);

impl<F: FnMut()> Drop for Finally<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
