//! Routes requests to their handlers.

use super::authentication::Admission;
use super::barrier;
use super::call::KafkaCall;
use super::error_counts::ResponseBody;
use super::forwarding;
use super::guard::{self, Checked};
use super::handlers::{
    acls, admin_topics, api_versions, cluster_info, configs, delete_records, elections, fetch, groups, list_offsets,
    metadata, quorum,
};
use super::handlers::{produce, producer_ids, quotas, sasl, scram, share};
use super::response::SMALL_RESPONSE;
use super::response::{KafkaResponse, RequestError, encode};
use super::table::Api;
use bytes::{Bytes, BytesMut};
use connections::BytePermit;
use futures::future::{BoxFuture, FutureExt, err};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Decodable;
use metrics::KafkaMetrics;
use std::future::Future;

/// A request that takes at most this much memory when decoded reserves no extra memory for decoding.
const SMALL_REQUEST_BYTES: usize = 64 << 10;

pub(crate) enum RequestProgress {
    Responded(KafkaResponse),
    /// A produce was submitted, so its order among the connection's produces is fixed. The future yields its response.
    Submitted(BoxFuture<'static, KafkaResponse>),
}

/// Decodes a request body. Its lengths and counts must already have been checked by `guard.rs`.
pub(super) fn decode<T: Decodable>(version: i16, body: Bytes) -> Result<T, RequestError> {
    decode_body(body, |body| T::decode(body, version))
}

/// Decodes a request body with the function `codec`, which must consume all of its bytes.
pub(crate) fn decode_body<T, E: std::fmt::Display>(
    mut body: Bytes,
    codec: impl FnOnce(&mut Bytes) -> Result<T, E>,
) -> Result<T, RequestError> {
    let request = codec(&mut body).map_err(|e| RequestError::Body(e.to_string()))?;
    debug_assert!(body.is_empty(), "guard and codec disagree on a body's end");
    Ok(request)
}

/// The response to an unknown version of ApiVersions (KIP-511).
pub(crate) fn unsupported_api_versions(
    metrics: &KafkaMetrics,
    api: &Api,
    correlation: i32,
) -> Result<BytesMut, RequestError> {
    let response = api_versions::unsupported();
    response.errors().record(metrics, api);
    encode(api, 0, correlation, &response, SMALL_RESPONSE)
}

/// Handles a SASL token without a request header.
pub(crate) async fn bare_token(call: KafkaCall, token: Bytes) -> Result<KafkaResponse, RequestError> {
    // If the connection is re-authenticating, fail if its current user has been dropped or changed.
    call.check_user()?;
    Box::pin(sasl::token(&call, token)).await
}

/// Checks a request body (`guard.rs`), and adds the memory for decoding it to `permit`.
pub(crate) async fn check(call: &KafkaCall, body: &[u8], permit: &mut BytePermit) -> Result<Checked, RequestError> {
    let checked = guard::check(call.api, call.version, body).map_err(|invalid| call.undecodable(invalid))?;
    // Reserve no memory for an unauthenticated client: all requests that it may send are small when decoded.
    if checked.memory > SMALL_REQUEST_BYTES && (call.is_forwarded || call.shared.is_authenticated(&call.peer)) {
        call.shared.memory.grow(permit, checked.memory).await;
    }
    Ok(checked)
}

/// Checks that the connection may send the request now, then decodes and runs it. `checked` is the result of
/// [`check`] for `body`.
pub(crate) async fn execute(
    mut call: KafkaCall,
    body: Bytes,
    checked: Result<Checked, RequestError>,
) -> Result<RequestProgress, RequestError> {
    let admission = call.admit()?;
    if matches!(admission, Admission::IllegalState | Admission::IllegalStateAndClose) {
        return sasl::illegal_state(&call, &admission).map(RequestProgress::Responded);
    }
    let checked = checked?;
    let body = checked.body(call.api, call.version, body);
    call.is_repaired = checked.needs_repair();
    if let Admission::Run(subject) = admission {
        call.subject = subject;
    }
    let version = call.version;
    barrier::before(&call).await?;
    let response = match call.api.key {
        ApiKey::Produce => {
            let response = produce::submit(call, decode(version, body)?).await?;
            return Ok(RequestProgress::Submitted(response));
        }
        ApiKey::Fetch => fetch::fetch(&call, decode(version, body)?).boxed().await?,
        ApiKey::SaslHandshake => sasl::handshake(&call, &decode(version, body)?)?,
        ApiKey::SaslAuthenticate => Box::pin(sasl::authenticate(&call, decode(version, body)?)).await?,
        _ => match run(&call, body).await? {
            encoded if barrier::is_last(&call, &encoded) => KafkaResponse::Last(encoded, RequestError::NoMajority),
            encoded => KafkaResponse::Whole(encoded),
        },
    };
    barrier::after(&call).await?;
    Ok(RequestProgress::Responded(response))
}

/// The future of a response that is encoded into one buffer. The box hides the handler's type, so that editing a
/// handler does not rebuild its callers.
pub(super) type EncodedResponse<'a> = BoxFuture<'a, Result<BytesMut, RequestError>>;

/// Decodes a request, runs `handler` and encodes its response. Use it for handlers whose response is small or no more
/// than an echo of the request, because no memory is reserved before the response is built.
async fn respond<'a, Q: Decodable, F: Future<Output: ResponseBody>>(
    call: &'a KafkaCall,
    body: Bytes,
    handler: fn(&'a KafkaCall, Q) -> F,
) -> Result<BytesMut, RequestError> {
    let response = handler(call, decode(call.version, body)?);
    call.encode_charged(response.await).await
}

/// Like [`respond`], but for a handler that can fail. Such a handler lists stored state, and must reserve memory for
/// its response. If the response would be too large, the handler fails and the connection closes.
async fn respond_large<'a, Q: Decodable, A: ResponseBody, E: Into<RequestError>, F: Future<Output = Result<A, E>>>(
    call: &'a KafkaCall,
    body: Bytes,
    handler: fn(&'a KafkaCall, Q) -> F,
) -> Result<BytesMut, RequestError> {
    let response = handler(call, decode(call.version, body)?).await.map_err(Into::into)?;
    call.encode_charged(response).await
}

/// Runs a request whose response is encoded into one buffer. Requests about consumer groups belong in
/// [`run_group_request`].
fn run(call: &KafkaCall, body: Bytes) -> EncodedResponse<'_> {
    match call.api.key {
        ApiKey::ListOffsets => respond(call, body, list_offsets::list_offsets).boxed(),
        ApiKey::Metadata => respond_large(call, body, metadata::metadata).boxed(),
        ApiKey::FindCoordinator => respond(call, body, groups::find_coordinator).boxed(),
        ApiKey::ApiVersions => respond(call, body, api_versions::api_versions).boxed(),
        ApiKey::CreateTopics => respond_large(call, body, admin_topics::create_topics).boxed(),
        ApiKey::DeleteTopics => respond(call, body, admin_topics::delete_topics).boxed(),
        ApiKey::DeleteRecords => respond(call, body, delete_records::delete_records).boxed(),
        ApiKey::InitProducerId => respond(call, body, producer_ids::init_producer_id).boxed(),
        ApiKey::OffsetForLeaderEpoch => respond(call, body, list_offsets::offset_for_leader_epoch).boxed(),
        ApiKey::DescribeAcls => respond_large(call, body, acls::describe_acls).boxed(),
        ApiKey::CreateAcls => respond(call, body, acls::create_acls).boxed(),
        ApiKey::DeleteAcls => respond_large(call, body, acls::delete_acls).boxed(),
        ApiKey::DescribeConfigs => respond_large(call, body, configs::describe_configs).boxed(),
        ApiKey::AlterConfigs => respond(call, body, configs::alter_configs).boxed(),
        ApiKey::DescribeLogDirs => respond_large(call, body, cluster_info::describe_log_dirs).boxed(),
        ApiKey::CreatePartitions => respond(call, body, admin_topics::create_partitions).boxed(),
        ApiKey::ElectLeaders => respond_large(call, body, elections::elect_leaders).boxed(),
        ApiKey::IncrementalAlterConfigs => respond(call, body, configs::incremental_alter_configs).boxed(),
        ApiKey::ListPartitionReassignments => {
            respond_large(call, body, cluster_info::list_partition_reassignments).boxed()
        }
        ApiKey::DescribeClientQuotas => respond_large(call, body, quotas::describe_client_quotas).boxed(),
        ApiKey::AlterClientQuotas => respond(call, body, quotas::alter_client_quotas).boxed(),
        ApiKey::DescribeUserScramCredentials => respond(call, body, scram::describe_credentials).boxed(),
        ApiKey::DescribeQuorum => respond(call, body, quorum::describe_quorum).boxed(),
        ApiKey::DescribeCluster => respond(call, body, cluster_info::describe_cluster).boxed(),
        ApiKey::ShareFetch => respond(call, body, share::share_fetch).boxed(),
        ApiKey::ShareAcknowledge => respond(call, body, share::share_acknowledge).boxed(),
        ApiKey::DescribeShareGroupOffsets => respond(call, body, groups::describe_share_group_offsets).boxed(),
        _ => run_group_request(call, body),
    }
}

