//! Counts the instructions of all threads of the nodes with callgrind. The kernel's work is not counted.

use super::{Store, run_all};
use crate::client::producer;
use crate::latency;
use crate::workload::{Load, Mode};
use anyhow::{Context, Result, anyhow, ensure};
use harness::connection::Connection;
use harness::requests::{fetch_partition, fetch_request, fetch_topic};
use kafka_protocol::messages::ApiKey;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const RECORDS: u64 = 1600;
const WAITING_FETCHES: usize = 2000;

/// Writes a script into `dir` that runs `program` under callgrind, and returns the script.
pub fn under_callgrind(program: &Path, dir: &Path) -> Result<PathBuf> {
    let script = dir.join("callgrind");
    let options = format!(
        "--tool=callgrind --fair-sched=yes --callgrind-out-file='{}.%p'",
        script.display()
    );
    let text = format!(
        "#!/bin/sh\nexec valgrind --quiet {options} '{}' \"$@\"\n",
        program.display()
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// The instructions of all nodes since the last call.
fn take_instructions(store: &Store) -> Result<u64> {
    for pid in store.nodes.pids() {
        let output = Command::new("vgdb").args([&format!("--pid={pid}"), "dump"]).output();
        let output = output.context("can't run valgrind's vgdb")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let mut instructions = 0;
    for entry in store.scratch.path().read_dir()? {
        // The dumps are named callgrind.PID.NUMBER.
        let path = entry?.path();
        if path
            .file_stem()
            .is_some_and(|stem| stem.to_string_lossy().starts_with("callgrind."))
        {
            let dump = fs::read_to_string(&path)?;
            let total = dump.lines().find_map(|line| line.strip_prefix("totals: "));
            instructions += total.context("a dump has no totals")?.trim().parse::<u64>()?;
            fs::remove_file(path)?;
        }
    }
    Ok(instructions)
}

/// The instructions for one produce of 200 B, when each of `producers` has one in flight.
pub fn per_produce(store: &Store, topic: &Load, producers: u32) -> Result<f64> {
    let load = Load {
        size: 200,
        ..topic.clone()
    };
    let values = load.payloads();
    let connect = |number| {
        let client = producer(&load.bootstrap, "0", &[])?;
        Ok((client, client.topic(&load.topic)?, number % load.partitions))
    };
    let clients = (0..producers).map(connect).collect::<Result<Vec<_>>>()?;
    let send_all = |records: u64| {
        let each = records / u64::from(producers);
        let send = |client, topic, partition| latency::send(&load, client, topic, partition, &values, each);
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for &(client, topic, partition) in &clients {
                threads.push(scope.spawn(move || send(client, topic, partition)));
            }
            for thread in threads {
                thread.join().map_err(|_| anyhow!("a producer panicked"))??;
            }
            anyhow::Ok(())
        })
    };
    send_all(RECORDS / 10)?;
    take_instructions(store)?;
    send_all(RECORDS)?;
    ensure!(
        clients.iter().all(|(client, ..)| client.failed() == 0),
        "records have failed"
    );
    Ok(take_instructions(store)? as f64 / RECORDS as f64)
}

/// The instructions for a lone produce beside fetches without sessions, divided by those without the fetches.
pub fn beside_waiting_fetches(store: &Store) -> Result<f64> {
    let written = store.topic("written", 1)?;
    let alone = per_produce(store, &written, 1)?;
    let awaited = store.topic("awaited", 20)?;
    let partitions = (0..20).map(|index| fetch_partition(index, 0, 1 << 20));
    let request = fetch_request(vec![fetch_topic(&awaited.topic, partitions.collect())]).with_max_wait_ms(300_000);
    let wait = |_| {
        let mut connection = Connection::open(store.nodes.bootstrap().parse()?, Duration::from_secs(120))?;
        connection.send(ApiKey::Fetch, 11, &request)?;
        Ok(connection)
    };
    let _waiting = (0..WAITING_FETCHES).map(wait).collect::<Result<Vec<_>>>()?;
    // These records queue behind the fetches, which have thus begun to wait before the count.
    run_all(&Load {
        mode: Mode::Latency,
        records: RECORDS,
        ..written.clone()
    })?;
    Ok(per_produce(store, &written, 1)? / alone)
}
