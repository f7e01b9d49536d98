//! Consumer groups: committed offsets.

use super::reserve_for_group;
use super::{address, claim, error};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors;
use crate::partitions;
use auth::{AccessTarget, Action};
use broker::{CommittedOffset, VERBATIM_COMMITS_VERSION};
use cluster::catalog::{CatalogState, MAX_NAME, Topic};
use consumer_groups::{GroupAddress, GroupError, PartitionCommit};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopics;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use partition_log::Offset;
use std::collections::BTreeMap;
use storage::ids::{PartitionId, TopicId};
use uuid::Uuid;

/// The first version of OffsetCommit and OffsetFetch that identifies topics by id. A recreated topic has a new id, so
/// an offset of the dropped topic can't be taken for one of its successor.
const TOPIC_IDS_FROM: i16 = 10;

/// The offset that some clients commit to reset a group to the oldest record.
const EARLIEST: i64 = -2;

/// Finds a partition and checks the permission to `action`. An invalid topic name is reported as an unknown topic.
pub(super) fn partition(
    access: &Access<'_>,
    action: Action,
    topic: &str,
    index: i32,
) -> Result<PartitionId, ResponseError> {
    partition_of(named_topic(access, action, topic)?, index)
}

fn named_topic<'s>(access: &Access<'s>, action: Action, name: &str) -> Result<&'s Topic, ResponseError> {
    match access.topic(action, name) {
        Err(ResponseError::InvalidTopicException) => Err(ResponseError::UnknownTopicOrPartition),
        found => Ok(found?),
    }
}

/// Finds a topic by `name` or by `id`, whichever the request's version has, and checks the permission to `action`.
fn requested_topic<'s>(
    call: &KafkaCall,
    access: &Access<'s>,
    action: Action,
    name: &str,
    id: Uuid,
) -> Result<&'s Topic, ResponseError> {
    if call.version < TOPIC_IDS_FROM {
        return named_topic(access, action, name);
    }
    Ok(access.topic_by_id(action, id)?)
}

fn partition_of(topic: &Topic, index: i32) -> Result<PartitionId, ResponseError> {
    let index = partitions::index(topic, index)?;
    Ok(PartitionId { topic: topic.id, index })
}

/// True if the topic exists and the caller may read it.
pub(super) fn exists(access: &Access<'_>, topic: &str) -> bool {
    access.topic(Action::Read, topic).is_ok()
}

/// The full names of the partitions' topics, for the audit log.
pub(super) fn topic_list(state: &CatalogState, partitions: impl Iterator<Item = PartitionId>) -> String {
    let topics = partitions.map(|partition| partition.topic).unique();
    topics
        .filter_map(|id| Some(state.topic_by_id(id)?.full_name()))
        .join(", ")
}

