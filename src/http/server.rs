//! The connections of the HTTP port, and its responses while the node starts. A starting member may wait a long time
//! for the other members. It responds to health checks meanwhile, so that a supervisor does not restart it.

use super::script::discard;
use super::{console, health, response};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use cluster::lease::Origin;
use connections::{CloseReason, ConnectionActivity, LocalEnd, MemoryBudget, PortLimits, Protocol, TrackedStream};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tls::ClientStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// Time limit for receiving a request's first line and headers. It also applies to each later request on a kept-alive
/// connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// For this long after the port starts, a request waits for the node to become ready instead of failing. Most nodes are
/// ready within this time, so a client that connects right after the start sees no error.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The reason why the node is not ready yet. All clones share the same value.
#[derive(Clone, Default)]
pub struct NotReadyReason(Arc<Mutex<Option<String>>>);

impl NotReadyReason {
    /// Sets the reason, and logs it if it has changed.
    pub fn set(&self, reason: String) {
        let mut last_reason = self.0.lock();
        if last_reason.as_ref() != Some(&reason) {
            tracing::warn!("not ready: {reason}");
            *last_reason = Some(reason);
        }
    }

    /// Forgets the reason, because that wait is over.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    /// The reason, as `/ready` reports it.
    pub fn text(&self) -> String {
        match &*self.0.lock() {
            Some(reason) => format!("the node is starting: {reason}"),
            None => "the node is starting".to_owned(),
        }
    }
}

/// State that all connections of the port share.
pub(crate) struct HttpPort {
    /// Routes the requests of the ready node; `None` while the node starts.
    pub(super) router: watch::Sender<Option<Router>>,
    starting: Router,
    grace_end: Instant,
    budget: MemoryBudget,
    stopping: CancellationToken,
}

/// The client of a connection. It is attached to each request of the connection as an axum extension.
pub(super) struct HttpClient {
    pub remote: SocketAddr,
    pub budget: MemoryBudget,

    pub activity: Arc<ConnectionActivity>,
}

impl HttpClient {
    pub fn new(remote: SocketAddr, budget: MemoryBudget, activity: Arc<ConnectionActivity>) -> Self {
        Self {
            remote,

            budget,
            activity,
        }
    }
}

impl HttpPort {
    pub fn new(limits: &PortLimits, reason: NotReadyReason) -> Self {
        Self {
            router: watch::Sender::new(None),
            starting: starting(reason),
            grace_end: Instant::now() + GRACE_PERIOD,
            budget: limits.budget.clone(),
            stopping: CancellationToken::new(),
        }
    }
}

fn starting(reason: NotReadyReason) -> Router {
    let not_ready = |State(reason): State<NotReadyReason>| async move { response::not_ready(&reason.text()) };
    Router::new()
        .route("/health", get(health))
        .route("/ready", get(not_ready))
        // The console is served during the start, because it shows why the node is not ready.
        .route("/", get(console::file))
        .route("/console/{file}", get(console::file))
        .fallback(not_started)
        .method_not_allowed_fallback(not_started)
        .layer(map_response(closing))
        .with_state(reason)
}

async fn not_started(State(reason): State<NotReadyReason>, request: Request) -> Response {
    if !request.headers().contains_key(header::EXPECT) {
        discard(request.into_body()).await;
    }
    response::refusal(ql::Code::Unavailable, &format!("{}; try again", reason.text()))
}

/// Makes the connection close after `response`. This is needed while the node starts: a connection keeps the HTTP
/// router that it began with, so it would otherwise go on responding "not ready" after the node is ready.
async fn closing(response: Response) -> impl IntoResponse {
    ([(header::CONNECTION, "close")], response)
}

/// Closes the connection after a 503, because a load balancer can send the client to another member only on a new
/// connection.
async fn closing_if_unavailable(response: Response) -> Response {
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        closing(response).await.into_response()
    } else {
        response
    }
}

