//! All volumes freeze for longer than the sessions of consumers, as for a snapshot.

use super::{ALL, STREAM, SlowDisks};
use crate::support::group_member::{Ledger, Member};
use crate::support::requests::{batch, produce_one};
use harness::requests::{text, topic_name};
use harness::wait::{until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

const SESSION_MS: i32 = 10_000;
const FREEZE: Duration = Duration::from_secs(15);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const TIMED_OUT: &str = "its session timed out";

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Classic,
    Consumer,
    Share,
}

/// The only member of a group. It sends all requests on one connection.
struct Consumer {
    wire: Wire,
    protocol: Protocol,
    group: GroupId,
    id: StrBytes,
    epoch: i32,
}

impl Consumer {
    fn join(port: u16, protocol: Protocol) -> Self {
        let mut consumer = Self {
            wire: Wire::connect(port),
            protocol,
            group: text(&format!("{protocol:?}{port}")).into(),
            id: text("m"),
            epoch: 0,
        };
        match protocol {
            Protocol::Classic => return consumer.join_classic(),
            Protocol::Consumer => consumer.set_session("consumer.session.timeout.ms"),
            Protocol::Share => consumer.set_session("share.session.timeout.ms"),
        }
        until("the member has joined", || consumer.heartbeat(Some(STREAM.topic)) == 0);
        consumer
    }

    fn join_classic(mut self) -> Self {
        let join = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(60_000)
            .with_protocol_type(text("connect"))
            .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("plain"))]);
        let joined = until_some("the member has joined", || {
            Some(self.wire.call(ApiKey::JoinGroup, 3, &join))
                .filter(|joined: &JoinGroupResponse| joined.error_code == 0)
        });
        (self.id, self.epoch) = (joined.member_id, joined.generation_id);
        let sync = SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id(self.epoch);
        let synced: SyncGroupResponse = self.wire.call(ApiKey::SyncGroup, 2, &sync);
        assert_eq!(synced.error_code, 0);
        self
    }

    fn set_session(&mut self, setting: &str) {
        let session = AlterableConfig::default()
            .with_name(text(setting))
            .with_value(Some(text(&SESSION_MS.to_string())));
        let group = AlterConfigsResource::default()
            .with_resource_type(32)
            .with_resource_name(self.group.0.clone())
            .with_configs(vec![session]);
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
        until("the session is short", || {
            let response: IncrementalAlterConfigsResponse = self.wire.call(ApiKey::IncrementalAlterConfigs, 1, &alter);
            response.responses[0].error_code == 0
        });
    }

    /// Sends a heartbeat, which changes the subscription if there is a `topic`. Returns the error code.
    fn heartbeat(&mut self, topic: Option<&str>) -> i16 {
        let topics = topic.map(|topic| vec![topic_name(topic)]);
        let (error, epoch) = match self.protocol {
            Protocol::Classic => {
                let request = HeartbeatRequest::default()
                    .with_group_id(self.group.clone())
                    .with_member_id(self.id.clone())
                    .with_generation_id(self.epoch);
                let response: HeartbeatResponse = self.wire.call(ApiKey::Heartbeat, 2, &request);
                (response.error_code, self.epoch)
            }
            Protocol::Consumer => {
                let request = ConsumerGroupHeartbeatRequest::default()
                    .with_group_id(self.group.clone())
                    .with_member_id(self.id.clone())
                    .with_member_epoch(self.epoch)
                    .with_rebalance_timeout_ms(60_000)
                    .with_subscribed_topic_names(topics)
                    .with_topic_partitions((self.epoch == 0).then(Vec::new));
                let response: ConsumerGroupHeartbeatResponse =
                    self.wire.call(ApiKey::ConsumerGroupHeartbeat, 1, &request);
                (response.error_code, response.member_epoch)
            }
            Protocol::Share => {
                let request = ShareGroupHeartbeatRequest::default()
                    .with_group_id(self.group.clone())
                    .with_member_id(self.id.clone())
                    .with_member_epoch(self.epoch)
                    .with_subscribed_topic_names(topics);
                let response: ShareGroupHeartbeatResponse = self.wire.call(ApiKey::ShareGroupHeartbeat, 1, &request);
                (response.error_code, response.member_epoch)
            }
        };
        if error == 0 {
            self.epoch = epoch;
        }
        error
    }

    /// Sends a request that must be stored. A share group has no commits, so its member changes its subscription.
    fn write(&mut self) {
        if let Protocol::Share = self.protocol {
            self.heartbeat(Some("shop.orders.other"));
            return;
        }
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(STREAM.topic))
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.epoch)
            .with_topics(vec![topic]);
        let _: OffsetCommitResponse = self.wire.call(ApiKey::OffsetCommit, 9, &commit);
    }
}

