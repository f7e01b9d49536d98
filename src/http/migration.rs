//! `POST /move`: the requests of `tessaridb connect move`. Only the store's owners may send them.

use super::server::HttpClient;
use super::{HttpContext, MAX_BODY, admission, response, script};
use auth::{AccessTarget, Action, Caller, permissions_of};
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use migration_api::MigrationError;
use ql::Code;
use std::pin::Pin;
use std::sync::Arc;

/// Handles a migration request of a store owner: takes the request body, and returns the response body.
pub type MigrationHandler = Arc<dyn Fn(Caller, Bytes) -> PendingResponse + Send + Sync>;

type PendingResponse = Pin<Box<dyn Future<Output = Result<Vec<u8>, MigrationError>> + Send>>;

fn is_owner(shared: &HttpContext, caller: &Caller) -> bool {
    permissions_of(&shared.auth.view(), &caller.subject)
        .is_ok_and(|permissions| permissions.may(Action::Administer, AccessTarget::Store))
}

/// The maximum size of this request's body in bytes. The limit is higher for a migration request by an owner of the
/// store, because that request must be able to hold the largest record of the Kafka cluster.
pub(super) fn body_limit(shared: &HttpContext, request: &Parts, caller: &Caller) -> usize {
    if request.uri.path() == migration_api::PATH && is_owner(shared, caller) {
        migration_api::MAX_REQUEST_BYTES
    } else {
        MAX_BODY
    }
}

pub(super) async fn serve(
    State(shared): State<Arc<HttpContext>>,
    Extension(client): Extension<Arc<HttpClient>>,
    request: Request,
) -> Result<Response, Response> {
    let (head, body) = request.into_parts();
    let (caller, body, _permit) = script::receive(&shared, &client, &head, body).await?;
    if !is_owner(&shared, &caller) {
        shared
            .auth
            .audit()
            .refused(&caller.subject, &caller.origin, "move topics in");
        let message = "only an owner of the whole store may move topics in; name such a user in [move]";
        return Err(response::refusal(Code::Forbidden, message));
    }
    let Some(handler) = &shared.migrations else {
        return Err(response::invalid(StatusCode::NOT_FOUND, "not found"));
    };
    let slot = admission::admit(&shared, &client, &caller).ok_or_else(admission::refusal)?;
    let memory = caller.reservation.clone();
    let response = match handler(caller, body).await {
        Ok(body) => body.into_response(),
        Err(MigrationError::Invalid(why)) => response::refusal(Code::Invalid, &why),
        Err(MigrationError::Stale(why)) => response::refusal(Code::Conflict, &why),
        Err(MigrationError::Unavailable(why)) => response::refusal(Code::Unavailable, &why),
    };
    Ok(script::charge(&client, memory, Some(Arc::new(slot)), response).await)
}
