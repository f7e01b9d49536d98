//! Tests `patches/failover-deadlock.patch`.
//!
//! A log callback pauses librdkafka's main thread inside the patched call. The `rdkafka` crate queues log lines for
//! another thread, so this test uses the C interface.

use crate::pointer::{Owned, text};
use rdkafka::bindings::*;
use rdkafka::mocking::MockCluster;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::ffi::{c_char, c_int};
use std::ptr::null_mut;
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Whether another thread got the partition's lock during the first query for its leader.
static WAS_UNLOCKED: OnceLock<bool> = OnceLock::new();

#[test]
fn a_consumer_releases_the_partition_lock_while_it_asks_for_the_leader() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("orders", 1, 1).unwrap();
    let fenced = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_FENCED_LEADER_EPOCH; 1000];
    cluster.request_errors(RDKafkaApiKey::OffsetForLeaderEpoch, &fenced);
    // A failed test must not wait for a deadlocked client.
    let client = std::mem::ManuallyDrop::new(consumer(&cluster.bootstrap_servers()));
    let mut position = TopicPartitionList::new();
    position.add_partition_offset("orders", 0, Offset::Offset(0)).unwrap();
    // SAFETY: the client is alive, and the list has one element.
    unsafe {
        rd_kafka_topic_partition_set_leader_epoch((*position.ptr()).elems, 0);
        rd_kafka_assign(client.as_ptr(), position.ptr());
    }

    // The client sends OffsetForLeaderEpoch when it learns of a new leader epoch. Naming the leader again raises it.
    let deadline = Instant::now() + 2 * TIMEOUT;
    while WAS_UNLOCKED.get().is_none() {
        assert!(Instant::now() < deadline, "the client did not ask for the leader");
        cluster.partition_leader("orders", 0, Some(1)).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }

    assert!(WAS_UNLOCKED.wait(), "the unpatched function was linked");
    drop(position);
    drop(std::mem::ManuallyDrop::into_inner(client));
}

fn consumer(bootstrap: &str) -> Owned<rd_kafka_t> {
    let config = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "billing")
        .set("debug", "metadata")
        .create_native_config()
        .unwrap();
    // SAFETY: the client takes ownership of the copied configuration.
    unsafe {
        let config = rd_kafka_conf_dup(config.ptr());
        rd_kafka_conf_set_log_cb(config, Some(on_log));
        let client = rd_kafka_new(rd_kafka_type_t::RD_KAFKA_CONSUMER, config, null_mut(), 0);
        Owned::new(client, rd_kafka_destroy).expect("a client")
    }
}

unsafe extern "C" fn on_log(client: *const rd_kafka_t, _level: c_int, _facility: *const c_char, line: *const c_char) {
    // SAFETY: librdkafka passes a C string.
    if unsafe { text(line) }.ends_with("Requesting metadata for 1/1 topics: leader query") {
        WAS_UNLOCKED.get_or_init(|| can_lock_partition(client as usize));
    }
}

/// Reads the partition's watermarks on another thread, which needs the partition's lock.
fn can_lock_partition(client_address: usize) -> bool {
    let (sender, read) = mpsc::channel();
    std::thread::spawn(move || {
        // SAFETY: the test destroys the client only after this call has returned.
        unsafe { rd_kafka_get_watermark_offsets(client_address as _, c"orders".as_ptr(), 0, &mut 0, &mut 0) };
        let _ = sender.send(());
    });
    read.recv_timeout(TIMEOUT).is_ok()
}
