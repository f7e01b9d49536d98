//! The requests of a share group's member.

use crate::batch::Batch;
use crate::normal::Projection;
use crate::scenarios::requests::{Topic, produce, text};
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

pub const GAP: i8 = 0;
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;

const GROUP_RESOURCE: i8 = 32;

/// The first offset, the last one, and their types.
pub type Acknowledged = (i64, i64, &'static [i8]);

#[derive(Clone)]
pub struct Member {
    pub group: GroupId,
    pub topic: Topic,
    id: StrBytes,
    pub epoch: i32,
    /// That of its last request.
    session_epoch: i32,
}

impl Member {
    /// The member `a` of a group with these settings. Its topic has three batches of three records.
    pub fn of_new_group(s: &mut Session, settings: &[(&str, &str)]) -> Result<Self> {
        // Kafka needs one more epoch, in which it initialises the partitions.
        s.look(Projection::hide(&[
            "heartbeat_interval_ms",
            "member_epoch",
            "group_epoch",
            "assignment_epoch",
        ]));
        let name = s.topic("t", 1)?;
        let topic = Topic {
            id: s.topic_id(&name)?,
            name,
        };
        for _ in 0..3 {
            s.quiet(9, &produce(&topic, 0, Batch::of(s.time(), &["a", "b", "c"]).encode()?))?;
        }
        let group = s.group("g").into();
        Self::of_group(s, group, topic, settings)
    }

    /// The member `a` of a new group that reads `topic` from its beginning.
    pub fn of_group(s: &mut Session, group: GroupId, topic: Topic, settings: &[(&str, &str)]) -> Result<Self> {
        for (name, value) in [("share.auto.offset.reset", "earliest")].iter().chain(settings) {
            set(s, &group, name, value)?;
        }
        let mut member = Self::new(group, topic);
        member.join(s).map(|()| member)
    }

    /// The member `a`, before it joins.
    pub fn new(group: GroupId, topic: Topic) -> Self {
        Self {
            group,
            topic,
            id: text("a"),
            epoch: 0,
            session_epoch: -1,
        }
    }

    /// Joins, and waits for the partition.
    pub fn join(&mut self, s: &mut Session) -> Result<()> {
        self.epoch = 0;
        s.until("the member has its partition", |s| {
            let response = s.quiet(1, &self.heartbeat(self.epoch))?;
            self.epoch = response.member_epoch;
            Ok(response
                .assignment
                .is_some_and(|assignment| !assignment.topic_partitions.is_empty()))
        })
    }

    /// A member of the same group, without a session.
    pub fn named(&self, id: &str) -> Self {
        Self {
            id: text(id),
            session_epoch: -1,
            ..self.clone()
        }
    }

    pub fn heartbeat(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_member_epoch(epoch)
            .with_subscribed_topic_names((epoch == 0).then(|| vec![self.topic.name.clone()]))
    }

    pub fn describe(&self) -> ShareGroupDescribeRequest {
        ShareGroupDescribeRequest::default().with_group_ids(vec![self.group.clone()])
    }

    pub fn offsets(&self, topic: Option<&TopicName>) -> DescribeShareGroupOffsetsRequest {
        let topics = topic.map(|name| {
            vec![
                DescribeShareGroupOffsetsRequestTopic::default()
                    .with_topic_name(name.clone())
                    .with_partitions(vec![0]),
            ]
        });
        let group = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(self.group.clone())
            .with_topics(topics);
        DescribeShareGroupOffsetsRequest::default().with_groups(vec![group])
    }

    /// The next request of its session.
    pub fn fetch(&mut self, records: i32, acknowledged: &[Acknowledged]) -> ShareFetchRequest {
        use share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
        let batches = acknowledged.iter().map(|&(first, last, types)| {
            AcknowledgementBatch::default()
                .with_first_offset(first)
                .with_last_offset(last)
                .with_acknowledge_types(types.into())
        });
        let partition = FetchPartition::default().with_acknowledgement_batches(batches.collect());
        self.session_epoch += 1;
        ShareFetchRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.id.clone()))
            .with_share_session_epoch(self.session_epoch)
            .with_max_wait_ms(20_000)
            .with_min_bytes(1)
            .with_max_records(records)
            .with_batch_size(records)
            .with_topics(vec![
                FetchTopic::default()
                    .with_topic_id(self.topic.id)
                    .with_partitions(vec![partition]),
            ])
    }

    /// The same without a fetch.
    pub fn acknowledge(&mut self, acknowledged: &[Acknowledged]) -> ShareAcknowledgeRequest {
        use share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch};
        let batches = acknowledged.iter().map(|&(first, last, types)| {
            AcknowledgementBatch::default()
                .with_first_offset(first)
                .with_last_offset(last)
                .with_acknowledge_types(types.into())
        });
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(batches.collect());
        self.session_epoch += 1;
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.id.clone()))
            .with_share_session_epoch(self.session_epoch)
            .with_topics(vec![
                AcknowledgeTopic::default()
                    .with_topic_id(self.topic.id)
                    .with_partitions(vec![partition]),
            ])
    }
}

pub fn alter_setting(group: &GroupId, name: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text(name))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(group.0.clone());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])])
}

pub fn describe_setting(group: &GroupId, name: &str) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(group.0.clone());
    DescribeConfigsRequest::default().with_resources(vec![resource.with_configuration_keys(Some(vec![text(name)]))])
}

/// Sets a value, and waits until it is in effect. Not recorded.
pub fn set(s: &mut Session, group: &GroupId, name: &str, value: &str) -> Result<()> {
    s.quiet(1, &alter_setting(group, name, value))?;
    s.until("the value is known", |s| {
        let response = s.quiet(4, &describe_setting(group, name))?;
        Ok(response.results[0]
            .configs
            .iter()
            .any(|config| config.value.as_deref() == Some(value)))
    })
}
