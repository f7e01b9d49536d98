//! Forwards group requests to the member that coordinates the group.
//!
//! ```text
//!   request -> its groups -> coordinator? --+--> this node: the handler
//!                                           +--> another: Forward::request --> serve_members --> the handler there
//! ```
//!
//! A request for groups of several coordinators is split, and the responses are merged. A forwarded request is never
//! forwarded again. A former coordinator returns NOT_COORDINATOR (16), and a new coordinator that is still loading
//! returns COORDINATOR_LOAD_IN_PROGRESS (14). Both nodes check the caller's permissions. The coordinator trusts the
//! caller's identity because the other node has a certificate of the store's CA.

mod requests;

use super::access::Access;
use super::barrier;
use super::call::{KafkaCall, KafkaContext, KafkaPeer};
use super::dispatch;
use super::error_counts::ResponseBody;
use super::handlers::groups::{self, list_groups};
use super::response::RequestError;
use super::table::Api;
use crate::redirect::Repeatable;
use auth::{Principal, Subject};
use bytes::{Buf, Bytes, BytesMut};
use cluster::forward::{ForwardEndpoint, ForwardError, HandlerError};
use connections::BytePermit;
use consumer_groups::GroupError;
use futures::future::{BoxFuture, join_all};
use itertools::Itertools;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, StrBytes};
use proto::{KafkaRequest, peer_request::Request, peer_response::Part};
use requests::GroupRequest;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, SYSTEM_RANGE, UserId};

/// An async function that handles a group request on this node.
pub(super) trait Handler<'c, Q: GroupRequest>: Copy + Send + Sync {
    fn run(self, call: &'c KafkaCall, request: Q) -> BoxFuture<'c, Q::Response>;
}

