//! Every supported request kind, sent by every kind of user.

use super::*;

/// A row of the matrix: the request kind, a label, the request, and the expected result for each of [`CALLERS`]. The
/// request gets the id of [`TOPIC`], and the name of its user.
type Row = (ApiKey, &'static str, fn(&mut Wire, Uuid, &str) -> i16, [i16; 8]);

const X: i16 = CLOSED;

/// The order matters: each row relies on the state that the rows before it left.
pub(crate) const MATRIX: &[Row] = &[
    (
        ApiKey::ApiVersions,
        "",
        |wire, _, _| {
            let request = ApiVersionsRequest::default();
            let response: Option<ApiVersionsResponse> = wire.ask(ApiKey::ApiVersions, 2, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [0, 0, 0, 0, 0, 0, 0, 0],
    ),
    (
        ApiKey::SaslHandshake,
        "",
        |wire, _, _| {
            let request = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
            let response: Option<SaslHandshakeResponse> = wire.ask(ApiKey::SaslHandshake, 1, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [0, 34, 34, 34, 34, 34, 34, 34],
    ),
    (
        ApiKey::SaslAuthenticate,
        "",
        |wire, _, _| {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from_static(b"\0owner\0x"));
            let response: Option<SaslAuthenticateResponse> = wire.ask(ApiKey::SaslAuthenticate, 2, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 34, 34, 34, 34, 34, 34, 34],
    ),
    (
        ApiKey::Produce,
        "by name",
        |wire, _, _| produce(wire, TOPIC),
        [X, 29, 0, 0, 29, 29, 0, 29],
    ),
    (
        ApiKey::Produce,
        "by id",
        |wire, id, _| {
            let request = produce_request("", id);
            let response: Option<ProduceResponse> = wire.ask(ApiKey::Produce, 13, &request);
            response.map_or(CLOSED, |a| a.responses[0].partition_responses[0].error_code)
        },
        [X, 29, 0, 0, 29, 29, 0, 29],
    ),
    (
        ApiKey::Fetch,
        "by name",
        |wire, _, _| fetch(wire, TOPIC),
        [X, 0, 0, 0, 29, 0, 29, 29],
    ),
    (
        ApiKey::Fetch,
        "by id",
        |wire, id, _| {
            let response: Option<FetchResponse> = wire.ask(ApiKey::Fetch, 17, &fetch_request("", id, 0, 0));
            response.map_or(CLOSED, |a| a.responses[0].partitions[0].error_code)
        },
        [X, 0, 0, 0, 29, 0, 29, 29],
    ),
    (
        ApiKey::ListOffsets,
        "",
        |wire, _, _| list_offsets(wire, TOPIC),
        [X, 0, 0, 0, 29, 0, 0, 29],
    ),
    (
        ApiKey::Metadata,
        "by name",
        |wire, _, _| metadata(wire, Some(TOPIC), Uuid::nil()),
        [X, 0, 0, 0, 29, 0, 0, 29],
    ),
    (
        ApiKey::Metadata,
        "by id",
        |wire, id, _| metadata(wire, None, id),
        [X, 0, 0, 0, 100, 0, 0, 100],
    ),
    (
        ApiKey::OffsetForLeaderEpoch,
        "",
        |wire, _, _| epoch_end(wire, TOPIC),
        [X, 0, 0, 0, 29, 0, 0, 29],
    ),
    (
        ApiKey::InitProducerId,
        "",
        |wire, _, _| {
            let request = InitProducerIdRequest::default()
                .with_transactional_id(None)
                .with_producer_id(ProducerId(-1))
                .with_producer_epoch(-1);
            let response: Option<InitProducerIdResponse> = wire.ask(ApiKey::InitProducerId, 4, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 0, 0, 0, 31, 0, 31],
    ),
    (
        ApiKey::FindCoordinator,
        "of a group",
        |wire, _, caller| {
            let request = FindCoordinatorRequest::default().with_key(text(caller));
            let response: Option<FindCoordinatorResponse> = wire.ask(ApiKey::FindCoordinator, 3, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 0, 0, 0, 0, 0, 30, 0],
    ),
    (
        ApiKey::FindCoordinator,
        "of a transaction",
        |wire, _, _| {
            let request = FindCoordinatorRequest::default()
                .with_key(text("transaction"))
                .with_key_type(1);
            let response: Option<FindCoordinatorResponse> = wire.ask(ApiKey::FindCoordinator, 3, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 53, 53, 53, 53, 53, 53, 53],
    ),
    (
        ApiKey::JoinGroup,
        "",
        |wire, _, caller| join(wire, &format!("joined_{caller}"), TOPIC),
        [X, 30, 0, 0, 0, 0, 30, 0],
    ),
    (
        ApiKey::SyncGroup,
        "as a member that is none",
        |wire, _, caller| {
            let request = SyncGroupRequest::default()
                .with_group_id(group(caller))
                .with_member_id(text("m"));
            let response: Option<SyncGroupResponse> = wire.ask(ApiKey::SyncGroup, 3, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 25, 25, 25, 25, 30, 25],
    ),
    (
        ApiKey::Heartbeat,
        "as a member that is none",
        |wire, _, caller| {
            let request = HeartbeatRequest::default()
                .with_group_id(group(caller))
                .with_member_id(text("m"));
            let response: Option<HeartbeatResponse> = wire.ask(ApiKey::Heartbeat, 3, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 25, 25, 25, 25, 30, 25],
    ),
    (
        ApiKey::LeaveGroup,
        "as a member that is none",
        |wire, _, caller| {
            let request = LeaveGroupRequest::default()
                .with_group_id(group(caller))
                .with_member_id(text("m"));
            let response: Option<LeaveGroupResponse> = wire.ask(ApiKey::LeaveGroup, 2, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 25, 25, 25, 25, 30, 25],
    ),
    (
        ApiKey::OffsetCommit,
        "",
        |wire, _, caller| offset_commit(wire, caller, TOPIC),
        [X, 30, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::OffsetFetch,
        "of many groups",
        |wire, _, caller| offset_fetch(wire, caller, TOPIC),
        [X, 0, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::OffsetFetch,
        "of one group",
        |wire, _, caller| {
            let topics = vec![
                OffsetFetchRequestTopic::default()
                    .with_name(topic(TOPIC))
                    .with_partition_indexes(vec![0]),
            ];
            let request = OffsetFetchRequest::default()
                .with_group_id(group(caller))
                .with_topics(Some(topics));
            let response: Option<OffsetFetchResponse> = wire.ask(ApiKey::OffsetFetch, 7, &request);
            response.map_or(CLOSED, |a| match a.error_code {
                0 => a.topics[0].partitions[0].error_code,
                error => error,
            })
        },
        [X, 0, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::DescribeGroups,
        "",
        |wire, _, caller| {
            let request = DescribeGroupsRequest::default().with_groups(vec![group(caller)]);
            let response: Option<DescribeGroupsResponse> = wire.ask(ApiKey::DescribeGroups, 5, &request);
            response.map_or(CLOSED, |a| a.groups[0].error_code)
        },
        [X, 0, 0, 0, 0, 0, 30, 0],
    ),
    (
        ApiKey::AlterShareGroupOffsets,
        "",
        |wire, _, caller| {
            let shared = group(&format!("share {caller}"));
            let topic = alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(text(TOPIC).into())
                .with_partitions(vec![Default::default()]);
            let request = AlterShareGroupOffsetsRequest::default()
                .with_group_id(shared)
                .with_topics(vec![topic]);
            let response: Option<AlterShareGroupOffsetsResponse> =
                wire.ask(ApiKey::AlterShareGroupOffsets, 0, &request);
            response.map_or(CLOSED, |a| {
                a.responses.first().map_or(a.error_code, |t| t.partitions[0].error_code)
            })
        },
        [X, 30, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::ShareGroupHeartbeat,
        "",
        |wire, _, caller| {
            let shared = group(&format!("share {caller}"));
            let request = ShareGroupHeartbeatRequest::default()
                .with_group_id(shared)
                .with_member_id(text("m"))
                .with_subscribed_topic_names(Some(vec![text(TOPIC).into()]));
            let response: Option<ShareGroupHeartbeatResponse> = wire.ask(ApiKey::ShareGroupHeartbeat, 1, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::ShareGroupDescribe,
        "",
        |wire, _, caller| {
            let shared = group(&format!("share {caller}"));
            let request = ShareGroupDescribeRequest::default().with_group_ids(vec![shared]);
            let response: Option<ShareGroupDescribeResponse> = wire.ask(ApiKey::ShareGroupDescribe, 1, &request);
            response.map_or(CLOSED, |a| a.groups[0].error_code)
        },
        [X, 69, 0, 0, 69, 0, 30, 69],
    ),
    (
        ApiKey::ShareFetch,
        "",
        |wire, id, caller| {
            let shared = group(&format!("share {caller}"));
            let topic = share_fetch_request::FetchTopic::default()
                .with_topic_id(id)
                .with_partitions(vec![Default::default()]);
            let request = ShareFetchRequest::default()
                .with_group_id(Some(shared))
                .with_member_id(Some(text("m")))
                .with_max_records(1)
                .with_topics(vec![topic]);
            let response: Option<ShareFetchResponse> = wire.ask(ApiKey::ShareFetch, 2, &request);
            response.map_or(CLOSED, |a| {
                a.responses.first().map_or(a.error_code, |t| t.partitions[0].error_code)
            })
        },
        [X, 30, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::ShareAcknowledge,
        "",
        |wire, _, caller| {
            let shared = group(&format!("share {caller}"));
            let request = ShareAcknowledgeRequest::default().with_group_id(Some(shared));
            let response: Option<ShareAcknowledgeResponse> = wire.ask(ApiKey::ShareAcknowledge, 2, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 123, 123, 123, 123, 30, 123],
    ),
    (
        ApiKey::DescribeShareGroupOffsets,
        "",
        |wire, _, caller| {
            let shared = group(&format!("share {caller}"));
            use describe_share_group_offsets_request::*;
            let topic = DescribeShareGroupOffsetsRequestTopic::default()
                .with_topic_name(text(TOPIC).into())
                .with_partitions(vec![0]);
            let query = DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(shared)
                .with_topics(Some(vec![topic]));
            let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![query]);
            let response: Option<DescribeShareGroupOffsetsResponse> =
                wire.ask(ApiKey::DescribeShareGroupOffsets, 1, &request);
            response.map_or(CLOSED, |a| {
                a.groups[0]
                    .topics
                    .first()
                    .map_or(a.groups[0].error_code, |t| t.partitions[0].error_code)
            })
        },
        [X, 0, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::DeleteShareGroupOffsets,
        "",
        |wire, _, caller| {
            let shared = group(&format!("share {caller}"));
            let request = DeleteShareGroupOffsetsRequest::default().with_group_id(shared);
            let response: Option<DeleteShareGroupOffsetsResponse> =
                wire.ask(ApiKey::DeleteShareGroupOffsets, 0, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 68, 68, 69, 30, 30, 30],
    ),
    (
        ApiKey::ConsumerGroupHeartbeat,
        "",
        |wire, _, caller| {
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group(&format!("new {caller}")))
                .with_rebalance_timeout_ms(60_000)
                .with_subscribed_topic_names(Some(vec![topic(TOPIC)]))
                .with_topic_partitions(Some(Vec::new()));
            let response: Option<ConsumerGroupHeartbeatResponse> =
                wire.ask(ApiKey::ConsumerGroupHeartbeat, 0, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 30, 0, 0, 29, 0, 30, 29],
    ),
    (
        ApiKey::ConsumerGroupDescribe,
        "",
        |wire, _, caller| {
            let id = group(&format!("new {caller}"));
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![id]);
            let response: Option<ConsumerGroupDescribeResponse> = wire.ask(ApiKey::ConsumerGroupDescribe, 1, &request);
            response.map_or(CLOSED, |a| a.groups[0].error_code)
        },
        [X, 69, 0, 0, 69, 0, 30, 69],
    ),
    (
        ApiKey::ListGroups,
        "",
        |wire, _, _| {
            let response: Option<ListGroupsResponse> = wire.ask(ApiKey::ListGroups, 4, &ListGroupsRequest::default());
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 0, 0, 0, 0, 0, 0, 0],
    ),
    (
        ApiKey::OffsetDelete,
        "",
        |wire, _, caller| offset_delete(wire, caller, TOPIC),
        [X, 30, 0, 0, 69, 30, 30, 30],
    ),
    (
        ApiKey::DeleteGroups,
        "",
        |wire, _, caller| {
            let _ = offset_commit(wire, caller, TOPIC);
            delete_group(wire, caller)
        },
        [X, 30, 0, 0, 69, 30, 30, 30],
    ),
    (
        ApiKey::CreateTopics,
        "a new one",
        |wire, _, caller| create_topic(wire, &format!("shop.orders.new_{caller}")),
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::CreateTopics,
        "one that is there",
        |wire, _, _| create_topic(wire, TOPIC),
        [X, 29, 36, 36, 29, 29, 29, 29],
    ),
    (
        ApiKey::CreatePartitions,
        "",
        |wire, _, _| create_partitions(wire, TOPIC),
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::DeleteRecords,
        "",
        |wire, _, _| delete_records(wire, TOPIC),
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::DeleteTopics,
        "by name",
        |wire, _, caller| delete_topic(wire, Some(&format!("shop.orders.gone_{caller}")), Uuid::nil()),
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::DeleteTopics,
        "by an id that none has",
        |wire, _, _| delete_topic(wire, None, Uuid::from_u128(7)),
        [X, 100, 100, 100, 100, 100, 100, 100],
    ),
    (
        ApiKey::DeleteTopics,
        "by id",
        |wire, id, caller| match caller {
            // The topic is still needed.
            "editor" | "owner" => 0,
            _ => delete_topic(wire, None, id),
        },
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::DescribeConfigs,
        "of a topic",
        |wire, _, _| describe_configs(wire, OF_TOPIC, TOPIC),
        [X, 0, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::DescribeConfigs,
        "of a group",
        |wire, _, caller| describe_configs(wire, OF_GROUP, caller),
        [X, 0, 0, 0, 0, 30, 30, 30],
    ),
    (
        ApiKey::IncrementalAlterConfigs,
        "of a group",
        |wire, _, caller| incremental_alter_configs(wire, OF_GROUP, caller),
        // The store's owner must name the group in full.
        [X, 30, 40, 42, 40, 30, 30, 30],
    ),
    (
        ApiKey::CreateAcls,
        "",
        |wire, _, _| {
            create_acls(
                wire,
                vec![acl("reader", Operation::Read, ResourceKind::Topic, LITERAL, "a.b.c")],
            )
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DeleteAcls,
        "",
        |wire, _, _| delete_acls(wire, "a.b.c"),
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeConfigs,
        "of the broker",
        |wire, _, _| describe_configs(wire, OF_BROKER, "1"),
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::AlterConfigs,
        "of a topic",
        |wire, _, _| alter_configs(wire, OF_TOPIC, TOPIC),
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::AlterConfigs,
        "of the broker",
        |wire, _, _| alter_configs(wire, OF_BROKER, "1"),
        [X, 31, 31, 42, 31, 31, 31, 31],
    ),
    (
        ApiKey::IncrementalAlterConfigs,
        "of a topic",
        |wire, _, _| incremental_alter_configs(wire, OF_TOPIC, TOPIC),
        [X, 29, 0, 0, 29, 29, 29, 29],
    ),
    (
        ApiKey::IncrementalAlterConfigs,
        "of the broker",
        |wire, _, _| incremental_alter_configs(wire, OF_BROKER, "1"),
        [X, 31, 31, 42, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeAcls,
        "",
        |wire, _, _| {
            let response: Option<DescribeAclsResponse> = wire.ask(ApiKey::DescribeAcls, 3, &describe_acls_request());
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeLogDirs,
        "",
        |wire, _, _| {
            let request = DescribeLogDirsRequest::default().with_topics(None);
            let response: Option<DescribeLogDirsResponse> = wire.ask(ApiKey::DescribeLogDirs, 4, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::ListPartitionReassignments,
        "",
        |wire, _, _| {
            let request = ListPartitionReassignmentsRequest::default().with_topics(None);
            let response: Option<ListPartitionReassignmentsResponse> =
                wire.ask(ApiKey::ListPartitionReassignments, 0, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::ElectLeaders,
        "",
        |wire, _, _| {
            let response: Option<ElectLeadersResponse> =
                wire.ask(ApiKey::ElectLeaders, 2, &ElectLeadersRequest::default());
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeQuorum,
        "without a topic",
        |wire, _, _| {
            let response: Option<DescribeQuorumResponse> =
                wire.ask(ApiKey::DescribeQuorum, 2, &DescribeQuorumRequest::default());
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeClientQuotas,
        "",
        |wire, _, _| {
            let request = DescribeClientQuotasRequest::default();
            let response: Option<DescribeClientQuotasResponse> = wire.ask(ApiKey::DescribeClientQuotas, 1, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::AlterClientQuotas,
        "",
        |wire, _, _| {
            use alter_client_quotas_request::{EntityData, EntryData};
            let entry = EntryData::default().with_entity(vec![
                EntityData::default()
                    .with_entity_type(text("user"))
                    .with_entity_name(None),
            ]);
            let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
            let response: Option<AlterClientQuotasResponse> = wire.ask(ApiKey::AlterClientQuotas, 1, &request);
            response.map_or(CLOSED, |a| a.entries[0].error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeUserScramCredentials,
        "",
        |wire, _, _| {
            let request = DescribeUserScramCredentialsRequest::default();
            let response: Option<DescribeUserScramCredentialsResponse> =
                wire.ask(ApiKey::DescribeUserScramCredentials, 0, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 31, 31, 0, 31, 31, 31, 31],
    ),
    (
        ApiKey::DescribeCluster,
        "",
        |wire, _, _| {
            let request = DescribeClusterRequest::default().with_endpoint_type(1);
            let response: Option<DescribeClusterResponse> = wire.ask(ApiKey::DescribeCluster, 1, &request);
            response.map_or(CLOSED, |a| a.error_code)
        },
        [X, 0, 0, 0, 0, 0, 0, 0],
    ),
];

#[test]
fn every_request_kind_enforces_permissions() {
    let tried: BTreeSet<i16> = MATRIX.iter().map(|(key, ..)| *key as i16).collect();
    let served: BTreeSet<i16> = TABLE.iter().map(|api| api.key as i16).collect();
    assert_eq!(tried, served, "each request kind that is served has a row");

    let mut node = Node::start();
    let mut wrong = Vec::new();
    for (place, caller) in CALLERS.into_iter().enumerate() {
        // The owner's DeleteAcls also matches the grants on all groups.
        node.grant_groups();
        let mut wire = node.wire(caller);
        for (key, what, ask, expected) in MATRIX {
            if caller == Anonymous {
                // Use a new connection each time, because most requests close it.
                wire = node.wire(caller);
            }
            let code = ask(&mut wire, node.topic, caller.name());
            if code != expected[place] {
                wrong.push(format!("{key:?} {what} by {caller:?}: {code}, not {}", expected[place]));
            }
            if code == CLOSED {
                wire = node.wire(caller);
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
