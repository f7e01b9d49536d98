//! Authentication of HTTP requests: `Authorization: Basic`, or `Bearer` with a token of `POST /session`.
//!
//! A store without users ignores credentials.

use super::server::HttpClient;
use super::{HttpContext, client_traffic, rebinding, response, sessions};
use auth::{AuthenticationError, Caller, Origin, Principal, Subject, Surface, permissions_of};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ql::Code;
use std::sync::Arc;
use zeroize::Zeroizing;

enum Credentials {
    None,
    Basic(Zeroizing<Vec<u8>>),
    Bearer(Zeroizing<String>),
    /// An unsupported scheme or invalid encoding.
    Unknown,
}

fn credentials(headers: &HeaderMap) -> Credentials {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        return Credentials::None;
    };
    let Some((scheme, rest)) = value.to_str().ok().and_then(|text| text.split_once(' ')) else {
        return Credentials::Unknown;
    };
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Credentials::Bearer(Zeroizing::new(rest.to_owned()));
    }
    match scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(rest)) {
        Some(Ok(pair)) => Credentials::Basic(Zeroizing::new(pair)),
        _ => Credentials::Unknown,
    }
}

pub(super) fn origin(request: &Parts) -> Origin {
    Origin {
        surface: Surface::Http,
        remote: request.extensions.get::<Arc<HttpClient>>().map(|client| client.remote),
    }
}

/// Whether a browser sent this request for a page of another origin. Browsers send `Origin` with each POST, and
/// `Sec-Fetch-Site` with requests over HTTPS or to localhost. Other clients send neither header.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    // Prefer `Sec-Fetch-Site`: a proxy that ends TLS may replace the `Host` header, but leaves this header alone.
    if let Some(site) = text(HeaderName::from_static("sec-fetch-site")) {
        return !matches!(site, "same-origin" | "none");
    }
    text(header::ORIGIN).is_some_and(|origin| {
        let host = origin.split_once("://").map(|(_, host)| host);
        host.is_none() || host != text(header::HOST)
    })
}

/// Authenticates a request. Returns its caller, or the response that refuses it.
///
/// Cross-origin requests with an unsafe method, such as POST, are refused. Otherwise any web page could send scripts to
/// this node, and the browser would add the password that it remembers. A store without users would run them even
/// without a password.
pub(super) async fn caller(shared: &HttpContext, request: &Parts) -> Result<Caller, Response> {
    if !request.method.is_safe() && is_cross_origin(&request.headers) {
        let message = "pages of other sites may not run scripts; a proxy must forward the Host header";
        return Err(response::refusal(Code::Forbidden, message));
    }
    if let Err(lags) = shared.auth.wait_for_permissions().await {
        return Err(response::refusal(Code::Unavailable, &lags.to_string()));
    }
    let mut origin = origin(request);
    if request.uri.path() == "/metrics" {
        origin.surface = Surface::Metrics;
    }
    let view = shared.auth.view();
    if view.is_open() {
        if let Some(name) = rebinding::foreign_name(&request.headers, &shared.names, &view) {
            let message = format!(
                "a store without users runs no scripts for pages of {name}; \
                 if that is a name of this node, add it to --serve-names"
            );
            return Err(response::refusal(Code::Forbidden, &message));
        }
        return Ok(metered_caller(Subject::Anonymous, request));
    }
    let subject = match credentials(&request.headers) {
        Credentials::Basic(pair) => Subject::User(basic(shared, &pair, &origin).await?),
        Credentials::Bearer(token) => Subject::User(bearer(shared, &token).await?),
        Credentials::None => return Err(unauthenticated("authentication required")),
        Credentials::Unknown => return Err(unauthenticated("use Basic, or Bearer with a token")),
    };
    match permissions_of(&shared.auth.view(), &subject) {
        Ok(_) => Ok(metered_caller(subject, request)),
        Err(ended) => Err(unauthenticated(&ended.to_string())),
    }
}

fn metered_caller(subject: Subject, request: &Parts) -> Caller {
    let meter = client_traffic::meter(request);
    meter.set_subject(&subject);
    Caller {
        meter,
        ..Caller::new(subject, origin(request))
    }
}

/// Authenticates Basic credentials. `pair` is `name:password` (RFC 7617: the name has no colon, the password may).
async fn basic(shared: &HttpContext, pair: &[u8], origin: &Origin) -> Result<Principal, Response> {
    let split = pair.iter().position(|byte| *byte == b':');
    let Some((name, password)) = split.map(|at| (&pair[..at], &pair[at + 1..])) else {
        return Err(unauthenticated("invalid Basic credentials: they must be name:password"));
    };
    let name = String::from_utf8_lossy(name);
    let authenticated = shared.auth.authenticate(&name, password, origin).await;
    authenticated.map_err(|error| refusal(&error))
}

async fn bearer(shared: &HttpContext, token: &str) -> Result<Principal, Response> {
    match sessions::find(&shared.auth, shared.member_sessions.as_ref(), token, false).await {
        Ok(Some(user)) => Ok(user),
        Ok(None) => Err(unauthenticated(
            "the session is unknown or has ended; authenticate again",
        )),
        // That member may never return, so the client should not wait for it.
        Err(unreachable) => Err(unauthenticated(&format!("{unreachable}; authenticate again"))),
    }
}

/// `POST /session`: exchanges a name and a password for a token.
pub(super) async fn open(State(shared): State<Arc<HttpContext>>, request: Parts) -> Result<Response, Response> {
    #[derive(serde::Serialize)]
    struct Opened<'a> {
        token: &'a str,
        user: &'a str,
        expires: String,
    }
    let Credentials::Basic(pair) = credentials(&request.headers) else {
        return Err(unauthenticated("to open a session, send Basic credentials"));
    };
    let principal = basic(&shared, &pair, &origin(&request)).await?;
    client_traffic::meter(&request).set_subject(&Subject::User(principal.clone()));
    let user = principal.name.clone();
    let session = shared.auth.open_session(principal);
    let expires = jiff::Timestamp::from_millisecond(session.expires_ms).unwrap_or(jiff::Timestamp::MAX);
    let opened = Opened {
        token: &sessions::token(shared.member_sessions.as_ref(), &session.token),
        user: &user,
        expires: expires.to_string(),
    };
    let response = response::json(StatusCode::OK, &opened);
    Ok(([(header::CACHE_CONTROL, "no-store")], response).into_response())
}

/// `DELETE /session`: invalidates the token.
pub(super) async fn end(State(shared): State<Arc<HttpContext>>, headers: HeaderMap) -> Response {
    let ended = match credentials(&headers) {
        Credentials::Bearer(token) => sessions::find(&shared.auth, shared.member_sessions.as_ref(), &token, true).await,
        _ => Ok(None),
    };
    match ended {
        Ok(Some(_)) => response::ok_status("ended"),
        Ok(None) => unauthenticated("the session is unknown or has ended"),
        Err(unreachable) => response::refusal(Code::Unavailable, &unreachable.to_string()),
    }
}

fn refusal(error: &AuthenticationError) -> Response {
    let message = error.to_string();
    let mut response = match error {
        AuthenticationError::Refused => return unauthenticated(&message),
        AuthenticationError::Throttled { .. } | AuthenticationError::Crowded => {
            response::failure(StatusCode::TOO_MANY_REQUESTS, &message, "throttled")
        }
        AuthenticationError::Busy | AuthenticationError::Unconfirmed => response::refusal(Code::Unavailable, &message),
    };
    if let Some(seconds) = error.retry_after() {
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    response
}

fn unauthenticated(message: &str) -> Response {
    response::refusal(Code::Unauthenticated, message)
}