impl<'c, Q: GroupRequest, H, F> Handler<'c, Q> for H
where
    H: Fn(&'c KafkaCall, Q) -> F + Copy + Send + Sync,
    F: Future<Output = Q::Response> + Send + 'c,
{
    fn run(self, call: &'c KafkaCall, request: Q) -> BoxFuture<'c, Q::Response> {
        Box::pin(self(call, request))
    }
}

/// Handles a group request, locally or by forwarding it to the coordinators.
pub(super) async fn respond<Q: GroupRequest>(
    call: &KafkaCall,
    body: Bytes,
    handler: impl for<'c> Handler<'c, Q>,
) -> Result<BytesMut, RequestError> {
    let request: Q = dispatch::decode(call.version, body.clone())?;
    request.note_on(&call.peer);
    let nodes = coordinators(call, &request);
    let first = nodes.first().copied().flatten();
    let is_heartbeat = matches!(
        call.api.key,
        ApiKey::Heartbeat | ApiKey::ConsumerGroupHeartbeat | ApiKey::ShareGroupHeartbeat
    );
    let repeatable = is_heartbeat.then_some(Repeatable::Heartbeat);
    let response = match first {
        _ if nodes.iter().any(|node| *node != first) => split(call, &request, &nodes, handler).await?,
        None => handler.run(call, request).await,
        Some(node) if call.must_redirect(node, repeatable) => handler.run(&refused(call), request).await,
        Some(node) => match forward_request(call, node, &body, Q::TIMEOUT).await {
            Ok(forwarded) => {
                if let Ok(response) = decode_response::<Q::Response>(call, forwarded.clone()) {
                    call.count_errors(response.errors());
                }
                return Ok(forwarded.into());
            }
            Err(_) => handler.run(&refused(call), request).await,
        },
    };
    call.encode_charged(response).await
}

/// The coordinator of each group in the request; `None` stands for this node. Empty if the request was already
/// forwarded or there are no other members: this node then handles all of it.
fn coordinators<Q: GroupRequest>(call: &KafkaCall, request: &Q) -> Vec<Option<NodeId>> {
    if call.is_forwarded || !call.broker().forward().has_peers() {
        return Vec::new();
    }
    let state = call.view();
    let access = Access::new(call, &state);
    // If a group has no known coordinator, or the caller may not access the group, do not forward its request. The
    // handler on this node then returns the right error.
    let coordinator_of = |name: &GroupId| {
        let address = groups::address(call, &access, Q::ACTION, name).ok()?;
        call.shared
            .groups
            .placement
            .remote_coordinator(address.group_scope)
            .ok()?
    };
    request.groups(call.version).into_iter().map(coordinator_of).collect()
}

/// Sends each node its part of the request and merges the responses.
async fn split<Q: GroupRequest>(
    call: &KafkaCall,
    request: &Q,
    nodes: &[Option<NodeId>],
    handler: impl for<'c> Handler<'c, Q>,
) -> Result<Q::Response, RequestError> {
    let parts = nodes.iter().copied().sorted().dedup().map(|node| async move {
        let at: Vec<usize> = nodes.iter().positions(|coordinator| *coordinator == node).collect();
        let part = request
            .only(&at)
            .ok_or_else(|| RequestError::Encoding("the request can't be split".into()))?;
        let response = match node {
            None => handler.run(call, part).await,
            Some(node) => {
                let mut body = BytesMut::new();
                part.encode(&mut body, call.version)
                    .map_err(|e| RequestError::Encoding(e.to_string()))?;
                match forward_and_decode(call, node, &body.freeze()).await {
                    Ok(response) => response,
                    Err(_) => handler.run(&refused(call), part).await,
                }
            }
        };
        Ok((at, response))
    });
    let parts = join_all(parts).await.into_iter().collect::<Result<_, RequestError>>()?;
    Q::join(parts).ok_or_else(|| RequestError::Encoding("there is no partial response".into()))
}

/// ListGroups: lists the groups that this node coordinates. Also lists the groups of each other coordinator that
/// clients can reach only through this node's address. A tool that asks every advertised broker thus gets each group
/// once.
pub(super) async fn list(call: &KafkaCall, body: Bytes) -> Result<BytesMut, RequestError> {
    let request: ListGroupsRequest = dispatch::decode(call.version, body.clone())?;
    let others = coordinators_behind_this_broker(call);
    let mut response = list_groups(call, request).await;
    let others = others.unwrap_or_else(|refusal| {
        response.error_code = groups::error(refusal).code();
        Vec::new()
    });
    let list_of = |node| forward_and_decode::<ListGroupsResponse>(call, node, &body);
    for list in join_all(others.into_iter().map(list_of)).await {
        match list {
            Ok(mut list) if list.error_code == 0 => response.groups.append(&mut list.groups),
            Ok(list) => response.error_code = list.error_code,
            Err(error) => {
                tracing::debug!(%error, "can't list the groups of a coordinator");
                response.error_code = groups::error(GroupError::CoordinatorNotAvailable).code();
            }
        }
    }
    call.encode_charged(response).await
}

fn coordinators_behind_this_broker(call: &KafkaCall) -> Result<Vec<NodeId>, GroupError> {
    if call.is_forwarded || !call.broker().forward().has_peers() {
        return Ok(Vec::new());
    }
    let state = call.view();
    let scope = Access::new(call, &state).scope();
    let brokers = call.brokers(&state);
    let broker_of = |node| brokers.shown(node, SYSTEM_RANGE).map(|endpoint| endpoint.broker);
    let here = broker_of(call.shared.node);
    let others = call.shared.groups.placement.other_coordinators(scope)?;
    Ok(others.into_iter().filter(|node| broker_of(*node) == here).collect())
}

/// Returns a copy of `call` that makes the request's handler respond with NOT_COORDINATOR. It is used if the
/// coordinator did not respond, or if the client must contact the coordinator directly. This member never retries the
/// request; that is left to the client.
fn refused(call: &KafkaCall) -> KafkaCall {
    KafkaCall {
        refused: Some(GroupError::NotCoordinator),
        ..call.clone()
    }
}

/// Forwards a request, and decodes the response. The usual time limit applies, so do not use it for requests that
/// wait for a rebalance.
async fn forward_and_decode<T: Decodable>(call: &KafkaCall, node: NodeId, body: &Bytes) -> Result<T, ForwardError> {
    let response = forward_request(call, node, body, None).await?;
    decode_response(call, response)
}

/// Decodes the framed response to a forwarded request.
fn decode_response<T: Decodable>(call: &KafkaCall, mut response: Bytes) -> Result<T, ForwardError> {
    let header = 8 + usize::from(call.api.response_header(call.version) > 0);
    let unreadable = |why: String| ForwardError::Unknown(format!("the response can't be read: {why}"));
    if response.len() < header {
        return Err(unreadable("it is too short".into()));
    }
    response.advance(header);
    T::decode(&mut response, call.version).map_err(|e| unreadable(e.to_string()))
}

/// Forwards the request to another node. Returns the framed response for the client.
async fn forward_request(
    call: &KafkaCall,
    node: NodeId,
    body: &Bytes,
    within: Option<Duration>,
) -> Result<Bytes, ForwardError> {
    let user = match &call.subject {
        Subject::User(user) => Some(proto::Principal {
            name: user.name.to_string(),
            id: user.id.0,
            credential: user.credential,
        }),
        Subject::Anonymous | Subject::LocalShell => None,
    };
    let request = Request::Kafka(KafkaRequest {
        api_key: call.api.key as i32,
        api_version: call.version.into(),
        correlation_id: call.correlation,
        client_id: call.client_id.as_ref().map(ToString::to_string),
        remote: call.peer.remote.to_string(),
        local: call.peer.local.to_string(),
        user,
        body: body.clone(),
    });
    let within = within.unwrap_or_else(|| call.broker().timing().request());
    let stream = call.broker().forward().request(node, request, within).await;
    match stream
        .inspect_err(|error| tracing::debug!(%node, %error, api = ?call.api.key, "the coordinator did not respond"))?
    {
        // The coordinator's response is already in memory, so fail instead of waiting if its memory can't be reserved.
        // Reserve twice its size, because this member may decode it and encode it again.
        Part::Kafka(response) => match call.reservation.try_reserve(2 * response.len()) {
            Ok(()) => Ok(response),
            Err(error) => Err(ForwardError::Unknown(error.to_string())),
        },
        _ => Err(ForwardError::unexpected_response()),
    }
}

/// Converts a forwarded request into a call on this node. `None` if this build does not know the request type or
/// version.
fn accept(shared: Arc<KafkaContext>, request: KafkaRequest) -> Option<(KafkaCall, Bytes)> {
    let api = Api::of(request.api_key.try_into().ok()?)?;
    let version = request.api_version.try_into().ok()?;
    let user = request.user.map(|user| Principal {
        name: user.name.into(),
        id: UserId(user.id),
        credential: user.credential,
    });
    let remote = request.remote.parse().ok()?;
    let local = request.local.parse().ok()?;
    let subject = user.map_or(Subject::Anonymous, Subject::User);
    let call = KafkaCall {
        arrived: tokio::time::Instant::now(),
        peer: Arc::new(KafkaPeer::new(remote, local, None)),
        reservation: shared.new_reservation(&subject, remote),
        shared,
        subject,
        api,
        version,
        correlation: request.correlation_id,
        client_id: request.client_id.map(StrBytes::from_string),
        throttle: Duration::ZERO,
        is_forwarded: true,
        is_repaired: false,
        refused: None,
    };
    api.decodes(version).then_some((call, request.body))
}

/// Registers the handler for requests that other members forward to this node.
pub(super) fn serve_members(shared: &Arc<KafkaContext>) {
    let weak = Arc::downgrade(shared);
    shared
        .broker
        .forward()
        .open(ForwardEndpoint::Kafka, move |request, sender| {
            let shared = weak.upgrade();
            async move {
                let shared = shared.ok_or_else(|| HandlerError("the Kafka port is closed".into()))?;
                let call = match request {
                    Request::Kafka(request) => accept(shared, request),
                    _ => None,
                };
                let unknown = || HandlerError("the request was sent by a newer version".into());
                let (call, body) = call.ok_or_else(unknown)?;
                let response = run(&call, body)
                    .await
                    .map_err(|refusal| HandlerError(refusal.to_string()))?;
                sender.send(Part::Kafka(response)).await;
                Ok(())
            }
        });
}

async fn run(call: &KafkaCall, body: Bytes) -> Result<Bytes, RequestError> {
    let mut permit = BytePermit::default();
    let checked = dispatch::check(call, &body, &mut permit).await?;
    let body = checked.body(call.api, call.version, body);
    // Release the memory permit of a forwarded JoinGroup or SyncGroup. These requests can wait as long as their clients
    // choose, and this member can't close the clients' connections to get the memory back. The memory stays limited,
    // because the forwarding member holds a permit of the same size.
    if matches!(call.api.key, ApiKey::JoinGroup | ApiKey::SyncGroup) {
        permit.shrink_to(0);
    }
    barrier::before(call).await?;
    let response = dispatch::run_group_request(call, body).await?;
    barrier::after(call).await?;
    Ok(response.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
    use kafka_protocol::messages::describe_groups_response::DescribedGroup;

    fn id(name: &str) -> GroupId {
        GroupId(StrBytes::from_string(name.to_owned()))
    }

    #[test]
    fn partial_responses_are_merged_in_request_order() {
        let request = DescribeGroupsRequest::default().with_groups(["a", "b", "c", "d"].map(id).to_vec());
        let parts = [vec![1, 3], vec![0, 2]].map(|at| {
            let part = request.only(&at).unwrap();
            let groups = part
                .groups
                .into_iter()
                .map(|id| DescribedGroup::default().with_group_id(id));
            (at, DescribeGroupsResponse::default().with_groups(groups.collect()))
        });
        let joined = DescribeGroupsRequest::join(parts.into()).unwrap();
        let names: Vec<_> = joined.groups.iter().map(|g| g.group_id.to_string()).collect();
        assert_eq!(names, ["a", "b", "c", "d"]);
    }

    #[test]
    fn a_group_named_twice_is_deleted_once() {
        let request = DeleteGroupsRequest::default().with_groups_names(["x", "y", "x"].map(id).to_vec());
        let part = request.only(&[0, 2]).unwrap();
        assert_eq!(part.groups_names, [id("x")]);
        let results = |names: Vec<GroupId>| {
            let results = names
                .into_iter()
                .map(|id| DeletableGroupResult::default().with_group_id(id));
            DeleteGroupsResponse::default().with_results(results.collect())
        };
        let other = request.only(&[1]).unwrap();
        let parts = vec![
            (vec![0, 2], results(part.groups_names)),
            (vec![1], results(other.groups_names)),
        ];
        let joined = DeleteGroupsRequest::join(parts).unwrap().results;
        assert_eq!(
            joined.iter().map(|r| r.group_id.clone()).collect::<Vec<_>>(),
            [id("x"), id("y")]
        );
    }
}
