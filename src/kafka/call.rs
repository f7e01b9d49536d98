//! The context of a request: the node's shared state, and the connection that sent it.

#[cfg(doc)]
use super::access::Access;
use super::authentication::{Admission, SaslState};
use super::client_library::ClientLibrary;
use super::config::KafkaConfig;
use super::endpoints::Brokers;
use super::error_counts::{ErrorCounts, ResponseBody};
use super::errors::AdminError;
use super::fetch_sessions::FetchSessions;
use super::guard::{InvalidFrame, MAX_TEXT};
use super::listener::Listener;
use super::old_clients::OldClientLog;
use super::pool::Pool;
use super::redirect::{Redirects, Repeatable};
use super::refused_batches::RefusedBatches;
use super::response::SMALL_RESPONSE;
use super::response::{RequestError, encode};
use super::share_sessions::{SessionCapacity, ShareSessions};
use super::subscribed::SubscribedNames;
use super::table::Api;
use super::watch::CatalogWatch;
use auth::AuditEntry;
use auth::topic_names::TopicNames;
use auth::{Auth, ClientMeter, NotAuthenticated, Origin, Subject, Surface};
use broker::Broker;
use bytes::BytesMut;
use cluster::catalog::{Catalog, CatalogState, Topic};
use connections::ResponseReservation;
use connections::rate_limited_log::RateLimitedLog;
use connections::{BytePool, RepeatFilter, ResponsePool};
use consumer_groups::{Client, Coordinator};
use kafka_protocol::protocol::StrBytes;
use metrics::KafkaMetrics;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::ids::NodeId;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum size of a frame before authentication, if the store has users.
const MAX_FRAME_BEFORE_AUTHENTICATION: usize = 512 << 10;

/// State shared by all connections of the port.
pub(crate) struct KafkaContext {
    pub config: KafkaConfig,
    pub listeners: Vec<Listener>,
    /// Resolves topic names with the node's default database. [`Access::names`] resolves them for a particular user.
    pub names: TopicNames,
    /// Rate-limited log of invalid topic names.
    pub invalid_names_log: RateLimitedLog,
    /// Rate-limited log of missing topics that clients asked for, and that were not created automatically.
    pub missing_topics_log: RateLimitedLog,
    /// Rate-limited log of requests that need a higher store version.
    pub store_version_log: RateLimitedLog,
    /// Rate-limited log of client certificates for which no user is declared.
    pub undeclared_subjects_log: RateLimitedLog,
    /// Rate-limited log of batches that are refused for good.
    pub refused_batches_log: RateLimitedLog,
    pub old_clients: OldClientLog,
    /// Remembers the connections that have committed offsets for a group without being a member, so that only the first
    /// such commit is audited.
    pub committers: RepeatFilter<100_000>,
    pub node: NodeId,
    pub broker: Arc<Broker>,
    pub groups: Arc<Coordinator>,
    pub auth: Arc<Auth>,
    /// The memory pool for request frames that are still being received.
    pub arriving: Arc<BytePool>,
    pub memory: Arc<BytePool>,
    /// The memory pool for responses. Records from files take nothing from it: their buffers have their own limit.
    pub responses: Arc<ResponsePool>,
    /// Limits the parallel validation of compressed batches to the number of cores.
    pub validators: Semaphore,
    /// Lets only one request at a time validate batches whose decompressed size is large.
    pub large_validations: Semaphore,
    pub buffers: Arc<Pool>,
    pub sessions: FetchSessions,
    pub share_session_capacity: SessionCapacity,
    pub watch: CatalogWatch,
    pub metrics: KafkaMetrics,
    /// Cancelled when the node stops. Blocked fetches then end.
    pub stopping: CancellationToken,
}

impl KafkaPeer {
    /// Creates the state of a new, unauthenticated connection. `session` is how long an authentication stays valid.
    pub(crate) fn new(remote: SocketAddr, local: SocketAddr, session: Option<Duration>) -> Self {
        Self {
            remote,
            local,
            listener: Listener::default(),
            authentication: SaslState::new(session),
            ended: CancellationToken::new(),
            disconnected: CancellationToken::new(),
            refusals: RepeatFilter::default(),
            denied_at_version: Mutex::default(),
            refused_batches: RefusedBatches::default(),
            redirects: Redirects::default(),
            subscribed: SubscribedNames::default(),
            share_sessions: ShareSessions::default(),
            next_fetch_index: AtomicUsize::new(0),
            library: OnceLock::new(),
            meter: ClientMeter::default(),
        }
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin {
            surface: Surface::Kafka,
            remote: Some(self.remote),
        }
    }
}

