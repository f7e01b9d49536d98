//! Consumers of all partitions that change between members, as they do behind a balancer.

use super::fetches::{check_response, expected, fetch_request};
use super::{Clients, producer};
use crate::client::{Client, FetchSession, Reaction, Route};
use crate::invariants::fetches::{self, Expected};
use futures::future::join_all;
use kafka_protocol::ResponseError::{self, FetchSessionIdNotFound, OffsetOutOfRange};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{ApiKey, FetchRequest};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

/// The wait of a fetch that only a wake-up should end, in milliseconds.
const LONG_WAIT: i32 = 8_000;
/// The round of the prober that ends such a wait. The earlier rounds are taken.
const WAKING_ROUND: u32 = 3;

/// How a consumer names its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requests {
    /// All of them in each request, as librdkafka does.
    Full,
    /// In a session with each member, as Java's client does.
    Incremental,
}

struct Consumer {
    client: Client,
    requests: Requests,
    /// Empty for none.
    rack: String,
    /// Most bytes of a response.
    max_bytes: i32,
    /// By partition.
    committed_offsets: Vec<i64>,
    /// A partition that open sessions leave out.
    paused: Option<u32>,
    /// By member.
    sessions: BTreeMap<usize, FetchSession>,
}

/// Follows the ends of all partitions until the faults are over. Now and then it goes back, or pauses a partition.
pub async fn run(clients: Clients, requests: Requests) {
    let Clients { endpoints, plan, .. } = &clients;
    let mut consumer = Consumer::new(&clients, format!("consumer{requests:?}"), requests);
    while !clients.is_over() {
        let node = endpoints.some();
        let partition = endpoints.any(plan.partitions.into()) as u32;
        let position = &mut consumer.committed_offsets[partition as usize];
        *position = (*position - endpoints.pick(&[0, 0, 40])).max(0);
        consumer.paused = (endpoints.any(4) == 0).then_some(partition);
        consumer.max_bytes = endpoints.pick(&[2_000, i32::MAX, i32::MAX]);
        consumer.rack = match endpoints.any(6) {
            rack @ 0..3 if plan.has_racks => rack.to_string(),
            _ => String::new(),
        };
        for _ in 0..=endpoints.any(8) {
            if clients.is_over() || !consumer.poll(node, endpoints.pick(&[0, 300, 300])).await {
                break;
            }
            endpoints.pause(endpoints.pick(&[1, 300])).await;
        }
    }
}

/// A consumer waits at each member, and a single batch must wake them all. No other producer may run.
pub async fn wake_all(clients: Clients) {
    let Clients { endpoints, plan, .. } = &clients;
    let partition = endpoints.any(plan.partitions.into()) as u32;
    let end = |partition| endpoints.history.report(|i| Ok(i.watermarks.acknowledged(partition)));
    let ends: Vec<i64> = (0..plan.partitions).filter_map(end).collect();
    let acknowledged = OnceLock::new();
    let produce = async {
        endpoints.pause(150).await;
        producer::probe(clients.clone(), Some(endpoints.some()), WAKING_ROUND, vec![partition]).await;
        acknowledged.get_or_init(|| endpoints.history.now());
    };
    let waits = (0..plan.nodes).map(|node| {
        let requests = endpoints.pick(&[Requests::Full, Requests::Incremental]);
        let mut consumer = Consumer::new(&clients, format!("waiter{node}"), requests);
        consumer.committed_offsets.clone_from(&ends);
        consumer.wait(node, partition as usize, &acknowledged)
    });
    tokio::join!(produce, join_all(waits));
}

impl Consumer {
    fn new(clients: &Clients, name: String, requests: Requests) -> Self {
        Self {
            client: Client::new(clients, name),
            requests,
            rack: String::new(),
            max_bytes: i32::MAX,
            committed_offsets: vec![0; clients.plan.partitions as usize],
            paused: None,
            sessions: BTreeMap::new(),
        }
    }

    /// Waits for the next batch of a partition. `acknowledged`: when its producer got the response.
    async fn wait(mut self, node: usize, partition: usize, acknowledged: &OnceLock<u64>) {
        let Clients { endpoints, plan, .. } = self.client.clients.clone();
        let end = self.committed_offsets[partition];
        self.poll(node, 0).await;
        self.client.request_timeout += Duration::from_millis(LONG_WAIT as u64);
        while self.committed_offsets[partition] == end {
            let sent = endpoints.history.now();
            if self.poll(node, LONG_WAIT).await
                && let Some(acknowledged) = acknowledged.get()
            {
                let late = endpoints.history.now() - sent.max(*acknowledged);
                endpoints
                    .history
                    .report(|_| fetches::woken(node, late, plan.longest_wakeup()));
            }
            endpoints.pause(50).await;
        }
    }

    /// Fetches once. Returns whether the member has responded for the partitions.
    async fn poll(&mut self, node: usize, wait_ms: i32) -> bool {
        let clients = self.client.clients.clone();
        let mut session = self.sessions.remove(&node).unwrap_or_default();
        let wanted: Vec<Expected> = (0..clients.plan.partitions)
            .filter(|partition| !session.is_open() || self.paused != Some(*partition))
            .map(|partition| expected(&clients, partition))
            .collect();
        let mut request = self.request(&wanted).with_max_wait_ms(wait_ms);
        if self.requests == Requests::Incremental {
            request = session.reduce(request);
        }
        self.client.pinned = Some(node);
        let Ok(response) = self.client.send(&Route::Any, &request, &[FetchSessionIdNotFound]).await else {
            return false;
        };
        let responses = session.complete(response);
        self.sessions.insert(node, session);
        if !responses
            .keys()
            .copied()
            .eq(wanted.iter().map(|wanted| wanted.partition as i32))
        {
            self.client
                .wrong(format!("{wanted:?} gets responses for {:?}", responses.keys()));
            return false;
        }
        let is_empty = responses.values().all(has_nothing);
        for (expected, data) in wanted.into_iter().zip(responses.values()) {
            self.take(expected, data);
            if is_empty {
                let from = self.committed_offsets[expected.partition as usize];
                clients.endpoints.history.report(|_| expected.empty(from));
            }
        }
        true
    }

    fn request(&self, wanted: &[Expected]) -> FetchRequest {
        let from = |wanted: &Expected| (wanted.partition, self.committed_offsets[wanted.partition as usize]);
        fetch_request(&self.client.clients.topic, -1, 64 << 10, wanted.iter().map(from))
            .with_max_bytes(self.max_bytes)
            .with_rack_id(self.rack.clone().into())
    }

    fn take(&mut self, expected: Expected, response: &PartitionData) {
        let history = &self.client.clients.endpoints.history;
        let partition = expected.partition;
        let position = &mut self.committed_offsets[partition as usize];
        match ResponseError::try_from_code(response.error_code) {
            None => *position = check_response(&self.client, expected, *position, response),
            Some(OffsetOutOfRange) => {
                history.report(|i| i.watermarks.out_of_range(partition, *position));
                history.record(|i| *position = i.watermarks.starts(partition)[1]);
            }
            Some(error) => {
                let follows_failure = false;
                if self.client.library.reaction(ApiKey::Fetch, error, follows_failure) == Reaction::Fatal {
                    self.client.wrong(format!("partition {partition} gets {error:?}"));
                }
            }
        }
    }
}

/// Whether a response has no records, no error and no redirect.
fn has_nothing(response: &PartitionData) -> bool {
    let has_records = response.records.as_ref().is_some_and(|records| !records.is_empty());
    !has_records && response.error_code == 0 && response.preferred_read_replica.0 < 0
}
