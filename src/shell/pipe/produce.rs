//! `tessaridb produce`. Only one request is in flight, so the stored lines are always the first ones of the input.

use super::client::{Repeat, StatementClient};
use super::input::{LineBatch, LineInput};
use super::{LineFormat, report};
use crate::remote::{AttemptError, Remote};
use ql::Value;
use ql::ast::TopicName;
use ql::exec::refused_record;
use std::io::{self, IsTerminal};

const EXAMPLES: &str = r#"Examples:
  tessaridb produce shop.orders.payments < lines.txt
  echo '{"key": "c-17", "value": "120.00"}' | tessaridb produce payments --format json
  tessaridb consume old --from-beginning --until-end --format json |
    tessaridb produce new --format json

A JSON line needs only "value". This one has all fields:
  {"key": null, "value": {"base64": "AP8="}, "headers": [{"key": "a", "value": "b"}],
   "timestamp": 0, "partition": 0}"#;

/// The flags of `tessaridb produce`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct ProduceArgs {
    /// An existing topic: namespace.database.topic, or a name in your default database.
    #[arg(value_name = "TOPIC")]
    topic: String,

    /// What a line contains.
    #[arg(long, value_enum, default_value = "raw")]
    pub(super) format: LineFormat,

    /// Write all records to this partition, which keeps them in order. By default, a JSON line's partition counts, then
    /// the hash of its key. Other lines are spread over the partitions.
    #[arg(long, short, value_name = "NUMBER")]
    pub(super) partition: Option<u32>,

    /// Ignore the partitions in JSON lines. Use this to copy into a topic with another number of partitions.
    #[arg(long, conflicts_with = "partition")]
    pub(super) repartition: bool,

    /// How long to wait for a response, and to retry records that were certainly not stored.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout_seconds: u32,
}

impl ProduceArgs {
    /// Stores the lines of standard input. Returns the process's exit status.
    pub fn run(&self, node: Remote) -> u8 {
        let mut producer = LineProducer {
            flags: self,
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
        self.send(&topic, &[]).map_err(|failure| failure.to_string())?;
        if io::stdin().is_terminal() {
            report("type one record on each line; Ctrl-D ends the input");
        }
        let input = LineInput::start(self.flags.clone());
        loop {
            let chunk = input.take(self.client.window, &self.client.stop).ok_or("interrupted")?;
            self.store(&topic, chunk.batches)?;
            if let Some(end) = chunk.end {
                return end.map_err(|why| format!("line {}: {why}", self.stored + 1));
            }
        }
    }

    /// Stores the batches, up to the first record that the node refuses.
    fn store(&mut self, topic: &TopicName, mut batches: Vec<LineBatch>) -> Result<(), String> {
        let mut result = Ok(());
        while !batches.is_empty() {
            let count: usize = batches.iter().map(|batch| batch.count).sum();
            let error = match self.send(topic, &batches) {
                Ok(()) => {
                    self.stored += count;
                    break;
                }
                Err(AttemptError::Unknown(why)) => {
                    self.unknown = count;
                    return Err(why);
                }
                Err(AttemptError::NotDone(why) | AttemptError::Refused(why)) => why,
            };
            let Some((number, why)) = refused_record(&error).filter(|(number, _)| (1..=count).contains(number)) else {
                return Err(error);
            };
            let hint = if why.starts_with("the partition") && self.flags.partition.is_none() {
                "; --repartition ignores the partitions in the input"
            } else {
                ""
            };
            result = Err(format!("line {}: {why}{hint}", self.stored + number));
            let mut left = number - 1;
            let before = |batch: &LineBatch| batch.first(left).inspect(|kept| left -= kept.count);
            batches = batches.iter().map_while(before).collect();
        }
        result
    }

    fn send(&mut self, topic: &TopicName, batches: &[LineBatch]) -> Result<(), AttemptError> {
        let row = |(number, batch): (usize, &LineBatch)| format!("[{}, $part{number}]", Value::from(batch.partition));
        let rows: Vec<_> = batches.iter().enumerate().map(row).collect();
        let statement = format!("PRODUCE INTO {topic} BATCHES [{}]", rows.join(", "));
        let parts: Vec<_> = batches.iter().map(|batch| batch.bytes.clone()).collect();
        self.client.run(&statement, &parts, Repeat::IfNotDone).map(drop)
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
