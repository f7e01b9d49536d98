//! From `kill -9` of a partition's leader to the acknowledgement of the next record.

use crate::admin::leader_once_in_sync;
use crate::client::{Route, producer};
use crate::meter::round;
use crate::workload::Load;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Short backoffs, so that the result is the brokers' time and not the client's.
const PROPERTIES: [&str; 3] = [
    "enable.idempotence=true",
    "retry.backoff.ms=20",
    "retry.backoff.max.ms=100",
];

/// Sends `--records` records one at a time, kills their leader, and times one more. The broker is not started again.
#[allow(unsafe_code)]
pub fn run(load: &Load) -> Result<Value> {
    let properties = [&PROPERTIES.map(String::from)[..], &load.properties].concat();
    let client = producer(&load.bootstrap, "0", &properties)?;
    if load.create {
        client.create_topic(&load.topic, load.partitions)?;
    }
    leader_once_in_sync(&load.bootstrap, &load.topic)?;
    let topic = client.topic(&load.topic)?;
    let value = vec![b'x'; load.size];
    let send = |number: u64| -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(load.seconds);
        ensure!(
            client.send(topic, Route::Partition(0), &value, true)?,
            "the queue is full"
        );
        while client.completed() <= number {
            ensure!(Instant::now() < deadline, "no response after {} s", load.seconds);
            client.poll(100);
        }
        Ok(())
    };
    (0..load.records).try_for_each(send)?;
    let pid = leader_pid(load)?;
    // SAFETY: kill does not touch this process's memory.
    let killed = unsafe { libc::kill(pid as libc::pid_t, libc::SIGKILL) } == 0;
    ensure!(killed, "cannot kill process {pid}");
    let start = Instant::now();
    // A process takes a moment to die, and must not acknowledge the record meanwhile.
    std::thread::sleep(Duration::from_millis(10));
    send(load.records)?;
    let ms = round(start.elapsed().as_secs_f64() * 1e3, 1);
    Ok(json!({ "mode": "failover", "failed": client.failed(), "next_ack_ms": ms }))
}

/// Returns the id of the process that leads the topic's first partition, once all replicas are in sync.
pub fn leader_pid(load: &Load) -> Result<u32> {
    let leader = leader_once_in_sync(&load.bootstrap, &load.topic)?;
    let mut brokers = load.bootstrap.split(',').zip(&load.pid);
    let (_, pid) = brokers
        .find(|(address, _)| *address == leader)
        .with_context(|| format!("no --pid for the leader at {leader}"))?;
    Ok(*pid)
}
