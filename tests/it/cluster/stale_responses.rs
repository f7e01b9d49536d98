//! A member that is cut off from the other members, but not from clients, sends no final response based on its outdated
//! state.
//!
//! A closed connection counts as a refusal.

use crate::resp::wire::Wire as RespWire;
use crate::support::requests::batch;
use bytes::Bytes;
use harness::cluster::Cluster;
use harness::connection::Connection;
use harness::firewall::{Firewall, Loss};
use harness::requests::{produce_request, text, topic_name};
use harness::wait::{TIMEOUT, until, until_some};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};
use record::{BatchBuilder, NewRecord};

const TOPIC: &str = "shop.orders.t";
/// The topic that the majority declares during the cut.
const NEW_TOPIC: &str = "shop.orders.later";
const WEEK_MS: &str = "604800000";

/// Three members, and a topic with one partition.
struct Store {
    cluster: Cluster,
    firewall: Firewall,
}

impl Store {
    fn form() -> Self {
        let firewall = Firewall::enter();
        let scripts = [0, 1, 2]
            .map(Firewall::group)
            .map(|group| format!(r#"exec setpriv --regid {group} --keep-groups "$0" "$@""#));
        let cluster = Cluster::form_by(
            &scripts.each_ref().map(|script| Some(script.as_str())),
            &["--lease-ms=1200"],
        );
        cluster.define_topic("t", 1);
        cluster.until_topic("the partition has three copies", &[0, 1, 2], "t", |topic| {
            topic.partitions[0].in_sync.len() == 3
        });
        Self { cluster, firewall }
    }

    /// Cuts off the partition's leader. Returns it, and a member of the majority.
    fn cut_off_leader(&mut self) -> (usize, usize) {
        let old = self.cluster.leading_members("t")[0];
        let one = (old + 1) % 3;
        let other = (old + 2) % 3;
        let links = [(old, one), (old, other), (one, old), (other, old)];
        self.firewall.cut(&self.cluster, &links, Loss::Everything);
        (old, one)
    }

    /// The same, and declares [`NEW_TOPIC`] at the majority. Returns the member that is cut off.
    fn declare_without_leader(&mut self) -> usize {
        let (old, majority) = self.cut_off_leader();
        self.cluster.anywhere(
            &[majority],
            "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC IF NOT EXISTS later",
        );
        old
    }

    /// Sends a request on a new connection. `None`: the member has closed it.
    fn ask<R: Decodable>(&self, member: usize, key: ApiKey, version: i16, request: &impl Encodable) -> Option<R> {
        let address = ([127, 0, 0, 1], self.cluster.nodes[member].kafka).into();
        let mut connection = Connection::open(address, TIMEOUT).ok()?;
        let correlation = connection.send(key, version, request).ok()?;
        connection
            .receive(key, version, correlation, TIMEOUT)
            .expect("a response or a close")
    }

    fn produce(&self, member: usize, batch: Bytes) -> Option<i16> {
        let request = produce_request(-1, TOPIC, &[(0, batch)]);
        let response: ProduceResponse = self.ask(member, ApiKey::Produce, 9, &request)?;
        Some(response.responses[0].partition_responses[0].error_code)
    }

    /// Whether the member acknowledges the change.
    fn sets_retention(&self, member: usize, ms: &str) -> bool {
        let config = AlterableConfig::default()
            .with_name(text("retention.ms"))
            .with_value(Some(text(ms)));
        let resource = AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(TOPIC))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        self.ask(member, ApiKey::IncrementalAlterConfigs, 1, &request)
            .is_some_and(|response: IncrementalAlterConfigsResponse| response.responses[0].error_code == 0)
    }

    fn end(&self, member: usize) -> Option<i64> {
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
        let request = ListOffsetsRequest::default().with_topics(vec![topic]);
        let response: ListOffsetsResponse = self.ask(member, ApiKey::ListOffsets, 7, &request)?;
        let partition = &response.topics[0].partitions[0];
        (partition.error_code == 0).then_some(partition.offset)
    }

    fn redis(&self, member: usize, command: &[&str]) -> Option<String> {
        let mut wire = RespWire::connect(self.cluster.nodes[member].resp);
        wire.send(command).ok()?;
        wire.next().filter(|reply| !reply.starts_with("-TRYAGAIN"))
    }
}

#[test]
#[ignore = "needs nftables"]
fn a_setting_is_not_acknowledged_because_an_old_catalog_has_it() {
    let mut store = Store::form();
    for member in 0..3 {
        until("the retention is a week", || store.sets_retention(member, WEEK_MS));
    }
    let (old, majority) = store.cut_off_leader();
    until("the majority shortens it", || store.sets_retention(majority, "1000"));
    assert!(!store.sets_retention(old, WEEK_MS));
    store.firewall.heal();
    until("the member is back", || store.sets_retention(old, WEEK_MS));
    let topic = store.cluster.anywhere(&[majority], &store.cluster.topic("t"));
    assert!(topic.contains("retain: 168h"), "{topic}");
}

#[test]
#[ignore = "needs nftables"]
fn a_producer_id_is_unknown_only_by_a_confirmed_catalog() {
    let mut store = Store::form();
    let (old, majority) = store.cut_off_leader();
    let id = until_some("the majority issues an id", || {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let issued: InitProducerIdResponse = store.ask(majority, ApiKey::InitProducerId, 4, &request)?;
        (issued.error_code == 0).then_some(issued.producer_id.0)
    });
    let send = |id| {
        let mut builder = BatchBuilder::new().producer(id, 0, 0);
        builder.push(NewRecord::default()).unwrap();
        store.produce(old, builder.build().unwrap())
    };
    let code = send(id);
    assert!(
        code.is_none_or(|code| code == ResponseError::NotLeaderOrFollower.code()),
        "{code:?}"
    );
    store.firewall.heal();
    until("the batch is stored", || send(id) == Some(0));
    until("an id that was never issued is refused", || {
        send(2 * id) == Some(ResponseError::UnknownProducerId.code())
    });
}

#[test]
#[ignore = "needs nftables"]
fn only_a_confirmed_leader_names_the_end_of_a_partition() {
    let mut store = Store::form();
    let (old, majority) = store.cut_off_leader();
    // From now on, the member can't know whether it has a successor.
    assert_eq!(store.end(old), None);
    until("the new leader stores a record", || {
        store.produce(majority, batch(1)) == Some(0)
    });
    assert_eq!(store.end(old), None);
    store.firewall.heal();
    assert_ne!(until_some("the member is back", || store.end(old)), 0);
}

#[test]
#[ignore = "needs nftables"]
fn kafka_clients_learn_of_no_absence_from_an_old_catalog() {
    let mut store = Store::form();
    let old = store.declare_without_leader();
    let named = vec![MetadataRequestTopic::default().with_name(Some(topic_name(NEW_TOPIC)))];
    let metadata = |topics| {
        store.ask::<MetadataResponse>(
            old,
            ApiKey::Metadata,
            9,
            &MetadataRequest::default().with_topics(topics),
        )
    };
    let response = until_some("the member names the brokers", || metadata(Some(named.clone())));
    assert_eq!(response.topics[0].error_code, ResponseError::LeaderNotAvailable.code());
    assert_eq!(metadata(None), None);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_topics(None);
    assert_eq!(
        store.ask::<OffsetFetchResponse>(old, ApiKey::OffsetFetch, 7, &request),
        None
    );
}

#[test]
#[ignore = "needs nftables"]
fn redis_clients_learn_of_no_absence_from_an_old_catalog() {
    let mut store = Store::form();
    let old = store.declare_without_leader();
    for command in [
        &["EXISTS", NEW_TOPIC][..],
        &["XLEN", NEW_TOPIC],
        &["XADD", NEW_TOPIC, "NOMKSTREAM", "*", "n", "1"],
        &["XREAD", "STREAMS", NEW_TOPIC, "0"],
        &["XACK", TOPIC, "g", "1-0"],
        &["XGROUP", "DESTROY", TOPIC, "g"],
    ] {
        assert_eq!(store.redis(old, command), None, "{command:?}");
    }
    store.firewall.heal();
    assert_eq!(
        until_some("the member is back", || store.redis(old, &["EXISTS", NEW_TOPIC])),
        ":1"
    );
}

#[test]
#[ignore = "needs nftables"]
fn scripts_learn_of_no_absence_from_an_old_catalog_but_can_diagnose() {
    let mut store = Store::form();
    let old = store.declare_without_leader();
    for statement in ["INFO FOR TOPIC", "READ FROM", "INFO FOR QUEUES --"] {
        let script = format!("{statement} {NEW_TOPIC}");
        let (_, response) = until_some("the member responds", || store.cluster.nodes[old].ask(&script));
        assert!(response.contains("this was not done, try it again"), "{response}");
    }
    let info = |what| store.cluster.anywhere(&[old], &format!("INFO FOR {what}"));
    assert!(info("HEALTH").contains("majority"));
    assert!(info("TOPICS").contains("unconfirmed: true"));
    store.firewall.heal();
    until("the member is back", || !info("TOPICS").contains("unconfirmed"));
    assert!(info("TOPICS").contains("later"));
}
