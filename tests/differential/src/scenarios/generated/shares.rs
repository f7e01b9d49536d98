//! Templates of the requests about share groups.

use super::Template;
use super::case::Case;
use crate::scenarios::share_groups::member::{ACCEPT, Member};
use anyhow::{Result, ensure};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::*;

pub const TEMPLATES: &[Template] = &[
    Template::new(ApiKey::ShareGroupHeartbeat, |case| {
        let member = member(case)?;
        case.encode(&member.heartbeat(0).with_member_epoch(member.epoch))
    }),
    Template::new(ApiKey::ShareGroupDescribe, |case| {
        let request = member(case)?.describe();
        case.encode(&request)
    }),
    Template::new(ApiKey::ShareFetch, |case| {
        let request = member_with_records(case)?.fetch(3, &[(0, 2, &[ACCEPT])]);
        case.encode(&request.with_max_wait_ms(1_000))
    })
    .then(fetch_as_other_member),
    Template::new(ApiKey::ShareAcknowledge, |case| {
        let request = member_with_records(case)?.acknowledge(&[(0, 2, &[ACCEPT])]);
        case.encode(&request)
    })
    .then(fetch_as_other_member),
    Template::new(ApiKey::DescribeShareGroupOffsets, |case| {
        case.call(0, &set_start(case, 4))?;
        let member = Member::new(case.groups[0].clone().into(), case.topics[0].clone());
        case.encode(&member.offsets(Some(&member.topic.name)))
    }),
    Template::new(ApiKey::AlterShareGroupOffsets, alter_start).then(read_start),
    Template::new(ApiKey::DeleteShareGroupOffsets, delete_start).then(read_start),
];

fn member(case: &mut Case) -> Result<Member> {
    let group = case.groups[0].clone().into();
    Member::of_group(case.session, group, case.topics[0].clone(), &[])
}

/// A member that has acquired the offsets 0 to 2.
fn member_with_records(case: &mut Case) -> Result<Member> {
    let mut member = member(case)?;
    let fetched = case.call(1, &member.fetch(3, &[]))?;
    let mut partitions = fetched.responses.iter().flat_map(|topic| &topic.partitions);
    ensure!(partitions.any(|partition| !partition.acquired_records.is_empty()));
    Ok(member)
}

/// Shows the records that no member holds. The group's start offset would show too little, because Kafka stores it
/// only now and then.
fn fetch_as_other_member(case: &mut Case) -> Result<String> {
    let member = Member::new(case.groups[0].clone().into(), case.topics[0].clone());
    case.read(1, &member.named("b").fetch(100, &[]).with_max_wait_ms(1_000))
}

fn set_start(case: &Case, offset: i64) -> AlterShareGroupOffsetsRequest {
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
    let topics = case.topic_names().map(|name| {
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(name)
            .with_partitions(vec![partition.clone()])
    });
    AlterShareGroupOffsetsRequest::default()
        .with_group_id(case.groups[0].clone().into())
        .with_topics(topics.into())
}

fn alter_start(case: &mut Case) -> Result<Vec<u8>> {
    case.call(0, &set_start(case, 4))?;
    case.encode(&set_start(case, 6))
}

fn delete_start(case: &mut Case) -> Result<Vec<u8>> {
    case.call(0, &set_start(case, 4))?;
    let named = |name| DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(name);
    let request = DeleteShareGroupOffsetsRequest::default().with_group_id(case.groups[0].clone().into());
    case.encode(&request.with_topics(case.topic_names().map(named).into()))
}

fn read_start(case: &mut Case) -> Result<String> {
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(case.groups[0].clone().into())
        .with_topics(None);
    case.read(0, &DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]))
}
