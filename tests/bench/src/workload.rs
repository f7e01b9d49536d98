//! What to do to a broker.

use crate::client::{Client, TopicHandle};
use crate::{consume, e2e, failover, latency, neighbour, produce, session, startup};
use clap::{Args, FromArgMatches, ValueEnum};
use serde_json::Value;

/// The kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// As fast as the broker takes records.
    Produce,
    /// The same with Kafka's `kafka-producer-perf-test`.
    Java,
    /// Like produce, but to one topic after another.
    Turns,
    /// As fast as it gives them.
    Consume,
    /// Each producer has one record in flight at a time.
    Latency,
    /// From produce to consume at a steady rate.
    E2e,
    /// The same, while a second topic is written at full speed.
    Neighbour,
    /// One record at a time to a consumer that has all partitions in a fetch session.
    Session,
    /// From process start to the first acknowledged record.
    Startup,
    /// From `kill -9` of a leader to the next acknowledged record. Needs a `--pid` for each address of `--bootstrap`.
    Failover,
    /// Java's share consumers take all records.
    Queue,
    /// The same, and their leader is killed meanwhile.
    QueueFailover,
}

impl Mode {
    /// Whether it kills a broker.
    pub fn kills(self) -> bool {
        matches!(self, Self::Failover | Self::QueueFailover)
    }

    /// Whether it writes as fast as it can.
    pub fn is_bulk(self) -> bool {
        matches!(self, Self::Produce | Self::Java | Self::Turns | Self::Neighbour)
    }
}

/// How a producer at full speed spreads its records over the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Spread {
    /// As librdkafka likes.
    Any,
    /// Each record to the next partition.
    RoundRobin,
    /// By a key of its own for each record.
    Keyed,
}

/// The name of a workload's topic with this number.
pub fn topic_name(first: &str, number: u32) -> String {
    match number {
        0 => first.to_owned(),
        _ => format!("{first}-{number}"),
    }
}

/// One workload.
#[derive(Clone, Debug, Args)]
pub struct Load {
    /// What to measure.
    #[arg(long, value_enum)]
    pub mode: Mode,
    /// Broker address.
    #[arg(long, default_value = "127.0.0.1:9092")]
    pub bootstrap: String,
    /// The producer's broker, if it is not the consumer's (session).
    #[arg(long)]
    pub produce_at: Option<String>,
    /// Topic.
    #[arg(long, default_value = "load")]
    pub topic: String,
    /// So many topics are written together (produce), or have a producer and a consumer each (e2e). The others have a
    /// number after the name.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub topics: u32,
    /// Number of producers, which share the records (latency).
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub producers: u32,
    /// Number of share consumers (queue).
    #[arg(long, default_value_t = 1)]
    pub workers: u32,
    /// Partitions of the topic.
    #[arg(long, default_value_t = 1)]
    pub partitions: u32,
    /// Make the topic first, by CreateTopics.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    pub create: bool,
    /// Records to send or receive.
    #[arg(long, default_value_t = 1_000_000)]
    pub records: u64,
    /// Bytes of a record's value.
    #[arg(long, default_value_t = 100)]
    pub size: usize,
    /// How records find their partitions (produce).
    #[arg(long, value_enum, default_value_t = Spread::Any)]
    pub spread: Spread,
    /// Records a second (e2e), or the most of them (session).
    #[arg(long, default_value_t = 1000)]
    pub rate: u64,
    /// Most megabytes a second (produce).
    #[arg(long)]
    pub max_mb_s: Option<f64>,
    /// Give up after this many seconds.
    #[arg(long, default_value_t = 120)]
    pub seconds: u64,
    /// Broker process, or several: their CPU and memory together are reported.
    #[arg(long, value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Command to start the broker with (startup).
    #[arg(long)]
    pub spawn: Option<String>,
    /// A file with properties of the producer (java).
    #[arg(long)]
    pub java_config: Option<String>,
    /// Any librdkafka property as key=value, last word.
    #[arg(short = 'X', value_name = "KEY=VALUE")]
    pub properties: Vec<String>,
}

impl Default for Load {
    /// A load that produces, with the defaults of the command line.
    fn default() -> Self {
        let matches = Self::augment_args(clap::Command::new("load")).get_matches_from(["load", "--mode=produce"]);
        Self::from_arg_matches(&matches).expect("the defaults are valid")
    }
}

impl Load {
    /// Does the work and says how it went.
    pub fn run(&self) -> anyhow::Result<Value> {
        match self.mode {
            Mode::Java => crate::java::run(self),
            Mode::Produce | Mode::Turns => produce::run(self),
            Mode::Consume => consume::run(self),
            Mode::Latency => latency::run(self),
            Mode::E2e => e2e::run(self),
            Mode::Neighbour => neighbour::run(self),
            Mode::Session => session::run(self),
            Mode::Startup => startup::run(self),
            Mode::Failover => failover::run(self),
            Mode::Queue | Mode::QueueFailover => crate::queue::run(self),
        }
    }

    /// The producer's handles to the topics. Creates them if it is asked to.
    pub fn open_topics(&self, producer: Client) -> anyhow::Result<Vec<TopicHandle>> {
        let open = |number| {
            let name = topic_name(&self.topic, number);
            if self.create {
                producer.create_topic(&name, self.partitions)?;
            }
            producer.topic(&name)
        };
        (0..self.topics).map(open).collect()
    }

    /// A pool of distinct JSON payloads, to be cycled.
    pub fn payloads(&self) -> Vec<Vec<u8>> {
        let mut state = 0x9E37_79B9_7F4A_7C15_u64;
        let mut next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        };
        let count = ((16 << 20) / self.size.max(1)).clamp(16, 16_384);
        (0..count)
            .map(|_| {
                let mut value = Vec::with_capacity(self.size + 160);
                while value.len() < self.size {
                    let p = next();
                    let q = next();
                    let status = ["new", "paid", "shipped", "returned"][(q % 4) as usize];
                    value.extend_from_slice(
                        format!(
                            r#"{{"id":{},"user":"u{:08x}","price":{}.{:02},"status":"{status}","ok":true}}"#,
                            p >> 40,
                            p as u32,
                            (q >> 50) % 1000,
                            (q >> 30) % 100,
                        )
                        .as_bytes(),
                    );
                }
                value.truncate(self.size);
                value
            })
            .collect()
    }
}
