//! The client's side of a fetch session with one member (KIP-227), for the partitions of one topic.

use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use std::collections::BTreeMap;

/// Drop it after a request has failed. The default one asks for a new session.
#[derive(Default)]
pub struct FetchSession {
    id: i32,
    epoch: i32,
    /// The fetch offsets that the member knows, by partition.
    offsets: BTreeMap<i32, i64>,
    /// The last response for each partition, without records. It stays valid for as long as incremental responses omit
    /// the partition.
    responses: BTreeMap<i32, PartitionData>,
}

impl FetchSession {
    pub fn is_open(&self) -> bool {
        self.id != 0
    }

    /// Reduces a full request to what has changed.
    pub fn reduce(&mut self, mut request: FetchRequest) -> FetchRequest {
        let topic = &mut request.topics[0];
        let offsets = topic.partitions.iter().map(|p| (p.partition, p.fetch_offset)).collect();
        let mut known = std::mem::replace(&mut self.offsets, offsets);
        topic
            .partitions
            .retain(|p| known.remove(&p.partition) != Some(p.fetch_offset));
        if !known.is_empty() {
            self.responses.retain(|partition, _| !known.contains_key(partition));
            let forgotten = ForgottenTopic::default()
                .with_topic(topic.topic.clone())
                .with_partitions(known.into_keys().collect());
            request.forgotten_topics_data.push(forgotten);
        }
        request.topics.retain(|topic| !topic.partitions.is_empty());
        request.with_session_id(self.id).with_session_epoch(self.epoch)
    }

    /// Returns the response for every partition, including the partitions that an incremental `response` omits.
    pub fn complete(&mut self, response: FetchResponse) -> BTreeMap<i32, PartitionData> {
        let mut all = self.responses.clone();
        for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            self.responses
                .insert(partition.partition_index, partition.clone().with_records(None));
            all.insert(partition.partition_index, partition);
        }
        self.id = response.session_id;
        self.epoch += 1;
        if !self.is_open() {
            *self = Self::default();
        }
        all
    }
}
