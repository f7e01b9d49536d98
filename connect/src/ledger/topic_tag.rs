//! Tags an offset commit with the id of its topic. Kafka stores commits by topic name, which a later topic can reuse.

/// Identifies a topic by a hash of its cluster's id and a hash of its topic id. The tag is appended to the metadata of
/// an offset commit, as `@` and 16 hexadecimal digits. A tessaridb node uses it to recognise the consumer groups that
/// belong to connectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("@{cluster:08x}{topic:08x}")]
pub struct TopicTag {
    cluster: u32,
    topic: u32,
}

impl TopicTag {
    /// Length of the text form.
    pub(super) const LENGTH: usize = 17;

    /// The tag of the topic with this id (KIP-516).
    pub fn new(cluster_id: &str, topic_id: u128) -> Self {
        Self {
            cluster: crc_fast::crc32_iscsi(cluster_id.as_bytes()),
            topic: crc_fast::crc32_iscsi(&topic_id.to_be_bytes()),
        }
    }

    /// Whether this topic is a recreation of the `former` topic: it has another id in the same cluster. Offsets of
    /// `former` are then invalid. If `former` is in another cluster, the result is false, because a mirroring tool is
    /// assumed to have copied the offsets along with the records.
    pub fn replaces(self, former: Self) -> bool {
        self.cluster == former.cluster && self.topic != former.topic
    }

    /// Splits the metadata of an offset commit into the text before the tag, and the tag. `None` if the metadata has no
    /// tag.
    pub(crate) fn split(metadata: &str) -> Option<(&str, Self)> {
        let (rest, digits) = metadata.rsplit_once('@')?;
        let hash = |digits| u32::from_str_radix(digits, 16).ok();
        let (cluster, topic) = digits.split_at_checked(8).filter(|(_, topic)| topic.len() == 8)?;
        let cluster = hash(cluster)?;
        let topic = hash(topic)?;
        Some((rest, Self { cluster, topic }))
    }
}
