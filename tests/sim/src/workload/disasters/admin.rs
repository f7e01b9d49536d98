//! An administrator who keeps changing the store, so that a disaster finds some change half done.

use crate::invariants::survival::Survival;
use crate::workload::statements::execute;
use crate::workload::{Clients, split};
use cluster::catalog::Topic;
use std::sync::Arc;
use storage::ids::SYSTEM_RANGE;
use tokio::task::JoinSet;

/// The only database of each namespace.
pub const DATABASE: &str = "orders";
/// The prefix of the namespaces that come and go.
pub const SCRATCH: &str = "scratch";
/// With so many topics, the administrator adds none.
const MAX_TOPICS: usize = 6;

/// Begins a change every few hundred milliseconds, until it is aborted. A failed statement is not repeated.
pub async fn run(clients: Clients) {
    let mut changes = JoinSet::new();
    loop {
        changes.spawn(change(clients.clone()));
        clients.endpoints.pause(700).await;
    }
}

async fn change(clients: Clients) {
    let endpoints = &clients.endpoints;
    let run = async |script: String| execute(endpoints, endpoints.some(), &script).await.is_ok();
    let Some(topic) = clients.some_topic() else { return };
    let count = clients.survival(|survival| survival.topics().len());
    match endpoints.any(10) {
        0..3 if count < MAX_TOPICS => {
            let (namespace, _) = endpoints.pick(&clients.plan.disasters.as_ref().expect("disasters").namespaces);
            let (topic, statement) = define(&clients, namespace);
            if run(statement).await {
                clients.survival(|survival| survival.acknowledge_topic(&topic, true));
            }
        }
        3 if count < MAX_TOPICS => drop(run(restore(&clients, &topic).1).await),
        0..6 if count > 2 => {
            clients.survival(|survival| survival.begin_drop(&topic));
            if run(format!("DROP TOPIC {}", topic.full_name())).await {
                clients.survival(|survival| survival.acknowledge_topic(&topic, false));
            }
        }
        6 => drop(run("BACKUP STORE".to_owned()).await),
        7 => {
            let name = format!("{SCRATCH}{}", clients.survival(Survival::next_serial));
            run(format!("DEFINE NAMESPACE {name} REPLICATION FACTOR 3")).await;
            endpoints.pause(2_000).await;
            run(format!("DROP NAMESPACE {name}")).await;
        }
        _ => split(endpoints.clone(), endpoints.any(8) as usize).await,
    }
}

/// A topic with a new name, and the statement that declares it.
pub fn define(clients: &Clients, namespace: &str) -> (Arc<Topic>, String) {
    let partitions = clients.endpoints.pick(&[1, 2, 4, 7]);
    let topic = new_topic(clients, namespace, partitions);
    let statement = format!(
        "DEFINE TOPIC IF NOT EXISTS {} PARTITIONS {partitions}",
        topic.full_name()
    );
    (topic, statement)
}

/// A copy of `original` with a new name, and the statement that restores it.
pub fn restore(clients: &Clients, original: &Topic) -> (Arc<Topic>, String) {
    let copy = new_topic(clients, &original.namespace_name, original.partitions.len());
    let statement = format!("RESTORE TOPIC {} AS {}", original.full_name(), copy.full_name());
    (copy, statement)
}

fn new_topic(clients: &Clients, namespace: &str, partitions: usize) -> Arc<Topic> {
    let topic = Arc::new(Topic {
        namespace_name: namespace.to_owned(),
        database_name: DATABASE.to_owned(),
        name: format!("t{}", clients.survival(Survival::next_serial)),
        partitions: vec![SYSTEM_RANGE; partitions],
        ..Topic::default()
    });
    clients.survival(|survival| survival.begin_define(&topic));
    topic
}
