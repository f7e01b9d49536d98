//! TessariQL over HTTP, beside librdkafka on the Kafka port.

use super::Row;
use super::input::KEYS;
use super::side::Side;
use super::topic::Topic;
use super::trial::{Clients, Trial, check_count, load, waiting_producers};
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const PEER: &str = "our Kafka port";
const WRITERS: usize = 8;
/// The records of one `READ`.
const PAGE: u64 = 1000;

pub(super) const ROWS: &[Row] = &[
    Row::new("create", "record", PEER, create),
    Row::new("read", "record", PEER, read),
];

#[derive(Deserialize)]
struct Response {
    results: [Records; 1],
}

#[derive(Deserialize)]
struct Records {
    records: Vec<IgnoredAny>,
}

/// A connection that stays open between its requests.
struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Runs a statement, and returns the number of records in its result.
    async fn run(&mut self, statement: &str) -> Result<u64> {
        let length = statement.len();
        let request =
            format!("POST /script HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{statement}");
        self.0.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.0.read_line(&mut head).await? > 0, "the connection was closed");
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.with_context(|| format!("no length in {head}"))?.parse()?];
        self.0.read_exact(&mut body).await?;
        let response = serde_json::from_slice::<Response>(&body);
        let [result] = response
            .with_context(|| String::from_utf8_lossy(&body).into_owned())?
            .results;
        Ok(result.records.len() as u64)
    }
}

fn connect(side: &mut Side, topic: &Topic, count: usize) -> Result<Clients<Connection>> {
    let port = side.http();
    Clients::open(count, &mut side.input, &topic.pids(), async |_| {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Connection(BufReader::new(stream)))
    })
}

/// Each writer has one record in flight.
fn create(mut side: Side) -> Result<Trial> {
    let topic = Topic::new(side.node(&[])?, 1)?;
    if side.is_peer {
        return Ok(waiting_producers(
            topic,
            WRITERS,
            side.input.bytes,
            side.input.count(8000, 6000),
        ));
    }
    let mut clients = connect(&mut side, &topic, WRITERS)?;
    Ok(Trial::new(topic.pids(), move || {
        let before = topic.records()?;
        let sample = clients.repeat(async |connection, input| {
            let record = input.record(KEYS);
            let message = format!("{{ k: '{}', text: '{}' }}", record.key, record.text);
            connection.run(&format!("CREATE {} = {message}", topic.name)).await
        })?;
        check_count("stored records", topic.records()? - before, sample.operations as u64)?;
        Ok(sample)
    }))
}

/// One reader asks for pages at random positions. The peer consumes the whole topic.
fn read(mut side: Side) -> Result<Trial> {
    let records = side.input.count(600_000, 60_000).max(PAGE);
    let mut topic = Topic::new(side.node(&[])?, 1)?;
    topic.fill(&mut side.input, records)?;
    if side.is_peer {
        let options = format!("--mode=consume --records={records}");
        return Ok(Trial::new(topic.pids(), move || load(&topic, &options)));
    }
    let mut clients = connect(&mut side, &topic, 1)?;
    Ok(Trial::new(topic.pids(), move || {
        let topic = &topic;
        clients.repeat(async |connection, input| {
            let position = input.below(records - PAGE + 1);
            let statement = format!("READ FROM {} AFTER {position} LIMIT {PAGE}", topic.name);
            check_count("records of a page", connection.run(&statement).await?, PAGE)?;
            Ok(PAGE)
        })
    }))
}