impl KafkaContext {
    /// Creates an empty memory reservation for a response to this client.
    pub(crate) fn new_reservation(&self, subject: &Subject, remote: SocketAddr) -> Arc<ResponseReservation> {
        Arc::new(ResponseReservation::new(
            &self.responses,
            self.auth.quota_holder(subject, remote.ip()),
        ))
    }

    /// True if clients need not authenticate.
    pub(crate) fn is_open(&self) -> bool {
        self.broker.catalog().view().is_open()
    }

    /// True if the client has authenticated, or if the store needs no authentication.
    pub(crate) fn is_authenticated(&self, peer: &KafkaPeer) -> bool {
        peer.authentication.is_user() || self.is_open()
    }

    /// Maximum size of a frame that the connection may send now.
    pub(crate) fn frame_limit(&self, peer: &KafkaPeer) -> usize {
        if self.is_authenticated(peer) {
            self.config.max_frame
        } else {
            MAX_FRAME_BEFORE_AUTHENTICATION
        }
    }
}

#[derive(Debug)]
pub(crate) struct KafkaPeer {
    pub remote: SocketAddr,
    /// The local address that the client connected to.
    pub local: SocketAddr,
    /// The listener that the client connected to, which determines the broker addresses in responses. For a request
    /// that another member has forwarded, it is a placeholder: such responses contain no addresses.
    pub listener: Listener,
    pub authentication: SaslState,
    /// Cancelled when the authenticated user is dropped or changed.
    pub ended: CancellationToken,
    /// Cancelled when the client has closed the connection. Its last requests may still be running.
    pub disconnected: CancellationToken,
    /// The permission denials of this connection that are already in the audit log, so that repeats are not logged.
    pub refusals: RepeatFilter,
    /// Set when the running request is first denied access: the version of the catalog's permissions at that moment.
    /// Before it responds, the node uses it to check that the denial was not based on outdated permissions.
    pub denied_at_version: Mutex<Option<u64>>,
    /// The record batches of this connection that were refused and must be sent again. Batches pipelined behind them
    /// get a retriable error, so that the producer resends them all in order.
    pub refused_batches: RefusedBatches,
    pub redirects: Redirects,
    pub subscribed: SubscribedNames,
    pub share_sessions: ShareSessions,
    /// The index in the request's partition list at which the connection's next fetch begins to read. It rotates,
    /// because the first partitions could otherwise use up the quota every time. Used only for fetches that have no
    /// session and are limited by a quota.
    pub next_fetch_index: AtomicUsize,
    /// The client library, as the connection's first ApiVersions request named it.
    pub library: OnceLock<ClientLibrary>,
    /// Counts the client's traffic. It counts nothing for a request that another member has forwarded.
    pub meter: ClientMeter,
}

#[derive(Clone)]
pub(crate) struct KafkaCall {
    pub shared: Arc<KafkaContext>,
    /// The connection that sent the request.
    pub peer: Arc<KafkaPeer>,
    /// The caller. It is `Subject::Anonymous` until the request is admitted to run.
    pub subject: Subject,
    pub api: &'static Api,
    pub version: i16,
    pub correlation: i32,
    /// When this node had read the request.
    pub arrived: tokio::time::Instant,
    pub client_id: Option<StrBytes>,
    /// How long the connection reads nothing after this request, because of a quota.
    pub throttle: Duration,
    /// Whether another member has forwarded the request. Such a request must not be forwarded again.
    pub is_forwarded: bool,
    /// Whether this member has repaired the request's body (`guard/repair.rs`).
    pub is_repaired: bool,
    /// If set, the handler returns this error for each group in the request instead of running it. Set when the request
    /// can't be forwarded to the groups' coordinator.
    pub refused: Option<consumer_groups::GroupError>,
    /// The memory reserved for the response. A handler must enlarge the reservation before it adds data whose size
    /// depends on stored state.
    pub reservation: Arc<ResponseReservation>,
}

impl KafkaCall {
    pub fn broker(&self) -> &Broker {
        &self.shared.broker
    }

    pub fn catalog(&self) -> &Catalog {
        self.shared.broker.catalog()
    }

    /// The current catalog state. Take it once per request, and build the request's [`Access`] from the same state.
    pub fn view(&self) -> Arc<CatalogState> {
        self.catalog().view()
    }

    /// The memory pool for the records in fetch responses, limited to the caller's share.
    pub fn fetch_memory(&self) -> BytePool {
        let holder = self.shared.auth.quota_holder(&self.subject, self.peer.remote.ip());
        self.shared.responses.for_fetches(holder)
    }

