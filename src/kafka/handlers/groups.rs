//! Consumer groups: requests of classic members. KIP-848, committed offsets and administrative requests have modules
//! of their own.

mod admin;
mod consumer;
mod offsets;
mod share;
mod share_offsets;

pub(crate) use admin::{delete_groups, describe_groups, list_groups, offset_delete};
pub(crate) use consumer::{consumer_group_describe, consumer_group_heartbeat};
pub(crate) use offsets::{offset_commit, offset_fetch};
pub(crate) use share::{share_group_describe, share_group_heartbeat};
pub(crate) use share_offsets::{alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets};

use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors;
use auth::group_names::GroupNameError;
use auth::{AccessTarget, Action};
use bytes::Bytes;
use connections::NoMemory;
use consumer_groups::{
    AssignmentProtocol, GroupAddress, GroupError, JoinRequest, JoinResult, LeavingMember, MemberClaim, SyncRequest,
    SyncResult,
};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

pub(crate) fn error(refusal: GroupError) -> ResponseError {
    match refusal {
        GroupError::UnknownMember => ResponseError::UnknownMemberId,
        GroupError::IllegalGeneration => ResponseError::IllegalGeneration,
        GroupError::FencedEpoch => ResponseError::FencedMemberEpoch,
        GroupError::StaleEpoch => ResponseError::StaleMemberEpoch,
        GroupError::UnreleasedInstance => ResponseError::UnreleasedInstanceId,
        GroupError::RebalanceInProgress => ResponseError::RebalanceInProgress,
        GroupError::FencedInstance => ResponseError::FencedInstanceId,
        GroupError::MemberIdRequired => ResponseError::MemberIdRequired,
        GroupError::InconsistentProtocol => ResponseError::InconsistentGroupProtocol,
        GroupError::InvalidSessionTimeout => ResponseError::InvalidSessionTimeout,
        GroupError::InvalidGroupId => ResponseError::InvalidGroupId,
        // Clients treat this code as permanent: they report it to the application instead of retrying.
        GroupError::NoCapacityForOffsets => ResponseError::InvalidCommitOffsetSize,
        GroupError::GroupFull => ResponseError::GroupMaxSizeReached,
        GroupError::MemberTooLarge => ResponseError::InvalidRequest,
        GroupError::UnknownGroup | GroupError::NotConvertible | GroupError::WrongType => ResponseError::GroupIdNotFound,
        GroupError::NonEmptyGroup => ResponseError::NonEmptyGroup,
        GroupError::NotCoordinator => ResponseError::NotCoordinator,
        GroupError::CoordinatorLoading => ResponseError::CoordinatorLoadInProgress,
        GroupError::CoordinatorNotAvailable => ResponseError::CoordinatorNotAvailable,
        GroupError::NotAuthorized => ResponseError::GroupAuthorizationFailed,
    }
}

pub(super) fn code<T>(result: &Result<T, GroupError>) -> i16 {
    result.as_ref().map_or_else(|refusal| error(*refusal).code(), |_| 0)
}

/// Finds the group that the caller means by `name`, and checks that the caller may perform `action` on it.
pub(crate) fn address(
    call: &KafkaCall,
    access: &Access<'_>,
    action: Action,
    name: &str,
) -> Result<GroupAddress, ResponseError> {
    find_group(call, access, action, name).map_err(error)
}

fn find_group(call: &KafkaCall, access: &Access<'_>, action: Action, name: &str) -> Result<GroupAddress, GroupError> {
    if let Some(refusal) = call.refused {
        return Err(refusal);
    }
    match access.names.group(access.state(), access.scope(), name) {
        Ok((group_scope, id)) if access.may_group(action, group_scope, id) => Ok(GroupAddress {
            group: id.into(),
            group_scope,
            name: name.into(),
            account: access.account(),
        }),
        Err(why @ GroupNameError::NoDefaultDatabase) => {
            let log = &call.shared.invalid_names_log;
            log.log_limited(|more| tracing::warn!(more, "a group has no coordinator: {why}"));
            Err(GroupError::CoordinatorNotAvailable)
        }
        // Reveal that a group scope does not exist only to a caller who may use the groups of every scope. Other
        // callers get an authorization error.
        Err(GroupNameError::UnknownGroupScope) if access.may(Action::Declare, AccessTarget::Store) => {
            Err(GroupError::InvalidGroupId)
        }
        Ok(_) | Err(GroupNameError::UnknownGroupScope) => {
            access.refused_group(action, name);
            Err(GroupError::NotAuthorized)
        }
    }
}

