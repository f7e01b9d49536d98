//! `connect run`: starts a connector from its configuration, and stops it.

use crate::check::{self, Needs};
use crate::config::{ConfigError, ConnectorConfig, Deliver, Produce, Source};
use crate::dead_letter;
use crate::engine::{COMMIT_TIMEOUT, EngineError, RunningEngine, Work};
use crate::exit::{ConnectError, exit_on_panic, stop_signal};
use crate::inspector::ClusterInspector;
use crate::observe::{self, Observer, Terminal, Trace};
use crate::produce::PublishEndpoint;
use crate::redrive;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// Runs a connector until SIGTERM, SIGINT or a permanent error. Shows progress on `terminal`, if given.
pub async fn run(config: ConnectorConfig, terminal: Option<Terminal>) -> Result<(), ConnectError> {
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let observer = Arc::new(Observer::new(config.group(), Trace::new(&config.observe)?));
    let mut helpers = tokio::task::JoinSet::new();
    if let Some(address) = config.observe.listen {
        let (listener, address) = listen(address, "observe.listen").await?;
        tracing::info!("metrics, readiness and state at http://{address}");
        helpers.spawn(exit_on_panic(
            "observe.listen",
            observe::serve(listener, observer.clone()),
        ));
    }
    // This asks the cluster, so do it before any record is delivered: until the engine is awaited, a signal kills.
    let endpoint = match &config.produce {
        Some(produce) => Some((produce, PublishEndpoint::new(&config, produce, observer.clone()).await?)),
        None => None,
    };
    let engine = match (&config.source, &config.deliver) {
        (Some(source), Some(deliver)) => Some(start(&config, source, deliver, &observer, terminal.clone()).await?),
        _ => None,
    };
    let endpoint = match endpoint {
        Some((produce, endpoint)) => Some(publish(produce, endpoint).await?),
        None => None,
    };
    let Some(engine) = engine else {
        // This connector only publishes records, so it joins no consumer group and has no assignment to wait for.
        // Report it as ready at once.
        observer.show(observe::Snapshot {
            assigned: true,
            ..Default::default()
        });
        return ended(endpoint).await;
    };
    let progress = terminal.map(|terminal| terminal.show_progress(title(&config), observer.clone()));
    let progress = progress.map(|task| exit_on_panic("the progress display", task));
    let _progress = progress.map(tokio::spawn).map(AbortOnDropHandle::new);
    let drain = config.source.as_ref().map_or(Duration::ZERO, |s| s.drain);
    let stopper = engine.stopper();
    let ended_by = tokio::select! {
        result = engine.ended() => result,
        reason = stop_at_signal(stopper, drain) => return Err(ConnectError::Interrupted(reason)),
    };
    match ended_by {
        Ok(()) => tracing::info!("stopped: the offsets of all accepted records are committed"),
        Err(e) => return Err(check::explain(&config.kafka, Needs::of_run(&config), e).await),
    }
    ended(endpoint).await
}

/// Starts the HTTP endpoint of the configuration's `[produce]` section. It serves until SIGTERM or SIGINT.
async fn publish(produce: &Produce, endpoint: PublishEndpoint) -> Result<Serving, ConnectError> {
    let (listener, address) = listen(produce.listen, "produce.listen").await?;
    let topics = produce.topics.join(", ");
    tracing::info!("publishing to {topics} by POST http://{address}/topics/TOPIC");
    Ok(tokio::spawn(exit_on_panic(
        "produce.listen",
        endpoint.serve(listener, stop_signal()),
    )))
}

type Serving = tokio::task::JoinHandle<std::io::Result<()>>;

/// Waits until the HTTP endpoint that publishes records has answered its last requests and stopped.
async fn ended(endpoint: Option<Serving>) -> Result<(), ConnectError> {
    let Some(endpoint) = endpoint else { return Ok(()) };
    match endpoint.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(e)) => Err(ConnectError::Incomplete(format!("produce.listen: {e}"))),
        Err(_) => Err(ConnectError::Incomplete("the publishing endpoint failed".into())),
    }
}

async fn start(
    config: &ConnectorConfig,
    source: &Source,
    deliver: &Deliver,
    observer: &Arc<Observer>,
    terminal: Option<Terminal>,
) -> Result<RunningEngine, ConnectError> {
    let mut work = Work::new(config, source, deliver, terminal)?;
    work.origin.cluster = inspect_cluster(config, observer).await?;
    if let Some(topic) = config.dead_letter() {
        redrive::keep_progress(config, topic);
    }
    tracing::info!("{}", title(config));
    let engine = RunningEngine::start(&config.kafka, source, deliver, Arc::new(work), observer.clone())?;
    Ok(engine)
}

/// Waits until a broker responds, checks the dead-letter topic, and returns the cluster's id. Every event for the
/// handler includes that id, so delivery can't begin without it.
async fn inspect_cluster(config: &ConnectorConfig, observer: &Observer) -> Result<String, ConnectError> {
    loop {
        let kafka = config.kafka.clone();
        let dead_letter_topic = config.dead_letter().map(str::to_owned);
        let query = tokio::task::spawn_blocking(move || -> Result<String, ConnectError> {
            let cluster = ClusterInspector::connect(&kafka)?;
            let id = cluster.cluster_id();
            if let Some(topic) = dead_letter_topic {
                dead_letter::check_topic(&cluster, &topic)?;
            }
            Ok(id)
        });
        match query.await {
            Ok(Err(ConnectError::Engine(EngineError::Client(reason)))) => {
                observer.cluster_trouble(&format!("{reason}; trying again"))
            }
            Ok(result) => return result,
            Err(_) => tracing::warn!("asking for the cluster's id failed; trying again"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The connector in one line: `payments -> http://127.0.0.1:8080, group tessel-orders`.
fn title(config: &ConnectorConfig) -> String {
    let topics = config.source.as_ref().map_or_else(String::new, |s| s.topics.join(", "));
    let run = config.deliver.as_ref().map_or_else(String::new, Deliver::name);
    format!("{topics} -> {run}, group {}", config.group())
}

/// Binds a listener. Also returns the bound address, which has the actual port if `address` has port 0.
async fn listen(address: SocketAddr, setting: &str) -> Result<(TcpListener, SocketAddr), ConfigError> {
    let listener = TcpListener::bind(address).await;
    listener
        .and_then(|listener| listener.local_addr().map(|bound| (listener, bound)))
        .map_err(|e| ConfigError(format!("{setting} {address}: {e}")))
}

/// Waits for SIGTERM or SIGINT, and then calls `stop_engine`. Returns only if the process should exit without waiting
/// for the engine any longer: stopping has taken too long, or a second signal has arrived. The result is the message
/// for the operator.
async fn stop_at_signal(stop_engine: impl FnOnce(), drain: Duration) -> String {
    /// Time allowed for leaving the group. Without a limit, an unreachable cluster would delay the exit until the group
    /// session expires.
    const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
    stop_signal().await;
    tracing::info!("stopping: deliveries in flight are finished first, for up to {drain:?}");
    stop_engine();
    let limit = drain + COMMIT_TIMEOUT + LEAVE_TIMEOUT;
    let consequence = "records that were accepted last may be delivered again";
    tokio::select! {
        () = tokio::time::sleep(limit) => format!("the cluster did not respond while stopping: {consequence}"),
        () = stop_signal() => format!("a second signal came while stopping: {consequence}"),
    }
}