    /// Decides whether the connection may send this request now, and as which user.
    pub fn admit(&self) -> Result<Admission, RequestError> {
        let permissions = auth::permissions_of(&self.view(), &self.peer.authentication.subject()).map(drop);
        self.peer
            .authentication
            .admit(self.api.key, permissions, Instant::now())
    }

    /// Whether the client may have sent other bytes for `name`, which were not UTF-8.
    pub fn has_repaired(&self, name: &str) -> bool {
        self.is_repaired && name.contains(char::REPLACEMENT_CHARACTER)
    }

    /// The error for a request that the guard has refused.
    pub fn undecodable(&self, invalid: InvalidFrame) -> RequestError {
        let client = self.client_id.as_deref().unwrap_or_default();
        RequestError::undecodable(client, self.api, self.version, invalid)
    }

    /// Fails if the authenticated user was dropped or changed since the request began. Slow requests call it before
    /// they respond.
    pub fn check_user(&self) -> Result<(), RequestError> {
        match auth::permissions_of(&self.view(), &self.peer.authentication.subject()) {
            Err(NotAuthenticated::UserChanged) => Err(RequestError::UserChanged),
            _ => Ok(()),
        }
    }

    /// Adds the errors of the response to the metrics, unless the member that has forwarded the request does so.
    pub fn count_errors(&self, errors: ErrorCounts) {
        if !self.is_forwarded {
            if let Some(name) = errors.most_frequent() {
                self.peer.meter.count_error(&name);
            }
            errors.record(&self.shared.metrics, self.api);
        }
    }

    /// Encodes the response to this request.
    pub fn encode<T: ResponseBody>(&self, response: &T) -> Result<BytesMut, RequestError> {
        self.count_errors(response.errors());
        encode(self.api, self.version, self.correlation, response, SMALL_RESPONSE)
    }

    /// Reserves memory for a response of any size, and encodes it. The memory stays reserved until the response is
    /// sent.
    pub async fn encode_charged<T: ResponseBody>(&self, response: T) -> Result<BytesMut, RequestError> {
        const HEADER_BYTES: usize = 9;
        let size = response
            .compute_size(self.version)
            .map_err(|error| RequestError::Encoding(error.to_string()))?;
        self.reservation
            .reserve(size.saturating_sub(self.reservation.bytes()))
            .await?;
        self.count_errors(response.errors());
        let encoded = encode(self.api, self.version, self.correlation, &response, HEADER_BYTES + size);
        drop(response);
        self.reservation.shrink_to(size);
        encoded
    }

    /// Begins the audit log entry of a change. `what` names the object that is changed.
    pub fn begin_audit(&self, what: impl std::fmt::Display) -> AuditEntry {
        self.shared
            .auth
            .audit()
            .begin(&self.subject, self.peer.origin(), format!("{:?}: {what}", self.api.key))
    }

    /// Runs `change`, and writes it to the audit log unless it has certainly failed.
    pub async fn audited<T, E: Into<AdminError>>(
        &self,
        what: String,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, AdminError> {
        auth::check_audit_capacity()?;
        let entry = self.begin_audit(what);
        let result = change.await.map_err(Into::into);
        entry.finish(&result, AdminError::is_unknown);
        result
    }

    /// Describes the caller for the group coordinator. The host has Kafka's form, `/10.1.2.3`.
    pub fn client(&self) -> Client {
        // An id that was not UTF-8 may have outgrown the string field in which DescribeGroups returns it.
        let id = self.client_id.as_deref().unwrap_or_default();
        Client {
            id: id[..id.floor_char_boundary(MAX_TEXT)].into(),
            host: format!("/{}", self.peer.remote.ip().to_canonical()).into(),
            user: self.subject.user_id(),
        }
    }

    /// The member to which requests for a partition are forwarded. `None` if they are not forwarded: this node then
    /// serves them if it leads the partition, and otherwise responds with an error.
    pub fn remote_leader(&self, topic: &Topic, index: u32) -> Option<NodeId> {
        let leader = self.broker().ranges.remote_leader(topic, index)?;
        (!self.must_redirect(leader, Some(Repeatable::Records(topic.id)))).then_some(leader)
    }

    /// The brokers that this client may connect to.
    pub fn brokers(&self, state: &CatalogState) -> Brokers {
        let members = self.broker().routes().members();
        Brokers::new(state, self.shared.node, members, &self.peer.listener, self.peer.local)
    }
}
