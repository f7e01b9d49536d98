//! A model of a Kafka client. It speaks Kafka's bytes to the real port: it caches leaders and coordinators, pipelines
//! requests, closes a connection after a timeout, and reacts to errors as its [`Library`] does.

mod connection;
pub mod coverage;
mod library;
mod requests;
mod session;

pub use library::{Library, Reaction};
pub use requests::{ModelRequest, group_id, topic_name};
pub use session::FetchSession;

use crate::node::{BALANCER, host_of, id_of, kafka_address};
use crate::workload::Clients;
use cluster::catalog::Topic;
use connection::Connection;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, GroupId, MetadataRequest, TopicName};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// The longest time for a connection and its ApiVersions request.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of requests that wait for a rebalance, in milliseconds. It is longer than a session.
const REBALANCE_TIMEOUT: u64 = 8_000;
/// The trace shows the end of each pause that is longer, in milliseconds.
const LONG_PAUSE: u64 = 10_000;
/// The longest pause before a retry, in milliseconds.
const BACKOFF: u64 = 150;

/// Which broker gets a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    Any,
    Leader(TopicName, i32),
    Coordinator(GroupId),
}

impl Route {
    pub fn leader(topic: &Topic, partition: u32) -> Self {
        Self::Leader(topic_name(topic), partition as i32)
    }
}

/// Why a request is not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No broker was found or reached.
    NotSent,
    /// The connection ended, or the client gave it up.
    NoResponse,
    Error(ResponseError),
}

impl Failure {
    /// Whether the request may have taken effect. Otherwise it is refused.
    pub fn is_unknown(self) -> bool {
        use ResponseError::{CoordinatorNotAvailable, NotCoordinator, RequestTimedOut};
        matches!(
            self,
            Self::NoResponse | Self::Error(RequestTimedOut | CoordinatorNotAvailable | NotCoordinator)
        )
    }
}

pub type Outcome<R> = Result<<R as kafka_protocol::protocol::Request>::Response, Failure>;

pub struct Client {
    pub clients: Clients,
    pub name: String,
    pub library: Library,
    /// The member that gets all requests, whatever the metadata says.
    pub pinned: Option<usize>,
    pub request_timeout: Duration,
    /// By host.
    connections: BTreeMap<String, Connection>,
    hosts: BTreeMap<Route, String>,
    /// The newest leader epoch of each partition. Older metadata is ignored (KIP-320).
    epochs: BTreeMap<Route, i32>,
    /// The host of the last failed connection, which is avoided until a request is done.
    failed: Option<String>,
    /// When the first request since the last final response began.
    waits_since: Option<u64>,
    /// Since then, how long the client had waited when it sent a lookup to the absent member and got no response.
    before_lost_lookup: u64,
}

impl Client {
    pub fn new(clients: &Clients, name: impl Into<String>) -> Self {
        Self {
            clients: clients.clone(),
            name: name.into(),
            library: clients.endpoints.pick(&[Library::Java, Library::Librdkafka]),
            pinned: None,
            request_timeout: Duration::from_millis(clients.plan.request_timeout),
            connections: BTreeMap::new(),
            hosts: BTreeMap::new(),
            epochs: BTreeMap::new(),
            failed: None,
            waits_since: None,
            before_lost_lookup: 0,
        }
    }

    /// Starts anew without connections and metadata, once in so many calls. Returns whether it did.
    pub fn may_restart(&mut self, calls: u64) -> bool {
        let restarts = !self.must_retry() && self.clients.endpoints.any(calls) == 0;
        if restarts {
            *self = Self::new(&self.clients, self.name.clone());
        }
        restarts
    }

    /// Whether the last request must be repeated. Send no other request first: its success would end the measured
    /// pause.
    pub fn must_retry(&self) -> bool {
        self.waits_since.is_some()
    }

    /// The time that a request allows the broker. By default, librdkafka itself waits longer than that, and Java does
    /// not.
    pub fn broker_timeout_ms(&self) -> i32 {
        let own = self.clients.plan.request_timeout as i32;
        if self.library == Library::Java { own } else { own / 2 }
    }

