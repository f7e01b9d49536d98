//! Parses and builds the ids of stream entries, which have the form `<time in ms>-<position>`. [`broker::entry_ids`]
//! finds the record for an id.

use super::errors::RespError;
use super::reply::Reply;
use broker::entry_ids::{EntryId, entry_id, successor};
use core::fmt::NumBuffer;
use partition_log::Offset;

/// The smallest entry id, which Redis writes as `-`.
pub(crate) const MIN: EntryId = EntryId { ms: 0, position: 0 };
/// The largest entry id, which Redis writes as `+`. No entry has it.
pub(crate) const MAX: EntryId = EntryId {
    ms: u64::MAX,
    position: u64::MAX,
};

/// Parses `N-M`, or `N` as `N-0`.
pub(crate) fn parse(text: &[u8]) -> Result<EntryId, RespError> {
    parse_with(text, 0)
}

/// Parses an entry id `<time>-<position>`. If the text has only a time, the position defaults to `missing`.
fn parse_with(text: &[u8], missing: u64) -> Result<EntryId, RespError> {
    let wrong = || RespError::invalid("Invalid stream ID specified as stream command argument");
    let text = std::str::from_utf8(text).map_err(|_| wrong())?;
    let number = |text: &str| {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            text.parse::<u64>().map_err(|_| wrong())
        } else {
            Err(wrong())
        }
    };
    let (ms, position) = match text.split_once('-') {
        Some((ms, position)) => (number(ms)?, number(position)?),
        None => (number(text)?, missing),
    };
    Ok(EntryId { ms, position })
}

/// Parses the start of an id range. Returns the first id within the range.
pub(crate) fn parse_start(text: &[u8]) -> Result<EntryId, RespError> {
    match text {
        b"-" => Ok(MIN),
        b"+" => Ok(MAX),
        [b'(', rest @ ..] => parse(rest).map(successor),
        whole => parse(whole),
    }
}

/// Parses the end of an id range. Returns the first id beyond the range.
pub(crate) fn parse_end(text: &[u8]) -> Result<EntryId, RespError> {
    match text {
        b"-" => Ok(MIN),
        b"+" => Ok(MAX),
        [b'(', rest @ ..] => match parse_with(rest, u64::MAX)? {
            MIN => Err(RespError::invalid("invalid end ID for the interval")),
            id => Ok(id),
        },
        whole => parse_with(whole, u64::MAX).map(successor),
    }
}

pub(crate) fn text(id: EntryId) -> String {
    let [mut ms, mut position] = [NumBuffer::new(), NumBuffer::new()];
    [id.ms.format_into(&mut ms), id.position.format_into(&mut position)].join("-")
}

impl From<EntryId> for Reply {
    fn from(id: EntryId) -> Self {
        Self::text(text(id))
    }
}

/// Builds the entry id of the record at `offset`. `id_ms` is the id's time part, or `None` if the record's append time
/// was lost. That is an error: a substitute time would change an id that clients may already know.
pub(crate) fn of_record(id_ms: Option<i64>, offset: Offset) -> Result<EntryId, RespError> {
    id_ms.map(|ms| entry_id(ms, offset)).ok_or_else(|| {
        RespError::invalid(format!(
            "a damaged index has lost the id of the entry at position {}; \
             wait for its repair, or read it with TessariQL",
            offset + 1
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_as_a_bound_covers_all_entries_of_its_millisecond() {
        for (bound, start, end) in [
            ("5", "5-0", "6-0"),
            ("5-3", "5-3", "5-4"),
            ("(5-3", "5-4", "5-3"),
            ("(5", "5-1", "5-18446744073709551615"),
        ] {
            assert_eq!(text(parse_start(bound.as_bytes()).unwrap()), start);
            assert_eq!(text(parse_end(bound.as_bytes()).unwrap()), end);
        }
        assert_eq!(parse_end(b"18446744073709551615"), Ok(MAX));
    }

    #[test]
    fn an_id_is_one_or_two_plain_numbers() {
        for wrong in ",x,1-,-1,1-2-3,+1,18446744073709551616,1 ,*,$".split(',') {
            assert!(parse(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
        assert!(parse(b"\xff").is_err());
    }
}
