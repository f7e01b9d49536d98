//! HTTP responses.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ql::exec::Outcome;
use ql::{Code, ErrorDetails, ScriptError, parts};
use serde::Serialize;
use std::borrow::Cow;

fn status_of(code: Code) -> StatusCode {
    match code {
        Code::Invalid => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::Retry | Code::Unknown | Code::Conflict => StatusCode::CONFLICT,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// How a response represents the results of a script.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Representation {
    Json,
    /// TessariQL.
    Text,
    /// JSON with [`parts`].
    Parts,
}

pub(super) fn outcomes(result: Result<Vec<Outcome>, ScriptError>, form: Representation) -> Response {
    #[derive(Serialize)]
    struct Results<'a> {
        results: &'a [Outcome],
    }
    match result {
        Ok(mut outcomes) if form == Representation::Parts => {
            let bytes = parts::extract(&mut outcomes);
            let text = serde_json::to_vec(&Results { results: &outcomes }).unwrap_or_default();
            (
                [(header::CONTENT_TYPE, parts::MEDIA_TYPE)],
                parts::encode(&text, &bytes),
            )
                .into_response()
        }
        Ok(outcomes) if form == Representation::Text => {
            escaped(outcomes.iter().map(Outcome::to_string).collect()).into_response()
        }
        Ok(outcomes) => json(StatusCode::OK, &Results { results: &outcomes }),
        Err(error) => {
            let failure = Failure {
                statement: error.statement,
                results: &error.results,
                ..Failure::new(error.code().into(), (&error).into())
            };
            detailed_refusal(error.code(), &failure)
        }
    }
}

/// Escapes a body in JSON or TessariQL without changing its value, because `curl` prints it to a terminal.
fn escaped(body: String) -> String {
    match terminal::escape_lines(&body) {
        Cow::Borrowed(_) => body,
        Cow::Owned(escaped) => escaped,
    }
}

/// An error response with the usual HTTP status for `code`.
pub(super) fn refusal(code: Code, error: &str) -> Response {
    detailed_refusal(code, &Failure::new(code.into(), error.into()))
}

fn detailed_refusal(code: Code, failure: &Failure<'_>) -> Response {
    let mut response = json(status_of(code), failure);
    if code == Code::Unauthenticated {
        let basic = HeaderValue::from_static("Basic realm=\"tessaridb\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, basic);
    }
    response
}

/// An error response with the code "invalid", and with `status` instead of the usual 400.
pub(super) fn invalid(status: StatusCode, error: &str) -> Response {
    failure(status, error, "invalid")
}

pub(super) fn failure(status: StatusCode, error: &str, code: &str) -> Response {
    json(status, &Failure::new(code, error.into()))
}

/// The body of an error response.
#[derive(Serialize)]
struct Failure<'a> {
    error: String,
    code: &'a str,
    #[serde(flatten)]
    details: ErrorDetails,
    #[serde(skip_serializing_if = "Option::is_none")]
    statement: Option<usize>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    results: &'a [Outcome],
}

impl<'a> Failure<'a> {
    fn new(code: &'a str, details: ErrorDetails) -> Self {
        Self {
            error: details.to_string(),
            code,
            details,
            statement: None,
            results: &[],
        }
    }
}

/// A response with status 200 and the body `{"status": word}`.
pub(super) fn ok_status(word: &str) -> Response {
    json(StatusCode::OK, &serde_json::json!({ "status": word }))
}

/// The response of `/ready` if the node takes no requests.
pub(super) fn not_ready(reason: &str) -> Response {
    let body = serde_json::json!({ "status": "not ready", "reason": reason });
    json(StatusCode::SERVICE_UNAVAILABLE, &body)
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let json = HeaderValue::from_static("application/json");
    match serde_json::to_string(value).map(escaped) {
        Ok(body) => (status, [(header::CONTENT_TYPE, json)], body).into_response(),
        // Serializing can't fail in practice, because our responses have only string keys and finite numbers.
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
