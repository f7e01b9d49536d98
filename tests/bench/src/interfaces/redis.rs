//! The commands of the Redis port, beside a Redis that syncs each write before it responds.

mod connection;

use super::Row;
use super::input::{Input, KEYS};
use super::side::Side;
use super::trial::{Clients, Trial, check_count};
use crate::compare::machine::settle;
use crate::peer::Brokers;
use anyhow::{Context, Result, ensure};
use connection::Connection;
use std::path::PathBuf;
use std::process::Command;

const PACKAGE: &str = "redis-server=8.8.0";
const PEER: &str = "Redis";
/// The values of an entry in a response: its id, and two fields with their names.
const ENTRY: usize = 5;
/// The streams that are read were written in pipelines of this length.
const FILL_PIPELINE: usize = 250;

pub(super) const ROWS: &[Row] = &[
    Row::new("xadd-1", "entry", PEER, |side| add(side, 1, 1, &[])),
    Row::new("xadd-32", "entry", PEER, |side| add(side, 32, 1, &[])),
    Row::new("xadd-pipeline", "entry", PEER, |side| add(side, 4, 100, &[])),
    Row::new("xadd-maxlen", "entry", PEER, |side| {
        add(side, 8, 1, &["MAXLEN", "~", "1000"])
    }),
    Row::new("xrange-1", "entry", PEER, |side| range(side, 8, 1)),
    Row::new("xrange-1000", "entry", PEER, |side| range(side, 4, 1000)),
    Row::new("xreadgroup-1", "entry", PEER, |side| {
        group(side, 1, Entries::StayPending)
    }),
    Row::new("xack-100", "entry", PEER, |side| {
        group(side, 100, Entries::AreAcknowledged)
    }),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Entries {
    StayPending,
    AreAcknowledged,
}

fn install() -> Result<PathBuf> {
    let prefix = std::env::current_dir()?.join("target/redis");
    let program = prefix.join("bin/redis-server");
    if !program.exists() {
        let mut command = Command::new("micromamba");
        command.args(["create", "--yes", "--quiet", "--channel", "conda-forge", PACKAGE]);
        let status = command.arg("--prefix").arg(prefix).stdout(std::io::stderr()).status();
        let status = status.context("can't run micromamba to install Redis; install it, or pass --redis-server")?;
        ensure!(status.success(), "micromamba could not install {PACKAGE}");
    }
    Ok(program)
}

fn start(side: &mut Side, clients: usize) -> Result<(Brokers, Clients<Connection>)> {
    let port = side.spare_port();
    let server = if side.is_peer {
        let mut command = Command::new(side.shared.redis_server.clone().map_or_else(install, Ok)?);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]);
        command
            .arg(&side.dir)
            .args(["--appendonly", "yes", "--appendfsync", "always"]);
        // Snapshots and rewrites would slow down some of its rounds.
        command.args(["--save", "", "--auto-aof-rewrite-percentage", "0"]);
        let mut redis = Brokers::default();
        redis.start(command, &side.dir.join("log"), port)?;
        redis.wait()?;
        redis
    } else {
        side.store(1, &[&format!("--resp=127.0.0.1:{port}"), "--kafka-auto-create"])?
    };
    let clients = Clients::open(clients, &mut side.input, &server.pids(), async |_| {
        Connection::open(port).await
    })?;
    Ok((server, clients))
}

/// Sends one pipeline of `XADD`s. The connection's values are then their ids.
async fn append(connection: &mut Connection, input: &mut Input, entries: usize, options: &[&str]) -> Result<u64> {
    for _ in 0..entries {
        let record = input.record(KEYS);
        connection.queue(
            &[
                &["XADD", "s"][..],
                options,
                &["*", "k", &record.key, "text", record.text],
            ]
            .concat(),
        )?;
    }
    Ok(connection.exchange().await? as u64)
}