/// Runs a request about consumer groups. The group's coordinator must handle it, so other members forward it. These are
/// the only Kafka requests that members forward whole.
pub(super) fn run_group_request(call: &KafkaCall, body: Bytes) -> EncodedResponse<'_> {
    match call.api.key {
        ApiKey::OffsetCommit => forwarding::respond(call, body, groups::offset_commit).boxed(),
        ApiKey::OffsetFetch => forwarding::respond(call, body, groups::offset_fetch).boxed(),
        ApiKey::JoinGroup => forwarding::respond(call, body, groups::join_group).boxed(),
        ApiKey::Heartbeat => forwarding::respond(call, body, groups::heartbeat).boxed(),
        ApiKey::LeaveGroup => forwarding::respond(call, body, groups::leave_group).boxed(),
        ApiKey::SyncGroup => forwarding::respond(call, body, groups::sync_group).boxed(),
        ApiKey::DescribeGroups => forwarding::respond(call, body, groups::describe_groups).boxed(),
        ApiKey::DeleteGroups => forwarding::respond(call, body, groups::delete_groups).boxed(),
        ApiKey::OffsetDelete => forwarding::respond(call, body, groups::offset_delete).boxed(),
        ApiKey::ConsumerGroupHeartbeat => forwarding::respond(call, body, groups::consumer_group_heartbeat).boxed(),
        ApiKey::ConsumerGroupDescribe => forwarding::respond(call, body, groups::consumer_group_describe).boxed(),
        ApiKey::ShareGroupHeartbeat => forwarding::respond(call, body, groups::share_group_heartbeat).boxed(),
        ApiKey::ShareGroupDescribe => forwarding::respond(call, body, groups::share_group_describe).boxed(),
        ApiKey::AlterShareGroupOffsets => forwarding::respond(call, body, groups::alter_share_group_offsets).boxed(),
        ApiKey::DeleteShareGroupOffsets => forwarding::respond(call, body, groups::delete_share_group_offsets).boxed(),
        ApiKey::ListGroups => forwarding::list(call, body).boxed(),
        key => Box::pin(err(RequestError::NotServed {
            key: key as i16,
            version: call.version,
        })),
    }
}
