//! The producer of the compacted topic: one batch at a time, sent again until it is acknowledged. It may switch
//! compaction off on its way.

use super::Clients;
use super::declare::propose;
use super::producer::{append_batch, producer_id};
use crate::invariants::compaction::record;
use broker::AppendError;
use cluster::catalog::{CatalogCommand, CleanupChange, CleanupPolicy, TopicChange};
use partition_log::Offset;
use record::{BatchBuilder, NewRecord};

/// Sends until the faults are over.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    let (id, mut next) = (producer_id(&clients, || endpoints.some()).await, 0);
    while !clients.is_over() {
        if clients.plan.compacted_records.is_some_and(|records| next >= records)
            && clients.shared.kept_from.lock().is_none()
        {
            let changes = vec![TopicChange::Cleanup(CleanupChange::Policy(CleanupPolicy::Delete))];
            let alter = CatalogCommand::AlterTopic {
                topic: clients.table.id,
                changes,
            };
            propose(endpoints, endpoints.some(), alter).await;
            *clients.shared.kept_from.lock() = Some(next);
        }
        let end = next + 1 + endpoints.any(6) as i64;
        let mut builder = BatchBuilder::new().producer(id, 0, next as i32);
        for (key, value) in (next..end).map(record) {
            let record = NewRecord {
                key: Some(key.as_bytes()),
                value: value.as_deref().map(str::as_bytes),
                ..NewRecord::default()
            };
            builder.push(record).expect("a small record");
        }
        let batch = append_batch(&clients.table, 0, &builder.build().expect("a small batch"));
        while next < end {
            let batch = batch.clone();
            let answer = endpoints.ask(endpoints.some(), |life| async move {
                let broker = life.node().broker.clone();
                broker.appender.append(vec![batch]).await.await.remove(0)
            });
            match answer.await {
                Ok(Ok(stored)) if stored.base_offset == Offset(next) => next = end,
                Ok(Err(AppendError::Propose(_))) | Err(_) => {}
                Ok(answer) => return clients.wrong("table", format!("the batch at {next}: {answer:?}")),
            }
            *clients.shared.table_end.lock() = next;
            endpoints.pause(100).await;
        }
    }
}
