//! The settings of a topic as flags. The parser of each flag returns a TessariQL value, which prints safely.

use ql::Value;
use ql::value::parse_duration;

const COMPACTION: &str = "Compacted topics";

#[derive(Clone, Debug, clap::Args)]
pub(super) struct TopicFlags {
    /// Delete records this long after they were written, such as 12h or 7d.
    #[arg(long, alias = "retention", value_name = "DURATION", value_parser = duration)]
    retain: Option<Value>,

    /// Delete the oldest records of each partition beyond this size, such as 10GB or 512MiB.
    #[arg(long, alias = "retention-bytes", value_name = "SIZE", value_parser = size)]
    retain_bytes: Option<Value>,

    /// Refuse larger batches of records.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Value>,

    /// Keep only the newest record of each key.
    #[arg(long)]
    compact: bool,

    /// Compact no record that is younger than this.
    #[arg(long, value_name = "DURATION", value_parser = duration, help_heading = COMPACTION)]
    min_lag: Option<Value>,

    /// Compact at the latest when a record has this age.
    #[arg(long, value_name = "DURATION", value_parser = duration, help_heading = COMPACTION)]
    max_lag: Option<Value>,

    /// Keep tombstones for this long.
    #[arg(long, value_name = "DURATION", value_parser = duration, help_heading = COMPACTION)]
    tombstones: Option<Value>,
}

impl TopicFlags {
    /// The clauses for DEFINE TOPIC or ALTER TOPIC. COMPACT comes first, because it removes a default retention.
    pub(super) fn clauses(&self) -> Vec<String> {
        let settings = [
            ("RETAIN", &self.retain),
            ("RETAIN BYTES", &self.retain_bytes),
            ("MAX BYTES", &self.max_bytes),
            ("MIN LAG", &self.min_lag),
            ("MAX LAG", &self.max_lag),
            ("TOMBSTONES", &self.tombstones),
        ];
        let given = settings
            .into_iter()
            .filter_map(|(keywords, value)| Some(format!("{keywords} {}", value.as_ref()?)));
        self.compact
            .then(|| "COMPACT".to_owned())
            .into_iter()
            .chain(given)
            .collect()
    }
}

fn duration(text: &str) -> Result<Value, &'static str> {
    let value = parse_duration(text).map(Value::Duration);
    value
        .or_else(|| none(text))
        .ok_or("give a duration such as 90m, 12h or 7d")
}

fn size(text: &str) -> Result<Value, &'static str> {
    let value = ql::parse_size(text).map(Value::from);
    value
        .or_else(|| none(text))
        .ok_or("give a size such as 4096, 512MiB or 10GB")
}

fn none(text: &str) -> Option<Value> {
    text.eq_ignore_ascii_case("none").then_some(Value::None)
}