pub(crate) async fn offset_commit(call: &KafkaCall, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let state = call.view();
    let access = Access::new(call, &state);
    let address = address(call, &access, Action::Read, &request.group_id);
    let longest = call.shared.groups.config().max_offset_metadata;
    let retention_seconds = retention_seconds(request.retention_time_ms);
    let mut commits = Vec::new();
    // The error of each partition. `None` if it has passed the checks here, so that its result comes from the
    // coordinator.
    let mut verdicts: Vec<Option<ResponseError>> = Vec::new();
    for topic in &request.topics {
        let mut found = requested_topic(call, &access, Action::Read, &topic.name, topic.topic_id);
        if let Ok(address) = &address {
            found = found.and_then(|topic| access.check_in_group_scope(address.group_scope, topic).and(Ok(topic)));
        }
        let has_short_name = found.is_ok_and(|found| found.name == topic.name.as_str());
        for p in &topic.partitions {
            let metadata = p.committed_metadata.as_deref().unwrap_or_default();
            verdicts.push(match found.and_then(|topic| partition_of(topic, p.partition_index)) {
                Err(error) => Some(error),
                Ok(_) if metadata.encode_utf16().count() > longest => Some(ResponseError::OffsetMetadataTooLarge),
                Ok(_) if p.committed_offset == EARLIEST && state.store_version() < VERBATIM_COMMITS_VERSION => {
                    Some(refuse_earliest(call, &request.group_id))
                }
                Ok(partition) => {
                    commits.push(PartitionCommit {
                        partition,
                        offset: Offset(p.committed_offset),
                        leader_epoch: p.committed_leader_epoch,
                        metadata: metadata.to_owned(),
                        has_short_name,
                        retention_seconds,
                    });
                    None
                }
            });
        }
    }
    // As in Kafka, check the sender's group membership only if at least one partition is valid. A partition whose
    // metadata is too long counts as valid here, because a membership error takes precedence over that error.
    let is_valid = |v: &Option<ResponseError>| matches!(v, None | Some(ResponseError::OffsetMetadataTooLarge));
    let refused = match &address {
        Err(error) => {
            // The group's error applies to all partitions.
            verdicts.fill(Some(*error));
            None
        }
        Ok(address) if verdicts.iter().any(is_valid) => {
            if call.version >= TOPIC_IDS_FROM {
                infer_name_forms(call, &access, address, &mut commits).await;
            }
            let generation = request.generation_id_or_member_epoch;
            let claim = claim(&request.member_id, &request.group_instance_id, generation);
            // Decide whether to audit this commit as an offset reset. Admin tools reset offsets with a negative
            // generation, but consumers that assign their own partitions also use one in every commit. So audit a
            // connection's first such commit for the group. Audit later ones only if they move an offset back, or if
            // the group has had members.
            let is_reset = generation < 0
                && (call.shared.committers.is_new((&address.name, call.peer.remote))
                    || call.shared.groups.is_reset(address, &commits));
            let is_refused = is_reset && auth::check_audit_capacity().is_err();
            let topics = || topic_list(&state, commits.iter().map(|commit| commit.partition));
            let entry = (is_reset && !is_refused)
                .then(|| call.begin_audit(format_args!("{} in {}, without a member", address.name, topics())));
            let topic_ids = Vec::from_iter(commits.iter().map(|commit| commit.partition.topic));
            let outcome = if is_refused {
                call.shared.committers.forget((&address.name, call.peer.remote));
                Err(GroupError::CoordinatorNotAvailable)
            } else {
                call.shared.groups.commit(address, &claim, commits).await
            };
            let is_left_out = |topic: &_| outcome.as_ref().is_ok_and(|left_out| left_out.contains(topic));
            if let Some(entry) = entry {
                // The error is whether the outcome is unknown.
                let changed = match &outcome {
                    Ok(_) if topic_ids.iter().all(is_left_out) => Err(false),
                    Ok(_) => Ok(()),
                    Err(error) => Err(*error == GroupError::CoordinatorNotAvailable),
                };
                entry.finish(&changed, |is_unknown| *is_unknown);
            }
            for (verdict, topic) in verdicts.iter_mut().filter(|verdict| verdict.is_none()).zip(topic_ids) {
                if is_left_out(&topic) {
                    *verdict = Some(ResponseError::UnknownTopicOrPartition);
                }
            }
            outcome.err().map(|refusal| match refusal {
                GroupError::UnknownGroup if call.version < 9 => ResponseError::IllegalGeneration,
                refusal => error(refusal),
            })
        }
        Ok(_) => None,
    };
    let mut verdicts = verdicts.into_iter();
    let requested = request.topics.into_iter().filter(|t| {
        !t.partitions.is_empty() || requested_topic(call, &access, Action::Read, &t.name, t.topic_id).is_err()
    });
    let topics = requested.map(|topic| {
        let partitions = topic.partitions.iter().map(|p| {
            let verdict = verdicts.next().flatten();
            let error = refused.filter(|_| is_valid(&verdict)).or(verdict);
            OffsetCommitResponsePartition::default()
                .with_partition_index(p.partition_index)
                .with_error_code(error.map_or(0, |e| e.code()))
        });
        OffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Refuses a commit of [`EARLIEST`] that the store version does not allow. Deleting the offset instead could make the
/// group skip to the end. The response has no field for a message, so the reason is logged.
fn refuse_earliest(call: &KafkaCall, group: &str) -> ResponseError {
    call.shared.store_version_log.log_limited(|more| {
        tracing::warn!(
            group = group.chars().take(MAX_NAME).collect::<String>(),
            more,
            "a commit of the offset {EARLIEST} needs store version {VERBATIM_COMMITS_VERSION}; complete the upgrade, \
             or use `tessaridb group reset`"
        );
    });
    ResponseError::UnsupportedVersion
}

/// Rounds the retention time of OffsetCommit 2 to 4 up to seconds. Only -1 means the default. As in Kafka, other
/// negative times are already over.
fn retention_seconds(ms: i64) -> Option<u32> {
    let seconds = ms.max(0).unsigned_abs().div_ceil(1000);
    (ms != -1).then(|| seconds.try_into().unwrap_or(u32::MAX))
}

/// Sets `has_short_name` in commits that identify their topics by id. A topic keeps the name of the group's earlier
/// commits. In the first commit, it gets its short name if it has one, unless the group subscribes to its full name.
async fn infer_name_forms(
    call: &KafkaCall,
    access: &Access<'_>,
    address: &GroupAddress,
    commits: &mut [PartitionCommit],
) {
    let groups = &call.shared.groups;
    let mut first_commits = Vec::new();
    for commit in commits {
        let topic = access.state().topic_by_id(commit.partition.topic);
        match topic.filter(|topic| access.names.short_name(topic).is_some()) {
            None => commit.has_short_name = false,
            Some(topic) => match groups.has_short_name(address, topic.id) {
                Some(has_short_name) => commit.has_short_name = has_short_name,
                None => first_commits.push((commit, topic)),
            },
        }
    }
    if first_commits.is_empty() {
        return;
    }
    let subscribed = groups.subscribed(address).await.ok().flatten().unwrap_or_default();
    for (commit, topic) in first_commits {
        commit.has_short_name = !subscribed.contains(&topic.full_name());
    }
}

/// The topics and partitions for which a request asks for a group's committed offsets. `None` means all of them.
type RequestedTopics = Option<Vec<OffsetFetchRequestTopics>>;

pub(crate) async fn offset_fetch(call: &KafkaCall, request: OffsetFetchRequest) -> OffsetFetchResponse {
    if call.version >= 8 {
        let mut groups = Vec::with_capacity(request.groups.len());
        for group in request.groups {
            let found = fetch(call, &group.group_id, group.topics).await;
            let response = OffsetFetchResponseGroup::default()
                .with_error_code(found.as_ref().map_or_else(ResponseError::code, |_| 0))
                .with_group_id(group.group_id);
            groups.push(response.with_topics(found.unwrap_or_default()));
        }
        return OffsetFetchResponse::default().with_groups(groups);
    }
    let requested: RequestedTopics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name)
                .with_partition_indexes(topic.partition_indexes)
        });
        topics.collect()
    });
    let names = requested.clone();
    match fetch(call, &request.group_id, requested).await {
        Ok(found) => OffsetFetchResponse::default().with_topics(found.into_iter().map(before_version_8).collect()),
        Err(error) => {
            let response = OffsetFetchResponse::default().with_error_code(error.code());
            // In version 1, the response has no top-level error code, so report the error for each partition.
            let each = names.filter(|_| call.version < 2).into_iter().flatten();
            let none =
                each.map(|t| topic_offsets(t.name, t.partition_indexes.into_iter().map(|i| offset(i, Err(error)))));
            response.with_topics(none.map(before_version_8).collect())
        }
    }
}

