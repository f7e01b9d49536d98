//! Read barriers for Kafka requests. Clients treat some responses as final, so those must not be based on an outdated
//! catalog. The [`Consistency`] of a request type says when a barrier is needed.
//!
//! If the barrier fails, the connection closes without a response. There is no error code that makes every client try
//! another broker, but after a disconnect all clients look for leaders again.

use crate::call::KafkaCall;
use crate::response::RequestError;
use crate::table::Consistency;
use cluster::catalog::Unconfirmed;
use kafka_protocol::messages::{ApiKey, FindCoordinatorResponse, InitProducerIdResponse, MetadataResponse};
use kafka_protocol::protocol::Decodable;
use storage::planted::{self, Bug};

/// Takes a read barrier on the catalog if the request type needs one. Runs before the handler of each request.
pub(crate) async fn before(call: &KafkaCall) -> Result<(), RequestError> {
    if planted::has(Bug::ComparesLocally) && call.api.key == ApiKey::IncrementalAlterConfigs {
        return Ok(());
    }
    if call.api.consistency == Consistency::Confirmed {
        Box::pin(call.catalog().confirm()).await?;
    }
    Ok(())
}

/// Runs after the handler of each request. If the handler has denied access, checks that the permissions in this
/// member's catalog are up to date. Fails if that can't be confirmed, because the denial may then be wrong.
pub(crate) async fn after(call: &KafkaCall) -> Result<(), RequestError> {
    let denied_at_version = call.peer.denied_at_version.lock().take();
    if let Some(permissions_version) = denied_at_version
        && call.api.consistency != Consistency::Confirmed
        && !Box::pin(call.catalog().confirms_denial(permissions_version)).await
    {
        return Err(Unconfirmed.into());
    }
    Ok(())
}

/// Whether to close the connection after sending `response`, so that the client asks another member. True if this
/// member is cut off from the majority, and `response` lacks a leader, coordinator or producer id that the client asked
/// for.
pub(crate) fn is_last(call: &KafkaCall, response: &[u8]) -> bool {
    call.api.consistency == Consistency::Discovery
        && call.broker().routes().members().no_majority.is_some()
        && is_complete(call, response) != Some(true)
}

fn is_complete(call: &KafkaCall, response: &[u8]) -> Option<bool> {
    let header = 8 + usize::from(call.api.response_header(call.version) > 0);
    let body = &mut response.get(header..)?;
    Some(match call.api.key {
        ApiKey::Metadata => {
            let topics = MetadataResponse::decode(body, call.version).ok()?.topics;
            let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
            // A client that asks for no topics is looking for the controller, which a member without a majority can't
            // name reliably. Treat such a response as incomplete, so that the client is disconnected and asks another
            // member.
            !topics.is_empty() && topics.iter().all(|t| t.error_code == 0) && partitions.all(|p| p.error_code == 0)
        }
        ApiKey::FindCoordinator => {
            let found = FindCoordinatorResponse::decode(body, call.version).ok()?;
            found.error_code == 0 && found.coordinators.iter().all(|one| one.error_code == 0)
        }
        ApiKey::InitProducerId => InitProducerIdResponse::decode(body, call.version).ok()?.error_code == 0,
        _ => false,
    })
}
