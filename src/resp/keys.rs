//! Keys: a topic name, optionally with a partition.
//!
//! ```text
//!   shop.orders.payments          the topic; a stream if it has one partition
//!   shop.orders.payments/2        partition 2 of it, always a stream
//!   jobs:mail                     the topic jobs_x3A_mail, because Kafka allows no colon
//! ```

use super::errors::RespError;
use super::number::integer;
use cluster::catalog::{MAX_TOPIC_NAME, Topic};
use std::borrow::Cow;

/// Error messages show at most this many bytes of a key.
const MAX_SHOWN_BYTES: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key<'a> {
    /// The topic's name.
    pub name: Cow<'a, str>,
    /// The partition, if the Redis key names one.
    pub partition: Option<u32>,
}

impl<'a> Key<'a> {
    pub(crate) fn parse(key: &'a [u8]) -> Self {
        let (name, partition) = split_partition(key).unzip();
        Self {
            name: topic_name(name.unwrap_or(key)),
            partition,
        }
    }

    /// Returns the partition that the key names, or `None` if it names none. Fails if the topic has no such partition.
    pub(crate) fn partition_of(&self, topic: &Topic) -> Result<Option<u32>, RespError> {
        let count = topic.partitions.len();
        match self.partition {
            Some(index) if index as usize >= count => Err(RespError::invalid(format!(
                "{} has no partition {index}: it has {count}, numbered from 0",
                self.name
            ))),
            named => Ok(named),
        }
    }

    /// Returns the partition that the key stands for. If the topic has several partitions, the key must name one of
    /// them.
    pub(crate) fn stream_of(&self, topic: &Topic) -> Result<u32, RespError> {
        match (self.partition_of(topic)?, topic.partitions.len()) {
            (Some(index), _) => Ok(index),
            (None, ..=1) => Ok(0),
            (None, count) => Err(RespError::invalid(format!(
                "{0} has {count} partitions, each a stream of its own: use {0}/0 to {0}/{1}",
                self.name,
                count - 1
            ))),
        }
    }
}

fn split_partition(key: &[u8]) -> Option<(&[u8], u32)> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    // Only the canonical form of a number counts, so that each partition has one key.
    let number = integer(&key[slash + 1..])?;
    Some((&key[..slash], number.try_into().ok()?))
}

fn is_legal(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

/// Converts a Redis key to a topic name. Each byte that Kafka forbids in topic names becomes `_xHH_`, where `HH` is its
/// hexadecimal value. An underscore that would look like the start of such an escape is also escaped, so different keys
/// get different names.
fn topic_name(key: &[u8]) -> Cow<'_, str> {
    // Truncate the key to bound the memory use. A name of this length is refused anyway.
    let key = &key[..key.len().min(4 * MAX_TOPIC_NAME)];
    let is_escaped = |at: usize| match key[at..] {
        [
            b'_',
            b'x',
            b'0'..=b'9' | b'A'..=b'F',
            b'0'..=b'9' | b'A'..=b'F',
            next,
            ..,
        ] => next == b'_' || !is_legal(next),
        _ => !is_legal(key[at]),
    };
    if !(0..key.len()).any(is_escaped) {
        return String::from_utf8_lossy(key);
    }
    let mut name = String::new();
    for (at, byte) in key.iter().enumerate() {
        if is_escaped(at) {
            name += &format!("_x{byte:02X}_");
        } else {
            name.push(char::from(*byte));
        }
    }
    name.into()
}

/// A key as shown in error messages and the audit log.
pub(crate) fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[..key.len().min(MAX_SHOWN_BYTES)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_a_name_or_a_name_and_a_number() {
        for (key, name, partition) in [
            ("a.b.c_d", "a.b.c_d", None),
            ("c/0", "c", Some(0)),
            ("jobs:mail/12", "jobs_x3A_mail", Some(12)),
            ("jobs_x3A_mail", "jobs_x5F_x3A_mail", None),
            ("c/01", "c_x2F_01", None),
            ("c/-0", "c_x2F_-0", None),
            ("é/x", "_xC3__xA9__x2F_x", None),
        ] {
            let parsed = Key::parse(key.as_bytes());
            assert_eq!((&*parsed.name, parsed.partition), (name, partition));
        }
    }

    #[test]
    fn two_keys_never_share_a_name() {
        use itertools::Itertools;
        let keys = (1..=6).flat_map(|length| {
            vec![["_", ":", "x3A", "x5F"]; length]
                .into_iter()
                .multi_cartesian_product()
        });
        assert!(
            keys.map(|parts| topic_name(parts.concat().as_bytes()).into_owned())
                .all_unique()
        );
    }
}