/// Reads the committed offsets of one group.
///
/// While the coordinator changes, returns COORDINATOR_LOAD_IN_PROGRESS instead of NOT_COORDINATOR. After
/// NOT_COORDINATOR, librdkafka would not repeat the request, and so never start to consume. After
/// COORDINATOR_LOAD_IN_PROGRESS, the client asks this member again, which forwards the request.
///
/// The client does not retry for ever at a member that has lost its majority: there, its next request fails at the read
/// barrier, and it tries another member.
async fn fetch(
    call: &KafkaCall,
    group: &str,
    requested: RequestedTopics,
) -> Result<Vec<OffsetFetchResponseTopics>, ResponseError> {
    read(call, group, requested).await.map_err(|error| match error {
        ResponseError::NotCoordinator | ResponseError::CoordinatorNotAvailable => {
            ResponseError::CoordinatorLoadInProgress
        }
        error => error,
    })
}

async fn read(
    call: &KafkaCall,
    group: &str,
    requested: RequestedTopics,
) -> Result<Vec<OffsetFetchResponseTopics>, ResponseError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let address = address(call, &access, Action::Describe, group)?;
    reserve_for_group(call, call.shared.groups.offsets_bytes(&address)).await?;
    let committed_offsets = call.shared.groups.offsets(&address).await.map_err(error)?;
    let Some(requested) = requested else {
        return Ok(all_offsets(&access, committed_offsets));
    };
    let find = |t: &OffsetFetchRequestTopics| requested_topic(call, &access, Action::Describe, &t.name, t.topic_id);
    if committed_offsets.is_empty()
        && let Some(why) = call.shared.groups.left_behind(&address).await.map_err(error)?
    {
        return Err(access.refused(Action::Read, &why.to_string(), ResponseError::GroupAuthorizationFailed));
    }
    // Reserve memory for the committed metadata once for each mention of a partition. A request can name a partition
    // many times, and the response then repeats its metadata.
    let named = requested
        .iter()
        .filter_map(|topic| Some((find(topic).ok()?.id, &topic.partition_indexes)));
    let ids = named.flat_map(|(topic, indexes)| {
        indexes
            .iter()
            .map(move |index| PartitionId::new(topic.0, *index as u32))
    });
    let metadata: usize = ids
        .filter_map(|id| Some(committed_offsets.get(&id)?.metadata.len()))
        .sum();
    call.reservation.try_reserve(2 * metadata).map_err(errors::no_memory)?;
    let topics = requested.into_iter().map(|topic| {
        let found = find(&topic);
        let partitions = topic.partition_indexes.into_iter().map(|index| {
            let committed = match found.and_then(|topic| partition_of(topic, index)) {
                Ok(id) => Ok(committed_offsets.get(&id).cloned()),
                // An unknown name or partition has no offset, which is not an error. An unknown id is one.
                Err(ResponseError::UnknownTopicOrPartition) => Ok(None),
                Err(error) => Err(error),
            };
            offset(index, committed)
        });
        topic_offsets(topic.name, partitions).with_topic_id(topic.topic_id)
    });
    Ok(topics.collect())
}