/// Reserves memory to add a group to the response: enough for a copy of the group's state and for its encoding. Fails
/// if the response would become too large. Clients then request that group again.
async fn reserve_for_group(call: &KafkaCall, stored_bytes: usize) -> Result<(), ResponseError> {
    const MAX_LIST_BYTES: usize = 64 << 20;
    let reserved = match call.reservation.bytes() {
        ..MAX_LIST_BYTES => call.reservation.reserve(2 * stored_bytes).await,
        _ => Err(NoMemory::TooLarge),
    };
    reserved.map_err(errors::no_memory)
}

/// Finds the group for a request of one of its members. The caller needs the permission to read the group.
fn own_group(call: &KafkaCall, name: &str) -> Result<GroupAddress, GroupError> {
    find_group(call, &Access::new(call, &call.view()), Action::Read, name)
}

/// Fails if the caller lost its permission for the group while the request waited. Checks nothing if `result` is
/// already an error.
///
/// A caller that fails this check is not removed from the group at once. Its heartbeats fail too, so its session times
/// out.
fn check_still_authorized(call: &KafkaCall, group: &str, result: Option<GroupError>) -> Result<(), GroupError> {
    match result {
        Some(_) => Ok(()),
        None => own_group(call, group).map(drop),
    }
}

/// Copies a string out of the request. A slice would keep the request's whole buffer in memory for as long as the group
/// exists.
fn text(text: &StrBytes) -> Arc<str> {
    Arc::from(text.as_str())
}

fn instance(instance: &Option<StrBytes>) -> Option<Arc<str>> {
    instance.as_ref().map(text)
}

fn claim(member_id: &StrBytes, instance_id: &Option<StrBytes>, generation: i32) -> MemberClaim {
    MemberClaim {
        member_id: text(member_id),
        instance: instance(instance_id),
        generation,
    }
}

