//! Parses DEFINE TOPIC and ALTER TOPIC.

use super::super::ast::Declaration;
use super::super::error::{Error, ErrorKind};
use super::super::lexer::Token;
use super::super::value::Value;
use super::Parser;
use super::literal::{MAX_INT, wrong};
use crate::topic_clauses::{CODECS, COMPRESSION, GZIP_LEVEL, ZSTD_LEVEL, new_topic, written};
use cluster::catalog::{Cleanup, CleanupChange, CleanupPolicy, MAX_PARTITIONS, TopicChange};
use std::ops::RangeInclusive;

/// The largest size setting of a batch or a segment, in bytes. Kafka clients hold these sizes in a signed 32-bit
/// integer.
const MAX_SIZE_BYTES: u64 = i32::MAX as u64;

/// The first words of the clauses.
const CLAUSES: [&str; 12] = [
    "PARTITIONS",
    "RETAIN",
    "MAX",
    "COMPACT",
    "MIN",
    "TOMBSTONES",
    "DIRTY",
    "SEGMENT",
    "APPEND",
    "COMPRESSION",
    "GZIP",
    "ZSTD",
];

impl Parser<'_> {
    pub(super) fn define_topic(&mut self) -> Result<Declaration, Error> {
        let if_not_exists = self.if_not_exists()?;
        let name = self.topic()?;
        let mut by = None;
        let mut clauses = Vec::new();
        while self.topic_clause(&mut clauses)? {
            if let Some(TopicChange::Partitions(_)) = clauses.last() {
                self.clause(&mut by, "BY", |parser| parser.or_none(Self::field))?;
            }
        }
        let cleanup = new_topic(&clauses).cleanup;
        if !cleanup.policy.compacts() && !cleanup.is_default() {
            let message = "the topic has compaction settings, but is not compacted; add COMPACT";
            return Err(self.invalid(message));
        }
        Ok(Declaration::DefineTopic {
            if_not_exists,
            name,
            by,
            clauses,
        })
    }

    pub(super) fn alter_topic(&mut self) -> Result<Declaration, Error> {
        let name = self.topic()?;
        let mut clauses = Vec::new();
        while self.topic_clause(&mut clauses)? {}
        if clauses.is_empty() {
            return Err(self.unexpected(&CLAUSES.join(" or ")));
        }
        Ok(Declaration::AlterTopic { name, clauses })
    }

    /// Parses one clause into `clauses`. Returns false if the next token does not begin a clause.
    fn topic_clause(&mut self, clauses: &mut Vec<TopicChange>) -> Result<bool, Error> {
        for keyword in CLAUSES {
            if self.eat(keyword)? {
                let clause = self.topic_change(keyword)?;
                let (name, _) = written(&clause);
                if clauses.iter().any(|other| written(other).0 == name) {
                    return Err(ErrorKind::DuplicateClause(name).at(self.last));
                }
                clauses.push(clause);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Parses the rest of the clause whose first word is `keyword`.
    fn topic_change(&mut self, keyword: &str) -> Result<TopicChange, Error> {
        Ok(match keyword {
            "PARTITIONS" => TopicChange::Partitions(self.count(1, MAX_PARTITIONS.into())?),
            "RETAIN" if self.retains_bytes()? => {
                TopicChange::RetainBytes(self.or_none(|parser| parser.count(1, MAX_INT))?)
            }
            "RETAIN" => TopicChange::RetainMs(self.or_none(|parser| parser.positive_ms("RETAIN"))?),
            "MAX" => match self.one_of(&["BYTES", "LAG", "AHEAD", "BEHIND"])? {
                "BYTES" => TopicChange::MaxBytes(self.or_none(|parser| parser.count(1, MAX_SIZE_BYTES))?),
                "AHEAD" => TopicChange::MaxAheadMs(self.or_none(Self::ms)?),
                "BEHIND" => TopicChange::MaxBehindMs(self.or_none(Self::ms)?),
                _ => {
                    let lag = self.or_none(|parser| parser.positive_ms("MAX LAG"))?;
                    TopicChange::Cleanup(CleanupChange::MaxLagMs(lag))
                }
            },
            "MIN" => match self.one_of(&["LAG", "REPLICAS"])? {
                "LAG" => TopicChange::Cleanup(CleanupChange::MinLagMs(self.or_none(Self::ms)?)),
                _ => TopicChange::MinInSync(self.or_none(|parser| parser.count(1, u8::MAX.into()))?),
            },
            "APPEND" => {
                self.expect("TIME")?;
                TopicChange::LogAppendTime(!self.eat("NONE")?)
            }
            "COMPRESSION" => {
                let codec = self.or_none(|parser| parser.one_of(&CODECS))?;
                TopicChange::KafkaConfig(COMPRESSION.to_owned(), codec.map(str::to_owned))
            }
            "GZIP" => self.level(GZIP_LEVEL, 1..=9)?,
            "ZSTD" => self.level(ZSTD_LEVEL, -131_072..=22)?,
            keyword => TopicChange::Cleanup(self.cleanup_change(keyword)?),
        })
    }

    /// Parses `LEVEL n` as a value of the Kafka config `key`.
    fn level(&mut self, key: &str, levels: RangeInclusive<i64>) -> Result<TopicChange, Error> {
        self.expect("LEVEL")?;
        let level = self.or_none(|parser| match parser.spanned()? {
            (Value::Int(level), _) if levels.contains(&level) => Ok(level.to_string()),
            _ => Err(parser.invalid(format!("give a level from {} to {}", levels.start(), levels.end()))),
        })?;
        Ok(TopicChange::KafkaConfig(key.to_owned(), level))
    }

    /// Parses the rest of a clause about compaction or segments, such as `DIRTY RATIO`. `keyword` is the clause's first
    /// word.
    fn cleanup_change(&mut self, keyword: &str) -> Result<CleanupChange, Error> {
        Ok(match keyword {
            "COMPACT" if self.eat("NONE")? => CleanupChange::Policy(CleanupPolicy::Delete),
            "COMPACT" => CleanupChange::Policy(CleanupPolicy::Compact),
            "TOMBSTONES" => CleanupChange::TombstoneMs(self.or_none(Self::ms)?),
            "DIRTY" => {
                self.expect("RATIO")?;
                CleanupChange::MinDirtyRatio(self.or_none(Self::ratio)?)
            }
            _ if self.eat("BYTES")? => CleanupChange::SegmentBytes(self.or_none(Self::segment_bytes)?),
            _ => CleanupChange::SegmentMs(self.or_none(|parser| parser.positive_ms("SEGMENT"))?),
        })
    }

    /// Parses a duration, and returns it in milliseconds.
    pub(super) fn ms(&mut self) -> Result<u64, Error> {
        Ok(u64::try_from(self.duration()?.as_millis()).unwrap_or(MAX_INT))
    }

    pub(super) fn positive_ms(&mut self, clause: &str) -> Result<u64, Error> {
        match self.ms()? {
            0 => Err(self.invalid(format!("{clause} must be at least 1ms"))),
            ms => Ok(ms),
        }
    }

    /// Whether a RETAIN clause gives a size. Consumes `BYTES`, which is optional before a number with a unit.
    fn retains_bytes(&mut self) -> Result<bool, Error> {
        Ok(self.eat("BYTES")? || matches!(self.peek()?.0, Token::Size(_)))
    }

    fn segment_bytes(&mut self) -> Result<u64, Error> {
        self.count(Cleanup::MIN_SEGMENT_BYTES.into(), MAX_SIZE_BYTES)
    }

    fn ratio(&mut self) -> Result<f64, Error> {
        let (ratio, span) = match self.spanned()? {
            (Value::Int(number), span) => (number as f64, span),
            (Value::Float(number), span) => (number, span),
            other => return Err(wrong("a number from 0 to 1", &other)),
        };
        if !(0.0..=1.0).contains(&ratio) {
            return Err(ErrorKind::InvalidValue(format!("{ratio} is not between 0 and 1")).at(span));
        }
        Ok(ratio)
    }
}
