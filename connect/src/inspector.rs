//! Queries of the cluster that read and write no records: topics, offsets, groups, and what the user may do (KIP-430).

mod groups;
mod request;
mod security;
mod topics;

pub(crate) use groups::{GroupInspector, KafkaGroup};
pub(crate) use topics::OffsetKind;

use crate::config::{KafkaProperties, Purpose};
use crate::engine::EngineError;
use crate::librdkafka::{Owned, text};
use crate::watchdog::Watchdog;
use parking_lot::Mutex;
use rdkafka::bindings::*;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use request::{AdminRequest, check_option};
use std::collections::BTreeMap;
use std::ffi::{CString, c_char};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The timeout of a query to the cluster.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A Kafka client that only queries the cluster. Its methods block the thread.
pub(crate) struct ClusterInspector {
    client: Arc<ThreadedProducer<Callbacks>>,
}

/// The id that a topic gets when it is created (KIP-516).
pub(crate) type TopicId = u128;

/// A topic, as the cluster describes it.
pub(crate) struct TopicDescription {
    /// `None` if the topic is missing, or the cluster has no topic ids.
    pub id: Option<TopicId>,
    pub partitions: usize,
    pub access: ReportedAccess,
}

/// Kafka's ACL operations. The discriminants are their protocol codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[repr(u32)]
pub(crate) enum Operation {
    Read = rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_READ as u32,
    Write = rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_WRITE as u32,
    Describe = rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_DESCRIBE as u32,
    DescribeConfigs = rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_DESCRIBE_CONFIGS as u32,
}

/// The user's permissions on a topic or group, as the cluster reports them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReportedAccess {
    /// Codes of the operations that the user may do.
    Allowed(Vec<u32>),
    /// The user may at least describe the resource. The cluster does not report other permissions.
    Unknown,
    /// The user may not even describe the resource, or the resource does not exist.
    Refused(RDKafkaErrorCode),
}

impl ReportedAccess {
    /// The operations in `needed` that the user is known to lack the permission for.
    pub fn lacking(&self, needed: &[Operation]) -> Vec<Operation> {
        let lacks = |operation: &Operation| match self {
            Self::Allowed(codes) => !codes.contains(&(*operation as u32)),
            Self::Unknown => false,
            Self::Refused(_) => true,
        };
        needed.iter().copied().filter(lacks).collect()
    }
}

impl ClusterInspector {
    /// An inspector that connects in the background.
    pub fn new(kafka: &KafkaProperties) -> Result<Self, EngineError> {
        let client: ThreadedProducer<_> = kafka
            .client(Purpose::Inspect)
            .set("statistics.interval.ms", "1000")
            .create_with_context(Callbacks {
                last_error: Mutex::default(),
                watchdog: Some(Watchdog::start("the Kafka admin client")),
            })?;
        let client = kafka.share(client, |client| client.client().native_ptr());
        Ok(Self { client })
    }

