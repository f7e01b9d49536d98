//! Kafka's embedded consumer protocol: the metadata and assignments that consumers exchange through a group.
//!
//! ```text
//!   subscription   version i16 | topics: count i32, (length i16, utf-8).. | user data | owned partitions (version 1)
//!   assignment     version i16 | topics: count i32, (length i16, utf-8, partitions: count i32, i32..).. | user data
//! ```
//!
//! User data is a length i32 and bytes. Owned partitions are encoded like assigned partitions. Every version begins
//! with these fields. The coordinator ignores the rest.

use super::member::MAX_METADATA_BYTES;
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The protocol type of consumers. Their metadata is a subscription.
pub const CONSUMER: &str = "consumer";
/// Lists with more topics than this are not decoded, because a decoded name takes about ten times its encoded size.
pub(super) const MAX_TOPICS: usize = 100_000;

/// Decodes the subscribed topics from a member's `metadata`. `None` if it is not a subscription, or exceeds
/// `MAX_METADATA_BYTES`.
pub fn topics(metadata: &[u8]) -> Option<BTreeSet<String>> {
    let (count, mut rest) = head(metadata).filter(|_| metadata.len() <= MAX_METADATA_BYTES)?;
    // A forged, huge topic count is harmless: each name takes at least two bytes, so decoding soon reaches the end of
    // the input.
    (0..count).map(|_| name(&mut rest)).collect()
}

/// A hash of a subscription's topics that does not depend on their order; `None` if `metadata` is not a subscription.
pub(super) fn fingerprint(metadata: &[u8]) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    topics(metadata)?.hash(&mut hasher);
    Some(hasher.finish())
}

/// Decodes the subscriptions, and returns all their topics. `None` if one of them can't be decoded. Most members of a
/// group send the same list of topics, so consecutive equal lists are decoded only once.
pub fn all_topics(subscriptions: Vec<Bytes>) -> Option<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    // The encoded bytes of the topic list that was decoded last. An identical list in the next subscription is skipped.
    let mut last = Bytes::new();
    for metadata in subscriptions {
        let (count, mut rest) = head(&metadata)?;
        if last.is_empty() || !metadata[2..].starts_with(&last) {
            for _ in 0..count {
                all.insert(name(&mut rest)?);
            }
            if all.len() > MAX_TOPICS {
                return None;
            }
            last = metadata.slice(2..metadata.len() - rest.len());
        }
    }
    Some(all)
}

type TopicPartitions = Vec<(String, Vec<i32>)>;

/// The assigned partitions; `None` if the bytes are not a consumer's assignment.
pub fn assigned(assignment: &[u8]) -> Option<TopicPartitions> {
    let (count, mut rest) = head(assignment)?;
    partitions(count, &mut rest)
}

/// Whether an assignment carries user data from its assignor.
pub(super) fn has_user_data(assignment: &[u8]) -> bool {
    let length =
        head(assignment).and_then(|(count, mut rest)| partitions(count, &mut rest).and_then(|_| number(&mut rest)));
    length.is_some_and(|length| length > 0)
}

/// The partitions that the sender of a subscription still owns. Only cooperative consumers keep partitions while they
/// rejoin.
pub(super) fn owned(metadata: &[u8]) -> Option<TopicPartitions> {
    let (count, mut rest) = head(metadata).filter(|_| metadata[..2] != [0, 0])?;
    (0..count).try_for_each(|_| name(&mut rest).map(drop))?;
    let user_data = usize::try_from(number(&mut rest)?).unwrap_or(0);
    rest = rest.get(user_data..)?;
    partitions(number(&mut rest)?, &mut rest)
}

/// Encodes an assignment of version 0, without user data.
pub(super) fn encode_assignment<'t>(topics: impl ExactSizeIterator<Item = (&'t str, &'t [i32])>) -> Bytes {
    let mut bytes = vec![0, 0];
    bytes.put_i32(topics.len() as i32);
    for (name, partitions) in topics {
        bytes.put_i16(name.len() as i16);
        bytes.put_slice(name.as_bytes());
        bytes.put_i32(partitions.len() as i32);
        partitions.iter().for_each(|index| bytes.put_i32(*index));
    }
    bytes.put_i32(-1);
    bytes.into()
}

