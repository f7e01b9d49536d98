//! `tessaridb produce`. Only one request is in flight, so the stored lines are always the first ones of the input.

use super::client::{Repeat, StatementClient};
use super::input::{LineBatch, LineInput};
use super::line::LineFlags;
use super::producer::{ProduceRequest, Producer};
use super::{LineFormat, report};
use crate::remote::{AttemptError, Remote};
use ql::ast::TopicName;
use ql::{Reason, Value};
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

/// After this time, the topic may have more partitions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const EXAMPLES: &str = r#"Examples:
  tessaridb produce shop.orders.payments < lines.txt
  echo 120.00 | tessaridb produce payments -k c-17 -H source=web
  echo c-17:120.00 | tessaridb produce payments -K :
  tessaridb consume old --from-beginning --until-end --format json |
    tessaridb produce new --format json

A JSON line needs only "value", which may also be a JSON object. This one has all fields:
  {"key": null, "value": {"base64": "AP8="}, "headers": [{"key": "a", "value": "b"}],
   "timestamp": 0, "partition": 0}"#;

/// The flags of `tessaridb produce`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct ProduceArgs {
    /// An existing topic: namespace.database.topic, or a name in your default database.
    #[arg(value_name = "TOPIC")]
    topic: String,

    #[command(flatten)]
    line: LineFlags,

    /// How long to wait for a response, and to retry while the store is unavailable.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout_seconds: u32,
}

impl ProduceArgs {
    /// Stores the lines of standard input. Returns the process's exit status.
    pub fn run(&self, node: Remote) -> u8 {
        if self.line.format == LineFormat::Json && self.line.key_separator.is_some() {
            report("a JSON line has its key in the field \"key\"; leave out --key-separator");
            return 2;
        }
        let mut producer = LineProducer {
            flags: self,
            checked_at: Instant::now(),
            client: StatementClient::new(node, self.timeout_seconds),
            stored: 0,
            unknown: 0,
        };
        let Err(why) = producer.run() else {
            if io::stderr().is_terminal() {
                report(&format!("stored {}", lines(0, producer.stored)));
            }
            return 0;
        };
        report(&why);
        report(&producer.summary());
        producer.client.failure_status()
    }
}

/// Names the `count` lines that follow the first `before`.
fn lines(before: usize, count: usize) -> String {
    match count {
        0 => "no lines".to_owned(),
        1 => format!("line {}", before + 1),
        _ => format!("lines {} to {}", before + 1, before + count),
    }
}

struct LineProducer<'f> {
    flags: &'f ProduceArgs,
    client: StatementClient,
    /// When the node last told the topic's layout.
    checked_at: Instant,
    /// The number of acknowledged lines.
    stored: usize,
    /// The number of lines after those whose outcome is unknown.
    unknown: usize,
}

impl LineProducer<'_> {
    fn run(&mut self) -> Result<(), String> {
        // Check the topic and the permission before waiting for input.
        let topic = self
            .client
            .topic(&self.flags.topic)
            .map_err(|failure| failure.to_string())?;
        let mut producer = self.new_producer(&topic).map_err(|failure| failure.to_string())?;
        if io::stdin().is_terminal() {
            report("type one record on each line; Ctrl-D ends the input");
        }
        let input = LineInput::start(self.flags.line.clone());
        loop {
            let chunk = input.take(self.client.window, &self.client.stop).ok_or("interrupted")?;
            self.store(&topic, &mut producer, &chunk.batches)?;
            if let Some(end) = chunk.end {
                return end.map_err(|why| format!("line {}: {why}", self.stored + 1));
            }
        }
    }

    /// Gets a new producer id, with the topic's current layout. No earlier request may have an unknown outcome.
    fn new_producer(&mut self, topic: &TopicName) -> Result<Producer, AttemptError> {
        let statement = format!("PRODUCE INTO {topic} NEW PRODUCER");
        let producer = self.client.run(&statement, &[], Repeat::Idempotent)?.value()?;
        self.checked_at = Instant::now();
        Ok(producer)
    }

    /// Stores the lines of `input`, up to the first one that the node refuses.
    fn store(&mut self, topic: &TopicName, producer: &mut Producer, input: &[LineBatch]) -> Result<(), String> {
        let first = self.stored + 1;
        let mut lines = 0..input.iter().map(|batch| batch.count).sum();
        let mut result = Ok(());
        while !lines.is_empty() {
            let request = if self.checked_at.elapsed() > CHECK_INTERVAL {
                // An empty request gets the current layout.
                ProduceRequest::default()
            } else {
                producer.request(input, lines.clone())
            };
            let count = request.count;
            let refusal = match self.send(topic, producer, &request) {
                Ok(()) => {
                    self.stored += count;
                    lines.start += count;
                    continue;
                }
                // A refusal says nothing about an earlier attempt.
                Err(failure) if self.client.had_unknown_outcome || matches!(failure, AttemptError::Unknown(_)) => {
                    self.unknown = count;
                    return Err(failure.to_string());
                }
                Err(AttemptError::Refused(refusal)) => refusal,
                Err(failure) => return Err(failure.to_string()),
            };
            // A change of the topic may be the cause.
            let before = producer.topic;
            *producer = self.new_producer(topic).map_err(|failure| failure.to_string())?;
            if producer.topic != before {
                continue;
            }
            let index = refusal.record.and_then(|number| number.checked_sub(1));
            let Some(&line) = index.and_then(|index| request.lines.get(index)) else {
                return Err(refusal.to_string());
            };
            let hint = if refusal.reason == Reason::UnknownPartition && self.flags.line.partition.is_none() {
                "; --repartition ignores the partitions in the input"
            } else {
                ""
            };
            result = Err(format!("line {}: {}{hint}", first + line, refusal.message));
            lines.end = line;
        }
        result
    }

    fn send(
        &mut self,
        topic: &TopicName,
        producer: &mut Producer,
        request: &ProduceRequest,
    ) -> Result<(), AttemptError> {
        let (partitions, parts): (Vec<_>, Vec<_>) = request.batches.iter().cloned().unzip();
        let row = |(number, partition)| format!("[{partition}, $part{number}]");
        let rows = Vec::from_iter(partitions.into_iter().enumerate().map(row)).join(", ");
        let statement = format!(
            "PRODUCE INTO {topic} ID {} BATCHES [{rows}]",
            Value::Uuid(producer.topic.id)
        );
        producer.topic = self.client.run(&statement, &parts, Repeat::Idempotent)?.value()?;
        producer.advance(request);
        self.checked_at = Instant::now();
        Ok(())
    }

    fn summary(&self) -> String {
        let unknown = match self.unknown {
            0 => String::new(),
            count => format!("; unknown: {} (check the topic)", lines(self.stored, count)),
        };
        let next = self.stored + self.unknown + 1;
        format!(
            "stored: {}{unknown}; not stored: from line {next} on",
            lines(0, self.stored)
        )
    }
}
