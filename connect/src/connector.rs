//! One connector, from its file to its end.

use crate::check::{self, Needs};
use crate::config::{ConfigError, ConnectorConfig, Deliver, Produce, Source};
use crate::dead_letter::DeadLetters;
use crate::decode::Decoder;
use crate::deliver::Run;
use crate::engine::{EngineError, EngineSettings, RunningEngine, Stop, Work};
use crate::event::EventOrigin;
use crate::observe::{self, Observer, Progress, Terminal, Trace};
use crate::produce::PublishEndpoint;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tessaridb_registry::Registry;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::task::AbortOnDropHandle;

/// Why a connector ended, or did not begin.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The connector file is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The engine cannot go on.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Some of the work of a command was not done.
    #[error("{0}")]
    Incomplete(String),
    /// A signal ended a command before its end.
    #[error("interrupted: {0}")]
    Interrupted(String),
}

impl ConnectError {
    /// The process's exit status: 1 for work that was not done, 2 for a wrong file, 3 for missing rights, 4 for a
    /// client that cannot go on, 130 after a signal.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Config(_) => 2,
            Self::Engine(EngineError::Denied(_)) => 3,
            Self::Engine(EngineError::Client(_)) => 4,
            Self::Incomplete(_) => 1,
            Self::Engine(EngineError::Uncommitted(_)) | Self::Interrupted(_) => 130,
        })
    }
}

/// Runs a connector until SIGTERM, SIGINT or an error that it cannot wait out. With a terminal it shows progress there.
pub async fn run(config: ConnectorConfig, terminal: Option<Terminal>) -> Result<(), ConnectError> {
    config.kafka.verify()?;
    let observer = Arc::new(Observer::new(Trace::new(&config.observe)?));
    let mut helpers = tokio::task::JoinSet::new();
    if let Some(address) = config.observe.listen {
        let (listener, address) = listen(address, "observe.listen").await?;
        tracing::info!("metrics, readiness and state at http://{address}");
        helpers.spawn(observe::serve(listener, observer.clone()));
    }
    let engine = match (&config.source, &config.deliver) {
        (Some(source), Some(deliver)) => Some(start(&config, source, deliver, &observer, terminal.clone()).await?),
        _ => None,
    };
    let endpoint = match &config.produce {
        Some(produce) => Some(publish(&config, produce, &observer).await?),
        None => None,
    };
    let Some(engine) = engine else {
        // No group to wait for.
        observer.show(observe::Snapshot {
            assigned: true,
            ..Default::default()
        });
        return ended(endpoint).await;
    };
    let _progress = terminal.map(|terminal| {
        let progress = Progress::new(&terminal, title(&config));
        AbortOnDropHandle::new(tokio::spawn(progress.show(observer.clone())))
    });
    let drain = config.source.as_ref().map_or(Duration::ZERO, |s| s.drain);
    let stopper = engine.stopper();
    let ended_by = tokio::select! {
        result = engine.ended() => result,
        reason = stop_at_signal(stopper, drain) => return Err(ConnectError::Interrupted(reason)),
    };
    match ended_by {
        Ok(()) => tracing::info!("stopped: the offsets of all accepted records are committed"),
        Err(e) => return Err(check::explain(&config.kafka, Needs::of_run(&config), e).await.into()),
    }
    ended(endpoint).await
}

/// Serves `[produce]` until SIGTERM or SIGINT.
async fn publish(
    config: &ConnectorConfig,
    produce: &Produce,
    observer: &Arc<Observer>,
) -> Result<Serving, ConnectError> {
    let (listener, address) = listen(produce.listen, "produce.listen").await?;
    let endpoint = PublishEndpoint::new(config, produce, observer.clone())?;
    let topics = produce.topics.join(", ");
    tracing::info!("publishing to {topics} by POST http://{address}/topics/TOPIC");
    Ok(tokio::spawn(endpoint.serve(listener, stop_signal())))
}

type Serving = tokio::task::JoinHandle<std::io::Result<()>>;

/// Waits until the endpoint has answered its last requests.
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
    let registry = config.registry.as_ref().map(Registry::new).transpose();
    let registry = registry.map_err(ConfigError::from)?.map(Arc::new);
    let group = config.group().to_owned();
    let dead_letters = deliver
        .dead_letter
        .as_ref()
        .map(|topic| DeadLetters::new(&config.kafka, topic.clone(), config.name.clone(), group.clone()));
    let decoder = Decoder::new(source.key, source.value, registry);
    let run = Run::new(deliver, source.concurrency, terminal)?;
    let dead_letters = dead_letters.transpose()?;
    let cluster = cluster_id(config).await?;
    let settings = EngineSettings {
        cluster: cluster.clone(),
        topics: source.topics.clone(),
        from: source.from,
        order: source.order,
        concurrency: source.concurrency,
        buffer: usize::try_from(source.buffer.as_u64()).unwrap_or(usize::MAX),
        drain: source.drain,
        retry: deliver.retry.clone(),
    };
    let work = Work::new(decoder, run, dead_letters, EventOrigin { cluster, group });
    tracing::info!("{}", title(config));
    Ok(RunningEngine::start(
        &config.kafka,
        settings,
        Arc::new(work),
        observer.clone(),
    )?)
}

/// Asks for the cluster's identifier until a broker answers. Events carry it, so nothing can begin without.
async fn cluster_id(config: &ConnectorConfig) -> Result<String, EngineError> {
    loop {
        match check::cluster_id(&config.kafka).await {
            Err(EngineError::Client(reason)) => {
                tracing::warn!("{reason}; trying again");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

/// The connector in one line: `payments -> http://127.0.0.1:8080, group tessel-orders`.
fn title(config: &ConnectorConfig) -> String {
    let topics = config.source.as_ref().map_or_else(String::new, |s| s.topics.join(", "));
    let run = config.deliver.as_ref().map_or_else(String::new, Deliver::name);
    format!("{topics} -> {run}, group {}", config.group())
}

/// Also returns the address with the port that the system chose for port 0.
async fn listen(address: SocketAddr, setting: &str) -> Result<(TcpListener, SocketAddr), ConfigError> {
    let listener = TcpListener::bind(address).await;
    listener
        .and_then(|listener| listener.local_addr().map(|bound| (listener, bound)))
        .map_err(|e| ConfigError::Invalid(format!("{setting} {address}: {e}")))
}

/// Stops the engine at a signal. Returns only if that takes too long, or a second signal comes.
async fn stop_at_signal(engine: Stop, drain: Duration) -> String {
    /// A cluster that is out of reach would hold the process until the group's session ends.
    const LEAVE: Duration = Duration::from_secs(10);
    stop_signal().await;
    tracing::info!("stopping: deliveries in flight are finished first");
    engine.stop();
    let consequence = "records that were accepted last may be delivered again";
    tokio::select! {
        () = tokio::time::sleep(drain + LEAVE) => format!("the cluster did not answer while stopping: {consequence}"),
        () = stop_signal() => format!("a second signal came while stopping: {consequence}"),
    }
}

/// Ready at SIGTERM or SIGINT.
pub(crate) async fn stop_signal() {
    let (Ok(mut terminated), Ok(mut interrupted)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminated.recv() => {}
        _ = interrupted.recv() => {}
    }
}