/// How a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpEnd {
    #[error("a TLS client on a port without TLS")]
    UnexpectedTls,
    #[error("closed by the client")]
    Closed,
    #[error(transparent)]
    Broken(hyper::Error),
}

impl Protocol for HttpPort {
    const CONNECTION: &'static str = "HTTP connection";
    const FULL: &'static [u8] =
        b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\n\
        Content-Length: 121\r\n\r\n{\"error\":\"too many connections are open\",\"code\":\"unavailable\",\
        \"reason\":\"other\",\"message\":\"too many connections are open\"}";
    const NEEDS_TLS: &'static [u8] =
        b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/json\r\nConnection: close\r\n\
        Content-Length: 123\r\n\r\n{\"error\":\"this port needs TLS: use https\",\"code\":\"invalid\",\
        \"reason\":\"needs_tls\",\"message\":\"this port needs TLS: use https\"}";
    /// A load balancer that passes TLS through need not know whether the members have it.
    const PLAIN_PROBE: Option<&'static [u8]> = Some(b"GET /ready ");

    type ConnectionEnd = HttpEnd;

    /// Always true: HTTP authenticates each request, not the connection.
    fn allows_anonymous(&self) -> bool {
        true
    }

    fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    async fn serve(
        self: Arc<Self>,
        stream: &mut ClientStream,
        remote: SocketAddr,
        local: LocalEnd,
        activity: Arc<ConnectionActivity>,
    ) -> HttpEnd {
        let is_probe = local.has_tls && matches!(stream, ClientStream::Plain(_));
        if let ClientStream::Plain(plain) = stream {
            let first = timeout(HEAD_TIMEOUT, tls::speaks_tls(plain));
            match self.stopping.run_until_cancelled(first).await {
                Some(Ok(Some(false))) => {}
                Some(Ok(Some(true))) => return HttpEnd::UnexpectedTls,
                // The client disconnected or sent nothing, or the node stops.
                _ => return HttpEnd::Closed,
            }
        }
        // Count the whole connection as one request in flight, so that the port's idle timeout does not apply. The HTTP
        // library closes idle connections itself.
        activity.request_arrived();
        let client = HttpClient::new(remote, self.budget.clone(), activity.clone());
        let mut ready = self.router.subscribe();
        let router = match timeout_at(self.grace_end, ready.wait_for(Option::is_some)).await {
            Ok(Ok(router)) => (*router).clone().unwrap_or_default(),
            _ => self.starting.clone(),
        };
        let router = router.layer((Extension(Arc::new(client)), map_response(closing_if_unavailable)));
        let connection = http1::Builder::new()
            .keep_alive(!is_probe)
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .serve_connection(
                TokioIo::new(TrackedStream::new(stream, activity)),
                TowerToHyperService::new(router),
            );
        let mut connection = pin!(connection);
        let origin = Origin::current();
        // Shut the connection down if this member was frozen or cut off (its tenure has ended), because the client may
        // have moved to another member. Poll the connection first, so that a health check that has already arrived
        // still gets its response.
        let ended = tokio::select! {
            biased;
            ended = self.stopping.run_until_cancelled(connection.as_mut()) => ended,
            () = origin.tenure_ended() => None,
        };
        let ended = match ended {
            Some(ended) => ended,
            None => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        ended.map_or_else(HttpEnd::Broken, |()| HttpEnd::Closed)
    }

    fn reason(ended: &HttpEnd) -> Option<CloseReason> {
        matches!(ended, HttpEnd::UnexpectedTls).then_some(CloseReason::UnexpectedTls)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_responses_announce_their_length() {
        for response in [HttpPort::FULL, HttpPort::NEEDS_TLS] {
            let (head, body) = std::str::from_utf8(response).unwrap().split_once("\r\n\r\n").unwrap();
            assert!(head.ends_with(&format!("\r\nContent-Length: {}", body.len())), "{head}");
            serde_json::from_str::<serde_json::Value>(body).unwrap();
        }
    }
}
