//! Clients that come once, and vanish without closing anything. Each leaves state that only its expiry removes.

use super::declare::{declare_topic, propose};
use super::fetches::fetch_request;
use super::members::SESSION_TIMEOUT;
use super::{Clients, admin, groups, producer};
use crate::client::{Client, Route, group_id, topic_name};
use cluster::catalog::{CatalogCommand, Cleanup, CleanupPolicy, GroupSetting, ScopeName, Topic, TopicSpec};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId, ShareFetchRequest, ShareGroupHeartbeatRequest};
use record::{BatchBuilder, NewRecord};
use std::sync::Arc;

pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The time between two visits.
pub const INTERVAL_MS: u64 = DAY_MS / 2;
/// The number of names for temporary topics. The catalog remembers the last 4,096 names that were dropped, and would
/// need years of this load to reach that bound.
const TOPIC_NAMES: u64 = 8;
/// Committed offsets are kept for seven days. Whether those of a group must exist, by its age in days.
const OFFSET_CHECKS: [(u64, bool); 2] = [(6, true), (9, false)];

/// Makes the visits.
pub struct Visitors {
    clients: Clients,
    /// A topic with a short retention.
    events: Arc<Topic>,
    /// A compacted topic whose keys come and go.
    keys: Arc<Topic>,
    /// The number of visits so far.
    count: u64,
}

impl Visitors {
    pub async fn new(clients: Clients) -> Self {
        let events = TopicSpec {
            partitions: 1,
            retain_ms: Some(2 * DAY_MS),
            ..TopicSpec::default()
        };
        let keys = TopicSpec {
            partitions: 1,
            cleanup: Cleanup {
                policy: CleanupPolicy::Compact,
                segment_ms: Some(DAY_MS),
                ..Cleanup::default()
            },
            ..TopicSpec::default()
        };
        Self {
            events: declare_topic(&clients.endpoints, "events", events).await,
            keys: declare_topic(&clients.endpoints, "keys", keys).await,
            clients,
            count: 0,
        }
    }

    pub async fn visit(mut self) -> Self {
        let client = &mut Client::new(&self.clients, format!("visitor{:04}", self.count));
        Box::pin(self.shorten_sessions()).await;
        let offset = Box::pin(produce(client, &self.events, 0)).await;
        let session = fetch_request(&self.events, -1, 64 << 10, [(0, offset)]).with_session_epoch(0);
        client.complete(&Route::leader(&self.events, 0), &session).await;
        Box::pin(consume(client, &group("reader", self.count), &self.events)).await;
        Box::pin(self.replace_key(client)).await;
        Box::pin(self.use_temporary_topic(client)).await;
        Box::pin(self.check_offsets(client)).await;
        self.count += 1;
        self
    }

    /// Lets the sessions of this visit end before the next jump, after which a new coordinator would restart them. Also
    /// removes these settings of the last visit, which never expire.
    async fn shorten_sessions(&self) {
        let last = self.count.checked_sub(1).map(|visit| (visit, None));
        for (visit, timeout) in last.into_iter().chain([(self.count, Some(SESSION_TIMEOUT.into()))]) {
            for (kind, setting) in [
                ("reader", GroupSetting::SessionTimeout),
                ("temporary", GroupSetting::SessionTimeout),
                ("workers", GroupSetting::ShareSessionTimeout),
            ] {
                let command = CatalogCommand::AlterGroup {
                    scope: ScopeName::Store,
                    group: group(kind, visit).to_string(),
                    changes: vec![(setting, timeout.clone())],
                };
                propose(&self.clients.endpoints, 0, command).await;
            }
        }
    }

    /// Writes a new key, and deletes that of the last visit.
    async fn replace_key(&self, client: &mut Client) {
        let mut builder = BatchBuilder::new();
        for (key, value) in [(self.count + 1, Some(&b"value"[..])), (self.count, None)] {
            let record = NewRecord {
                timestamp: storage::clock::own_ms(),
                key: Some(&key.to_be_bytes()),
                value,
                ..NewRecord::default()
            };
            builder.push(record).expect("a small record");
        }
        let request = producer::request(client, &self.keys, 0, builder.build().expect("a small batch"));
        client.complete(&Route::leader(&self.keys, 0), &request).await;
    }

    async fn use_temporary_topic(&self, client: &mut Client) {
        let name = format!("temporary{}", self.count % TOPIC_NAMES);
        let spec = TopicSpec {
            partitions: 2,
            ..TopicSpec::default()
        };
        let topic = declare_topic(&self.clients.endpoints, &name, spec).await;
        for partition in 0..2 {
            produce(client, &topic, partition).await;
        }
        consume(client, &group("temporary", self.count), &topic).await;
        share(client, &group("workers", self.count), &topic).await;
        admin::delete_topic(client, topic_name(&topic)).await;
    }

    async fn check_offsets(&self, client: &mut Client) {
        for (days, must_exist) in OFFSET_CHECKS {
            let Some(visit) = self.count.checked_sub(days * DAY_MS / INTERVAL_MS) else {
                continue;
            };
            let group = group("reader", visit);
            let request = groups::fetch(&group, &self.events, 0);
            let response = client.complete(&Route::Coordinator(group), &request).await;
            let offset = response.topics[0].partitions[0].committed_offset;
            if (offset >= 0) != must_exist {
                client.wrong(format!(
                    "a group that committed {days} days ago has the offset {offset}"
                ));
            }
        }
    }
}

fn group(kind: &str, visit: u64) -> GroupId {
    group_id(&format!("{kind}{visit:04}"))
}

/// Writes a batch as a new idempotent producer, and returns its offset.
async fn produce(client: &mut Client, topic: &Topic, partition: u32) -> i64 {
    let builder = BatchBuilder::new().producer(producer::producer_id(client).await, 0, 0);
    let request = producer::request(client, topic, partition, producer::batch(builder, 0, 0..3));
    producer::base_offset(&client.complete(&Route::leader(topic, partition), &request).await)
}

/// Commits an offset, and joins the group.
async fn consume(client: &mut Client, group: &GroupId, topic: &Topic) {
    let coordinator = Route::Coordinator(group.clone());
    client.complete(&coordinator, &groups::commit(group, topic, 0, 1)).await;
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id(client.name.clone().into())
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
        .with_topic_partitions(Some(Vec::new()));
    client.complete(&coordinator, &join).await;
}

/// Joins a share group, and opens a share session.
async fn share(client: &mut Client, group: &GroupId, topic: &Topic) {
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id(client.name.clone().into())
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]));
    client.complete(&Route::Coordinator(group.clone()), &join).await;
    let wanted = FetchTopic::default()
        .with_topic_id(topic.uuid)
        .with_partitions(vec![FetchPartition::default()]);
    let fetch = ShareFetchRequest::default()
        .with_group_id(Some(group.clone()))
        .with_member_id(Some(client.name.clone().into()))
        .with_max_records(10)
        .with_topics(vec![wanted]);
    client.complete(&Route::leader(topic, 0), &fetch).await;
}
