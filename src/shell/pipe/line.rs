//! How `tessaridb produce` turns a line into a record.

use super::LineFormat;
use super::json::JsonRecord;
use bytes::Bytes;
use record::{Compression, CopiedRecord, HeaderView, Offset, TimestampType};

/// The flags that say what a line means. kcat and rpk have the same short names.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LineFlags {
    /// What a line contains.
    #[arg(long, value_enum, default_value = "raw")]
    pub(super) format: LineFormat,

    /// The key of each record whose line has none.
    #[arg(long, short, value_name = "KEY")]
    key: Option<String>,

    /// Split each line into its key and its value, at the first occurrence of this text. \t means a tab, and
    /// \x1f that byte.
    #[arg(long, short = 'K', alias = "separator", value_name = "TEXT", value_parser = super::separator)]
    pub(super) key_separator: Option<Bytes>,

    /// Add a header to each record. Can be repeated.
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,

    /// Store an empty value as null, and also an empty key before the separator. In a compacted topic, a null value
    /// deletes its key.
    #[arg(long, short = 'Z')]
    tombstone: bool,

    /// Write all records to this partition, which keeps them in order. By default, a JSON line's partition counts, then
    /// the hash of its key. Other lines are spread over the partitions.
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(..=i64::from(i32::MAX)))]
    pub(super) partition: Option<u32>,

    /// Ignore the partitions in JSON lines. Use this to copy into a topic with another number of partitions.
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
}

/// Also accepts rpk's `NAME:VALUE`.
fn header(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').or_else(|| text.split_once(':'));
    let (name, value) = parts.ok_or("give NAME=VALUE, such as source=web")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl LineFlags {
    /// Whether `line` is only white space, and can't be a record in this format.
    pub(super) fn skips(&self, line: &[u8]) -> bool {
        line.trim_ascii().is_empty() && self.parse(line, 0, |_, _| Ok(())).is_err()
    }

    /// Calls `add` with the record of `line`, and with its partition if that is given.
    ///
    /// # Errors
    /// What is wrong with the line, or the error of `add`.
    pub(super) fn parse(
        &self,
        line: &[u8],
        now_ms: i64,
        add: impl FnOnce(Option<u32>, CopiedRecord<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let json = (self.format == LineFormat::Json).then(|| JsonRecord::parse(line));
        let json = json.transpose()?;
        let mut partition = self.partition;
        let mut record = CopiedRecord {
            offset: Offset(0),
            timestamp: now_ms,
            timestamp_type: TimestampType::CreateTime,
            key: None,
            value: Some(line),
            headers: Vec::new(),
            compression: Compression::None,
        };
        if let Some(json) = &json {
            record = json.record(record);
            partition = partition.or_else(|| json.partition.filter(|_| !self.repartition));
        } else if let Some(separator) = &self.key_separator {
            let mut windows = line.windows(separator.len());
            if let Some(at) = windows.position(|window| window == &separator[..]) {
                record.key = Some(&line[..at]).filter(|key| !(self.tombstone && key.is_empty()));
                record.value = Some(&line[at + separator.len()..]);
            } else if self.key.is_none() {
                let separator = separator.escape_ascii();
                return Err(format!(
                    "it has no \"{separator}\" after a key; --key gives such lines a key"
                ));
            }
        }
        record.key = record.key.or_else(|| self.key.as_deref().map(str::as_bytes));
        record.value.take_if(|value| self.tombstone && value.is_empty());
        record
            .headers
            .extend(self.headers.iter().map(|(name, value)| HeaderView {
                key: name.as_bytes(),
                value: Some(value.as_bytes()),
            }));
        add(partition, record)
    }
}
