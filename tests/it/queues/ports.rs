//! The same worker on each port. It works in the group `g` on [`TOPIC`], and knows jobs by their positions.

use crate::resp::wire::{Wire as RedisWire, ids};
use crate::support::scripts::until_says;
use harness::cluster::metadata;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::messages::*;
use std::collections::BTreeMap;
use std::net::TcpStream;
use uuid::Uuid;

pub const TOPIC: &str = "shop.orders.jobs";

const GROUP_RESOURCE: i8 = 32;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Port {
    Kafka,
    Http,
    Redis,
}

impl Port {
    pub const ALL: [Self; 3] = [Self::Kafka, Self::Http, Self::Redis];
    pub const OF_MESSAGE_GROUPS: [Self; 2] = [Self::Http, Self::Redis];

    /// Declares the group, with locks of an hour.
    pub fn define(self, node: &Process, deliveries: u32, in_flight: u32) {
        if self != Self::Kafka {
            let rules = format!("ACK DEADLINE 1h DELIVERIES {deliveries} IN FLIGHT {in_flight}");
            node.script(&format!("DEFINE GROUP 'g' ON TOPIC {TOPIC} {rules}"));
            return;
        }
        configure(node, "share.auto.offset.reset", "earliest");
        self.alter(node, 3_600_000, deliveries, in_flight);
        let mut wire = Wire::connect(node.kafka);
        let mut heartbeat = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId("g".into()))
            .with_member_id("first".into())
            .with_subscribed_topic_names(Some(vec![TopicName(TOPIC.into())]));
        until("the group has its queue", || {
            let response: ShareGroupHeartbeatResponse = wire.call(ApiKey::ShareGroupHeartbeat, 1, &heartbeat);
            heartbeat.member_epoch = response.member_epoch.max(0);
            response.assignment.is_some_and(|own| !own.topic_partitions.is_empty())
        });
        until_says(node, "INFO FOR QUEUES", "name: 'g'");
    }

    pub fn alter(self, node: &Process, lock_ms: u32, deliveries: u32, in_flight: u32) {
        if self == Self::Kafka {
            configure(node, "share.record.lock.duration.ms", lock_ms);
            configure(node, "share.delivery.count.limit", deliveries);
            configure(node, "share.partition.max.record.locks", in_flight);
        } else {
            let rules = format!("ACK DEADLINE {lock_ms}ms DELIVERIES {deliveries} IN FLIGHT {in_flight}");
            node.script(&format!("ALTER GROUP 'g' ON TOPIC {TOPIC} {rules}"));
        }
    }

    pub fn worker(self, node: &Process, number: usize) -> Worker<'_> {
        let name = format!("w{number}");
        let client = match self {
            Self::Http => Client::Http,
            Self::Redis => Client::Redis {
                wire: RedisWire::connect(node.resp),
                name,
                times: BTreeMap::new(),
            },
            Self::Kafka => {
                let mut wire = Wire::connect(node.kafka);
                let topic = metadata(&mut wire, TOPIC).topic_id;
                Client::Kafka(Box::new(ShareSession {
                    wire,
                    name,
                    topic,
                    epoch: 0,
                }))
            }
        };
        Worker { node, client }
    }
}