pub(super) fn string(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Responds to FindCoordinator. Transactions are not supported, so a request for a transaction coordinator gets an
/// error that makes the producer fail at once.
pub(crate) async fn find_coordinator(call: &KafkaCall, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    const GROUP: i8 = 0;
    const TRANSACTION: i8 = 1;
    const SHARE: i8 = 2;
    let state = call.view();
    let access = Access::new(call, &state);
    let brokers = call.brokers(&state);
    let find = |key: &StrBytes| {
        match request.key_type {
            GROUP => {}
            TRANSACTION => return Err(ResponseError::TransactionalIdAuthorizationFailed),
            _ => return Err(ResponseError::InvalidRequest),
        }
        let address = address(call, &access, Action::Describe, key)?;
        let (coordinator_range, node) = call
            .shared
            .groups
            .placement
            .coordinator(address.group_scope)
            .map_err(error)?;
        brokers
            .shown(node, coordinator_range)
            .ok_or(ResponseError::CoordinatorNotAvailable)
    };
    let response = |key: &StrBytes| {
        let response = Coordinator::default().with_key(key.clone());
        match find(key) {
            Ok(e) => response
                .with_node_id(BrokerId(e.broker))
                .with_host(string(&e.host))
                .with_port(i32::from(e.port)),
            Err(error) => response
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(error.code())
                .with_error_message(Some(string(&error.to_string()))),
        }
    };
    if call.version >= 4 {
        let coordinators = request.coordinator_keys.iter().map(|key| match request.key_type {
            GROUP..=SHARE => response(key).with_error_message(Some(StrBytes::default())),
            _ => response(key),
        });
        return FindCoordinatorResponse::default().with_coordinators(coordinators.collect());
    }
    let found = response(&request.key);
    FindCoordinatorResponse::default()
        .with_error_code(found.error_code)
        .with_error_message(match found.error_code {
            0 => Some(StrBytes::from_static_str("NONE")),
            _ => found.error_message,
        })
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

pub(crate) async fn join_group(call: &KafkaCall, request: JoinGroupRequest) -> JoinGroupResponse {
    let protocols = request.protocols.iter().map(|p| (p.name.as_str(), &*p.metadata));
    let protocols = match AssignmentProtocol::copy_all(protocols) {
        Ok(protocols) => protocols,
        Err(refusal) => return join_response(call, &JoinResult::refused(refusal, text(&request.member_id))),
    };
    let millis = |ms: i32| u32::try_from(ms).unwrap_or(0);
    let session_timeout = millis(request.session_timeout_ms);
    let client = call.client();
    let instance = instance(&request.group_instance_id);
    let prefix = instance.as_deref().unwrap_or(&client.id);
    let join = JoinRequest {
        member_id: text(&request.member_id),
        // Shorten the prefix, so that the member id fits into a string field.
        fresh_id: Arc::from(format!("{prefix:.1000}-{}", uuid::Uuid::new_v4())),
        instance: instance.clone(),
        client,
        session_timeout,
        rebalance_timeout: match call.version {
            0 => session_timeout,
            _ => millis(request.rebalance_timeout_ms),
        },
        protocol_type: text(&request.protocol_type),
        protocols,
        requires_known_id: call.version >= 4,
        can_skip_assignment: call.version >= 9,
    };
    let address = own_group(call, &request.group_id);
    drop(request);
    let member = join.member_id.clone();
    let response = async {
        let address = address?;
        let response = call.shared.groups.join(&address, join).await;
        check_still_authorized(call, &address.name, response.error).map(|()| response)
    };
    let response = response.await;
    let response = response.unwrap_or_else(|refusal| JoinResult::refused(refusal, member));
    join_response(call, &response)
}

fn join_response(call: &KafkaCall, response: &JoinResult) -> JoinGroupResponse {
    let protocol = match (&response.protocol, call.version) {
        (None, ..=6) => Some(StrBytes::default()),
        (protocol, _) => protocol.as_deref().map(string),
    };
    let members = response.members.iter().map(|m| {
        JoinGroupResponseMember::default()
            .with_member_id(string(&m.id))
            .with_group_instance_id(m.instance.as_deref().map(string))
            .with_metadata(m.metadata.clone())
    });
    JoinGroupResponse::default()
        .with_error_code(response.error.map_or(0, |refusal| error(refusal).code()))
        .with_generation_id(response.generation)
        .with_protocol_type(response.protocol_type.as_deref().map(string))
        .with_protocol_name(protocol)
        .with_leader(string(&response.leader))
        .with_skip_assignment(response.skip_assignment)
        .with_member_id(string(&response.member_id))
        .with_members(members.collect())
}

pub(crate) async fn sync_group(call: &KafkaCall, request: SyncGroupRequest) -> SyncGroupResponse {
    if call.version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
        return SyncGroupResponse::default().with_error_code(ResponseError::InconsistentGroupProtocol.code());
    }
    let address = own_group(call, &request.group_id);
    let sync = SyncRequest {
        claim: claim(&request.member_id, &request.group_instance_id, request.generation_id),
        protocol_type: request.protocol_type.as_ref().map(text),
        protocol: request.protocol_name.as_ref().map(text),
        assignments: request
            .assignments
            .iter()
            .map(|a| (text(&a.member_id), Bytes::copy_from_slice(&a.assignment)))
            .collect(),
    };
    drop(request);
    let response = async {
        let address = address?;
        let response = call.shared.groups.sync(&address, sync).await;
        check_still_authorized(call, &address.name, response.error).map(|()| response)
    };
    let response = response.await.unwrap_or_else(SyncResult::refused);
    SyncGroupResponse::default()
        .with_error_code(response.error.map_or(0, |refusal| sync_error(refusal).code()))
        .with_protocol_type(response.protocol_type.as_deref().map(string))
        .with_protocol_name(response.protocol.as_deref().map(string))
        .with_assignment(response.assignment)
}

/// Maps an error of SyncGroup. Java's consumer throws an exception if SyncGroup returns COORDINATOR_LOAD_IN_PROGRESS,
/// so, as in Kafka, the member gets an error that makes it join again.
fn sync_error(refusal: GroupError) -> ResponseError {
    match refusal {
        GroupError::CoordinatorLoading => ResponseError::RebalanceInProgress,
        other => error(other),
    }
}

pub(crate) async fn heartbeat(call: &KafkaCall, request: HeartbeatRequest) -> HeartbeatResponse {
    let claim = claim(&request.member_id, &request.group_instance_id, request.generation_id);
    let response = match own_group(call, &request.group_id) {
        Ok(address) => call.shared.groups.heartbeat(&address, &claim).await,
        Err(refusal) => Err(refusal),
    };
    HeartbeatResponse::default().with_error_code(code(&response))
}

pub(crate) async fn leave_group(call: &KafkaCall, mut request: LeaveGroupRequest) -> LeaveGroupResponse {
    if call.version < 3 {
        request.members = vec![leave_group_request::MemberIdentity::default().with_member_id(request.member_id)];
    }
    let leaving = request.members.iter().map(|m| LeavingMember {
        member_id: text(&m.member_id),
        instance: instance(&m.group_instance_id),
    });
    let leaving: Vec<LeavingMember> = leaving.collect();
    let results = match own_group(call, &request.group_id) {
        Ok(address) => call.shared.groups.leave(&address, &leaving).await,
        Err(refusal) => Err(refusal),
    };
    let results = match results {
        Ok(results) => results,
        Err(refusal) => return LeaveGroupResponse::default().with_error_code(error(refusal).code()),
    };
    if call.version < 3 {
        let first = results.first().map_or(0, code);
        return LeaveGroupResponse::default().with_error_code(first);
    }
    let members = request.members.into_iter().zip(&results).map(|(member, result)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(code(result))
    });
    LeaveGroupResponse::default().with_members(members.collect())
}

#[cfg(test)]
pub(super) mod tests;
