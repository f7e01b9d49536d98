//! Keys: a topic name, optionally with a partition.
//!
//! ```text
//!   shop.orders.payments          the topic; a stream if it has one partition
//!   shop.orders.payments/2        partition 2 of it, always a stream
//! ```

use super::errors::RespError;
use cluster::catalog::Topic;

/// Bytes of a key that an error message repeats.
const MAX_SHOWN_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key<'a> {
    /// The topic's name, as sent.
    pub name: &'a str,
    /// The partition, if the key has one.
    pub partition: Option<u32>,
}

impl<'a> Key<'a> {
    pub(crate) fn parse(key: &'a [u8]) -> Result<Self, RespError> {
        let text = std::str::from_utf8(key)
            .map_err(|_| RespError::invalid("invalid key: it must be a topic name in UTF-8"))?;
        let Some((name, number)) = text.split_once('/') else {
            return Ok(Self {
                name: text,
                partition: None,
            });
        };
        let wrong = || RespError::invalid("invalid key: it must be TOPIC, or TOPIC/N for partition N");
        // Only the canonical form of a number is valid, so that each stream has one key.
        let plain = number.bytes().all(|byte| byte.is_ascii_digit()) && (number == "0" || !number.starts_with('0'));
        let partition = number.parse().ok().filter(|_| plain).ok_or_else(wrong)?;
        Ok(Self {
            name,
            partition: Some(partition),
        })
    }

    /// The partition in the key, if the topic has it; `None` if the key has none.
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

    /// The partition that the key stands for. A topic with several partitions needs one in the key.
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

/// A key as shown in error messages and the audit log.
pub(crate) fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[..key.len().min(MAX_SHOWN_BYTES)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_a_name_and_a_number() {
        let key = |name, partition| Ok(Key { name, partition });
        assert_eq!(Key::parse(b"a.b.c"), key("a.b.c", None));
        assert_eq!(Key::parse(b"c/0"), key("c", Some(0)));
        assert_eq!(Key::parse(b"c/12"), key("c", Some(12)));
        assert_eq!(Key::parse(b""), key("", None));
        for wrong in ["c/", "c/01", "c/00", "c/+1", "c/1/2", "c/x", "c/4294967296"] {
            assert!(Key::parse(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(Key::parse(b"\xff").is_err());
    }
}