    /// Connects and authenticates.
    pub fn connect(kafka: &KafkaProperties) -> Result<Self, EngineError> {
        let Self { client } = Self::new(kafka)?;
        let start = Instant::now();
        loop {
            let Err(e) = client.client().fetch_metadata(None, Duration::from_secs(1)) else {
                return Ok(Self { client });
            };
            let trouble = client.context().last_error.lock().clone();
            match trouble {
                Some((code, reason)) if crate::librdkafka::is_authentication_failure(code, &reason) => {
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
        let names = c_strings(names);
        let mut pointers: Vec<*const c_char> = names.iter().map(|name| name.as_ptr()).collect();
        // SAFETY: the collection copies the names, and is freed by its guard.
        let topics = unsafe { rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len()) };
        let topics = Owned(topics, rd_kafka_TopicCollection_destroy);
        let event = self.ask(
            rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS,
            |client, options, queue| {
                // SAFETY: all pointers live until the call returns, which copies what it needs.
                unsafe { rd_kafka_DescribeTopics(client, topics.0, options, queue) }
            },
        )?;
        // SAFETY: the event is the response to the request above. It owns all data that is read here, and outlives the
        // reads.
        unsafe {
            let result = rd_kafka_event_DescribeTopics_result(event.0);
            if result.is_null() {
                return Err(unexpected());
            }
            let mut count = 0;
            let first = rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
            let described = (0..count).map(|i| {
                let topic = *first.add(i);
                let name = text(rd_kafka_TopicDescription_name(topic));
                let mut codes = 0;
                let operations = rd_kafka_TopicDescription_authorized_operations(topic, &raw mut codes);
                let access = access(rd_kafka_TopicDescription_error(topic), operations, codes);
                let id = rd_kafka_TopicDescription_topic_id(topic);
                let high = rd_kafka_Uuid_most_significant_bits(id).cast_unsigned();
                let low = rd_kafka_Uuid_least_significant_bits(id).cast_unsigned();
                let id = Some(u128::from(high) << 64 | u128::from(low)).filter(|id| *id != 0);
                let mut partitions = 0;
                rd_kafka_TopicDescription_partitions(topic, &raw mut partitions);
                (name, TopicDescription { id, partitions, access })
            });
            Ok(described.collect())
        }
    }

    /// What the user may do with a consumer group, which need not exist.
    pub fn group(&self, name: &str) -> Result<ReportedAccess, EngineError> {
        use RDKafkaErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
        let start = Instant::now();
        loop {
            match self.describe_group(name)? {
                // Retry: the first query for any group makes the cluster create its offsets topic, which takes a
                // moment.
                ReportedAccess::Refused(CoordinatorLoadInProgress | CoordinatorNotAvailable | NotCoordinator)
                    if start.elapsed() < QUERY_TIMEOUT =>
                {
                    std::thread::sleep(Duration::from_millis(200));
                }
                access => return Ok(access),
            }
        }
    }

    fn describe_group(&self, name: &str) -> Result<ReportedAccess, EngineError> {
        let names = c_strings(&[name]);
        let mut pointers: Vec<*const c_char> = names.iter().map(|name| name.as_ptr()).collect();
        let event = self.ask(
            rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS,
            |client, options, queue| {
                // SAFETY: all pointers live until the call returns, which copies what it needs.
                unsafe { rd_kafka_DescribeConsumerGroups(client, pointers.as_mut_ptr(), 1, options, queue) }
            },
        )?;
        // SAFETY: the event is the response to the request above. It owns all data that is read here, and outlives the
        // reads.
        unsafe {
            let result = rd_kafka_event_DescribeConsumerGroups_result(event.0);
            let mut count = 0;
            if result.is_null() {
                return Err(unexpected());
            }
            let groups = rd_kafka_DescribeConsumerGroups_result_groups(result, &raw mut count);
            if count != 1 {
                return Err(unexpected());
            }
            let mut codes = 0;
            let operations = rd_kafka_ConsumerGroupDescription_authorized_operations(*groups, &raw mut codes);
            Ok(access(
                rd_kafka_ConsumerGroupDescription_error(*groups),
                operations,
                codes,
            ))
        }
    }

    /// Sends an admin request with the option to include authorized operations, and waits for its response event.
    fn ask(
        &self,
        kind: rd_kafka_admin_op_t,
        send: impl FnOnce(*mut rd_kafka_t, *const rd_kafka_AdminOptions_t, *mut rd_kafka_queue_t),
    ) -> Result<Owned<rd_kafka_event_t>, EngineError> {
        let request = AdminRequest::send(self.client.client(), kind, |client, options, queue| {
            // SAFETY: the options are alive.
            check_option(unsafe { rd_kafka_AdminOptions_set_include_authorized_operations(options, 1) });
            send(client, options, queue);
        });
        request.response()
    }
}

fn unexpected() -> EngineError {
    EngineError::Client("librdkafka returned a response to a different request".into())
}

/// Converts names to C strings. Names that contain NUL are dropped, since no topic or group can have such a name.
fn c_strings(names: &[&str]) -> Vec<CString> {
    names.iter().filter_map(|name| CString::new(*name).ok()).collect()
}

/// # Safety
/// `error` is null or an error, and `operations` is null or points to `count` operations.
unsafe fn access(
    error: *const rd_kafka_error_t,
    operations: *const rd_kafka_AclOperation_t,
    count: usize,
) -> ReportedAccess {
    // SAFETY: as the caller promises. Operations are read as numbers, because a later library may know more of them.
    unsafe {
        if !error.is_null() && rd_kafka_error_code(error) != rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return ReportedAccess::Refused(rd_kafka_error_code(error).into());
        }
        if operations.is_null() {
            return ReportedAccess::Unknown;
        }
        ReportedAccess::Allowed(std::slice::from_raw_parts(operations.cast::<u32>(), count).to_vec())
    }
}

/// Receives librdkafka's callbacks.
#[derive(Debug, Default)]
struct Callbacks {
    /// The last error that the client reported, other than "all brokers are down".
    last_error: Mutex<Option<(RDKafkaErrorCode, String)>>,
    /// `None` for a client that is not polled continuously, because the watchdog needs regular statistics.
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
