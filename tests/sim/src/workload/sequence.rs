//! The only producer of a topic with one partition. Each record follows from its offset.

use super::{Clients, producer};
use crate::client::{Client, Route};
use crate::invariants::ledger::Register;
use cluster::catalog::Topic;
use record::BatchBuilder;
use std::sync::Arc;

/// The number of the producer in the values of its records.
const NUMBER: u32 = 777;

/// The value of the record at an offset.
pub fn value(offset: i64) -> String {
    format!("{NUMBER} {offset}")
}

pub struct SequenceWriter {
    name: &'static str,
    pub topic: Arc<Topic>,
    /// The end of what was acknowledged.
    pub end: u64,
    client: Client,
    id: i64,
}

impl SequenceWriter {
    /// The topic must have been declared.
    pub async fn new(clients: &Clients, name: &'static str) -> Self {
        let endpoints = &clients.endpoints;
        let topic = loop {
            let found = endpoints.ask(endpoints.some(), move |life| async move { life.node().topic(name) });
            if let Ok(Some(topic)) = found.await {
                break topic;
            }
        };
        let mut client = Client::new(clients, name);
        let id = producer::producer_id(&mut client).await;
        Self {
            name,
            topic,
            end: 0,
            client,
            id,
        }
    }

    /// Sends a batch until it is acknowledged. Returns its append time if the topic has `LogAppendTime`, or else -1.
    pub async fn append(&mut self, records: u64) -> i64 {
        let clients = self.client.clients.clone();
        let end = self.end + records;
        let builder = BatchBuilder::new().producer(self.id, 0, self.end as i32);
        let request = producer::request(
            &self.client,
            &self.topic,
            0,
            producer::batch(builder, NUMBER, self.end..end),
        );
        let route = Route::leader(&self.topic, 0);
        let sent = self.client.complete(&route, &request);
        let response = clients.write(Register::End(self.name), end as i64, sent).await;
        let stored = producer::base_offset(&response);
        if stored != self.end as i64 {
            self.client
                .wrong(format!("the batch for offset {} is stored at {stored}", self.end));
        }
        self.end = end;
        response.responses[0].partition_responses[0].log_append_time_ms
    }
}
