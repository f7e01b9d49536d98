//! Remembers the topic names to which a connection's consumer subscribes, so that Metadata can report the same names.
//!
//! A topic can have a short and a full name. KIP-848 assigns topics by id. librdkafka then asks Metadata for their
//! names, on its connection to the coordinator. The application expects the name that it has subscribed to.

use kafka_protocol::messages::TopicName;
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Maximum number of topic names that a connection remembers from its last subscription.
const MAX_NAMES: usize = 10_000;

/// The topic names that the connection's client last subscribed to, as sorted hashes.
#[derive(Debug, Default)]
pub(crate) struct SubscribedNames(Mutex<Vec<u64>>);

impl SubscribedNames {
    pub(crate) fn set(&self, names: &[TopicName]) {
        let mut hashes: Vec<u64> = names.iter().take(MAX_NAMES).map(|name| hash(name)).collect();
        hashes.sort_unstable();
        *self.0.lock() = hashes;
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.lock().binary_search(&hash(name)).is_ok()
    }
}

fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}
