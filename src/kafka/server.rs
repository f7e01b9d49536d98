//! The Kafka server: creates the state that its connections share, and serves each connection.

use super::call::{KafkaContext, KafkaPeer};
use super::certificate;
use super::config::KafkaConfig;
use super::connection::{self, KafkaEnd};
use super::fetch_sessions::FetchSessions;
use super::forwarding;
use super::frame::FrameError;
use super::old_clients::OldClientLog;
use super::pool::Pool;
use super::watch::{self, CatalogWatch};
use crate::listener::BoundListener;
use crate::response::RequestError;
use auth::{Auth, ClientMeter};
use broker::Broker;
use connections::RepeatFilter;
use connections::rate_limited_log::RateLimitedLog;
use connections::{CloseReason, ConnectionActivity, LocalEnd, Port, Protocol, ReceiveBuffer};
use consumer_groups::Coordinator;
use metrics::{Collector, KafkaMetrics};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use storage::{tasks, threads};
use tls::ClientStream;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The maximum total size, in bytes, of the unused frame buffers that are kept for reuse.
const POOL_BYTES: usize = 64 << 20;
/// Minimum interval between two log lines about invalid topic names. A misconfigured client repeats its requests.
const NAME_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// A running Kafka port. Dropping it closes the port and its connections.
pub struct KafkaServer {
    pub port: Port,
    shared: Arc<KafkaContext>,
}

impl KafkaServer {
    /// Serves the connections of all listeners.
    pub fn start(
        listeners: Vec<BoundListener>,
        config: KafkaConfig,
        node: NodeId,
        broker: Arc<Broker>,
        groups: Arc<Coordinator>,
        auth: Arc<Auth>,
    ) -> Self {
        let limits = config.port.clone();
        let shared = Arc::new(KafkaContext {
            listeners: listeners.iter().map(|bound| bound.listener.clone()).collect(),
            names: config.names.clone(),
            missing_topics_log: RateLimitedLog::every(NAME_LOG_INTERVAL),
            invalid_names_log: RateLimitedLog::every(NAME_LOG_INTERVAL),
            store_version_log: RateLimitedLog::default(),
            undeclared_subjects_log: RateLimitedLog::default(),
            refused_batches_log: RateLimitedLog::default(),
            old_clients: OldClientLog::default(),
            committers: RepeatFilter::default(),
            buffers: Pool::new(POOL_BYTES.min(limits.budget.arriving.budget())),
            arriving: limits.budget.arriving.clone(),
            memory: limits.budget.memory.clone(),
            responses: limits.budget.responses.clone(),
            metrics: KafkaMetrics::default(),
            validators: Semaphore::new(threads::parallelism(
                std::thread::available_parallelism().map_or(1, usize::from),
            )),
            large_validations: Semaphore::new(1),
            sessions: FetchSessions::new(config.fetch_sessions),
            share_session_capacity: Default::default(),
            stopping: CancellationToken::new(),
            node,
            broker,
            groups,
            auth,
            watch: CatalogWatch::default(),
            config,
        });
        forwarding::serve_members(&shared);
        let watching = watch::watch_catalog(shared.clone());
        tasks::spawn(
            "kafka-catalog-watch",
            shared.stopping.clone().run_until_cancelled_owned(watching),
        );
        let sockets = listeners.into_iter().map(|bound| (bound.socket, bound.acceptor));
        let port = Port::open_all(sockets.collect(), shared.clone(), limits);
        Self { port, shared }
    }

    /// Returns the collector of the port's metrics.
    pub fn collector(&self) -> Collector {
        let metrics = self.shared.metrics.clone();
        self.port.collector_with("kafka", move |to| metrics.register(to))
    }
}

impl Protocol for KafkaContext {
    const CONNECTION: &'static str = "connection";

    type ConnectionEnd = KafkaEnd;

    fn allows_anonymous(&self) -> bool {
        self.is_open()
    }

    fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    #[allow(unsafe_code)]
    async fn serve(
        self: Arc<Self>,
        stream: &mut ClientStream,
        remote: SocketAddr,
        local: LocalEnd,
        activity: Arc<ConnectionActivity>,
    ) -> KafkaEnd {
        let peer = KafkaPeer::new(remote, local.address, self.config.session);
        let peer = Arc::new(KafkaPeer {
            listener: self.listeners[local.listener].clone(),
            meter: ClientMeter::new(self.auth.clone(), peer.origin()),
            ..peer
        });
        if let Some(subject) = stream.certificate_subject()
            && let Err(refusal) = certificate::authenticate(&self, &peer, &activity, &subject).await
        {
            return refusal.into();
        }
        // SAFETY: the stream is borrowed for this whole call, which only reads and writes it.
        let buffer = unsafe { ReceiveBuffer::of(stream) };
        match stream {
            ClientStream::Plain(plain) => {
                let (source, sink) = plain.split();
                connection::serve(source, sink, buffer, self, peer, activity).await
            }
            ClientStream::Tls(_) | ClientStream::Simulated(_) => {
                let (source, sink) = tokio::io::split(stream);
                connection::serve(source, sink, buffer, self, peer, activity).await
            }
        }
    }

    fn reason(ended: &KafkaEnd) -> Option<CloseReason> {
        match ended {
            KafkaEnd::Stopping
            | KafkaEnd::Refused(RequestError::NoMajority | RequestError::Late | RequestError::Unconfirmed(_))
            | KafkaEnd::Write(_)
            | KafkaEnd::Frame(FrameError::End | FrameError::Cut | FrameError::Io(_)) => None,
            KafkaEnd::Frame(_) => Some(CloseReason::Frame),
            KafkaEnd::Refused(RequestError::TooManyConnections(_)) => Some(CloseReason::Share),
            KafkaEnd::Refused(_) => Some(CloseReason::Request),
        }
    }
}

#[cfg(test)]
mod tests;
