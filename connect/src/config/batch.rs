//! `deliver.batch`: how many records one delivery may have.

use super::{ConfigError, Source, duration, invalid};
use bytesize::ByteSize;
use serde::Deserialize;
use std::time::Duration;

const MAX_RECORDS: usize = 1_000_000;
const MAX_WAIT: Duration = Duration::from_secs(3600);

/// The limits of a batch. It is delivered as soon as it reaches one of them.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Batch {
    /// The maximum number of records: 1 to 1,000,000.
    pub records: usize,
    /// The maximum size of the JSON array, at most `source.buffer`. A larger event is delivered in a batch of its own.
    pub bytes: ByteSize,
    /// How long a record waits for others to fill its batch: at most an hour.
    #[serde(deserialize_with = "duration")]
    pub wait: Duration,
}

impl Default for Batch {
    fn default() -> Self {
        Self {
            records: 10_000,
            bytes: ByteSize::mib(8),
            wait: Duration::from_secs(1),
        }
    }
}

impl Batch {
    /// The limits without `deliver.batch`.
    pub const SINGLE: Self = Self {
        records: 1,
        bytes: ByteSize::b(u64::MAX),
        wait: Duration::ZERO,
    };

    pub fn max_bytes(&self) -> usize {
        usize::try_from(self.bytes.as_u64()).unwrap_or(usize::MAX)
    }

    pub(super) fn check(&self, source: &Source) -> Result<(), ConfigError> {
        let Self { records, bytes, wait } = self;
        if !(1..=MAX_RECORDS).contains(records) {
            return Err(invalid(format!(
                "deliver.batch.records is {records}: use 1 to {MAX_RECORDS}"
            )));
        }
        if *bytes > source.buffer {
            return Err(invalid(format!(
                "deliver.batch.bytes is {bytes}, which does not fit into source.buffer ({}): lower it, or raise the \
                 buffer",
                source.buffer
            )));
        }
        if *wait > MAX_WAIT {
            return Err(invalid(format!("deliver.batch.wait is {wait:?}: use 1h or less")));
        }
        Ok(())
    }
}
