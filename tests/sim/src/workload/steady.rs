//! Patient clients that each repeat one request at one member, and check the promises about hiccups.

use super::fetches::fetch_request;
use super::{Clients, admin, groups, producer, reader};
use crate::client::{Client, ModelRequest, Route, group_id, topic_name};
use crate::history::Violation;
use crate::invariants::hiccups::{CALM, PROGRESS, Promise};
use crate::invariants::watermarks::Bound;
use record::BatchBuilder;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Produce(u32),
    Commit,
    Alter,
    ListOffsets,
    Fetch,
}

/// A set of such clients at work.
pub struct SteadyClients {
    ends: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl SteadyClients {
    /// Starts clients at each of `nodes`, within the clients' runtime.
    pub fn start(clients: &Clients, nodes: impl Iterator<Item = usize>, promise: Promise) -> Self {
        let mut operations = vec![Operation::Commit, Operation::Alter];
        operations.extend((0..clients.plan.partitions).map(Operation::Produce));
        if promise.is_calm {
            operations.extend([Operation::ListOffsets, Operation::Fetch]);
        }
        let ends = watch::Sender::new(false);
        let mut tasks = Vec::new();
        for node in nodes {
            for operation in &operations {
                let mut client = Client::new(clients, format!("{operation:?}@{node}"));
                client.pinned = Some(node);
                tasks.push(tokio::spawn(
                    SteadyClient { client, promise }.run(*operation, ends.subscribe()),
                ));
            }
        }
        Self { ends, tasks }
    }

    /// Each client makes one more request, and ends.
    pub fn end(&self) {
        self.ends.send_replace(true);
    }

    pub fn have_ended(&self) -> bool {
        self.tasks.iter().all(JoinHandle::is_finished)
    }
}

struct SteadyClient {
    client: Client,
    promise: Promise,
}

impl SteadyClient {
    async fn run(mut self, operation: Operation, mut ends: watch::Receiver<bool>) {
        let Clients { endpoints, plan, .. } = self.client.clients.clone();
        loop {
            let is_last = *ends.borrow();
            let began = endpoints.history.now();
            let limit = Duration::from_millis(self.promise.within);
            if timeout(limit, self.execute(operation, began as i64)).await.is_err() {
                self.violate(PROGRESS, format!("has waited for {limit:?}"));
            }
            let pause = endpoints.history.now() - began;
            endpoints
                .history
                .report(|i| i.pauses.end(&self.client.name, pause, None));
            if is_last {
                return;
            }
            let _ = timeout(Duration::from_millis(endpoints.any(plan.pause)), ends.changed()).await;
        }
    }

    async fn execute(&mut self, operation: Operation, value: i64) {
        let Clients {
            endpoints, plan, topic, ..
        } = self.client.clients.clone();
        let any_partition = endpoints.any(plan.partitions.into()) as u32;
        match operation {
            Operation::Produce(partition) => {
                let batch = producer::batch(BatchBuilder::new(), 0, 0..1);
                let request = producer::request(&self.client, &topic, partition, batch);
                self.complete(request).await;
            }
            Operation::Commit => {
                let group = group_id(&format!("steady{any_partition}"));
                self.complete(groups::commit(&group, &topic, any_partition, value))
                    .await;
            }
            Operation::Alter => {
                let retention = (admin::FIRST_VALUE + value).to_string();
                self.complete(admin::config_request(topic_name(&topic), admin::RETENTION, retention))
                    .await;
            }
            Operation::ListOffsets => {
                self.complete(reader::offset_request(&topic, any_partition, Bound::End))
                    .await
            }
            Operation::Fetch => {
                self.complete(fetch_request(&topic, -1, 64 << 10, [(any_partition, 0)]))
                    .await
            }
        }
    }

    async fn complete<R: ModelRequest>(&mut self, request: R) {
        while let Err(failure) = self.client.send(&Route::Any, &request, &[]).await {
            if self.promise.is_calm {
                self.violate(CALM, format!("gets {failure:?}"));
            }
        }
    }

    fn violate(&self, invariant: &'static str, what: String) {
        let what = format!("{} {what}", self.client.name);
        self.client
            .clients
            .endpoints
            .history
            .violate(Violation { invariant, what });
    }
}
