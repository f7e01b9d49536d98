//! `POST /script`: reads a script, runs it and responds with its outcomes.

use super::admission::{self, ScriptSlot};
use super::response::{Representation, invalid};
use super::server::HttpClient;
use super::{HttpContext, authentication, migration, response};
use auth::Caller;
use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use cluster::catalog::identifier::is_word;
use cluster::lease::Origin;
use connections::BytePermit;
use connections::{MAX_RESPONSE_MEMORY, QuotaHolder, ResponseReservation};
use http_body_util::BodyExt;
use metrics::InProgress;
use ql::{Code, Error, ErrorKind, Parameters};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{self, timeout, timeout_at};

/// Time limit for receiving a body, including the wait for memory.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// A request body up to this size is not charged to the shared memory pools, so it never waits for memory.
const SMALL_BODY_BYTES: usize = 8 << 10;
/// Time limit for reading and discarding the body of a refused request. If the body stayed unread, the client might not
/// receive the response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bytes that are discarded from the body of a refused request.
const DISCARD_BYTES: usize = 64 << 20;

pub(super) async fn script(
    State(shared): State<Arc<HttpContext>>,
    Extension(client): Extension<Arc<HttpClient>>,
    request: Request,
) -> Response {
    let started = Instant::now();
    let (parts, body) = request.into_parts();
    let response = match receive(&shared, &client, &parts, body).await {
        Ok((caller, script, permit)) => match admission::admit(&shared, &client, &caller).map(Arc::new) {
            Some(slot) => {
                let memory = caller.reservation.clone();
                let response = run(&shared, caller, &parts.headers, script, permit, slot.clone()).await;
                charge(&client, memory, Some(slot), response).await
            }
            None => admission::refusal(),
        },
        Err(refusal) => refusal,
    };
    let status = [("status", response.status().as_u16())];
    shared.metrics.scripts.get_or_create(&status).inc();
    shared.metrics.script_seconds.observe(started.elapsed());
    response
}

/// Authenticates the caller, and reads the body of its request.
pub(super) async fn receive(
    shared: &HttpContext,
    client: &HttpClient,
    parts: &Parts,
    mut body: Body,
) -> Result<(Caller, Bytes, BytePermit), Response> {
    // Authenticate before reading the body, so that an unauthorized client uses no memory.
    let caller = match authentication::caller(shared, parts).await {
        Ok(caller) => Caller {
            reservation: new_reservation(shared, client, &caller),
            ..caller
        },
        Err(refusal) => {
            if !parts.headers.contains_key(header::EXPECT) {
                discard(body).await;
            }
            return Err(refusal);
        }
    };
    let holder = shared.auth.quota_holder(&caller.subject, client.remote.ip());
    let read = read_body(client, holder, &mut body, migration::body_limit(shared, parts, &caller)).await;
    client.activity.set_frame_length(0);
    client.activity.frame_paused();
    // If the body was refused, read and discard its rest, so that the client can read the response. Skip this after a
    // timeout, to avoid waiting for a stalled client a second time.
    if read
        .as_ref()
        .is_err_and(|refusal| refusal.status() != StatusCode::REQUEST_TIMEOUT)
    {
        discard(body).await;
    }
    read.map(|(bytes, permit)| (caller, bytes, permit))
}

/// Bytes that hold a permit for their memory until they are dropped.
struct ChargedBytes<P> {
    bytes: Bytes,
    _permit: P,
}

impl<P> AsRef<[u8]> for ChargedBytes<P> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Makes the response hold `memory` and `slot` until it is written to the client. If the response is larger than the
/// reservation in `memory`, waits for more memory.
pub(super) async fn charge(
    client: &HttpClient,
    memory: Arc<ResponseReservation>,
    slot: Option<Arc<ScriptSlot>>,
    response: Response,
) -> Response {
    let (parts, body) = response.into_parts();
    // The body is in memory already, so this never waits for the network.
    let bytes = body.collect().await.map(|whole| whole.to_bytes()).unwrap_or_default();
    if memory.try_resize(bytes.len()).is_err() {
        // The response needs more memory than is free. The script has already run, so wait for the memory instead of
        // responding with an error.
        memory.shrink_to(0);
        let _ = memory.reserve(bytes.len().min(MAX_RESPONSE_MEMORY)).await;
    }
    client.activity.set_write_memory(memory.shared_bytes());
    let charged = Bytes::from_owner(ChargedBytes {
        bytes,
        _permit: (memory, slot),
    });
    Response::from_parts(parts, Body::from(charged))
}

/// Creates an empty memory reservation for a response to this caller.
pub(super) fn new_reservation(shared: &HttpContext, client: &HttpClient, caller: &Caller) -> Arc<ResponseReservation> {
    Arc::new(ResponseReservation::new(
        &client.budget.responses,
        shared.auth.quota_holder(&caller.subject, client.remote.ip()),
    ))
}

