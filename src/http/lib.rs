//! The HTTP port: TessariQL scripts, sessions, health, readiness and metrics.
//!
//! ```text
//!   POST /script   runs a script: responds in JSON, or in TessariQL with `Accept: text/plain`
//!   GET  /health   the process runs            GET /ready    it takes requests, or why not; fails first when the node stops
//!   GET  /metrics  Prometheus text             GET /         the web console, with its files in /console/
//!   GET  /formed   whether the named members have joined
//!   POST /decode   keys and values as typed JSON, for the console
//!   POST /move     a step of a migration from Kafka, for the connector
//!   POST /session  a token for 12 hours        DELETE /session   ends the session
//! ```
//!
//! If the store has users, `/script`, `/decode`, `/move` and `/metrics` need an authenticated user. `/health`, `/ready`
//! and the console's files reveal nothing about the store and stay open. So does `/formed`, which only confirms names
//! and addresses that its caller knows.
//!
//! While the node starts, `/health` and the console work as usual. All other paths respond with the reason why the node
//! is not ready ([`NotReadyReason`]).
//!
//! Entry points: [`Server::start`] when the node starts, then [`Server::set_ready`].

mod admission;
mod authentication;
mod client_traffic;
mod console;
mod decode;
mod migration;
mod probes;
mod rebinding;
mod response;
mod script;
mod server;
mod sessions;

#[cfg(test)]
mod tests;

use admission::ScriptSlots;
use auth::{AccessTarget, Action, Auth, permissions_of};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use connections::{Port, PortLimits};
pub use decode::RecordDecoder;
use metrics::{Collector, HttpMetrics};
pub use migration::MigrationHandler;
pub use probes::Readiness;
use ql::exec::Scripts;
pub use server::NotReadyReason;
pub use sessions::MemberSessions;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tls::Acceptor;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Maximum size of a request body in bytes.
pub const MAX_BODY: usize = 16 * 1024 * 1024;

/// Readiness of the node: `Ok` with an optional warning, or `Err` with the reason.
pub type ReadinessCheck = Arc<dyn Fn(Readiness) -> Result<Option<String>, String> + Send + Sync>;

/// The running HTTP port of a node. Dropping it closes the port and its connections.
pub struct Server {
    pub port: Port,
    /// The handler of `POST /move`. It must be set before [`Self::set_ready`] is called.
    pub migrations: Option<MigrationHandler>,
    /// Unless this is set before [`Self::set_ready`] is called, only this node's sessions are valid here.
    pub member_sessions: Option<MemberSessions>,
    shared: Arc<server::HttpPort>,
    script_slots: ScriptSlots,
    metrics: HttpMetrics,
}

/// The settings of the node that the web console needs.
#[derive(Default)]
pub struct ConsoleSettings {
    /// The host names under which browsers reach the node.
    pub names: Vec<String>,
    /// Decodes records for `POST /decode`. `None` without `--registry`.
    pub decoder: Option<RecordDecoder>,
}

struct HttpContext {
    migrations: Option<MigrationHandler>,
    member_sessions: Option<MemberSessions>,
    scripts: Arc<dyn Scripts>,
    script_slots: ScriptSlots,
    auth: Arc<Auth>,
    /// The size of the largest response of `/metrics` so far. The next request reserves this much memory.
    metrics_bytes: AtomicUsize,
    /// Lets one request to `/metrics` collect at a time. Many at once would take the blocking threads and the locks
    /// that reads and writes need.
    scrape_permit: Arc<Semaphore>,
    /// The same for callers who may read the whole store, so that tenants can't delay them.
    operator_scrape_permit: Arc<Semaphore>,
    /// Host names of this node.
    names: Vec<String>,
    /// Decodes records for `POST /decode`. `None` without `--registry`.
    decoder: Option<Arc<RecordDecoder>>,
    ready: ReadinessCheck,
    metrics: HttpMetrics,
    collectors: Vec<Collector>,
    /// Collectors of the metrics that have topic or group names as labels.
    named_collectors: Vec<Collector>,
}

impl Server {
    /// Starts to serve requests on `listener`. Until [`Self::set_ready`] is called, responses say why the node is not
    /// ready.
    pub fn start(listener: TcpListener, acceptor: Acceptor, limits: PortLimits, reason: NotReadyReason) -> Self {
        let shared = Arc::new(server::HttpPort::new(&limits, reason));
        let script_slots = ScriptSlots::new(&limits);
        let limits = PortLimits { evicts: true, ..limits };
        let port = Port::open(listener, acceptor, shared.clone(), limits);
        Self {
            port,
            migrations: None,
            member_sessions: None,
            shared,
            script_slots,
            metrics: HttpMetrics::default(),
        }
    }

