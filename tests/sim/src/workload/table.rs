//! The producer of the compacted topic: one batch at a time, sent again until it is acknowledged. It may switch
//! compaction off on its way.

use super::Clients;
use super::admin::set_config;
use super::producer::{base_offset, producer_id, request};
use crate::client::{Client, Route, topic_name};
use crate::invariants::compaction::record;
use record::{BatchBuilder, NewRecord};

/// Sends until the faults are over.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    let mut client = Client::new(&clients, "table");
    let (id, mut next) = (producer_id(&mut client).await, 0);
    while !clients.is_over() {
        if clients.plan.compacted_records.is_some_and(|records| next >= records)
            && clients.shared.kept_from.lock().is_none()
        {
            set_config(
                &mut client,
                topic_name(&clients.table),
                "cleanup.policy",
                "delete".into(),
            )
            .await;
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
        let request = request(&client, &clients.table, 0, builder.build().expect("a small batch"));
        let stored = base_offset(&client.complete(&Route::leader(&clients.table, 0), &request).await);
        if stored != next {
            return client.wrong(format!("the batch for offset {next} is stored at {stored}"));
        }
        next = end;
        *clients.shared.table_end.lock() = next;
        endpoints.pause(100).await;
    }
}