/// The group's offsets in all topics that the caller may describe. Each topic is listed under the name, short or full,
/// that was used in its latest commit, because tools match offsets by topic name.
fn all_offsets(
    access: &Access<'_>,
    committed_offsets: BTreeMap<PartitionId, CommittedOffset>,
) -> Vec<OffsetFetchResponseTopics> {
    let mut by_topic: BTreeMap<TopicId, Vec<(i32, CommittedOffset)>> = BTreeMap::new();
    for (id, committed) in committed_offsets {
        by_topic.entry(id.topic).or_default().push((id.index as i32, committed));
    }
    let topics = by_topic.into_iter().filter_map(|(id, committed_offsets)| {
        let topic = access.state().topic_by_id(id);
        let topic = topic.filter(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)))?;
        let names = &access.names;
        let name = match (committed_offsets.first()?.1.has_short_name, names.short_name(topic)) {
            (Some(true), Some(short)) => short.to_owned(),
            (Some(false), Some(_)) => topic.full_name(),
            _ => names.name_of(access.state(), topic)?,
        };
        let partitions = committed_offsets
            .into_iter()
            .map(|(index, p)| offset(index, Ok(Some(p))));
        Some(topic_offsets(TopicName(StrBytes::from_string(name)), partitions).with_topic_id(topic.uuid))
    });
    let mut topics: Vec<_> = topics.collect();
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    topics
}

/// Builds the response for one partition. The offset in it is -1 if none is committed, or if `committed` is an error.
fn offset(index: i32, committed: Result<Option<CommittedOffset>, ResponseError>) -> OffsetFetchResponsePartitions {
    let response = OffsetFetchResponsePartitions::default().with_partition_index(index);
    match committed {
        Ok(Some(committed)) => response
            .with_committed_offset(committed.offset)
            .with_committed_leader_epoch(committed.leader_epoch)
            .with_metadata(Some(StrBytes::from_string(committed.metadata))),
        Ok(None) => response.with_committed_offset(-1),
        Err(error) => response.with_committed_offset(-1).with_error_code(error.code()),
    }
}

fn topic_offsets(
    name: TopicName,
    partitions: impl IntoIterator<Item = OffsetFetchResponsePartitions>,
) -> OffsetFetchResponseTopics {
    OffsetFetchResponseTopics::default()
        .with_name(name)
        .with_partitions(partitions.into_iter().collect())
}

/// Converts a topic's offsets to the form of OffsetFetch responses before version 8, which have only one group each.
fn before_version_8(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|partition| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(partition.committed_leader_epoch)
            .with_metadata(partition.metadata)
            .with_error_code(partition.error_code)
    });
    OffsetFetchResponseTopic::default()
        .with_partitions(partitions.collect())
        .with_name(topic.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_time_is_never_shortened_and_only_minus_one_is_the_default() {
        assert_eq!(
            retention_seconds(OffsetCommitRequest::default().retention_time_ms),
            None
        );
        let seconds = [i64::MIN, 0, 1, 1000, 1001, i64::MAX].map(retention_seconds);
        assert_eq!(seconds, [0, 0, 1, 1, 2, u32::MAX].map(Some));
    }
}