fn add(mut side: Side, clients: usize, pipeline: usize, options: &'static [&str]) -> Result<Trial> {
    let (server, mut clients) = start(&mut side, clients)?;
    let mut total = clients.first(async |connection, input| append(connection, input, 1, &[]).await)?;
    Ok(Trial::new(server.pids(), move || {
        let _running = &server;
        let sample = clients.repeat(async |connection, input| append(connection, input, pipeline, options).await)?;
        total += sample.operations as u64;
        let added = clients.first(async |connection, _| {
            connection.call(&["XINFO", "STREAM", "s"]).await?;
            let mut rest = connection.values().skip_while(|value| *value != "entries-added");
            Ok(rest.nth(1).context("XINFO has no entries-added")?.parse()?)
        })?;
        check_count("added entries", added, total)?;
        Ok(sample)
    }))
}

/// Writes the stream, and returns the ids of its entries.
fn fill(server: &Brokers, clients: &mut Clients<Connection>, entries: u64) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    while ids.len() < entries as usize {
        clients.first(async |connection, input| {
            append(connection, input, FILL_PIPELINE, &[]).await?;
            ids.extend(connection.values().map(str::to_owned));
            Ok(())
        })?;
    }
    settle(&server.pids());
    Ok(ids)
}

/// Each `XRANGE` begins at a random entry.
fn range(mut side: Side, clients: usize, count: usize) -> Result<Trial> {
    let (server, mut clients) = start(&mut side, clients)?;
    let ids = fill(
        &server,
        &mut clients,
        side.input.count(100_000, 20_000).max(count as u64),
    )?;
    let limit = count.to_string();
    Ok(Trial::new(server.pids(), move || {
        let _running = &server;
        clients.repeat(async |connection, input| {
            let id = &ids[input.below((ids.len() - count + 1) as u64) as usize];
            let values = connection.call(&["XRANGE", "s", id, "+", "COUNT", &limit]).await?;
            ensure!(
                connection.values().next() == Some(id),
                "the range does not begin at {id}"
            );
            check_count("entries in the range", (values / ENTRY) as u64, count as u64)?;
            Ok(count as u64)
        })
    }))
}

/// Eight workers of a new group take `count` entries at a time.
fn group(mut side: Side, count: usize, entries: Entries) -> Result<Trial> {
    let (server, mut clients) = start(&mut side, 8)?;
    fill(&server, &mut clients, side.input.count(200_000, 40_000))?;
    let limit = count.to_string();
    Ok(Trial::new(server.pids(), move || {
        let _running = &server;
        clients.first(async |connection, _| connection.call(&["XGROUP", "CREATE", "s", "g", "0"]).await)?;
        let sample = clients.repeat(async |connection, input| {
            let worker = format!("w{}", input.below(8));
            let read = [
                "XREADGROUP",
                "GROUP",
                "g",
                &worker,
                "COUNT",
                &limit,
                "STREAMS",
                "s",
                ">",
            ];
            let taken = (connection.call(&read).await? / ENTRY) as u64;
            if entries == Entries::AreAcknowledged && taken > 0 {
                // The response begins with the stream's name.
                let ids = Vec::from_iter(connection.values().skip(1).step_by(ENTRY).map(str::to_owned));
                let words = Vec::from_iter(["XACK", "s", "g"].into_iter().chain(ids.iter().map(String::as_str)));
                check_count("acknowledged entries", connection.number(&words).await?, taken)?;
            }
            Ok(taken)
        })?;
        let pending = clients.first(async |connection, _| connection.number(&["XPENDING", "s", "g"]).await)?;
        let expected = match entries {
            Entries::StayPending => sample.operations as u64,
            Entries::AreAcknowledged => 0,
        };
        check_count("pending entries", pending, expected)?;
        clients.first(async |connection, _| connection.call(&["XGROUP", "DESTROY", "s", "g"]).await)?;
        Ok(sample)
    }))
}
