//! Subjects whose clients authenticate over TLS, or connect through haproxy. Each is one node that runs for one
//! workload.

use super::Compare;
use super::subject::{Kind, Subject};
use super::workloads::Workload;
use crate::peer::{Brokers, tessaridb_command};
use anyhow::{Result, ensure};
use harness::daemon::Daemon;
use std::fs;
use std::path::Path;
use std::process::Command;

const LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=bench password=bench";

/// How clients reach a subject.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Direct,
    /// With SASL PLAIN.
    Tls,
    /// Needs haproxy on the `PATH`.
    Balancer,
}

/// What an access needs on each side.
#[derive(Default)]
struct Settings {
    /// Environment variables.
    tessaridb: Vec<(&'static str, String)>,
    /// Lines of properties.
    kafka: String,
    /// Arguments of `bench load`.
    client: Vec<String>,
    balancer: Option<Daemon>,
}

impl Compare {
    pub(super) fn start_with_access(&self, kind: Kind, workload: &Workload) -> Result<Subject> {
        let dir = self
            .dir
            .canonicalize()?
            .join(workload.id)
            .join(kind.title().replace(' ', "-"));
        fs::create_dir_all(&dir)?;
        let port = kind.port() + 50;
        let settings = match workload.access {
            Access::Direct => Settings::default(),
            Access::Tls => tls(&self.binary(Kind::Tessaridb)?, &dir, port)?,
            Access::Balancer => balancer(&dir, port)?,
        };
        // The bench's own client has no TLS, so the topic is created by its first use.
        let partitions = workload.partitions;
        let brokers = if kind.is_kafka() {
            self.start_kafka(
                kind,
                &dir,
                port,
                &format!(
                    "{}auto.create.topics.enable=true\nnum.partitions={partitions}\n",
                    settings.kafka
                ),
            )?
        } else {
            let mut command = tessaridb_command(&self.binary(kind)?, &dir, port, port + 10);
            command.args([
                "--kafka-plain-names",
                "--kafka-auto-create",
                &format!("--kafka-partitions={partitions}"),
            ]);
            command.envs(settings.tessaridb);
            let mut node = Brokers::default();
            node.start(command, &dir.join("log"), port)?;
            node.wait()?;
            node
        };
        Ok(Subject {
            kind,
            brokers,
            volumes: vec![dir.clone()],
            dir,
            client_args: settings
                .client
                .into_iter()
                .chain(["--create=false".to_owned()])
                .collect(),
            _balancer: settings.balancer,
            _mounts: Vec::new(),
        })
    }
}

fn tls(tessaridb: &Path, dir: &Path, port: u16) -> Result<Settings> {
    let made = Command::new(tessaridb)
        .arg("certs")
        .arg(dir)
        .args(["--node", "node"])
        .output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let [certificate, key, both, ca] =
        ["node.pem", "node.key", "both.pem", "ca.pem"].map(|name| dir.join(name).display().to_string());
    fs::write(&both, fs::read_to_string(&key)? + &fs::read_to_string(&certificate)?)?;
    let trust = [
        "ssl.truststore.type=PEM".to_owned(),
        format!("ssl.truststore.location={ca}"),
    ];
    let kafka = format!(
        "listeners=CLIENTS://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}\n\
         advertised.listeners=CLIENTS://127.0.0.1:{port}\n\
         listener.security.protocol.map=CLIENTS:SASL_SSL,CONTROLLER:PLAINTEXT\ninter.broker.listener.name=CLIENTS\n\
         sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
         listener.name.clients.plain.sasl.jaas.config={LOGIN} user_bench=bench;\n\
         ssl.keystore.type=PEM\nssl.keystore.location={both}\n{}\n",
        port + 1000,
        trust.join("\n"),
    );
    let authentication = dir.join("client.properties");
    fs::write(
        &authentication,
        format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN};\n{}\n",
            trust.join("\n")
        ),
    )?;
    Ok(Settings {
        tessaridb: vec![
            ("TESSARIDB_TLS_CERT", certificate),
            ("TESSARIDB_TLS_KEY", key),
            ("TESSARIDB_INITIAL_USER", "bench".to_owned()),
            ("TESSARIDB_INITIAL_PASSWORD", "bench".to_owned()),
        ],
        kafka,
        client: vec![format!("--java-config={}", authentication.display())],
        balancer: None,
    })
}

fn balancer(dir: &Path, port: u16) -> Result<Settings> {
    let address = format!("127.0.0.1:{}", port + 1);
    let config = dir.join("haproxy.cfg");
    let timeouts = "timeout connect 5s\n timeout client 10m\n timeout server 10m";
    fs::write(
        &config,
        format!("global\n maxconn 100\nlisten kafka\n bind {address}\n {timeouts}\n server node 127.0.0.1:{port}\n"),
    )?;
    Ok(Settings {
        kafka: format!("advertised.listeners=PLAINTEXT://{address}\n"),
        tessaridb: vec![("TESSARIDB_KAFKA_ADVERTISE", address)],
        client: Vec::new(),
        balancer: Some(Daemon::spawn(
            Command::new("haproxy").arg("-f").arg(config),
            &dir.join("haproxy.log"),
        )?),
    })
}
