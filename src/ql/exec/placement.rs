//! Chooses the partition of a message.

use super::super::value::{Object, Value};
use cluster::catalog::Topic;
use std::sync::atomic::{AtomicU32, Ordering};

/// Chooses partitions by the hash of the key, or round-robin for messages without a key.
#[derive(Default)]
pub(super) struct Placement {
    /// The round-robin counters. Topics whose ids are equal modulo 32 share a counter.
    round_robin: [AtomicU32; 32],
}

impl Placement {
    /// Chooses a message's partition: by `key` if it has one, otherwise by the topic's `BY` field in `value`, and
    /// otherwise round-robin.
    pub(super) fn partition(&self, topic: &Topic, key: Option<&[u8]>, value: &Object) -> u32 {
        if key.is_some() {
            return self.partition_of_key(topic, key);
        }
        let field = topic.by.as_ref().and_then(|by| value.get(by));
        if let Some(Value::Bytes(bytes)) = field.filter(|_| topic.hashes_raw_bytes()) {
            return self.partition_of_key(topic, Some(bytes));
        }
        let text = field.and_then(Value::placement_text);
        self.partition_of_key(topic, text.as_deref().map(str::as_bytes))
    }

    /// The partition for a record with this key. Records without a key are spread round-robin.
    pub(super) fn partition_of_key(&self, topic: &Topic, key: Option<&[u8]>) -> u32 {
        // The cast loses nothing, because a topic's partition count fits a `u32`.
        let partitions = (topic.partitions.len() as u32).max(1);
        match key {
            Some(key) => partition_of(key, partitions),
            None if partitions == 1 => 0,
            None => {
                let counter = &self.round_robin[topic.id.0 as usize % self.round_robin.len()];
                counter.fetch_add(1, Ordering::Relaxed) % partitions
            }
        }
    }
}

/// The partition of a key according to the Java client and librdkafka's `murmur2_random`. `partitions` is the
/// topic's number of partitions, and must not be 0.
pub fn partition_of(key: &[u8], partitions: u32) -> u32 {
    (murmur2(key) & 0x7fff_ffff) % partitions
}

/// 32-bit MurmurHash2 with the seed of the Java client.
fn murmur2(bytes: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    // The cast would truncate a length of 4 GiB or more, but no key is that large.
    let mut h = 0x9747_b28c ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        h = h.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (at, byte) in rest.iter().enumerate() {
            h ^= u32::from(*byte) << (8 * at);
        }
        h = h.wrapping_mul(M);
    }
    h ^= h >> 13;
    h = h.wrapping_mul(M);
    h ^ (h >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_the_java_clients() {
        // Test vectors from the Java client's UtilsTest.
        for (key, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
        }
    }

    #[test]
    fn a_thousand_keys_land_where_java_puts_them() {
        let java = include_str!("../../../tests/data/placement/java.tsv");
        let mut keys = 0;
        for line in java.lines() {
            let columns: Vec<&str> = line.split('\t').collect();
            let &[key, of_3, of_12, of_1000] = columns.as_slice() else {
                panic!("{line}")
            };
            let text = Value::from(key).placement_text().expect("a string places");
            for (partitions, java) in [(3, of_3), (12, of_12), (1000, of_1000)] {
                let ours = partition_of(text.as_bytes(), partitions);
                assert_eq!(ours.to_string(), java, "{key} of {partitions}");
            }
            keys += 1;
        }
        assert_eq!(keys, 1000);
    }

    #[test]
    fn the_keys_of_the_documentation_land_where_it_says() {
        assert_eq!(partition_of(b"c-42", 3), 0);
        assert_eq!(partition_of(b"c-17", 3), 1);
    }
}
