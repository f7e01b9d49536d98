//! Templates of the requests that write and read records.

use super::Template;
use super::case::Case;
use crate::batch::Batch;
use crate::scenarios::requests::*;
use anyhow::Result;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::*;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub const TEMPLATES: &[Template] = &[
    Template::new(ApiKey::Produce, produce_to_both).then(|case| case.read(7, &offsets_at(case, LATEST))),
    Template::new(ApiKey::Fetch, fetch_from_both),
    Template::new(ApiKey::ListOffsets, |case| case.encode(&offsets_at(case, LATEST))),
    Template::new(ApiKey::Metadata, |case| {
        case.encode(&metadata(&case.topic_names()).with_allow_auto_topic_creation(true))
    }),
    Template::new(ApiKey::DeleteRecords, delete_records).then(|case| case.read(7, &offsets_at(case, EARLIEST))),
    Template::new(ApiKey::InitProducerId, |case| case.encode(&init_producer())),
    Template::new(ApiKey::OffsetForLeaderEpoch, end_of_epoch),
];

fn produce_to_both(case: &mut Case) -> Result<Vec<u8>> {
    case.use_own_topics()?;
    let batch = Batch::of(case.session.time(), &["d"]).encode()?;
    let [mut request, second] = case.topics.each_ref().map(|topic| produce(topic, 0, batch.clone()));
    request.topic_data.extend(second.topic_data);
    case.encode(&request)
}

fn fetch_from_both(case: &mut Case) -> Result<Vec<u8>> {
    let [mut request, second] = case.topics.each_ref().map(|topic| fetch(topic, 0, 3));
    request.topics.extend(second.topics);
    case.encode(&request)
}

fn offsets_at(case: &Case, timestamp: i64) -> ListOffsetsRequest {
    let [mut request, second] = case.topic_names().map(|name| list_offsets(&name, &[(0, timestamp)]));
    request.topics.extend(second.topics);
    request
}

fn delete_records(case: &mut Case) -> Result<Vec<u8>> {
    case.use_own_topics()?;
    let topics = case.topic_names().map(|name| {
        DeleteRecordsTopic::default()
            .with_name(name)
            .with_partitions(vec![DeleteRecordsPartition::default().with_offset(3)])
    });
    let request = DeleteRecordsRequest::default().with_topics(topics.into());
    case.encode(&request.with_timeout_ms(10_000))
}

fn end_of_epoch(case: &mut Case) -> Result<Vec<u8>> {
    let described = case.call(9, &metadata(&case.topic_names()))?;
    let topics = case.topic_names().map(|name| {
        let topic = described.topics.iter().find(|topic| topic.name.as_ref() == Some(&name));
        let epoch = topic.map_or(-1, |topic| topic.partitions[0].leader_epoch);
        OffsetForLeaderTopic::default()
            .with_topic(name)
            .with_partitions(vec![OffsetForLeaderPartition::default().with_leader_epoch(epoch)])
    });
    case.encode(&OffsetForLeaderEpochRequest::default().with_topics(topics.into()))
}