    /// The leader epoch of a partition, if its leader is found.
    pub async fn epoch(&mut self, route: &Route) -> Option<i32> {
        self.waits_since
            .get_or_insert_with(|| self.clients.endpoints.history.now());
        self.host(route).await?;
        self.epochs.get(route).copied()
    }

    /// Reports a response that no correct client may get.
    pub fn wrong(&self, what: String) {
        self.clients.wrong(&format!("{} ({:?})", self.name, self.library), what);
    }

    /// Repeats a request until it is done.
    pub async fn complete<R: ModelRequest>(&mut self, route: &Route, request: &R) -> R::Response {
        self.complete_or(route, request, &[])
            .await
            .expect("each error is retried")
    }

    /// Repeats a request until it is done, or gets one of the `expected` errors.
    pub async fn complete_or<R: ModelRequest>(
        &mut self,
        route: &Route,
        request: &R,
        expected: &[ResponseError],
    ) -> Outcome<R> {
        loop {
            let outcome = self.send(route, request, expected).await;
            if !self.must_retry() {
                return outcome;
            }
        }
    }

    /// Sends a request once. The caller handles the errors in `expected`. The library must retry all others.
    pub async fn send<R: ModelRequest>(
        &mut self,
        route: &Route,
        request: &R,
        expected: &[ResponseError],
    ) -> Outcome<R> {
        Box::pin(self.pipeline(route, std::slice::from_ref(request), expected))
            .await
            .remove(0)
    }

