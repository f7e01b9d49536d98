//! Parses DEFINE TOPIC and ALTER TOPIC.

use super::super::ast::Declaration;
use super::super::error::{Error, ErrorKind};
use super::super::lexer::Token;
use super::super::value::Value;
use super::Parser;
use super::literal::{MAX_INT, wrong};
use cluster::catalog::{Cleanup, CleanupChange, CleanupPolicy, MAX_PARTITIONS, TopicChange, TopicSpec};

/// The largest size setting of a batch or a segment, in bytes. Kafka clients hold these sizes in a signed 32-bit
/// integer.
const MAX_SIZE_BYTES: u64 = i32::MAX as u64;

impl Parser<'_> {
    pub(super) fn define_topic(&mut self) -> Result<Declaration, Error> {
        let if_not_exists = self.if_not_exists()?;
        let name = self.topic()?;
        let mut spec = TopicSpec {
            partitions: 1,
            ..TopicSpec::default()
        };
        let mut partitions = None;
        let mut compact = None;
        while self.clause(&mut partitions, "PARTITIONS", |parser| {
            let count = parser.count(1, MAX_PARTITIONS.into())?;
            let by = if parser.eat("BY")? { Some(parser.field()?) } else { None };
            Ok((count, by))
        })? || self.clause(&mut compact, "COMPACT", |_| Ok(()))?
            || self.topic_setting(&mut spec)?
        {}
        if let Some((count, by)) = partitions {
            spec.partitions = count;
            spec.by = by;
        }
        if compact.is_none() && !spec.cleanup.is_default() {
            let message = "the topic has compaction settings, but is not compacted; add COMPACT";
            return Err(self.invalid(message));
        }
        let has_retention = spec.retain_ms.or(spec.retain_bytes).is_some();
        spec.cleanup.policy = CleanupPolicy::new(compact.is_some(), has_retention);
        Ok(Declaration::DefineTopic {
            if_not_exists,
            name,
            spec,
        })
    }

    /// Parses one setting of a new topic. Returns false if the next token does not begin a setting.
    fn topic_setting(&mut self, spec: &mut TopicSpec) -> Result<bool, Error> {
        let cleanup = &mut spec.cleanup;
        if self.eat("MAX")? {
            match self.one_of(&["BYTES", "LAG"])? {
                "BYTES" => self.once(&mut spec.max_bytes, "MAX BYTES", |parser| {
                    parser.count(1, MAX_SIZE_BYTES)
                }),
                _ => self.once(&mut cleanup.max_lag_ms, "MAX LAG", |parser| {
                    parser.positive_ms("MAX LAG")
                }),
            }
        } else if self.eat("RETAIN")? {
            if self.retains_bytes()? {
                self.once(&mut spec.retain_bytes, "RETAIN BYTES", |parser| {
                    parser.count(1, MAX_INT)
                })
            } else {
                self.once(&mut spec.retain_ms, "RETAIN", |parser| parser.positive_ms("RETAIN"))
            }
        } else if self.eat("SEGMENT")? {
            if self.eat("BYTES")? {
                self.once(&mut cleanup.segment_bytes, "SEGMENT BYTES", Self::segment_bytes)
            } else {
                self.once(&mut cleanup.segment_ms, "SEGMENT", |parser| {
                    parser.positive_ms("SEGMENT")
                })
            }
        } else {
            Ok(self.clause(&mut cleanup.min_lag_ms, "MIN LAG", Self::ms)?
                || self.clause(&mut cleanup.tombstone_ms, "TOMBSTONES", Self::ms)?
                || self.clause(&mut cleanup.min_dirty_ratio, "DIRTY RATIO", Self::ratio)?)
        }
    }

    pub(super) fn alter_topic(&mut self) -> Result<Declaration, Error> {
        let name = self.topic()?;
        let clauses = [
            "PARTITIONS",
            "RETAIN",
            "MAX",
            "COMPACT",
            "MIN",
            "TOMBSTONES",
            "DIRTY",
            "SEGMENT",
        ];
        let change = match self.one_of(&clauses)? {
            "PARTITIONS" => TopicChange::Partitions(self.count(1, MAX_PARTITIONS.into())?),
            "RETAIN" if self.retains_bytes()? => {
                TopicChange::RetainBytes(self.or_none(|parser| parser.count(1, MAX_INT))?)
            }
            "RETAIN" => TopicChange::RetainMs(self.or_none(|parser| parser.positive_ms("RETAIN"))?),
            "MAX" => match self.one_of(&["BYTES", "LAG"])? {
                "BYTES" => TopicChange::MaxBytes(self.or_none(|parser| parser.count(1, MAX_SIZE_BYTES))?),
                _ => {
                    let lag = self.or_none(|parser| parser.positive_ms("MAX LAG"))?;
                    TopicChange::Cleanup(CleanupChange::MaxLagMs(lag))
                }
            },
            keyword => TopicChange::Cleanup(self.cleanup_change(keyword)?),
        };
        Ok(Declaration::AlterTopic { name, change })
    }

    /// Parses the rest of a clause about compaction or segments, such as `MIN LAG`. `keyword` is the clause's first
    /// word.
    fn cleanup_change(&mut self, keyword: &str) -> Result<CleanupChange, Error> {
        Ok(match keyword {
            "COMPACT" if self.eat("NONE")? => CleanupChange::Policy(CleanupPolicy::Delete),
            "COMPACT" => CleanupChange::Policy(CleanupPolicy::Compact),
            "MIN" => {
                self.expect("LAG")?;
                CleanupChange::MinLagMs(self.or_none(Self::ms)?)
            }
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
