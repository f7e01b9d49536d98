//! The records that wait for a schema from the registry.
//!
//! One task gets each missing schema, however many records need it. These records take no place among the deliveries in
//! flight, so a registry that hangs delays no record whose schema is cached.

use super::Environment;
use super::driver::Signal;
use super::work::Work;
use crate::scheduler::{Assignment, QueueId};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tessaridb_registry::SchemaName;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of schemas that are requested at once. Damaged records may each name another one.
const MAX_REQUESTS: usize = 64;
/// A registry that has not responded for this long counts as failing, although its request has not timed out yet.
const SLOW_RESPONSE: Duration = Duration::from_secs(3);

/// The missing schemas. A schema stays until it arrives, or until no assigned partition waits for it.
pub(super) struct MissingSchemas {
    environment: Environment,
    work: Arc<Work>,
    runtime: Handle,
    requests: Arc<Semaphore>,
    waits: HashMap<SchemaName, Wait>,
}

struct Wait {
    /// The queues whose first record needs the schema.
    queues: Vec<QueueId>,
    since: Instant,
    /// Why the last request failed.
    error: Option<String>,
    _task: AbortOnDropHandle<()>,
}

impl MissingSchemas {
    pub fn new(environment: Environment, work: Arc<Work>) -> Self {
        Self {
            environment,
            work,
            runtime: Handle::current(),
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            waits: HashMap::new(),
        }
    }

    /// Notes that `queue` waits for `schema`. A [`Signal::Schema`] follows each request for it.
    pub fn wait(&mut self, schema: SchemaName, queue: QueueId) {
        if let Some(wait) = self.waits.get_mut(&schema) {
            return wait.queues.push(queue);
        }
        let fetching = fetch(
            schema.clone(),
            self.work.clone(),
            self.requests.clone(),
            self.environment.clone(),
        );
        let wait = Wait {
            queues: vec![queue],
            since: Instant::now(),
            error: None,
            _task: AbortOnDropHandle::new(self.runtime.spawn(fetching)),
        };
        self.waits.insert(schema, wait);
    }

    /// Ends the wait for `schema`, and returns its queues.
    pub fn arrived(&mut self, schema: &SchemaName) -> Vec<QueueId> {
        self.waits.remove(schema).map(|wait| wait.queues).unwrap_or_default()
    }

    /// Notes a failed request. Returns the queue that has waited longest.
    pub fn failed(&mut self, schema: &SchemaName, error: &str) -> Option<QueueId> {
        let wait = self.waits.get_mut(schema)?;
        if wait.error.as_deref() != Some(error) {
            tracing::warn!("{error}; the records that need {schema} wait");
            wait.error = Some(error.to_owned());
        }
        wait.queues.first().copied()
    }

    pub fn revoke(&mut self, assignment: Assignment) {
        self.waits.retain(|_, wait| {
            wait.queues.retain(|(of, _)| *of != assignment);
            !wait.queues.is_empty()
        });
    }

    /// The number of queues that wait.
    pub fn queues(&self) -> usize {
        self.waits.values().map(|wait| wait.queues.len()).sum()
    }

    /// What is wrong with the registry, by the schema that has been missing longest. `None` if it seems to work.
    pub fn trouble(&self) -> Option<String> {
        let (schema, wait) = self.waits.iter().min_by_key(|(_, wait)| wait.since)?;
        let waited = wait.since.elapsed();
        let slow = || format!("schema registry: {schema} has not arrived for {} s", waited.as_secs());
        wait.error.clone().or_else(|| (waited >= SLOW_RESPONSE).then(slow))
    }
}

/// Requests `schema` until the registry responds.
async fn fetch(schema: SchemaName, work: Arc<Work>, requests: Arc<Semaphore>, environment: Environment) {
    let mut retries = 0;
    loop {
        let request = requests.acquire().await;
        let fetched = Box::pin(work.decoder.fetch(&schema))
            .await
            .map_err(|error| error.to_string());
        drop(request);
        let has_arrived = fetched.is_ok();
        let _ = environment.signals.send(Signal::Schema(schema.clone(), fetched));
        if has_arrived {
            return;
        }
        tokio::time::sleep(environment.retry.pause(retries)).await;
        retries = retries.saturating_add(1);
    }
}
