//! The connector, beside Confluent's parallel-consumer. Each reads one partition of a node, and has up to 64 deliveries
//! in flight, in order by key. The handler accepts at once. The CPU time is that of the consumer's process alone.

pub mod handler;

use super::Row;
use super::input::{KEYS, Record};
use super::side::Side;
use super::topic::Topic;
use super::trial::{Stopwatch, Trial, check_count, until};
use crate::apache::fetch_jars;
use anyhow::{Result, bail};
use harness::daemon::Daemon;
use harness::paths::root;
use harness::registry::RegistryServer;
use serde_json::json;
use std::fs;
use std::net::TcpStream;
use std::process::Command;

const PEER: &str = "parallel-consumer";
const BATCH: u64 = 100;
const SCHEMA: &str = r#"{"type": "record", "name": "Entry",
    "fields": [{"name": "k", "type": "string"}, {"name": "text", "type": "string"}]}"#;

pub(super) const ROWS: &[Row] = &[
    Row::new("url", "record", PEER, |side| open(side, To::Url, 1, Format::Json)),
    Row::new("url-batch", "record", PEER, |side| {
        open(side, To::Url, BATCH, Format::Json)
    }),
    Row::new("exec", "record", PEER, |side| open(side, To::Exec, 1, Format::Json)),
    Row::new("exec-batch", "record", PEER, |side| {
        open(side, To::Exec, BATCH, Format::Json)
    }),
    Row::new("url-batch-avro", "record", PEER, |side| {
        open(side, To::Url, BATCH, Format::Avro)
    }),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum To {
    Url,
    Exec,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Json,
    Avro,
}

/// A record in Confluent's wire format.
fn avro(schema: u32, record: &Record<'_>) -> Vec<u8> {
    let mut bytes = [&[0][..], &schema.to_be_bytes()[..]].concat();
    for field in [record.key.as_str(), record.text] {
        // A zigzag varint.
        let mut length = 2 * field.len();
        while length >= 0x80 {
            bytes.push(length as u8 | 0x80);
            length >>= 7;
        }
        bytes.push(length as u8);
        bytes.extend(field.as_bytes());
    }
    bytes
}

/// What a consumer must know. `handler` is a URL, or a command with its arguments.
struct Settings<'a> {
    topic: &'a Topic,
    to: To,
    handler: Vec<String>,
    batch: u64,
    format: Format,
    registry: String,
}

impl Settings<'_> {
    fn connector(&self, side: &Side) -> Result<Command> {
        let mut text = format!(
            "kafka.bootstrap.servers = '{}'\nkafka.group.id = 'bench'\nsource.topics = ['{}']\n",
            self.topic.bootstrap, self.topic.name
        );
        text += &match self.to {
            To::Url => format!("deliver.url = '{}'\n", self.handler[0]),
            To::Exec => format!("deliver.exec = {}\n", json!(self.handler)),
        };
        if self.batch > 1 {
            // The default wait of a second would count for the last batch of each round.
            text += &format!("deliver.batch = {{ records = {}, wait = '5ms' }}\n", self.batch);
        }
        if self.format == Format::Avro {
            text += &format!("source.value = 'registry'\nregistry.url = '{}'\n", self.registry);
        }
        let file = side.dir.join("connector.toml");
        fs::write(&file, text)?;
        let mut command = Command::new(side.program.with_file_name("tessaridb-connect"));
        command.arg("run").arg(file);
        Ok(command)
    }

    fn peer(&self) -> Result<Command> {
        let sources = root().join("tests/bench/connect");
        let jars = std::env::current_dir()?.join("target/parallel-consumer");
        fetch_jars(&sources.join("pom.xml"), &jars)?;
        let schema = if self.format == Format::Avro { SCHEMA } else { "" };
        let mut command = Command::new("java");
        command
            .args(["-Xms1G", "-Xmx1G", "-cp"])
            .arg(jars.join("*"))
            .arg(sources.join("Peer.java"));
        command.args([&self.topic.bootstrap, &self.topic.name, &self.batch.to_string(), schema]);
        command.args(&self.handler);
        Ok(command)
    }
}

/// The consumer keeps running, so that the peer stays warm. It is stopped while each round's records are written.
fn open(mut side: Side, to: To, batch: u64, format: Format) -> Result<Trial> {
    let mut topic = Topic::new(side.node(&[])?, 1)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let registry = runtime.block_on(RegistryServer::start());
    let schema = registry.register(&format!("{}-value", topic.name), "AVRO", SCHEMA, &[]);
    let counter = side.dir.join("accepted");
    let mut handler = handler::command_line(&counter)?;
    let mut server = None;
    if to == To::Url {
        let address = format!("127.0.0.1:{}", side.spare_port());
        let mut command = Command::new(&handler[0]);
        command.args(&handler[1..]).args(["--listen", &address]);
        let server = server.insert(Daemon::spawn(&mut command, &side.dir.join("handler.log"))?);
        server.until_ready(|| TcpStream::connect(&address).is_ok())?;
        handler = vec![format!("http://{address}/")];
    }
    let settings = Settings {
        topic: &topic,
        to,
        handler,
        batch,
        format,
        registry: registry.url(),
    };
    let mut command = if side.is_peer {
        settings.peer()?
    } else {
        settings.connector(&side)?
    };
    let mut consumer = Daemon::spawn(&mut command, &side.dir.join("consumer.log"))?;
    let pids = vec![consumer.pid()];
    let mut total = 0;
    let records = match (to, batch) {
        (To::Url, 1) => side.input.count(10_000, 6000),
        _ => side.input.count(50_000, 10_000),
    };
    let mut deliver = move |records: u64| {
        let _running = (&runtime, &registry, &server);
        let side = &mut side;
        consumer.signal(libc::SIGSTOP);
        topic.append((0..records).map(|_| {
            let record = side.input.record(KEYS);
            let value = match format {
                Format::Json => record.json().into_bytes(),
                Format::Avro => avro(schema, &record),
            };
            (record.key, value)
        }))?;
        total += records;
        let watch = Stopwatch::start(&[consumer.pid()]);
        consumer.signal(libc::SIGCONT);
        until("the handler has all records", || match consumer.exit_status() {
            Some(status) => bail!("the consumer has ended with {status}"),
            None => Ok(handler::accepted(&counter) >= total),
        })?;
        let sample = watch.stop(records as f64);
        check_count("accepted records", handler::accepted(&counter), total)?;
        Ok(sample)
    };
    // The start of the consumer is not measured.
    deliver(1)?;
    Ok(Trial::new(pids, move || deliver(records)))
}
