//! Where `tessaridb consume` begins with `--offset` and `--last`.

use super::client::{Repeat, StatementClient};
use crate::remote::AttemptError;
use ql::ast::TopicName;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// The value of `--offset`. It applies to each partition, as in kcat and rpk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartOffset {
    Oldest,
    At(i64),
    /// This many offsets before the end.
    BeforeEnd(i64),
}

impl StartOffset {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match (text, text.parse::<i64>()) {
            ("start" | "beginning" | "earliest" | "oldest", _) => Ok(Self::Oldest),
            ("end" | "latest" | "newest", _) => Ok(Self::BeforeEnd(0)),
            // In rpk, a plus sign counts from the oldest record.
            (_, Ok(offset)) if text.starts_with(|c: char| c.is_ascii_digit()) => Ok(Self::At(offset)),
            (_, Ok(offset)) if text.starts_with('-') => Ok(Self::BeforeEnd(offset.saturating_neg())),
            _ => Err("give start, end, an offset such as 5, or a count such as -10; for a time, use --since"),
        }
    }

    /// Where to begin in a partition that holds the offsets `stored`. An offset outside them becomes the nearer end.
    pub(super) fn resolve(self, stored: &Range<i64>) -> i64 {
        let wanted = match self {
            Self::Oldest => stored.start,
            Self::At(offset) => offset,
            Self::BeforeEnd(count) => stored.end.saturating_sub(count),
        };
        wanted.min(stored.end).max(stored.start)
    }
}

/// The offsets of the `count` records that the topic received last, in each partition that has some of them. Only a
/// read finds them, because offsets have gaps after compaction.
pub(super) fn last_records(
    client: &mut StatementClient,
    topic: &TopicName,
    partition: Option<u32>,
    count: u64,
) -> Result<BTreeMap<u32, Range<i64>>, AttemptError> {
    #[derive(Deserialize)]
    struct Page {
        records: Vec<Record>,
        #[serde(default)]
        notes: Vec<Note>,
    }
    #[derive(Deserialize)]
    struct Record {
        value: Place,
    }
    #[derive(Deserialize)]
    struct Place {
        /// Left out if only one partition is read.
        partition: Option<u32>,
        /// The record's offset plus 1.
        position: i64,
    }
    #[derive(Deserialize)]
    struct Note {
        rest: Option<String>,
    }
    let clause = partition.map_or_else(String::new, |index| format!(" PARTITION {index}"));
    let mut rest = Some(format!("READ FROM {topic}{clause} LAST {count}"));
    let mut found = BTreeMap::new();
    while let Some(statement) = rest {
        let page: Page = client.run(&statement, &[], Repeat::UntilStopped)?.outcome()?;
        for Record { value: place } in page.records {
            let (index, position) = (place.partition.or(partition).unwrap_or(0), place.position);
            let offsets = found.entry(index).or_insert(position - 1..position);
            *offsets = offsets.start.min(position - 1)..offsets.end.max(position);
        }
        rest = page.notes.into_iter().find_map(|note| note.rest);
    }
    Ok(found)
}