    /// The same for several requests, which are all sent before the first response is read.
    pub async fn pipeline<R: ModelRequest>(
        &mut self,
        route: &Route,
        requests: &[R],
        expected: &[ResponseError],
    ) -> Vec<Outcome<R>> {
        let endpoints = self.clients.endpoints.clone();
        let began = endpoints.history.now();
        let mut since = self.waits_since.unwrap_or(began);
        let outcomes = match self.host(route).await {
            Some(host) => self.exchange(host, requests).await,
            None => not_sent(requests),
        };
        let mut must_retry = false;
        for failure in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
            let reaction = match failure {
                Failure::Error(error) if expected.contains(error) => continue,
                Failure::Error(error) => self.library.reaction(R::API, *error, must_retry),
                Failure::NotSent | Failure::NoResponse => Reaction::Refresh,
            };
            match reaction {
                Reaction::Retry => {}
                Reaction::Refresh => drop(self.hosts.remove(route)),
                Reaction::NewEpoch | Reaction::Reset | Reaction::Fatal => {
                    self.wrong(format!("{:?} to {route:?} gets {failure:?}: {reaction:?}", R::API));
                }
            }
            must_retry = true;
        }
        if awaits_rebalance(R::API) {
            since += endpoints.history.now() - began;
        }
        self.waits_since = must_retry.then_some(since);
        if must_retry {
            endpoints.pause(BACKOFF).await;
        } else if self.pinned.is_none() {
            self.failed = None;
            let pause = endpoints.history.now() - since;
            if pause > LONG_PAUSE {
                endpoints
                    .history
                    .note(format_args!("{}: has waited for {pause} ms", self.name));
            }
            // A client can wait out the failover at a live member, and then ask the frozen one for the new leader.
            // Only its own timeout ends that second wait, so the two add up.
            let failover = std::mem::take(&mut self.before_lost_lookup).min(self.clients.plan.extra_lease());
            let most = self.clients.plan.longest_pause().map(|most| most + failover);
            endpoints.history.report(|i| i.pauses.end(&self.name, pause, most));
        }
        outcomes
    }

    async fn host(&mut self, route: &Route) -> Option<String> {
        if let Some(host) = self.hosts.get(route)
            && self.pinned.is_none()
        {
            return Some(host.clone());
        }
        let host = match route {
            Route::Leader(topic, partition) if self.pinned.is_none() => {
                let topic = MetadataRequestTopic::default().with_name(Some(topic.clone()));
                let request = MetadataRequest::default()
                    .with_allow_auto_topic_creation(false)
                    .with_topics(Some(vec![topic]));
                let metadata = self.look_up(request).await?;
                let partition = &metadata.topics[0].partitions[*partition as usize];
                let leader = metadata
                    .brokers
                    .iter()
                    .find(|broker| broker.node_id == partition.leader_id)?;
                let newest = self.epochs.entry(route.clone()).or_default();
                *newest = partition.leader_epoch.max(*newest);
                (*newest == partition.leader_epoch).then(|| leader.host.to_string())?
            }
            Route::Coordinator(group) if self.pinned.is_none() => {
                let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![group.0.clone()]);
                self.look_up(request).await?.coordinators[0].host.to_string()
            }
            _ => return Some(self.any_host()),
        };
        self.hosts.insert(route.clone(), host.clone());
        Some(host)
    }

    async fn look_up<R: ModelRequest>(&mut self, request: R) -> Option<R::Response> {
        let host = self.any_host();
        let is_absent = self.clients.plan.absent.is_some_and(|node| host_of(node) == host);
        let sent = self.clients.endpoints.history.now();
        let outcome = self.exchange(host, &[request]).await.remove(0);
        if is_absent && matches!(outcome, Err(Failure::NoResponse)) {
            self.before_lost_lookup = sent - self.waits_since.unwrap_or(sent);
        }
        if let Err(Failure::Error(error)) = outcome
            && self.library.reaction(R::API, error, false) == Reaction::Fatal
        {
            self.wrong(format!("{:?} gets {error:?}", R::API));
        }
        outcome.ok()
    }

    fn any_host(&self) -> String {
        let Clients { endpoints, plan, .. } = &self.clients;
        if let Some(node) = self.pinned {
            return host_of(node);
        }
        let hosts = (0..plan.nodes).filter_map(|node| Some(kafka_address(plan, node)?.0));
        let (failed, others): (Vec<_>, Vec<_>) = hosts.partition(|host| Some(host) == self.failed.as_ref());
        endpoints.pick(if others.is_empty() { &failed } else { &others })
    }

    async fn exchange<R: ModelRequest>(&mut self, host: String, requests: &[R]) -> Vec<Outcome<R>> {
        let mut connection = self.connections.remove(&host);
        if connection.take_if(|connection| connection.is_closed()).is_some() {
            // Clients look for leaders again after each lost connection.
            self.failed = Some(host);
            return not_sent(requests);
        }
        if connection.is_none() {
            connection = timeout(SETUP_TIMEOUT, self.connect(&host)).await.ok().flatten();
        }
        let Some(mut connection) = connection else {
            self.failed = Some(host);
            return not_sent(requests);
        };
        let outcomes = connection
            .exchange(
                requests,
                if awaits_rebalance(R::API) {
                    Duration::from_millis(self.clients.plan.extend(REBALANCE_TIMEOUT))
                } else {
                    self.request_timeout
                },
            )
            .await;
        if let Some(Err(Failure::NoResponse)) = outcomes.last() {
            self.failed = Some(host);
        } else {
            self.connections.insert(host, connection);
        }
        outcomes
    }

    async fn connect(&self, host: &str) -> Option<Connection> {
        let Clients {
            endpoints,
            balancer,
            sockets,
            ..
        } = &self.clients;
        let is_balanced = host == BALANCER;
        let socket = if is_balanced {
            balancer.connect().await?
        } else {
            let node = (0..endpoints.count()).find(|node| host_of(*node) == host)?;
            sockets.connect(id_of(node), is_balanced).await?
        };
        let mut connection = Connection::new(socket, self.name.clone(), endpoints.history.clone());
        // A client that skips ApiVersions gets no notice of a new leader, which a pinned one could not follow.
        if self.pinned.is_some() {
            return Some(connection);
        }
        connection
            .exchange(&[self.library.api_versions()], SETUP_TIMEOUT)
            .await
            .remove(0)
            .ok()?;
        Some(connection)
    }
}

fn not_sent<R: ModelRequest>(requests: &[R]) -> Vec<Outcome<R>> {
    requests.iter().map(|_| Err(Failure::NotSent)).collect()
}

/// These requests wait for the other members of the group. Only the time between their attempts counts as a pause.
fn awaits_rebalance(api: ApiKey) -> bool {
    matches!(api, ApiKey::JoinGroup | ApiKey::SyncGroup)
}
