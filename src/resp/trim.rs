//! The trim clause of XTRIM and XADD.
//!
//! ```text
//!   MAXLEN|MINID [=|~] threshold [LIMIT count]
//! ```

use super::call::RespCall;
use super::decode::Command;
use super::errors::RespError;
use super::id;
use super::number::integer;
use super::stream::StreamPartition;
use broker::entry_ids::EntryId;
use broker::{Broker, OffsetQuery};
use cluster::catalog::{CleanupPolicy, Topic};
use partition_log::Offset;
use std::ops::Range;

/// With `~`, XADD trims only if at least this many entries can be removed, because each trim is a replicated and synced
/// command.
const MIN_TRIM_ENTRIES: i64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    keep: TrimThreshold,
    /// True for `~`, which allows more entries to remain than the threshold asks for.
    is_approximate: bool,
    /// Maximum number of entries to remove.
    limit: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrimThreshold {
    /// Keep this many of the newest entries.
    Newest(i64),
    /// Keep the entries from this id on.
    From(EntryId),
}

impl Trim {
    /// Parses the clause that starts at argument `at`. Also returns the index of the first argument after the clause.
    pub(crate) fn parse(command: &Command, at: usize) -> Result<(Self, usize), RespError> {
        let argument = |at| command.argument(at);
        let by_id = match argument(at).to_ascii_lowercase().as_slice() {
            b"minid" => true,
            b"maxlen" => false,
            _ => return Err(RespError::syntax()),
        };
        let (is_approximate, at) = match argument(at + 1) {
            b"~" => (true, at + 2),
            b"=" => (false, at + 2),
            _ => (false, at + 1),
        };
        let keep = if by_id {
            TrimThreshold::From(id::parse(argument(at))?)
        } else {
            TrimThreshold::Newest(count(argument(at), "The MAXLEN argument must be >= 0.")?)
        };
        let mut trim = Self {
            keep,
            is_approximate,
            limit: None,
        };
        if !argument(at + 1).eq_ignore_ascii_case(b"limit") {
            return Ok((trim, at + 1));
        }
        if !is_approximate {
            return Err(RespError::invalid(
                "syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        // As in Redis, 0 means no limit.
        trim.limit = Some(count(argument(at + 2), "The LIMIT argument must be >= 0.")?).filter(|limit| *limit > 0);
        Ok((trim, at + 3))
    }

    /// Refuses a trim that the topic's cleanup policy does not allow.
    pub(crate) fn check(&self, topic: &Topic) -> Result<(), RespError> {
        let advice = match (topic.cleanup.policy, self.keep) {
            (CleanupPolicy::Compact, _) => "it cannot be trimmed; remove a key with a tombstone, or set RETAIN first",
            // Each trim would have to read all the entries that it keeps.
            (CleanupPolicy::CompactDelete, TrimThreshold::Newest(_)) => {
                "its length is costly to find; trim it with MINID"
            }
            _ => return Ok(()),
        };
        Err(RespError::invalid(format!("{} is compacted, so {advice}", topic.name)))
    }

    /// Formats the threshold as it is written in a command, such as `MAXLEN 100`.
    pub(crate) fn threshold(&self) -> String {
        match self.keep {
            TrimThreshold::Newest(count) => format!("MAXLEN {count}"),
            TrimThreshold::From(id) => format!("MINID {}", id::text(id)),
        }
    }

    /// The number of entries to keep, if the trim uses MAXLEN.
    pub(crate) fn max_length(&self) -> Option<i64> {
        match self.keep {
            TrimThreshold::Newest(count) => Some(count),
            TrimThreshold::From(_) => None,
        }
    }

    /// The same trim, with MAXLEN raised by the gaps that compaction has left among the entries to keep.
    pub(crate) async fn with_gaps(
        self,
        call: &RespCall<'_>,
        stream: &StreamPartition,
        stored: Range<Offset>,
    ) -> Result<Self, RespError> {
        let may_have_gaps = call.shared.broker.queries.may_have_gaps(&stream.topic, stream.index);
        let Some(count) = self.max_length().filter(|_| may_have_gaps) else {
            return Ok(self);
        };
        let start = stream.start_of_last(call, stored.clone(), count as usize).await?;
        let keep = TrimThreshold::Newest(stored.end - start);
        Ok(Self { keep, ..self })
    }

    /// Whether the offsets `kept` have as many entries as MAXLEN asks for. Gaps can make them fewer.
    pub(crate) async fn keeps_enough(&self, broker: &Broker, stream: &StreamPartition, kept: Range<Offset>) -> bool {
        let Some(wanted) = self.max_length() else { return true };
        let counted = broker.queries.count_records(&stream.topic, stream.index, kept).await;
        counted.is_ok_and(|count| count >= wanted)
    }

    /// Returns the log start offset after this trim, for a stream that now has the offsets `stored`. `None` if nothing
    /// is to be removed.
    pub(crate) async fn start(
        &self,
        broker: &Broker,
        stream: &StreamPartition,
        stored: Range<Offset>,
    ) -> Result<Option<Offset>, RespError> {
        let to = match self.keep {
            TrimThreshold::Newest(count) => stored.end - count,
            TrimThreshold::From(id) => stream.lower_bound(broker, id).await?,
        };
        let limit = self.limit.unwrap_or(i64::MAX);
        let to = to.min(stored.end).min(stored.start.saturating_add(limit));
        Ok((to > stored.start).then_some(to))
    }

    /// The log start from which LIMIT counts. Earlier commands may have trimmed the stream since it was at `known`.
    pub(crate) async fn current_start(&self, broker: &Broker, stream: &StreamPartition, known: Offset) -> Offset {
        if self.limit.is_none() {
            return known;
        }
        let now = broker
            .queries
            .query_offset(&stream.topic, stream.index, OffsetQuery::Unconfirmed);
        now.await.map_or(known, |now| now.offsets.log_start.max(known))
    }

    /// An XADD skips its trim if the trim would remove fewer entries than this.
    pub(crate) fn min_entries(&self) -> i64 {
        match (self.is_approximate, self.limit) {
            (false, _) => 1,
            (true, None) => MIN_TRIM_ENTRIES,
            (true, Some(limit)) => MIN_TRIM_ENTRIES.min(limit),
        }
    }
}

fn count(text: &[u8], negative: &str) -> Result<i64, RespError> {
    let number = integer(text).ok_or_else(|| RespError::invalid("value is not an integer or out of range"))?;
    match number {
        0.. => Ok(number),
        _ => Err(RespError::invalid(negative)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::decode::{CommandDecoder, CommandLimits};
    use super::*;
    use bytes::BytesMut;

    fn parsed(line: &str) -> Result<(Trim, usize), RespError> {
        let limits = CommandLimits {
            bytes: 1000,
            arguments: 10,
        };
        let mut buffer = BytesMut::from(format!("xtrim s {line}\n").as_bytes());
        let command = CommandDecoder::default().next(&mut buffer, limits).unwrap().unwrap();
        Trim::parse(&command, 2)
    }

    #[test]
    fn a_clause_has_a_threshold_and_a_limit() {
        for (line, threshold, limit, min_entries) in [
            ("maxlen = 489", "MAXLEN 489", None, 1),
            ("MAXLEN ~ 0 LIMIT 7", "MAXLEN 0", Some(7), 7),
            ("MAXLEN ~ 0 LIMIT 0", "MAXLEN 0", None, 100),
            ("MINID 12", "MINID 12-0", None, 1),
        ] {
            let (trim, behind) = parsed(line).unwrap();
            assert_eq!(behind, 2 + line.split(' ').count(), "{line}");
            assert_eq!(
                (&*trim.threshold(), trim.limit, trim.min_entries()),
                (threshold, limit, min_entries)
            );
        }
    }

    #[test]
    fn a_clause_without_a_threshold_is_refused() {
        for line in [
            "MAXLEN",
            "MAXLEN -1",
            "MAXLEN x",
            "MAXLEN ~",
            "MINID x",
            "MAXLEN 5 LIMIT 3",
            "MAXLEN ~ 5 LIMIT",
            "MAXLEN ~ 5 LIMIT -1",
            "LENGTH 5",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
