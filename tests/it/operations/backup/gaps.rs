//! Offsets whose records are lost: readers pass them, and they replace nothing in the backup.

use super::{DirectoryBucket, assert_says, offsets, until_says};
use crate::resp::wire::Wire as RespWire;
use harness::process::{Process, run};
use harness::wait::{TIMEOUT, until};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};
use std::fs;
use std::time::Duration;

/// The offsets that librdkafka reads until it reports the end, like `kcat -e`. Its position must then be the end.
fn consume_all(node: &Process, topic: &str) -> Vec<i64> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .set("group.id", "all")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("check.crcs", "true")
        .create()
        .expect("a consumer");
    let mut start = TopicPartitionList::new();
    start
        .add_partition_offset(topic, 0, Offset::Beginning)
        .expect("an offset");
    consumer.assign(&start).expect("an assignment");
    let mut read = Vec::new();
    until("the consumer reaches the end", || {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(record)) => {
                read.push(record.offset());
                false
            }
            other => matches!(other, Some(Err(KafkaError::PartitionEOF(_)))),
        }
    });
    let position = consumer.position().expect("a position").elements()[0].offset();
    let (_, end) = consumer.fetch_watermarks(topic, 0, TIMEOUT).expect("the end");
    assert_eq!(position, Offset::Offset(end));
    read
}

/// Stops a node with one small partition after its first checkpoint, so that no replay writes its records again.
pub(super) fn stop_after_checkpoint(node: &mut Process) {
    node.kill();
    node.add_argument("--checkpoint-seconds=1");
    node.restart();
    let mut number = 0;
    node.until_checkpoint(|| {
        node.script(&format!("READ FROM paid FOR CONSUMER 'checkpoint{number}' LIMIT 1"));
        number += 1;
    });
    assert!(node.terminate().success());
}

#[test]
#[ignore = "slow"]
fn readers_on_all_ports_pass_a_gap_at_the_end() {
    let bucket = DirectoryBucket::new();
    let mut original = bucket.node();
    original.script("DEFINE GROUP 'jobs' ON TOPIC paid ACK DEADLINE 1h IN FLIGHT 9");
    original.script("INSERT INTO paid (n) VALUES (4), (5); BACKUP STORE");
    original.kill();
    fs::remove_file(bucket.objects("data").last().expect("an object")).expect("a file");
    let mut node = bucket.empty_node();
    node.script("RESTORE STORE SKIP DAMAGED");
    // After the restart, the gap is read from a file.
    stop_after_checkpoint(&mut node);
    node.restart();
    assert_eq!(offsets(&node, "paid"), [0, 5]);
    assert_eq!(consume_all(&node, "paid"), [0, 1, 2]);

    let at = format!("--at=127.0.0.1:{}", node.http);
    let (status, printed, _) = run(&["consume", "paid", "--group=cli", "--until-end", &at], &node.data());
    assert_eq!((status, printed.lines().count()), (Some(0), 3));
    assert_says(&node, "INFO FOR GROUP 'cli'", "position: 5");

    assert_says(&node, "READ FROM paid LAST 1", "n: 3");
    assert_says(&node, "READ FROM paid FOR CONSUMER 'kafka:g'", "n: 3");
    assert_says(&node, "INFO FOR GROUP 'g'", "position: 5");
    assert_says(&node, "READ FROM paid FOR CONSUMER 'jobs'", "n: 3");
    until_says(&node, "INFO FOR QUEUES", "waiting: 0");

    let mut redis = RespWire::connect(node.resp);
    redis.run("XGROUP CREATE paid workers 0");
    for command in [
        "XRANGE paid - +",
        "XREVRANGE paid + - COUNT 1",
        "XREAD STREAMS paid +",
        "XINFO STREAM paid",
        "XREADGROUP GROUP workers w STREAMS paid >",
    ] {
        let reply = redis.run(command);
        assert!(reply.contains("[n 3]"), "{command}: {reply}");
    }
    node.script("CREATE paid = { n: 6 }");
    assert_eq!(consume_all(&node, "paid"), [0, 1, 2, 5]);
}

#[test]
#[ignore = "slow"]
fn give_up_names_the_records_that_the_backup_has_and_no_merge_replaces_them() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.script("CREATE paid = { note: 'precious' }; BACKUP STORE");
    stop_after_checkpoint(&mut node);
    for entry in node.data().join("topics").read_dir().expect("the logs") {
        let path = entry.expect("an entry").path();
        let mut bytes = fs::read(&path).expect("a file");
        if let Some(at) = bytes.windows(8).position(|bytes| bytes == b"precious") {
            bytes[at] ^= 1;
            fs::write(path, bytes).expect("a file");
        }
    }
    let (_, report, _) = run(&["check", "."], &node.data());
    assert!(report.contains("the backup may have"), "{report}");
    let command = format!(
        "give-up . --topic main.main.paid --partition 0 --from 0 --to 9 --bucket {}",
        bucket.url()
    );
    let (_, report, errors) = run(&Vec::from_iter(command.split(' ')), &node.data());
    assert!(report.contains("the backup has offsets 3 to 3"), "{report}{errors}");

    node.restart();
    assert_eq!(consume_all(&node, "paid"), [0, 1, 2]);
    node.script(&"CREATE paid = { n: 0 }; BACKUP STORE;".repeat(6));
    until_says(&node, "BACKUP STORE; CHECK BACKUP", "objects: 1,");
    assert_says(&node, "RESTORE TOPIC paid AS copy; READ FROM copy", "precious");
}
