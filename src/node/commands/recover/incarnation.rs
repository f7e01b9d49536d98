//! The id of a new incarnation. It is all that the operator carries to the other survivors, so it also tells them which
//! topics the recovered catalog knows. They can then name the records that they will delete.

use cluster::catalog::CatalogState;
use uuid::{Builder, Uuid, Version};

/// The last bits of the id are the next topic id of the recovered catalog. The others are random.
const TOPIC_MASK: u128 = (1 << 48) - 1;

/// A new id for an incarnation that continues `catalog`.
pub(super) fn new_id(catalog: &CatalogState) -> Uuid {
    let next_topic = u128::from(catalog.next_topic_id().0).min(TOPIC_MASK);
    let bits = Uuid::new_v4().as_u128() & !TOPIC_MASK | next_topic;
    Builder::from_custom_bytes(bits.to_be_bytes()).into_uuid()
}

/// One line for each topic of `own`, this node's catalog, that the incarnation `id` has missed.
pub(super) fn missed_topics(id: Uuid, own: &CatalogState) -> String {
    if id.get_version() != Some(Version::Custom) || own.incarnation() == Some(id) {
        return String::new();
    }
    let next_topic = id.as_u128() & TOPIC_MASK;
    let missed = own.topics().filter(|topic| u128::from(topic.id.0) >= next_topic);
    let line =
        |name| format!("the recovered catalog has missed the topic {name}, so the next start deletes its records\n");
    missed.map(|topic| line(topic.full_name())).collect()
}