fn partitions(topics: i32, rest: &mut &[u8]) -> Option<TopicPartitions> {
    let topic = |_| {
        let name = name(rest)?;
        let indexes = (0..number(rest)?).map(|_| number(rest));
        Some((name, indexes.collect::<Option<_>>()?))
    };
    (0..topics).map(topic).collect()
}

fn number(rest: &mut &[u8]) -> Option<i32> {
    rest.try_get_i32().ok()
}

/// Parses the start of a subscription: its version and its number of topics. Returns the number of topics, and the
/// remaining bytes.
fn head(mut bytes: &[u8]) -> Option<(i32, &[u8])> {
    let version = bytes.try_get_i16().ok()?;
    let count = number(&mut bytes)?;
    (version >= 0 && count <= MAX_TOPICS as i32).then_some((count, bytes))
}

fn name(rest: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(rest.try_get_i16().ok()?).ok()?;
    Some(std::str::from_utf8(rest.split_off(..length)?).ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|n| n.to_string()).collect()
    }

    #[test]
    fn reads_the_common_start_of_every_version() {
        let v1 = b"\x00\x01\x00\x00\x00\x02\x00\x01a\x00\x03b.c\xff\xff\xff\xff\x00\x00\x00\x00";
        assert_eq!(topics(v1), Some(set(&["a", "b.c"])));
        assert_eq!(topics(b"\x00\x00\x00\x00\x00\x00"), Some(set(&[])));
    }

    #[test]
    fn the_order_of_the_topics_does_not_matter() {
        let ab = fingerprint(b"\0\x01\0\0\0\x02\0\x01a\0\x01b");
        assert!(ab.is_some());
        assert_eq!(fingerprint(b"\0\x03\0\0\0\x03\0\x01b\0\x01a\0\x01bowned"), ab);
        assert_ne!(fingerprint(b"\0\x01\0\0\0\x01\0\x01a"), ab);
        assert_eq!(fingerprint(b"opaque"), None);
    }

    #[test]
    fn reads_the_topics_of_all_members() {
        let a = Bytes::from_static(b"\x00\x01\x00\x00\x00\x01\x00\x01a\xff\xff\xff\xff");
        let also_a = Bytes::from_static(b"\x00\x03\x00\x00\x00\x01\x00\x01a\x00\x00\x00\x02of");
        let ab = Bytes::from_static(b"\x00\x00\x00\x00\x00\x02\x00\x01a\x00\x01b");
        let none = Bytes::from_static(b"\x00\x00\x00\x00\x00\x00");
        let all = |members: &[&Bytes]| all_topics(members.iter().copied().cloned().collect());
        assert_eq!(all(&[]), Some(set(&[])));
        assert_eq!(all(&[&none, &a, &also_a]), Some(set(&["a"])));
        assert_eq!(all(&[&a, &also_a, &ab, &none, &a]), Some(set(&["a", "b"])));
        // The topic list equals that of the previous subscription, but the version is invalid.
        let invalid = Bytes::from_static(b"\xff\xff\x00\x00\x00\x01\x00\x01a");
        assert_eq!(all(&[&a, &invalid]), None);
        assert_eq!(all(&[&ab, &Bytes::new()]), None);
    }

    #[test]
    fn reads_an_assignment() {
        let two = b"\x00\x01\x00\x00\x00\x02\x00\x01a\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x03\
            \x00\x01b\x00\x00\x00\x00\xff\xff\xff\xff";
        let expected = vec![("a".to_owned(), vec![0, 3]), ("b".to_owned(), vec![])];
        assert_eq!(assigned(two), Some(expected));
        assert_eq!(assigned(&two[..20]), None);
        assert_eq!(assigned(b""), None, "a member that has none yet");
    }

    #[test]
    fn refuses_what_is_no_subscription() {
        for bad in [
            &b""[..],
            b"\x00",
            b"\x00\x00\x00\x00",
            b"\xff\xff\x00\x00\x00\x00",
            b"\x00\x00\x7f\xff\xff\xff",
            b"\x00\x00\x00\x00\x00\x01\x00\x05ab",
            b"\x00\x00\x00\x00\x00\x01\xff\xffab",
            b"\x00\x00\x00\x00\x00\x01\x00\x01\xff",
        ] {
            assert_eq!(topics(bad), None, "{bad:?}");
        }
    }
}
