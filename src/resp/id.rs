//! Entry ids: `<position>-<partition>`.
//!
//! A position is the Kafka offset plus one, so ids grow within a stream, as in Redis. An XADD without a partition
//! returns an id that tells which partition was chosen.
//!
//! Readers store the last id they have read under the stream's name. If a topic is dropped and declared again, its ids
//! must therefore be larger than all earlier ones: they grow by the topic's id in the catalog times [`IDS_PER_TOPIC`].
//! Offsets begin at 0 again, because Kafka clients recognise the new topic by its id.

use super::errors::RespError;
use cluster::catalog::Topic;
use partition_log::Offset;
use ql::MessagePosition;

/// Ids reserved per topic. They fit an `i64`, which some clients use, for up to eight million topics.
const IDS_PER_TOPIC: u64 = 1 << 40;

/// An id as sent by a client: any two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    first: u64,
    second: u64,
}

impl Id {
    /// Parses `N` or `N-M`; `missing` is the default for M.
    pub(crate) fn parse(text: &[u8], missing: u64) -> Result<Self, RespError> {
        let wrong = || RespError::invalid("Invalid stream ID specified as stream command argument");
        let text = std::str::from_utf8(text).map_err(|_| wrong())?;
        let number = |text: &str| {
            if text.bytes().all(|byte| byte.is_ascii_digit()) {
                text.parse::<u64>().map_err(|_| wrong())
            } else {
                Err(wrong())
            }
        };
        let (first, second) = match text.split_once('-') {
            Some((first, second)) => (number(first)?, number(second)?),
            None => (number(text)?, missing),
        };
        Ok(Self { first, second })
    }
}

/// Converts between the offsets and the ids of one stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ids {
    /// Added to each position.
    base: u64,
    partition: u32,
}

impl Ids {
    pub(crate) fn new(topic: &Topic, partition: u32) -> Self {
        let base = topic.generation().saturating_mul(IDS_PER_TOPIC);
        Self { base, partition }
    }

    /// The id of the entry at this offset.
    pub(crate) fn of(self, offset: Offset) -> String {
        let position = MessagePosition::of(offset).0;
        format!("{}-{}", self.base.saturating_add(position), self.partition)
    }

    /// The id of the entry before this offset; `0-0` if there never was one.
    pub(crate) fn before(self, offset: Offset) -> String {
        if offset > Offset(0) {
            self.of(offset - 1)
        } else {
            "0-0".to_owned()
        }
    }

    /// The offset of the entry with exactly this id, if the stream can have one.
    pub(crate) fn exact(self, id: Id) -> Option<Offset> {
        Some(self.at_or_after(id)).filter(|offset| *offset < self.after(id))
    }

    /// The first offset whose id is `id` or larger.
    pub(crate) fn at_or_after(self, id: Id) -> Offset {
        self.offset(id, u64::from(self.partition) >= id.second)
    }

    /// The first offset whose id is larger than `id`.
    pub(crate) fn after(self, id: Id) -> Offset {
        self.offset(id, u64::from(self.partition) > id.second)
    }

    /// The offset of the entry with the same first number if `same`, otherwise the next one.
    fn offset(self, id: Id, same: bool) -> Offset {
        let position = id.first.saturating_sub(self.base);
        MessagePosition(position.saturating_sub(same.into())).next_offset()
    }

    /// Converts the bounds of XRANGE to offsets. The end is exclusive.
    pub(crate) fn range(self, start: &[u8], end: &[u8]) -> Result<(Offset, Offset), RespError> {
        let from = match start {
            b"-" => Offset(0),
            b"+" => Offset::MAX,
            [b'(', rest @ ..] => self.after(Id::parse(rest, 0)?),
            whole => self.at_or_after(Id::parse(whole, 0)?),
        };
        // The end is the first offset beyond the bound.
        let to = match end {
            b"+" => Offset::MAX,
            b"-" => Offset(0),
            [b'(', rest @ ..] => self.at_or_after(Id::parse(rest, u64::MAX)?),
            whole => self.after(Id::parse(whole, u64::MAX)?),
        };
        Ok((from, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_of_its_name(partition: u32) -> Ids {
        Ids { base: 0, partition }
    }

    fn bounds(start: &str, end: &str, partition: u32) -> (Offset, Offset) {
        let ids = first_of_its_name(partition);
        ids.range(start.as_bytes(), end.as_bytes()).unwrap()
    }

    #[test]
    fn ids_of_a_later_topic_are_larger() {
        let (earlier, ids) = (
            first_of_its_name(3),
            Ids {
                base: 2 * IDS_PER_TOPIC,
                partition: 3,
            },
        );
        let id = |text: String| Id::parse(text.as_bytes(), 0).unwrap();
        assert!(id(ids.of(Offset(0))) > id(earlier.of(Offset(1 << 40))));
        for offset in [0, 1, 1 << 35] {
            assert_eq!(ids.at_or_after(id(ids.of(Offset(offset)))), Offset(offset));
            assert_eq!(ids.after(id(ids.of(Offset(offset)))), Offset(offset + 1));
            // For a reader of the earlier topic, all entries of this one are new.
            assert_eq!(ids.after(id(earlier.of(Offset(offset)))), Offset(0));
            assert_eq!(ids.at_or_after(id(earlier.of(Offset(offset)))), Offset(0));
        }
    }

    /// The offsets within a range in a partition of twenty entries, found by comparing ids.
    fn judged(start: (u64, u64, bool), end: (u64, u64, bool), partition: u32) -> Vec<Offset> {
        let within = |offset: &Offset| {
            let id = (offset.0 as u64 + 1, u64::from(partition));
            let (low, high) = ((start.0, start.1), (end.0, end.1));
            (if start.2 { id > low } else { id >= low }) && (if end.2 { id < high } else { id <= high })
        };
        (0..20).map(Offset).filter(within).collect()
    }

    #[test]
    fn bounds_are_those_of_comparing_ids() {
        for partition in [0, 1, 3] {
            for a in 0..6 {
                for b in 0..5 {
                    for (c, d) in [(0, 0), (3, 0), (4, 3), (5, 4)] {
                        for open in [(false, false), (true, false), (false, true), (true, true)] {
                            let mark = |open: bool| if open { "(" } else { "" };
                            let (start, end) = (format!("{}{a}-{b}", mark(open.0)), format!("{}{c}-{d}", mark(open.1)));
                            let (from, to) = bounds(&start, &end, partition);
                            let found: Vec<Offset> = (from.0..to.0.min(20)).map(Offset).collect();
                            let expected = judged((a, b, open.0), (c, d, open.1), partition);
                            assert_eq!(found, expected, "{start} {end} of {partition}");
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn halves_of_ids_mean_what_they_mean_in_redis() {
        assert_eq!(bounds("-", "+", 0), (Offset(0), Offset::MAX));
        assert_eq!(bounds("5", "5", 0), (Offset(4), Offset(5)));
        assert_eq!(bounds("5", "5", 7), (Offset(4), Offset(5)));
        assert_eq!(
            bounds("18446744073709551615", "18446744073709551615-3", 0).0,
            Offset::MAX
        );
        for wrong in [
            "",
            "x",
            "1-",
            "-1",
            "1-2-3",
            "+1",
            "18446744073709551616",
            "1 ",
            "*",
            "$",
        ] {
            assert!(Id::parse(wrong.as_bytes(), 0).is_err(), "{wrong:?}");
        }
        assert!(Id::parse(b"\xff", 0).is_err());
        assert_eq!(first_of_its_name(0).of(Offset(0)), "1-0");
        assert_eq!(first_of_its_name(2).of(Offset(41)), "42-2");
    }
}