/// Reads a request body. Reserves memory only for the bytes received so far, not for the announced length. The port
/// closes the connection if the body stalls, and does so sooner if other requests wait for memory.
async fn read_body(
    client: &HttpClient,
    holder: QuotaHolder,
    body: &mut Body,
    max_bytes: usize,
) -> Result<(Bytes, BytePermit), Response> {
    let no_memory = |_| {
        response::refusal(
            Code::Unavailable,
            "timed out waiting for memory for the script; try again later",
        )
    };
    let deadline = time::Instant::now() + BODY_TIMEOUT;
    let mut part = BytePermit::default();
    let mut permit = BytePermit::default();
    let mut script = BytesMut::new();
    let mut capacity = SMALL_BODY_BYTES;
    loop {
        client.activity.frame_progress();
        let late = |_| invalid(StatusCode::REQUEST_TIMEOUT, "the script did not arrive in time");
        let data = match timeout_at(deadline, body.frame()).await.map_err(late)? {
            // Trailers are ignored.
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(_)) => return Err(invalid(StatusCode::BAD_REQUEST, "the body ended early")),
            None => break,
        };
        let length = script.len() + data.len();
        if length > max_bytes {
            let message = format!("a request may have at most {max_bytes} bytes");
            return Err(invalid(StatusCode::PAYLOAD_TOO_LARGE, &message));
        }
        if length > capacity {
            let more = length.max(capacity * 2).min(max_bytes);
            client.activity.frame_paused();
            let arriving = client.budget.arriving.for_holder(holder);
            let grown = timeout_at(deadline, arriving.grow(&mut part, more - capacity)).await;
            grown.map_err(no_memory)?;
            client.activity.set_frame_length(more);
            capacity = more;
        }
        script.extend_from_slice(&data);
    }
    client.activity.frame_paused();
    // Only large scripts are charged to the request memory that all ports share, so a small script never waits for
    // memory.
    if script.len() > SMALL_BODY_BYTES {
        let memory = client.budget.memory.for_holder(holder);
        let whole = memory.grow(&mut permit, script.len());
        timeout_at(deadline, whole).await.map_err(no_memory)?;
    }
    Ok((script.freeze(), permit))
}

/// Discards the body of a refused request, so that the client can read the response.
pub(super) async fn discard(mut body: Body) {
    let discarded = async {
        let mut left = DISCARD_BYTES;
        while let Some(Ok(frame)) = body.frame().await {
            match left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    };
    // Ignore a timeout: the error response is sent even if part of the body is still unread.
    let _ = timeout(DISCARD_TIMEOUT, discarded).await;
}

/// Detects that a client has disconnected while its script runs. The server then drops the request's future, and this
/// guard with it. The guard records the disconnect in the request's `Origin`.
struct WaitingClient {
    origin: Origin,
    /// When the client began to wait for the script's result. `None` once the script has ended.
    since: Option<Instant>,
}

impl Drop for WaitingClient {
    fn drop(&mut self) {
        if let Some(since) = self.since {
            self.origin.note_disconnect(since.elapsed());
        }
    }
}

async fn run(
    shared: &HttpContext,
    caller: Caller,
    headers: &HeaderMap,
    body: Bytes,
    permit: BytePermit,
    slot: Arc<ScriptSlot>,
) -> Response {
    let form = representation(headers);
    let (script, parameters) = match parse_body(body) {
        Ok(parsed) => parsed,
        Err(error) => return response::outcomes(Err(error.into()), form),
    };
    let _running = InProgress::new(&shared.metrics.scripts_running, 1);
    let scripts = shared.scripts.clone();
    // Tell the running script if its client disconnects. The server then drops this future, and dropping the guard
    // cancels the token `caller.disconnected`.
    let _connected = caller.disconnected.clone().drop_guard();
    let mut waiting = WaitingClient {
        origin: Origin::current(),
        since: Some(Instant::now()),
    };
    // Run the script in a separate task, so that it is not cancelled midway if the client disconnects. Its remaining
    // writes are still refused if the client seems to have timed out (see `Origin::is_late`).
    let script = Bytes::from_owner(ChargedBytes {
        bytes: script,
        _permit: permit,
    });
    let running = tokio::spawn(Origin::current().scope(async move {
        let _slot = slot;
        scripts.execute(caller, script, parameters).await
    }));
    let result = running.await.unwrap_or_else(|error| {
        tracing::error!(%error, "a script ended early");
        Err(ErrorKind::Internal("the script ended early".to_owned()).into())
    });
    waiting.since = None;
    waiting.origin.wait_for_fences().await;
    if let Err(error) = &result
        && error.code() == Code::Internal
    {
        tracing::error!(%error, "a script failed");
    }
    response::outcomes(result, form)
}

/// The representation that the client prefers.
fn representation(headers: &HeaderMap) -> Representation {
    let accepted = headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let first = accepted.flat_map(|value| value.split(',')).find_map(|kind| {
        let kind = kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        match kind.as_str() {
            "text/plain" | "text/*" => Some(Representation::Text),
            ql::parts::MEDIA_TYPE => Some(Representation::Parts),
            "application/json" | "application/*" => Some(Representation::Json),
            _ => None,
        }
    });
    first.unwrap_or(Representation::Json)
}

/// A JSON request body with a script and its parameters.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonScript {
    script: String,
    /// TessariQL literals by parameter name.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
}

