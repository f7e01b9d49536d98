//! Runs Apache Kafka: one KRaft node with a new directory. Needs Java 25 and, the first time, Maven.

use crate::scenarios::Setup;
use crate::session::quiet;
use anyhow::{Context, Result, ensure};
use harness::daemon::{Daemon, free_port};
use harness::wait::{TIMEOUT, poll};
use kafka_protocol::messages::{FindCoordinatorRequest, InitProducerIdRequest, JoinGroupRequest, ProducerId};
use kafka_protocol::protocol::StrBytes;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use tempfile::TempDir;

/// A running Kafka node. Dropping it kills the process.
pub struct Kafka {
    /// Its address.
    pub address: SocketAddr,
    _process: Daemon,
    _directory: TempDir,
}

impl Kafka {
    /// Downloads Kafka's jars if they are missing, starts a node, and waits until it can serve all requests.
    pub fn start(setup: Setup) -> Result<Self> {
        Self::start_with(setup, |properties| properties, &[])
    }

    /// The same with the properties that `configure` makes of the usual ones, and more arguments of `kafka-storage
    /// format`.
    pub fn start_with(setup: Setup, configure: impl FnOnce(String) -> String, format: &[&str]) -> Result<Self> {
        let libs = jars()?;
        let directory = tempfile::tempdir()?;
        let port = free_port();
        let controller = free_port();
        let properties = directory.path().join("server.properties");
        fs::write(
            &properties,
            configure(server_properties(
                setup,
                port,
                controller,
                &directory.path().join("data"),
            )),
        )?;
        let logging = directory.path().join("log4j2.xml");
        fs::write(&logging, LOGGING)?;
        let classes = format!("{}/*", libs.display());
        let formatted = Command::new("java")
            .args([
                "-cp",
                &classes,
                "kafka.tools.StorageTool",
                "format",
                "-t",
                "MkU3OEVBNTcwNTJENDM2Qk",
                "-c",
            ])
            .arg(&properties)
            .args(format)
            .output()
            .context("java is needed to run Apache Kafka")?;
        ensure!(
            formatted.status.success(),
            "formatting: {}",
            String::from_utf8_lossy(&formatted.stderr)
        );
        let mut command = Command::new("java");
        command
            .args(["-Xmx512M", "-Xms256M", "-XX:+UseSerialGC"])
            .arg(format!("-Dlog4j2.configurationFile={}", logging.display()))
            .args(["-cp", &classes, "kafka.Kafka"])
            .arg(&properties);
        let mut process = Daemon::spawn(&mut command, &directory.path().join("kafka.log"))?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        process.until_ready(|| TcpStream::connect(address).is_ok())?;
        let kafka = Kafka {
            address,
            _process: process,
            _directory: directory,
        };
        kafka.warm_up()?;
        Ok(kafka)
    }

    /// Waits for the coordinators and producer ids. A new node refuses such requests for a while.
    fn warm_up(&self) -> Result<()> {
        let text = StrBytes::from_static_str;
        let find = FindCoordinatorRequest::default().with_key(text("warm_up"));
        let find_transaction = find.clone().with_key_type(1);
        let join = JoinGroupRequest::default()
            .with_group_id(text("warm_up").into())
            .with_session_timeout_ms(10_000)
            .with_member_id(text("nobody"))
            .with_protocol_type(text("consumer"));
        let init = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        poll(2 * TIMEOUT, || {
            let ready = quiet(self.address, 2, &find).is_ok_and(|response| response.error_code == 0)
                && quiet(self.address, 2, &find_transaction).is_ok_and(|response| response.error_code == 0)
                && quiet(self.address, 2, &join).is_ok_and(|response| ![14, 15, 16].contains(&response.error_code))
                && quiet(self.address, 2, &init).is_ok_and(|response| response.error_code == 0);
            ensure!(ready, "Kafka is not ready");
            Ok(())
        })
    }
}

/// The directory of Kafka's jars: `$KAFKA_HOME/libs`. Default: `target/kafka/libs` in the workspace.
///
/// # Errors
/// The directory is missing, and Maven cannot fill it.
pub fn jars() -> Result<PathBuf> {
    // The lock keeps another test from using a half-filled directory.
    static DOWNLOAD: Mutex<()> = Mutex::new(());
    let _download = DOWNLOAD.lock().unwrap_or_else(PoisonError::into_inner);
    let here = crate::directory();
    let home = match std::env::var_os("KAFKA_HOME") {
        Some(home) => PathBuf::from(home),
        None => here.join("../../target/kafka"),
    };
    let libs = home.join("libs");
    if !libs.is_dir() {
        let fetched = Command::new("mvn")
            .args(["-q", "-B", "-f"])
            .arg(here.join("pom.xml"))
            .arg("dependency:copy-dependencies")
            .arg(format!("-DoutputDirectory={}", std::path::absolute(&libs)?.display()))
            .stdout(Stdio::null())
            .status()
            .context("mvn is needed to fetch Apache Kafka")?;
        ensure!(fetched.success(), "mvn could not fetch Apache Kafka");
    }
    Ok(libs)
}

/// Kafka's default configuration, adapted to one small node, and without delays before rebalances and compaction.
fn server_properties(setup: Setup, port: u16, controller: u16, data: &Path) -> String {
    format!(
        "process.roles=broker,controller\n\
         node.id=1\n\
         controller.quorum.voters=1@127.0.0.1:{controller}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{port}\n\
         controller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         inter.broker.listener.name=PLAINTEXT\n\
         log.dirs={}\n\
         offsets.topic.replication.factor=1\n\
         offsets.topic.num.partitions=1\n\
         transaction.state.log.replication.factor=1\n\
         transaction.state.log.min.isr=1\n\
         share.coordinator.state.topic.replication.factor=1\n\
         share.coordinator.state.topic.min.isr=1\n\
         group.initial.rebalance.delay.ms=0\n\
         group.consumer.assignment.interval.ms=0\n\
         group.share.assignment.interval.ms=0\n\
         group.share.min.record.lock.duration.ms=1000\n\
         share.coordinator.state.topic.num.partitions=1\n\
         errors.deadletterqueue.topic.name.prefix=\n\
         log.cleaner.backoff.ms=200\n\
         auto.create.topics.enable={}\n",
        data.display(),
        setup == Setup::Plain
    )
}

const LOGGING: &str = r#"<Configuration><Appenders><Console name="c"><PatternLayout pattern="%d %p %m%n"/></Console></Appenders>
<Loggers><Root level="warn"><AppenderRef ref="c"/></Root></Loggers></Configuration>"#;
