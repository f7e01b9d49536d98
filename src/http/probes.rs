//! `/ready` and `/formed`: probes for load balancers and orchestrators. They need no authentication.

use super::{HttpContext, response};
use axum::extract::{Query, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use cluster::catalog::MemberPhase;
use std::sync::Arc;

/// What a caller of `/ready` wants to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// Whether the node takes requests. A load balancer asks this.
    Serving,
    /// Whether the node takes requests and its replicas are in sync. A rolling restart asks this before it stops the
    /// next member.
    InSync,
}

pub(super) async fn ready(State(shared): State<Arc<HttpContext>>, RawQuery(query): RawQuery) -> Response {
    let wanted = match query.as_deref() {
        None | Some("") => Readiness::Serving,
        Some("in-sync") => Readiness::InSync,
        // Refuse an unknown query. If a misspelled `in-sync` were treated as plain `/ready`, a rolling restart could
        // continue before the replicas are in sync.
        Some(_) => return response::invalid(StatusCode::BAD_REQUEST, "use /ready or /ready?in-sync"),
    };
    match (shared.ready)(wanted) {
        Ok(None) => response::ok_status("ready"),
        // A warning means that some requests may fail. The node still counts as ready.
        Ok(Some(warning)) => {
            let body = serde_json::json!({ "status": "ready", "warning": warning });
            response::json(StatusCode::OK, &body)
        }
        Err(reason) => response::not_ready(&reason),
    }
}

/// `GET /formed?NAME=HOST:PORT&..`: confirms that the listed members have joined the store with these peer addresses.
/// They need not be running. With the header `Tessaridb-Ignore-Dropped`, only one of them must still be a member.
pub(super) async fn formed(
    State(shared): State<Arc<HttpContext>>,
    Query(mut members): Query<Vec<(String, String)>>,
    headers: HeaderMap,
) -> Response {
    let catalog = shared.auth.view();
    let phase = |(name, at): &(String, String)| {
        let member = catalog.members().find(|member| member.name.as_ref() == Some(name))?;
        (member.at.as_ref() == Some(at) && member.phase != MemberPhase::Leaving).then_some(member.phase)
    };
    if headers.contains_key("tessaridb-ignore-dropped") && members.iter().any(|member| phase(member).is_some()) {
        members.retain(|member| phase(member).is_some());
    }
    match members.iter().map(phase).collect::<Option<Vec<_>>>().as_deref() {
        None => response::invalid(StatusCode::CONFLICT, "not all of these members are declared"),
        Some([]) => response::invalid(StatusCode::BAD_REQUEST, "name the members: /formed?NAME=HOST:PORT&.."),
        Some(phases) if phases.contains(&MemberPhase::Declared) => response::not_ready("a member is still joining"),
        Some(_) => response::ok_status("formed"),
    }
}
