//! How clients join groups and commit offsets.

use super::{call_as, topic};
use crate::normal::Projection;
use crate::scenarios::requests::*;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::{DescribeGroupsRequest, OffsetDeleteRequest};

/// What a client sends as a member of a group.
struct Member {
    client: &'static str,
    client_id: Option<&'static str>,
    protocol: &'static str,
    /// The version that the subscription claims. Its fields are always those of version 0.
    subscription_version: i16,
    /// The length of the user data in a subscription or an assignment: -1 for null, or 0.
    user_data_len: i32,
    join_version: i16,
    sync_version: i16,
    commit_version: i16,
    commit_metadata: Option<&'static str>,
    retention_ms: i64,
}

const USUAL: Member = Member {
    client: "",
    client_id: Some("client"),
    protocol: "roundrobin",
    subscription_version: 0,
    user_data_len: -1,
    join_version: 1,
    sync_version: 0,
    commit_version: 2,
    commit_metadata: None,
    retention_ms: -1,
};

const MEMBERS: &[Member] = &[
    // The client id and the metadata name an Erlang process.
    Member {
        client: "brod",
        client_id: Some("app@host/<0.81.0>"),
        protocol: "roundrobin_v2",
        commit_metadata: Some("+1/app@host/<0.81.0>"),
        ..USUAL
    },
    Member {
        client: "ruby-kafka",
        ..USUAL
    },
    Member {
        client: "phpkafka",
        client_id: None,
        protocol: "group",
        user_data_len: 0,
        join_version: 7,
        sync_version: 5,
        commit_version: 8,
        ..USUAL
    },
    Member {
        client: "kafka-sharp",
        protocol: "kafka-sharp-consumer",
        ..USUAL
    },
    Member {
        client: "samsa",
        subscription_version: 3,
        join_version: 2,
        sync_version: 2,
        retention_ms: 100_000,
        ..USUAL
    },
];

pub(super) fn members(s: &mut Session) -> Result<()> {
    let subscribed = topic(s, "subscribed", 1)?;
    let other = topic(s, "other", 1)?;
    MEMBERS
        .iter()
        .try_for_each(|member| life(s, member, [&subscribed, &other]))
}

/// A subscription or an assignment for one topic. `partitions` follows the topic's name.
fn embedded(version: i16, topic: &Topic, partitions: &[i32], user_data_len: i32) -> Vec<u8> {
    let mut bytes = version.to_be_bytes().to_vec();
    bytes.extend(1_i32.to_be_bytes());
    bytes.extend((topic.name.len() as i16).to_be_bytes());
    bytes.extend(topic.name.as_bytes());
    bytes.extend(partitions.iter().flat_map(|number| number.to_be_bytes()));
    bytes.extend(user_data_len.to_be_bytes());
    bytes
}

/// The member subscribes to the first of `topics`, and commits offsets for both.
fn life(s: &mut Session, member: &Member, topics: [&Topic; 2]) -> Result<()> {
    let group = s.group(member.client);
    let step = |what: &str| format!("{}: {what}", member.client);
    let client = member.client_id;

    let subscription = embedded(member.subscription_version, topics[0], &[], member.user_data_len);
    let mut request = join_with(&group, &text(""), &[(member.protocol, &subscription)]);
    let mut joined = call_as(s, client, &step("join"), member.join_version, &request)?;
    if joined.error_code == 79 {
        request.member_id = joined.member_id;
        joined = call_as(s, client, &step("join with the id"), member.join_version, &request)?;
    }
    let id = joined.member_id;
    // An array of one partition, which has the index 0.
    let assignment = embedded(0, topics[0], &[1, 0], member.user_data_len);
    let request = sync(&group, &id, joined.generation_id, &[(&id, &assignment)]);
    let request = for_version(
        request.with_protocol_name(Some(text(member.protocol))),
        member.sync_version,
    );
    call_as(s, client, &step("sync"), member.sync_version, &request)?;
    s.look(Projection::hide(&["authorized_operations"]));
    let request = DescribeGroupsRequest::default().with_groups(vec![group.clone().into()]);
    s.call(step("describe"), 5, &request)?;
    s.look(Projection::default());

    for (topic, what) in topics.into_iter().zip(["subscribed", "other"]) {
        let mut request = commit(&group, &topic.name, &[(0, 3)])
            .with_member_id(id.clone())
            .with_generation_id_or_member_epoch(joined.generation_id)
            .with_retention_time_ms(member.retention_ms);
        request.topics[0].partitions[0].committed_metadata = member.commit_metadata.map(text);
        call_as(
            s,
            client,
            &step(&format!("commit {what}")),
            member.commit_version,
            &request,
        )?;
        // The broker must decode the subscription to decide this.
        let partition = OffsetDeleteRequestPartition::default();
        let deleted = OffsetDeleteRequestTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(vec![partition]);
        let request = OffsetDeleteRequest::default()
            .with_group_id(group.clone().into())
            .with_topics(vec![deleted]);
        s.call(step(&format!("delete {what}")), 0, &request)?;
    }
    let wanted = topics.map(|topic| (topic.name.clone(), vec![0]));
    call_as(s, client, &step("offsets"), 1, &offsets(&group, Some(&wanted), 1))?;
    call_as(s, client, &step("leave"), 0, &leave(&group, &id, 0))?;
    Ok(())
}
