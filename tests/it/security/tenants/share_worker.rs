//! A member of the share group `g`, in single requests.

use super::*;
use crate::support::requests::topic_id;
use harness::wait::eventually;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};

/// Changes a setting of a group. The error is the node's message.
pub fn configure(wire: &mut Wire, name: &str, (key, value): (&str, &str)) -> Result<(), String> {
    const GROUP: i8 = 32;
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let altered: IncrementalAlterConfigsResponse = wire.call(ApiKey::IncrementalAlterConfigs, 1, &request);
    match &altered.responses[0] {
        response if response.error_code == 0 => Ok(()),
        response => Err(format!("{:?}", response.error_message)),
    }
}

pub struct ShareWorker {
    wire: Wire,
    id: String,
    session_epoch: i32,
}

impl ShareWorker {
    /// Returns when the member has partitions of all topics.
    pub fn join(mut wire: Wire, topics: &[&str]) -> Self {
        let id = uuid::Uuid::new_v4().to_string();
        let mut request = ShareGroupHeartbeatRequest::default()
            .with_group_id(group("g"))
            .with_member_id(text(&id))
            .with_subscribed_topic_names(Some(topics.iter().copied().map(topic).collect()));
        eventually("the member has its partitions", || {
            let response: ShareGroupHeartbeatResponse = wire.call(ApiKey::ShareGroupHeartbeat, 1, &request);
            request.member_epoch = response.member_epoch.max(0);
            match response.assignment {
                Some(assignment) if assignment.topic_partitions.len() == topics.len() => Ok(()),
                _ => Err(response.error_code),
            }
        });
        Self {
            wire,
            id,
            session_epoch: 0,
        }
    }

    /// Acquires the available records of a topic, and returns their number.
    pub fn take(&mut self, name: &str) -> i64 {
        let response = self.fetch(name, Vec::new(), 5_000);
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let runs = partitions.flat_map(|partition| &partition.acquired_records);
        runs.map(|run| run.last_offset - run.first_offset + 1).sum()
    }

    /// Rejects the record at offset 0.
    pub fn reject_first(&mut self, name: &str) {
        const REJECT: i8 = 3;
        self.fetch(
            name,
            vec![AcknowledgementBatch::default().with_acknowledge_types(vec![REJECT])],
            0,
        );
    }

    fn fetch(&mut self, name: &str, acknowledged: Vec<AcknowledgementBatch>, wait_ms: i32) -> ShareFetchResponse {
        let partition = FetchPartition::default().with_acknowledgement_batches(acknowledged);
        let topic = FetchTopic::default()
            .with_topic_id(topic_id(&mut self.wire, name))
            .with_partitions(vec![partition]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(group("g")))
            .with_member_id(Some(text(&self.id)))
            .with_share_session_epoch(self.session_epoch)
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_records(500)
            .with_batch_size(500)
            .with_topics(vec![topic]);
        self.session_epoch += 1;
        let response: ShareFetchResponse = self.wire.call(ApiKey::ShareFetch, 2, &request);
        assert_eq!(response.error_code, 0);
        response
    }
}