pub fn configure(node: &Process, name: &'static str, value: impl ToString) {
    let config = AlterableConfig::default()
        .with_name(name.into())
        .with_value(Some(value.to_string().into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name("g".into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        Wire::connect(node.kafka).call(ApiKey::IncrementalAlterConfigs, 1, &request);
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

/// Runs ACK or NACK, which must change all these jobs.
pub fn settle(node: &Process, verb: &str, jobs: &[i64], clause: &str) {
    let positions = jobs.iter().map(i64::to_string).collect::<Vec<_>>().join(", ");
    let changed = node.script(&format!("{verb} {TOPIC} FOR CONSUMER 'g' AT {positions} {clause}"));
    assert_eq!(changed.trim(), jobs.len().to_string());
}

/// Its methods panic at any error.
pub struct Worker<'n> {
    node: &'n Process,
    client: Client,
}

enum Client {
    Kafka(Box<ShareSession>),
    Http,
    Redis {
        wire: RedisWire<TcpStream>,
        name: String,
        /// The time in the id of each job.
        times: BTreeMap<i64, u64>,
    },
}

impl Worker<'_> {
    pub fn take(&mut self, limit: i32, wait_ms: i32) -> Vec<i64> {
        match &mut self.client {
            Client::Kafka(session) => session.fetch(limit, wait_ms, Vec::new()),
            Client::Http => {
                let read = format!("READ FROM {TOPIC} FOR CONSUMER 'g' LIMIT {limit} WAIT {wait_ms}ms");
                let position = |line: &str| line.split("position: ").nth(1)?.split(',').next()?.parse().ok();
                self.node
                    .script(&read)
                    .lines()
                    .filter(|line| !line.starts_with("-- unfinished: "))
                    .map(|line| position(line).expect(line))
                    .collect()
            }
            Client::Redis { wire, name, times } => {
                let read = format!("XREADGROUP GROUP g {name} COUNT {limit} BLOCK {wait_ms} STREAMS {TOPIC} >");
                let reply = wire.run(&read);
                assert!(!reply.starts_with('-'), "{reply}");
                let ids = ids(&reply);
                times.extend(ids.iter().map(|&(ms, job)| (job, ms)));
                ids.into_iter().map(|(_, job)| job).collect()
            }
        }
    }

    pub fn accept(&mut self, jobs: &[i64]) {
        match &mut self.client {
            _ if jobs.is_empty() => {}
            Client::Kafka(session) => session.acknowledge(jobs, ACCEPT),
            Client::Http => settle(self.node, "ACK", jobs, ""),
            Client::Redis { wire, times, .. } => {
                let ids: Vec<_> = jobs.iter().map(|job| format!("{}-{job}", times[job])).collect();
                let reply = wire.run(&format!("XACK {TOPIC} g {}", ids.join(" ")));
                assert_eq!(reply, format!(":{}", jobs.len()));
            }
        }
    }

    /// Has the effect of the worker's death, without the wait for the deadline.
    pub fn release(&mut self, jobs: &[i64]) {
        match &mut self.client {
            Client::Kafka(session) => session.acknowledge(jobs, RELEASE),
            Client::Http | Client::Redis { .. } => settle(self.node, "NACK", jobs, ""),
        }
    }
}

struct ShareSession {
    wire: Wire,
    name: String,
    topic: Uuid,
    epoch: i32,
}

impl ShareSession {
    fn acknowledge(&mut self, jobs: &[i64], outcome: i8) {
        let batches = jobs.iter().map(|job| {
            AcknowledgementBatch::default()
                .with_first_offset(job - 1)
                .with_last_offset(job - 1)
                .with_acknowledge_types(vec![outcome])
        });
        self.fetch(0, 0, batches.collect());
    }

    fn fetch(&mut self, limit: i32, wait_ms: i32, acknowledged: Vec<AcknowledgementBatch>) -> Vec<i64> {
        let partition = FetchPartition::default().with_acknowledgement_batches(acknowledged);
        let topic = FetchTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId("g".into())))
            .with_member_id(Some(self.name.clone().into()))
            .with_share_session_epoch(self.epoch)
            .with_share_acquire_mode(1)
            .with_max_records(limit)
            .with_max_wait_ms(wait_ms)
            .with_topics(vec![topic]);
        self.epoch += 1;
        let response: ShareFetchResponse = self.wire.call(ApiKey::ShareFetch, 2, &request);
        assert_eq!(response.error_code, 0);
        let mut jobs = Vec::new();
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            assert_eq!((partition.error_code, partition.acknowledge_error_code), (0, 0));
            for run in &partition.acquired_records {
                jobs.extend(run.first_offset + 1..=run.last_offset + 1);
            }
        }
        jobs
    }
}
