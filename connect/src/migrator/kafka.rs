//! Queries the source Kafka cluster, with retries that outlast leader changes.

use super::StepError;
use crate::config::KafkaProperties;
use crate::engine::EngineError;
use crate::inspector::{ClusterInspector, GroupInspector, KafkaGroup, Operation};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a failing query is retried.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The advice that is shown to the operator if Kafka denies a request.
pub(super) const GRANT_ADVICE: &str = "With kafka-acls.sh, allow the user of [kafka] Describe on the cluster and on \
    all groups, and Read and DescribeConfigs on the topics";

/// The connection to Kafka for metadata, settings, groups and ACLs. Records are read by separate clients.
pub(super) struct SourceCluster {
    properties: KafkaProperties,
    pub inspector: ClusterInspector,
    groups: Cell<Option<GroupInspector>>,
}

impl SourceCluster {
    pub fn connect(properties: &KafkaProperties) -> Result<Self, StepError> {
        let inspector = ClusterInspector::connect(properties).map_err(|e| {
            StepError::Failed(format!(
                "cannot connect to Kafka: {e}. Check bootstrap.servers, security.protocol and credentials in [kafka]"
            ))
        })?;
        Ok(Self {
            properties: properties.clone(),
            inspector,
            groups: Cell::new(None),
        })
    }

    /// Retries `query` until it succeeds, is denied, or `RETRY_TIME` has passed.
    pub fn query<T>(&self, query: impl Fn(&ClusterInspector) -> Result<T, EngineError>) -> Result<T, StepError> {
        let start = Instant::now();
        loop {
            let text = match query(&self.inspector) {
                Ok(found) => return Ok(found),
                Err(EngineError::Denied(reason)) => format!("Kafka denies access: {reason}. {GRANT_ADVICE}"),
                Err(e) if start.elapsed() >= RETRY_TIME => {
                    format!("{e}. Check that all of Kafka's brokers can be reached, and repeat the command")
                }
                Err(e) => {
                    tracing::debug!("{e}; trying again");
                    std::thread::sleep(RETRY_PAUSE);
                    // Refresh the metadata before the retry. Otherwise librdkafka may keep sending to a former leader.
                    let _ = self.inspector.metadata();
                    continue;
                }
            };
            return Err(StepError::Failed(text));
        }
    }

    /// Returns the Kafka cluster's id. Fails if the user lacks DESCRIBE on the cluster. Without that permission, groups
    /// and ACLs would be missing from later queries, with no error.
    pub fn id(&self) -> Result<String, StepError> {
        self.query(|inspector| match inspector.cluster()? {
            (id, access) if access.lacking(&[Operation::Describe]).is_empty() => Ok(id),
            _ => Err(EngineError::Denied(
                "DESCRIBE on the cluster is missing, so groups and ACLs are hidden".into(),
            )),
        })
    }

    /// All groups, with their members and committed offsets.
    pub fn groups(&self) -> Result<Vec<KafkaGroup>, StepError> {
        self.id()?;
        self.query(|inspector| {
            let mut groups = inspector.list_groups()?;
            // Skip this step if there are no groups. Describing groups needs a client that looks up a coordinator, and
            // that lookup would make Kafka create `__consumer_offsets` if it does not exist.
            if !groups.is_empty() {
                let client = self
                    .groups
                    .take()
                    .map_or_else(|| GroupInspector::new(&self.properties), Ok)?;
                client.describe(&mut groups)?;
                self.groups.set(Some(client));
            }
            Ok(groups)
        })
    }
}
