//! Apache Kafka, as it ships.

use crate::peer::Brokers;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The setting with which Kafka syncs each batch before it responds.
pub const SYNC: &str = "log.flush.interval.messages=1\n";

/// Fetches Apache Kafka's jars by Maven where they are not there yet.
pub fn kafka_home(repository: &Path) -> Result<PathBuf> {
    let home = std::env::var_os("KAFKA_HOME").map_or_else(|| repository.join("target/kafka"), PathBuf::from);
    fetch_jars(&repository.join("tests/differential/pom.xml"), &home.join("libs"))?;
    Ok(home)
}

/// Fetches the dependencies of a POM into `dir`, unless that exists.
pub fn fetch_jars(pom: &Path, dir: &Path) -> Result<()> {
    if !dir.is_dir() {
        let status = Command::new("mvn")
            .args(["-q", "-B", "-f"])
            .arg(pom)
            .arg("dependency:copy-dependencies")
            .arg(format!("-DoutputDirectory={}", dir.display()))
            // A load prints only its result.
            .stdout(std::io::stderr())
            .status()
            .context("mvn")?;
        ensure!(status.success(), "mvn could not fetch the jars of {}", pom.display());
    }
    Ok(())
}

/// Starts `nodes` KRaft nodes, the first on `port`, with Kafka's default configuration plus the lines in `settings`.
/// With several nodes, every partition is replicated, and a write is acknowledged once the in-sync replicas have it.
pub fn start_kafka(home: &Path, dir: &Path, nodes: u16, port: u16, settings: &str) -> Result<Brokers> {
    fs::create_dir_all(dir)?;
    let logging = dir.join("log4j2.xml");
    fs::write(
        &logging,
        "<Configuration><Appenders><Console name=\"c\"><PatternLayout pattern=\"%d %p %m%n\"/></Console></Appenders>\
         <Loggers><Root level=\"warn\"><AppenderRef ref=\"c\"/></Root></Loggers></Configuration>",
    )?;
    let classpath = format!("{}/libs/*", home.display());
    let mut brokers = Brokers::default();
    for n in 0..nodes {
        let own = dir.join(n.to_string());
        fs::create_dir_all(&own)?;
        let properties = own.join("server.properties");
        fs::write(&properties, server_properties(&own, nodes, port, n) + settings)?;
        let mut format = Command::new("java");
        let format = format.args(["-cp", &classpath, "kafka.tools.StorageTool", "format"]);
        let format = format.args(["-t", "tessaridbBenchPeerNode", "-c"]).arg(&properties);
        let formatted = format.output()?;
        let why = String::from_utf8_lossy(&formatted.stderr);
        ensure!(formatted.status.success(), "format: {why}");
        let mut command = Command::new("java");
        let heap = if nodes > 1 { "-Xms512M" } else { "-Xms1G" };
        command
            .args(["-Xmx1G", heap, "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"])
            .args([
                "-XX:InitiatingHeapOccupancyPercent=35",
                "-XX:+ExplicitGCInvokesConcurrent",
            ])
            .arg(format!("-Dlog4j2.configurationFile={}", logging.display()))
            .args(["-cp", &classpath, "kafka.Kafka"])
            .arg(&properties);
        brokers.start(command, &own.join("log"), port + n)?;
    }
    brokers.wait()?;
    Ok(brokers)
}

fn server_properties(dir: &Path, nodes: u16, first: u16, n: u16) -> String {
    let voters: Vec<String> = (0..nodes)
        .map(|n| format!("{}@127.0.0.1:{}", n + 1, first + 1000 + n))
        .collect();
    let id = n + 1;
    let port = first + n;
    let controller = first + 1000 + n;
    // The two delays are short so that a deleted topic is gone before the next workload begins.
    format!(
        "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         inter.broker.listener.name=PLAINTEXT\nlog.dirs={}\noffsets.topic.replication.factor={nodes}\n\
         share.coordinator.state.topic.replication.factor={nodes}\n\
         group.share.min.heartbeat.interval.ms=1000\ngroup.share.heartbeat.interval.ms=1000\n\
         default.replication.factor={nodes}\nmin.insync.replicas={}\n\
         group.initial.rebalance.delay.ms=0\nauto.create.topics.enable=false\n\
         log.initial.task.delay.ms=1000\nlog.segment.delete.delay.ms=500\n",
        voters.join(","),
        dir.join("data").display(),
        nodes / 2 + 1,
    )
}
