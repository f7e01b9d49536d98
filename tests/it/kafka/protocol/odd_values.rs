//! Values that Kafka ignores or repairs. The generated comparison in `tests/differential` tries them in every field.

use super::*;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};

/// The Erlang clients brod and wolff send this.
#[test]
fn an_empty_transactional_id_counts_as_none() {
    let (_node, mut wire) = node();
    create(&mut wire, "t", 1, &[]);
    let mut code = |id, batch| {
        let request = produce_request(-1, "t", &[(0, batch)]).with_transactional_id(Some(text(id).into()));
        let response: ProduceResponse = wire.call(ApiKey::Produce, 7, &request);
        response.responses[0].partition_responses[0].error_code
    };
    let mut transactional = batch(1).to_vec();
    transactional[22] |= 0x10;
    let crc = batch_crc(&transactional);
    transactional[17..21].copy_from_slice(&crc.to_be_bytes());
    assert_eq!(code("", batch(2)), 0);
    assert_eq!(code(" ", batch(1)), 53);
    assert_eq!(code("", transactional.into()), 53);
    assert_eq!(batches(records(&fetch_one(&mut wire, "t", 0))).len(), 1);
}

/// A log shipper that takes the topic from each line sends such names.
#[test]
fn a_name_that_is_not_utf8_fails_alone() {
    let (_node, mut wire) = node();
    create(&mut wire, "good", 1, &[]);
    let topics = ["good", LATIN1].map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
    let request = MetadataRequest::default().with_topics(Some(topics.into()));
    for version in [1, 13] {
        let response: MetadataResponse = call_in_latin1(&mut wire, ApiKey::Metadata, version, &request);
        let topics = response.topics.into_iter().map(|topic| (topic.name, topic.error_code));
        let expected = [("good", 0), ("caf\u{fffd}", 17)].map(|(name, code)| (Some(topic_name(name)), code));
        assert_eq!(Vec::from_iter(topics), expected);
    }

    let mut request = produce_request(-1, LATIN1, &[(0, batch(1))]);
    let good = produce_request(-1, "good", &[(0, batch(3))]);
    request.topic_data.extend(good.topic_data);
    let response: ProduceResponse = call_in_latin1(&mut wire, ApiKey::Produce, 9, &request);
    let codes = response.responses.iter().map(|t| t.partition_responses[0].error_code);
    assert_eq!(Vec::from_iter(codes), [17, 0]);
    assert_eq!(list_offset(&mut wire, "good", -1).1, 3);
}

#[test]
fn the_log_names_the_client_the_request_and_the_field_that_cannot_be_decoded() {
    let (node, mut wire) = node();
    // Metadata 1 from the client `old`, for one topic whose name is null.
    wire.frame(b"\0\x03\0\x01\0\0\0\x01\0\x03old\0\0\0\x01\xff\xff");
    assert!(wire.is_closed());
    node.until_logged("can't decode Metadata version 1 of client \"old\": topics.name is null");
}

/// A client that leaves a leader epoch unset sends 0. In Kafka, that is the epoch of a new topic.
#[test]
fn the_leader_epoch_0_is_neither_fenced_nor_truncated() {
    let (_node, mut wire) = node();
    create(&mut wire, "t", 1, &[]);
    produce_one(&mut wire, "t", batch(3));
    let partition = fetch_partition(0, 1, 1 << 20).with_current_leader_epoch(0);
    let request = fetch_request(vec![fetch_topic("t", vec![partition.with_last_fetched_epoch(0)])]);
    let response: FetchResponse = wire.call(ApiKey::Fetch, 12, &request);
    assert_eq!(batches(records(&response.responses[0].partitions[0])).len(), 1);

    let partition = OffsetForLeaderPartition::default().with_leader_epoch(0);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name("t"))
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let response: OffsetForLeaderEpochResponse = wire.call(ApiKey::OffsetForLeaderEpoch, 4, &request);
    assert_eq!(response.topics[0].partitions[0].end_offset, 3);
}

#[test]
fn an_error_message_that_quotes_the_longest_name_fits_into_the_response() {
    let (_node, mut wire) = node();
    let broker = describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(text(&"x".repeat(i16::MAX as usize)));
    let request = DescribeConfigsRequest::default().with_resources(vec![broker]);
    let response: DescribeConfigsResponse = wire.call(ApiKey::DescribeConfigs, 1, &request);
    assert_eq!(response.results[0].error_code, 42);
}

/// Otherwise one member would close the connections of the group's leader, and of each tool that describes the group.
#[test]
fn a_member_with_the_longest_client_id_fits_into_responses() {
    let (_node, mut wire) = node();
    create(&mut wire, "t", 1, &[]);
    let protocol = join_group_request::JoinGroupRequestProtocol::default().with_name(text("plain"));
    let join = JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type(text("connect"))
        .with_protocols(vec![protocol]);
    // JoinGroup 2 from a client whose id is not UTF-8.
    let mut frame = BytesMut::from(&b"\0\x0b\0\x02\0\0\0\0\x7f\xff"[..]);
    frame.put_bytes(0xe9, i16::MAX as usize);
    kafka_protocol::protocol::Encodable::encode(&join, &mut frame, 2).unwrap();
    harness::wait::until("the member has joined", || {
        wire.frame(&frame);
        wire.receive::<JoinGroupResponse>(ApiKey::JoinGroup, 2, 0).error_code == 0
    });
    let request = DescribeGroupsRequest::default().with_groups(vec![join.group_id]);
    let response: DescribeGroupsResponse = wire.call(ApiKey::DescribeGroups, 2, &request);
    assert_eq!(response.groups[0].members.len(), 1);
}
