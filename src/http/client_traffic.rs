//! Counts each HTTP request for `INFO FOR CLIENTS`. A request has its own meter, because it has its own user.

use super::authentication;
use auth::{Auth, ClientMeter};
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::header;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use std::sync::Arc;

/// The meter that [`count`] has attached to a request.
pub(super) fn meter(request: &Parts) -> Arc<ClientMeter> {
    request.extensions.get().cloned().unwrap_or_default()
}

/// Counts the bodies of a request and its response. Health checks and the console's files are left out.
pub(super) async fn count(State(auth): State<Arc<Auth>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if matches!(path, "/" | "/health" | "/ready") || path.starts_with("/console/") {
        return next.run(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let meter = Arc::new(ClientMeter::new(auth, authentication::origin(&parts)));
    if let Some(agent) = parts.headers.get(header::USER_AGENT) {
        meter.set_library(&String::from_utf8_lossy(agent.as_bytes()), "");
    }
    // The user is not known yet. Handlers authenticate before they read the body.
    meter.count_request(0, true);
    parts.extensions.insert(meter.clone());
    let body_meter = meter.clone();
    let body = body.map_frame(move |frame| {
        body_meter.count_received(frame.data_ref().map_or(0, Bytes::len));
        frame
    });
    let response = next.run(Request::from_parts(parts, Body::new(body))).await;
    meter.count_sent(response.body().size_hint().lower() as usize);
    if !response.status().is_success() {
        meter.count_error(&response.status().to_string());
    }
    response
}
