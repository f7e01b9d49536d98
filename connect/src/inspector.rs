//! Queries the cluster about topics, offsets, groups, and records, and what the user may do (KIP-430).

mod groups;
mod records;
mod topics;

pub(crate) use groups::{GroupInspector, KafkaGroup};
pub(crate) use librdkafka::admin::{Operation, ReportedAccess};
pub(crate) use records::PartitionReader;
pub(crate) use topics::OffsetKind;

use crate::config::{KafkaProperties, Purpose};
use crate::engine::EngineError;
use crate::watchdog::Watchdog;
use librdkafka::admin::{Admin, AdminError, GroupDescription, TopicDescription};
use librdkafka::{error_message, is_authentication_failure};
use migration_api::SourceAcl;
use parking_lot::Mutex;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The timeout of a query to the cluster.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A Kafka client that only queries the cluster. Its methods block the thread.
pub(crate) struct ClusterInspector {
    client: Arc<ThreadedProducer<Callbacks>>,
}

/// The id that a topic gets when it is created (KIP-516).
pub(crate) type TopicId = u128;

impl ClusterInspector {
    /// Creates an inspector without waiting for its connection to the cluster.
    pub fn new(kafka: &KafkaProperties) -> Result<Self, EngineError> {
        let client: ThreadedProducer<_> = kafka
            .client(Purpose::Inspect)
            .set("statistics.interval.ms", "1000")
            .create_with_context(Callbacks {
                last_error: Mutex::default(),
                watchdog: Some(Watchdog::start("the Kafka admin client")),
            })?;
        let client = kafka.share(client, |client| client.client());
        Ok(Self { client })
    }

    /// Connects to the Kafka cluster and authenticates.
    pub fn connect(kafka: &KafkaProperties) -> Result<Self, EngineError> {
        let Self { client } = Self::new(kafka)?;
        let start = Instant::now();
        loop {
            let Err(e) = client.client().fetch_metadata(None, Duration::from_secs(1)) else {
                return Ok(Self { client });
            };
            let trouble = client.context().last_error.lock().clone();
            match trouble {
                Some((code, reason)) if is_authentication_failure(code, &reason) => {
                    return Err(EngineError::Denied(reason));
                }
                _ if start.elapsed() < QUERY_TIMEOUT => {}
                trouble => {
                    let reason = trouble.map_or_else(|| e.to_string(), |(_, reason)| reason);
                    let brokers = kafka.get("bootstrap.servers").unwrap_or_default();
                    return Err(EngineError::Client(format!(
                        "no broker responds at {brokers}: {reason}"
                    )));
                }
            }
        }
    }

    /// The cluster's id, or `unknown` if the query fails.
    pub fn cluster_id(&self) -> String {
        let id = self.client.client().fetch_cluster_id(QUERY_TIMEOUT);
        id.unwrap_or_else(|| "unknown".into())
    }

    /// The offset after the last record of a partition. Waits for at most a second.
    pub fn end_offset(&self, topic: &str, partition: i32) -> Result<i64, EngineError> {
        let client = self.client.client();
        Ok(client.fetch_watermarks(topic, partition, Duration::from_secs(1))?.1)
    }

    /// Describes each of these topics.
    pub fn topics(&self, names: &[&str]) -> Result<BTreeMap<String, TopicDescription>, EngineError> {
        Ok(self.admin().describe_topics(names).wait()?)
    }

    /// The members of a consumer group, which need not exist, and what the user may do with it.
    pub fn group(&self, name: &str) -> Result<GroupDescription, EngineError> {
        use RDKafkaErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
        let start = Instant::now();
        loop {
            let group = self.admin().describe_group(name).wait()?.pop();
            let group =
                group.ok_or_else(|| EngineError::Client(format!("the cluster has not described group {name}")))?;
            match group.access {
                // Retry: the first query for any group makes the cluster create its offsets topic, which takes a
                // moment.
                ReportedAccess::Refused(CoordinatorLoadInProgress | CoordinatorNotAvailable | NotCoordinator)
                    if start.elapsed() < QUERY_TIMEOUT =>
                {
                    std::thread::sleep(Duration::from_millis(200));
                }
                _ => return Ok(group),
            }
        }
    }

    /// The client id and host of a member of the group, if it has any.
    pub fn any_member(&self, name: &str) -> Result<Option<String>, EngineError> {
        let mut group = self.group(name)?;
        if let ReportedAccess::Refused(code) = group.access
            && code != RDKafkaErrorCode::GroupIdNotFound
        {
            check_code(code, &format!("group {name}"), "DESCRIBE")?;
        }
        let member = group.members.pop();
        Ok(member.map(|member| format!("{} at {}", member.client_id, member.host.trim_start_matches('/'))))
    }

    /// The cluster's id, and what the user may do with the cluster.
    pub fn cluster(&self) -> Result<(String, ReportedAccess), EngineError> {
        Ok(self.admin().describe_cluster().wait()?)
    }

    /// All ACLs. If the user lacks the DESCRIBE permission on the cluster, librdkafka returns an empty list instead of
    /// an error. The caller must therefore check that permission itself.
    pub fn acls(&self) -> Result<Vec<SourceAcl>, EngineError> {
        Ok(self.admin().describe_acls().wait()?)
    }

    /// The users that have SCRAM credentials.
    pub fn scram_users(&self) -> Result<Vec<String>, EngineError> {
        Ok(self.admin().scram_users().wait()?)
    }

    fn admin(&self) -> Admin<'_> {
        Admin::new(self.client.client(), QUERY_TIMEOUT)
    }
}

impl From<AdminError> for EngineError {
    fn from(error: AdminError) -> Self {
        Self::Client(error.to_string())
    }
}

/// Fails unless `code`, the cluster's error code for the topic or group `subject`, is `NoError`. If access was denied,
/// the error names `needed` as the missing permission.
fn check_code(code: RDKafkaErrorCode, subject: &str, needed: &str) -> Result<(), EngineError> {
    match code {
        RDKafkaErrorCode::NoError => Ok(()),
        code if EngineError::is_denial(code) => Err(EngineError::Denied(format!("{subject}: {needed} is missing"))),
        code => Err(EngineError::Client(format!("{subject}: {}", error_message(code)))),
    }
}

/// Receives librdkafka's callbacks.
#[derive(Debug, Default)]
struct Callbacks {
    /// The last error that the client reported, other than "all brokers are down".
    last_error: Mutex<Option<(RDKafkaErrorCode, String)>>,
    /// Ends the process if the client's statistics stop arriving, which indicates a deadlock. `None` for a client that
    /// is not polled continuously, and so has no regular statistics.
    watchdog: Option<Watchdog>,
}

impl ClientContext for Callbacks {
    // Debug level suffices: errors that matter are returned by the queries.
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!("kafka client: {facility}: {message}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail);
        // Ignore "all brokers are down": it follows every specific error, and would overwrite it.
        if code != RDKafkaErrorCode::AllBrokersDown {
            *self.last_error.lock() = Some((code, reason.to_owned()));
        }
    }

    fn stats_raw(&self, _: &[u8]) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.heartbeat();
        }
    }
}

impl ProducerContext for Callbacks {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}