impl SlowDisks {
    /// Runs `meanwhile` during a freeze of all volumes.
    fn freeze(&self, meanwhile: impl FnOnce()) {
        self.delay_syncs(&ALL, 100 * FREEZE);
        meanwhile();
        sleep(FREEZE);
        self.delay_syncs(&ALL, Duration::ZERO);
    }

    fn ended_sessions(&self) -> usize {
        let nodes = self.cluster.nodes.iter();
        nodes.map(|node| node.log().matches(TIMED_OUT).count()).sum()
    }
}

/// Each protocol has a consumer at each member, so two of three are forwarded.
#[test]
#[ignore = "slow"]
fn consumers_whose_writes_wait_stay_in_their_groups_until_they_die() {
    let disks = SlowDisks::form(&[]);
    disks.cluster.define_topic("other", 1);
    disks.until_balanced();
    let protocols = [Protocol::Classic, Protocol::Consumer, Protocol::Share];
    let joined = std::thread::scope(|scope| {
        let ports = disks.cluster.nodes.iter().map(|node| node.kafka);
        let joins =
            ports.flat_map(|port| protocols.map(|protocol| scope.spawn(move || Consumer::join(port, protocol))));
        Vec::from_iter(
            Vec::from_iter(joins)
                .into_iter()
                .map(|join| join.join().expect("a consumer")),
        )
    });
    let count = joined.len();
    let is_thawed = &std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        disks.freeze(|| {
            for mut consumer in joined {
                scope.spawn(move || {
                    consumer.write();
                    while !is_thawed.load(SeqCst) {
                        consumer.heartbeat(None);
                        sleep(HEARTBEAT_INTERVAL);
                    }
                    assert_eq!(consumer.heartbeat(None), 0, "{:?}", consumer.group);
                });
            }
        });
        is_thawed.store(true, SeqCst);
    });
    until("the silent consumers are removed", || disks.ended_sessions() == count);
}

/// librdkafka gives up its partitions by itself, if its heartbeats get no response for a whole session.
#[test]
#[ignore = "slow"]
fn librdkafka_keeps_its_partitions_although_it_commits() {
    const RECORDS: usize = 300;
    let disks = SlowDisks::form(&[]);
    disks.until_balanced();
    assert_eq!(produce_one(&mut disks.connect(), STREAM.topic, batch(RECORDS)).0, 0);
    // The consumer commits each record, so slow syncs leave it records for the freeze.
    disks.delay_syncs(&ALL, Duration::from_millis(50));
    let ledger = Ledger::new(&disks.cluster.nodes[0].bootstrap(), STREAM.topic);
    let session = SESSION_MS.to_string();
    let settings = [("group.id", "billing"), ("session.timeout.ms", &session)];
    let consumer = Member::start(&ledger, 0, &settings);
    ledger.wait(1);
    disks.freeze(|| assert!(ledger.count() < RECORDS));
    ledger.wait(RECORDS);
    assert_eq!((consumer.rebalances.load(SeqCst), disks.ended_sessions()), (1, 0));
    consumer.stop();
    ledger.check();
}
