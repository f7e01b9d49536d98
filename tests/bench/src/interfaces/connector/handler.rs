//! The handler of the connector's rows. It accepts each event whose value was decoded, and counts them in a file.

use anyhow::{Context, Result};
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::serve::ListenerExt;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug, clap::Args)]
pub struct Handler {
    /// The file that gets the number of accepted events.
    counter: PathBuf,
    /// Serve HTTP at this address. Default: read lines from standard input.
    #[arg(long)]
    listen: Option<String>,
}

#[derive(Deserialize)]
struct Event<'a> {
    id: &'a str,
    #[serde(rename = "data")]
    _data: Data,
}

#[derive(Deserialize)]
struct Data {
    #[serde(rename = "value")]
    _value: Value,
}

#[derive(Deserialize)]
struct Value {
    #[serde(rename = "text")]
    _text: IgnoredAny,
}

struct Counter {
    file: File,
    events: u64,
}

impl Counter {
    /// Counts an event, or an array of them. Returns the id of the first.
    fn add<'a>(&mut self, delivery: &'a [u8]) -> Result<&'a str> {
        let events: Vec<Event<'_>> = match delivery.first() {
            Some(b'[') => serde_json::from_slice(delivery)?,
            _ => vec![serde_json::from_slice(delivery)?],
        };
        self.events += events.len() as u64;
        Ok(events.first().context("an empty batch")?.id)
    }

    fn publish(&self) -> Result<()> {
        Ok(self.file.write_all_at(&self.events.to_le_bytes(), 0)?)
    }
}

/// The program and the arguments that run the handler as a command.
pub fn command_line(counter: &Path) -> Result<Vec<String>> {
    let program = std::env::current_exe()?.display().to_string();
    Ok(vec![program, "handler".to_owned(), counter.display().to_string()])
}

/// The number of events that the handler has accepted.
pub fn accepted(counter: &Path) -> u64 {
    let bytes = fs::read(counter).unwrap_or_default();
    bytes.try_into().map_or(0, u64::from_le_bytes)
}

impl Handler {
    pub fn run(&self) -> Result<()> {
        let file = File::create(&self.counter)?;
        let counter = Counter { file, events: 0 };
        match &self.listen {
            None => respond_to_lines(counter),
            Some(address) => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(serve(counter, address))
            }
        }
    }
}

fn respond_to_lines(mut counter: Counter) -> Result<()> {
    let mut input = BufReader::with_capacity(64 << 10, std::io::stdin());
    let mut output = BufWriter::new(std::io::stdout());
    let mut line = Vec::new();
    while input.read_until(b'\n', &mut line)? > 0 {
        writeln!(output, r#"{{"id":"{}","status":202}}"#, counter.add(&line)?)?;
        line.clear();
        if !input.buffer().contains(&b'\n') {
            output.flush()?;
            counter.publish()?;
        }
    }
    Ok(())
}

async fn serve(counter: Counter, address: &str) -> Result<()> {
    let counter = Arc::new(Mutex::new(counter));
    let accept = async move |body: Bytes| {
        let mut counter = counter.lock();
        match counter.add(&body).and_then(|_| counter.publish()) {
            Ok(()) => StatusCode::ACCEPTED,
            Err(error) => {
                eprintln!("{error:#}");
                StatusCode::UNPROCESSABLE_ENTITY
            }
        }
    };
    let routes = axum::Router::new().fallback(accept).layer(DefaultBodyLimit::disable());
    let listener = tokio::net::TcpListener::bind(address).await?;
    Ok(axum::serve(listener.tap_io(|stream| drop(stream.set_nodelay(true))), routes).await?)
}