/// Extracts the script from a body. No script begins with a brace, so a body that does is JSON, whatever its content
/// type.
fn parse_body(body: Bytes) -> Result<(Bytes, Parameters), Error> {
    if body.first() == Some(&ql::parts::MARK) {
        let malformed = || ErrorKind::InvalidValue("a script must be UTF-8, or a valid list of parts".to_owned());
        let (script, parts) = ql::parts::decode(body).ok_or_else(malformed)?;
        return Ok((script, ql::parts::parameters(parts)));
    }
    if body.trim_ascii_start().first() != Some(&b'{') {
        return Ok((body, Parameters::new()));
    }
    let wrapped: JsonScript = serde_json::from_slice(&body)
        .map_err(|error| ErrorKind::InvalidValue(format!("the body is not a script in JSON: {error}")))?;
    if let Some(name) = wrapped.parameters.keys().find(|name| !is_word(name)) {
        return Err(ErrorKind::InvalidValue(format!("{name:?} is not a parameter name")).into());
    }
    let parameters = ql::parse_parameters(wrapped.parameters)?;
    Ok((wrapped.script.into(), parameters))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MAX_BODY;
    use connections::{ConnectionActivity, MemoryBudget};
    use futures::stream::{self, StreamExt};
    use std::io;

    /// A body that stalls after this many bytes.
    fn stuck(bytes: usize) -> Body {
        let begun = stream::iter([Ok::<_, io::Error>(Bytes::from(vec![b' '; bytes]))]);
        Body::from_stream(begun.chain(stream::pending()))
    }

    async fn status(budget: &MemoryBudget, mut body: Body) -> StatusCode {
        let address = ([127, 0, 0, 1], 1).into();
        let client = HttpClient::new(address, budget.clone(), Arc::new(ConnectionActivity::new(true)));
        match read_body(&client, QuotaHolder::Address(client.remote.ip()), &mut body, MAX_BODY).await {
            Ok(_) => StatusCode::OK,
            Err(refusal) => refusal.status(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_without_memory_gets_503() {
        let budget = MemoryBudget::new(1 << 20);
        let mut all = [BytePermit::default(), BytePermit::default()];
        for permit in &mut all {
            // One permit may exceed the budget. The second permit does, so no further memory can be taken.
            budget.arriving.grow(permit, 256 << 10).await;
        }
        let large = || Body::from(vec![b' '; SMALL_BODY_BYTES + 1]);
        assert_eq!(status(&budget, large()).await, StatusCode::SERVICE_UNAVAILABLE);
        let began = time::Instant::now();
        assert_eq!(
            status(&budget, stuck(SMALL_BODY_BYTES)).await,
            StatusCode::REQUEST_TIMEOUT
        );
        assert_eq!(began.elapsed().as_secs(), BODY_TIMEOUT.as_secs());
        assert_eq!(
            status(&budget, Body::from(vec![b' '; SMALL_BODY_BYTES])).await,
            StatusCode::OK
        );
        drop(all);
        assert_eq!(status(&budget, large()).await, StatusCode::OK);
        assert_eq!(status(&budget, Body::from(vec![b' '; MAX_BODY])).await, StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn small_scripts_need_no_request_memory() {
        let budget = MemoryBudget::new(1 << 20);
        let mut all = [BytePermit::default(), BytePermit::default()];
        for permit in &mut all {
            // One permit may exceed the budget. The second permit does, so no further memory can be taken.
            budget.memory.grow(permit, 768 << 10).await;
        }
        let body = |bytes: usize| Body::from(vec![b' '; bytes]);
        assert_eq!(status(&budget, body(SMALL_BODY_BYTES)).await, StatusCode::OK);
        assert_eq!(
            status(&budget, body(SMALL_BODY_BYTES + 1)).await,
            StatusCode::SERVICE_UNAVAILABLE
        );
        drop(all);
    }

    #[test]
    fn parameters_share_one_budget() {
        let half = format!("\"[{}]\"", "0,".repeat(ql::MAX_VALUES / 2));
        let body = |parameters: &str| format!("{{\"script\": \"\", \"parameters\": {{{parameters}}}}}");
        assert!(parse_body(body(&format!("\"a\": {half}")).into()).is_ok());
        let error = parse_body(body(&format!("\"a\": {half}, \"b\": {half}")).into()).unwrap_err();
        assert!(
            error.to_string().contains("the parameter $b: a script may hold"),
            "{error}"
        );
    }
}
