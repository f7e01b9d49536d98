//! The flags and the exit status of `tessaridb consume`.

use super::client::{StatementClient, StopSignal};
use super::consumer::{ConsumeError, Consumer};
use super::output::Field;
use super::start::StartOffset;
use super::{LineFormat, report};
use crate::admin::point_in_time;
use crate::remote::Remote;
use bytes::Bytes;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use ql::ast::PointInTime;
use std::io::{self, ErrorKind, IsTerminal};

const EXAMPLES: &str = "Examples:
  tessaridb consume shop.orders.payments
  tessaridb consume payments --last 10 --print key,value
  tessaridb consume payments --partition 0 --offset 5 -n 1 --print offset,headers,value
  tessaridb consume payments --until-end --format json > payments.jsonl
  tessaridb consume payments --since 2h --until 1h | grep c-17
  tessaridb consume payments --group export --until-end >> payments.txt

To find a key without reading all records, let the store search:
  tessaridb -e \"READ FROM payments WHERE key = 'c-17'\"";

/// The flags of `tessaridb consume`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct ConsumeArgs {
    /// The topic: namespace.database.topic, or a name in your default database.
    #[arg(value_name = "TOPIC")]
    pub(super) topic: String,

    /// What a line contains. `tessaridb produce` reads json without loss.
    #[arg(long, value_enum, default_value = "raw")]
    pub(super) format: LineFormat,

    /// The fields to print, in this order [default: value]
    #[arg(long, value_enum, value_name = "FIELD,..", value_delimiter = ',')]
    print: Vec<Field>,

    /// The text between the fields of --print. Without --print, prints the key, this text and the value [default: \t]
    #[arg(long, short = 'K', alias = "key-separator", value_name = "TEXT", value_parser = super::separator)]
    pub(super) separator: Option<Bytes>,

    /// What a line that is not JSON has for a null key, value or header value.
    #[arg(long, value_name = "TEXT", default_value = "null")]
    pub(super) null: String,

    /// Print Avro, Protobuf and JSON Schema as JSON. The node needs --registry. --decode=value leaves out the keys.
    #[arg(long, value_name = "PART,..", num_args = 0..=1, require_equals = true, value_delimiter = ',',
          default_missing_value = "key,value", value_parser = PossibleValuesParser::new(["key", "value"])
              .map(|part| if part == "key" { Field::Key } else { Field::Value }))]
    pub(super) decode: Vec<Field>,

    /// Begin with the oldest record, instead of the next new one.
    #[arg(long)]
    pub(super) from_beginning: bool,

    /// Begin at this offset in each partition: start, end, an offset such as 5, or -10 for ten offsets before the end.
    #[arg(long, short, value_name = "OFFSET", value_parser = StartOffset::parse, allow_negative_numbers = true,
          conflicts_with_all = ["from_beginning", "since", "group"])]
    pub(super) offset: Option<StartOffset>,

    /// Print this many records that the topic received last, and stop. They are ordered by partition.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64),
          conflicts_with_all = ["from_beginning", "offset", "since", "until", "group"])]
    pub(super) last: Option<u64>,

    /// Stop at the end that the topic has now, instead of waiting for new records. Alone, implies --from-beginning.
    #[arg(long, short = 'e')]
    pub(super) until_end: bool,

    /// Stop after this many records.
    #[arg(long, short = 'n', short_alias = 'c', aliases = ["num", "max-messages"], value_name = "NUMBER")]
    pub(super) count: Option<u64>,

    /// Begin with the records that the store received at this time, such as 2026-10-22T13:00:00Z, or 2h for two hours
    /// ago. The records' own timestamps do not count.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, conflicts_with_all = ["from_beginning", "group"])]
    pub(super) since: Option<PointInTime>,

    /// Stop before the records that the store received at this time. Without --since, implies --from-beginning.
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    pub(super) until: Option<PointInTime>,

    /// Read only this partition. The first is 0.
    #[arg(long, short, value_name = "NUMBER")]
    pub(super) partition: Option<u32>,

    /// Continue at the offsets of this Kafka group, and commit what was written out. A new group begins with the oldest
    /// record. The group must have no members.
    #[arg(long, short, value_name = "NAME")]
    pub(super) group: Option<String>,

    /// How long to wait for a response, and to retry while the store is unavailable.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout_seconds: u32,
}

impl ConsumeArgs {
    /// Prints records to standard output. Returns the process's exit status.
    pub fn run(&self, node: Remote) -> u8 {
        if self.format == LineFormat::Json && (!self.print.is_empty() || self.separator.is_some()) {
            report("a JSON line has all fields; leave out --print and --separator");
            return 2;
        }
        if self.begins_at_end() && io::stdout().is_terminal() {
            report("waiting for new records; for the stored ones, add --from-beginning or --last 10");
        }
        let flags = self.clone();
        let mut client = StatementClient::new(node, self.timeout_seconds);
        let stop = client.stop.clone();
        // Use another thread, so that a signal also ends a write to a pipe that is not read.
        let status = stop.run(
            move || match Consumer::start(&flags, &mut client).and_then(Consumer::run) {
                Ok(()) => 0,
                Err(ConsumeError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => 0,
                Err(error) => {
                    report(&error.to_string());
                    client.failure_status()
                }
            },
        );
        if status.is_none() && self.group.is_some() {
            report("stopped before the last commit; the group may get its last records again");
        }
        status.unwrap_or(StopSignal::STATUS)
    }

    pub(super) fn begins_at_end(&self) -> bool {
        let has_start = self.from_beginning || self.offset.is_some() || self.last.is_some() || self.since.is_some();
        !has_start && !self.until_end && self.until.is_none() && self.group.is_none()
    }

    /// The fields of a line that is not JSON.
    pub(super) fn fields(&self) -> Vec<Field> {
        match (&self.print[..], &self.separator) {
            ([], None) => vec![Field::Value],
            ([], Some(_)) => vec![Field::Key, Field::Value],
            (fields, _) => fields.to_vec(),
        }
    }

    /// Compares only two instants or two durations, because the store's clock may differ from this machine's.
    pub(super) fn has_reversed_times(&self) -> bool {
        match self.since.zip(self.until) {
            Some((PointInTime::At(since), PointInTime::At(until))) => since > until,
            Some((PointInTime::Ago(since), PointInTime::Ago(until))) => since < until,
            _ => false,
        }
    }

    /// Whether the command ends without a signal.
    pub(super) fn is_bounded(&self) -> bool {
        self.until_end || self.until.is_some() || self.last.is_some() || self.count.is_some()
    }
}