    /// Returns the collector of this port's own metrics. `/metrics` always includes them.
    pub fn collector(&self) -> Collector {
        let own = self.metrics.clone();
        self.port.collector_with("http", move |to| own.register(to))
    }

    /// Begins to serve all requests, once the node is ready. `scripts` runs scripts, `auth` authenticates users,
    /// `ready` decides the response to `/ready`, and `collectors` supply metrics. The metrics of `named_collectors`
    /// show names of topics and groups, so only users who may read the whole store get them.
    pub fn set_ready(
        &self,
        scripts: Arc<dyn Scripts>,
        auth: Arc<Auth>,
        console: ConsoleSettings,
        ready: ReadinessCheck,
        mut collectors: Vec<Collector>,
        named_collectors: Vec<Collector>,
    ) {
        collectors.push(self.collector());
        let count_traffic = axum::middleware::from_fn_with_state(auth.clone(), client_traffic::count);
        let context = HttpContext {
            migrations: self.migrations.clone(),
            member_sessions: self.member_sessions.clone(),
            scripts,
            script_slots: self.script_slots.clone(),
            auth,
            names: console.names,
            metrics_bytes: AtomicUsize::new(0),
            scrape_permit: Arc::new(Semaphore::new(1)),
            operator_scrape_permit: Arc::new(Semaphore::new(1)),
            decoder: console.decoder.map(Arc::new),
            ready,
            metrics: self.metrics.clone(),
            collectors,
            named_collectors,
        };
        let router = Router::new()
            .route("/", get(console::file))
            .route("/console/{file}", get(console::file))
            .route("/script", post(script::script))
            .route("/decode", post(decode::decode))
            .route(migration_api::PATH, post(migration::serve))
            .route("/session", post(authentication::open).delete(authentication::end))
            .route("/health", get(health))
            .route("/ready", get(probes::ready))
            .route("/formed", get(probes::formed))
            .route("/metrics", get(read_metrics))
            .fallback(|| async { response::invalid(StatusCode::NOT_FOUND, "not found") })
            .method_not_allowed_fallback(|| async {
                response::invalid(StatusCode::METHOD_NOT_ALLOWED, "method not allowed")
            })
            .layer(count_traffic)
            .with_state(Arc::new(context));
        self.shared.router.send_replace(Some(router));
    }
}

async fn health() -> Response {
    response::ok_status("ok")
}

async fn read_metrics(
    State(shared): State<Arc<HttpContext>>,
    Extension(client): Extension<Arc<server::HttpClient>>,
    request: Parts,
) -> Result<Response, Response> {
    let caller = authentication::caller(&shared, &request).await?;
    let sees_names = permissions_of(&shared.auth.view(), &caller.subject)
        .is_ok_and(|permissions| permissions.may(Action::Read, AccessTarget::Store));
    let permits = if sees_names {
        &shared.operator_scrape_permit
    } else {
        &shared.scrape_permit
    };
    // With many partitions, the metrics take several MiB. Reserve them before taking the permit, because the caller
    // may have to wait for its own share of the memory.
    let memory = script::new_reservation(&shared, &client, &caller);
    let reserved = memory.reserve(shared.metrics_bytes.load(Relaxed)).await;
    reserved.map_err(|error| response::refusal(ql::Code::Unavailable, &error.to_string()))?;
    let permit = permits.clone().acquire_owned().await;
    let context = shared.clone();
    // Format the metrics on a blocking thread: with many partitions, that takes several milliseconds.
    let printed = storage::threads::blocking(move || {
        let _permit = permit;
        let own = metrics::print(&[Box::new(move |to| {
            let named = shared.named_collectors.iter().filter(|_| sees_names);
            shared.collectors.iter().chain(named).for_each(|collect| collect(to));
        })]);
        metrics::process::print() + &own
    });
    let failed = |_| response::refusal(ql::Code::Internal, "the metrics can't be read");
    let printed = printed.await.map_err(failed)?;
    let text = HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
    context.metrics_bytes.fetch_max(printed.len(), Relaxed);
    Ok(script::charge(
        &client,
        memory,
        None,
        ([(header::CONTENT_TYPE, text)], printed).into_response(),
    )
    .await)
}
