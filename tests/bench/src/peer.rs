//! Brokers to measure, processes of their own that end with their handle; and how tessaridb is started.

use anyhow::{Result, ensure};
use harness::daemon::Daemon;
use harness::http::{Api, http_get};
use harness::launch::{add_node_arguments, form_store, make_certificates, member_arguments, node_id};
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// How long anything may take to be ready.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// One process, and what is needed to start it again.
struct Broker {
    process: Daemon,
    command: Command,
    address: String,
    log: PathBuf,
}

/// Running brokers of one cluster.
#[derive(Default)]
pub struct Brokers(Vec<Broker>);

impl Brokers {
    /// Process ids, in the order of the addresses in [`Self::bootstrap`].
    pub fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|broker| broker.process.pid()).collect()
    }

    /// Where clients connect.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<&str> = self.0.iter().map(|broker| broker.address.as_str()).collect();
        addresses.join(",")
    }

    /// Starts one more, which is to listen on `port`.
    pub fn start(&mut self, mut command: Command, log: &Path, port: u16) -> Result<()> {
        let address = format!("127.0.0.1:{port}");
        ensure!(TcpStream::connect(&address).is_err(), "{address} is in use");
        let process = Daemon::spawn(&mut command, log)?;
        self.0.push(Broker {
            process,
            command,
            address,
            log: log.to_path_buf(),
        });
        Ok(())
    }

    /// Kills one, and waits until it has ended.
    pub fn kill(&mut self, number: usize) {
        self.0[number].process.kill();
    }

    /// Starts the brokers that have ended again, and waits until all listen.
    pub fn restart_ended(&mut self) -> Result<()> {
        for broker in &mut self.0 {
            if broker.process.exit_status().is_some() {
                broker.process = Daemon::spawn(&mut broker.command, &broker.log)?;
            }
        }
        self.wait()
    }

    /// Waits until all listen. If a process ends, the error has its log.
    pub fn wait(&mut self) -> Result<()> {
        for Broker { process, address, .. } in &mut self.0 {
            process.until_ready(|| TcpStream::connect(address.as_str()).is_ok())?;
        }
        Ok(())
    }
}

/// The command line of a tessaridb node.
pub fn tessaridb_command(binary: &Path, dir: &Path, kafka: u16, http: u16) -> Command {
    let mut command = Command::new(binary);
    add_node_arguments(&mut command, &dir.join("data"), "127.0.0.1", http, kafka);
    command
}

/// Starts `nodes` of tessaridb, the first on the ports given. Each has a store of its own.
pub fn start_nodes(binary: &Path, dir: &Path, nodes: u16, kafka: u16, http: u16) -> Result<Brokers> {
    start_nodes_with(binary, dir, nodes, kafka, http, |_| ())
}

/// The directory with the log and the data directory of the node started as number `n` of `nodes`.
pub fn node_dir(dir: &Path, nodes: u16, n: u16) -> PathBuf {
    if nodes > 1 {
        dir.join(n.to_string())
    } else {
        dir.to_path_buf()
    }
}

/// Like [`start_nodes`], with a function that completes each node's command.
pub fn start_nodes_with(
    binary: &Path,
    dir: &Path,
    nodes: u16,
    kafka: u16,
    http: u16,
    configure: impl Fn(&mut Command),
) -> Result<Brokers> {
    fs::create_dir_all(dir)?;
    if nodes > 1 {
        make_certificates(binary, dir, &["node"])?;
    }
    let mut brokers = Brokers::default();
    for n in 0..nodes {
        let own = node_dir(dir, nodes, n);
        fs::create_dir_all(&own)?;
        let mut command = tessaridb_command(binary, &own, kafka + n, http + n);
        if nodes > 1 {
            command.args(member_arguments(&peer_address(http, n), dir, "node"));
            command.args(["--cluster-members", &peer_address(http, n)]);
            command.args(["--node-id", &node_id(n.into())]);
        }
        configure(&mut command);
        brokers.start(command, &own.join("log"), kafka + n)?;
    }
    brokers.wait()?;
    Ok(brokers)
}

/// Joins the first `nodes` of [`start_nodes`] into one store, and waits until they have their replicas.
pub fn add_members(nodes: u16, http: u16) -> Result<()> {
    form_store(
        Api::local(http),
        &Vec::from_iter((0..nodes).map(|n| peer_address(http, n))),
    )
}

/// Declares the namespace and database that the benches' topics live in.
pub fn declare_database(binary: &Path, http: u16) -> Result<()> {
    let declare = "DEFINE NAMESPACE IF NOT EXISTS bench; USE NAMESPACE bench; DEFINE DATABASE IF NOT EXISTS bench";
    script(binary, http, declare).map(drop)
}

/// Starts a store of `nodes` members with the database of the benches.
pub fn start_tessaridb(binary: &Path, dir: &Path, nodes: u16, kafka: u16, http: u16) -> Result<Brokers> {
    let brokers = start_nodes(binary, dir, nodes, kafka, http)?;
    if nodes > 1 {
        add_members(nodes, http)?;
    }
    declare_database(binary, http)?;
    Ok(brokers)
}

/// Where the member started as number `n` listens for other members.
pub fn peer_address(http: u16, n: u16) -> String {
    format!("127.0.0.1:{}", http + 100 + n)
}

/// Runs TessariQL on the node whose HTTP port is given; what it prints.
pub fn script(binary: &Path, http: u16, text: &str) -> Result<String> {
    let mut command = Command::new(binary);
    let done = command
        .args(["--at", &format!("127.0.0.1:{http}"), "-e", text])
        .output()?;
    ensure!(
        done.status.success(),
        "{text}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// The sum of a metric's series, on the node whose HTTP port is given.
pub fn metric(http: u16, name: &str) -> u64 {
    let (_, text) = http_get(http, "/metrics").unwrap_or_default();
    let series = text.lines().filter(|line| line.starts_with(name));
    series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}
