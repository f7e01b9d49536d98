//! Tests of fetches that go over a socket to one member, for partitions that three members lead.

mod sessions;

use crate::handlers::groups::tests::Client;
use crate::{KafkaConfig, KafkaServer};
use auth::{Auth, AuthConfig};
use broker::testing::member::until;
use broker::testing::spread::SpreadCluster;
use broker::testing::store::batch_at;
use cluster::catalog::Topic;
use connections::{MemoryBudget, PortLimits};
use consumer_groups::{Coordinator, GroupConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::FileSystem;
use storage::ids::{NodeId, PartitionId};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

const VERSION: i16 = 17;

/// The Kafka port of member 1.
struct TestPort {
    server: KafkaServer,
    groups: Arc<Coordinator>,
}

impl TestPort {
    async fn open(trio: &SpreadCluster) -> Self {
        Self::open_as(trio, KafkaConfig::new("store".into())).await
    }

    async fn open_as(trio: &SpreadCluster, config: KafkaConfig) -> Self {
        let broker = trio.get(1).broker.clone();
        let groups = Coordinator::new(broker.clone(), GroupConfig::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let auth = Arc::new(Auth::new(broker.catalog().clone(), AuthConfig::default()));
        let server = KafkaServer::start(
            crate::BoundListener::only(listener),
            config,
            NodeId(1),
            broker,
            groups.clone(),
            auth,
        );
        Self { server, groups }
    }

    async fn client(&self) -> Client {
        Client(TcpStream::connect(self.server.port.local_addr()).await.unwrap())
    }

    async fn close(self) {
        self.groups.close();
        self.server.port.stop().await;
    }
}

/// A fetch of all partitions from these offsets, or from 0.
fn fetch(topic: &Topic, offsets: &BTreeMap<u32, i64>) -> FetchRequest {
    let partitions = (0..topic.partitions.len() as u32).map(|index| {
        FetchPartition::default()
            .with_partition(index as i32)
            .with_fetch_offset(offsets.get(&index).copied().unwrap_or(0))
            .with_partition_max_bytes(1 << 20)
    });
    let topic = FetchTopic::default()
        .with_topic_id(topic.uuid)
        .with_partitions(partitions.collect());
    FetchRequest::default()
        .with_max_wait_ms(60_000)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

/// Received bytes by partition, without empty ones.
fn bytes(response: &FetchResponse) -> BTreeMap<u32, usize> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let bytes = partitions.map(|p| (p.partition_index as u32, p.records.as_ref().map_or(0, |r| r.len())));
    bytes.filter(|(_, bytes)| *bytes > 0).collect()
}

fn errors(response: &FetchResponse) -> BTreeMap<u32, i16> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let errors = partitions.map(|p| (p.partition_index as u32, p.error_code));
    errors.filter(|(_, error)| *error != 0).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_responds_for_all_partitions() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for index in 0..6 {
        trio.append(&topic, index, &[i64::from(index); 3]).await;
    }
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    let all = client.call(VERSION, &fetch(&topic, &BTreeMap::new())).await;
    let one = batch_at(&[0; 3]).len();
    assert_eq!(bytes(&all), (0..6).map(|index| (index, one)).collect());
    for partition in &all.responses[0].partitions {
        let offsets = (
            partition.high_watermark,
            partition.last_stable_offset,
            partition.log_start_offset,
        );
        assert_eq!(offsets, (3, 3, 0), "{}", partition.partition_index);
    }

    let partitions = (0..6).map(|index| {
        ListOffsetsPartition::default()
            .with_partition_index(index)
            .with_current_leader_epoch(-1)
            .with_timestamp([-1, -2, i64::from(index)][index as usize % 3])
    });
    let name = StrBytes::from_string(topic.full_name());
    let offsets = ListOffsetsRequest::default().with_topics(vec![
        ListOffsetsTopic::default()
            .with_name(TopicName(name))
            .with_partitions(partitions.collect()),
    ]);
    let offsets = client.call(7, &offsets).await;
    let offsets = offsets.topics[0].partitions.iter().map(|p| (p.error_code, p.offset));
    assert_eq!(
        offsets.collect::<Vec<_>>(),
        [(0, 3), (0, 0), (0, 0), (0, 3), (0, 0), (0, 0)]
    );
    test_port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_partitions_together_stay_within_the_requested_bytes() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for index in 0..6 {
        for _ in 0..30 {
            trio.append(&topic, index, &[1; 10]).await;
        }
    }
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    let one = batch_at(&[1; 10]).len();
    let bounded = |max_bytes| fetch(&topic, &BTreeMap::new()).with_max_bytes(max_bytes);
    for batches in [1, 7, 40] {
        let max = batches * one + one / 2;
        let got: usize = bytes(&client.call(VERSION, &bounded(max as i32)).await).values().sum();
        assert!(got > 0 && got <= max, "{got} of {max}");
    }
    let got: usize = bytes(&client.call(VERSION, &bounded(1)).await).values().sum();
    assert_eq!(got, one, "the first batch comes whatever its size");
    // Fetches with small limits still return everything in the end.
    let mut offsets = BTreeMap::new();
    let mut read = 0;
    while read < 6 * 30 * one {
        let request = fetch(&topic, &offsets).with_max_bytes((5 * one) as i32);
        let got = bytes(&client.call(VERSION, &request).await);
        assert!(!got.is_empty());
        for (index, bytes) in got {
            read += bytes;
            *offsets.entry(index).or_insert(0) += (bytes / one * 10) as i64;
        }
    }
    assert!(offsets.values().all(|offset| *offset == 300), "{offsets:?}");
    test_port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sleeping_fetch_wakes_for_what_any_member_takes() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    let one = batch_at(&[1]).len();
    let mut offsets = BTreeMap::new();
    for id in [1, 2, 3, 2] {
        let index = trio.partition_of(&topic, id);
        client
            .send(VERSION, &fetch(&topic, &offsets).with_max_wait_ms(600_000))
            .await;
        let waiting = || [2, 3].iter().all(|id| trio.get(*id).broker.local.waiting() > 0);
        until("both leaders are waited at", waiting).await;
        trio.append(&topic, index, &[1]).await;
        let response = client.receive::<FetchRequest>(VERSION).await;
        assert_eq!(bytes(&response), BTreeMap::from([(index, one)]));
        let none = || [2, 3].iter().all(|id| trio.get(*id).broker.local.waiting() == 0);
        until("the others are waited at no longer", none).await;
        *offsets.entry(index).or_insert(0) += 1;
    }
    // Two members together have enough bytes, neither alone.
    let both = [2, 3].map(|id| trio.partition_of(&topic, id));
    let request = fetch(&topic, &offsets)
        .with_max_wait_ms(600_000)
        .with_min_bytes(2 * one as i32);
    client.send(VERSION, &request).await;
    for index in both {
        trio.append(&topic, index, &[1]).await;
    }
    let response = client.receive::<FetchRequest>(VERSION).await;
    assert_eq!(bytes(&response), both.map(|index| (index, one)).into());
    test_port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_returns_at_once_if_a_leader_has_enough() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    let one = batch_at(&[1; 10]).len();
    let most = 2 * one + one / 2;
    let mut request = fetch(&topic, &BTreeMap::new())
        .with_max_wait_ms(600_000)
        .with_min_bytes(most as i32);
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = most as i32;
    }
    let index = trio.partition_of(&topic, 2);
    // The waiting fetch learns of the batch, and the next round reads it.
    client.send(VERSION, &request).await;
    until("it is waited for", || trio.get(2).broker.local.waiting() > 0).await;
    for _ in 0..5 {
        trio.append(&topic, index, &[1; 10]).await;
    }
    let woken = client.receive::<FetchRequest>(VERSION).await;
    let found = client.call(VERSION, &request).await;
    for response in [woken, found] {
        assert_eq!(bytes(&response), BTreeMap::from([(index, 2 * one)]));
    }
    test_port.close().await;
}

/// A waiting fetch keeps no local records in memory. It reads them again at its end.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_returns_what_there_is_at_its_deadline() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let one = batch_at(&[1]).len();
    let both = [1, 2].map(|id| trio.partition_of(&topic, id));
    for index in both {
        trio.append(&topic, index, &[1]).await;
    }
    let port = TestPort::open(&trio).await;
    let mut client = port.client().await;
    let request = fetch(&topic, &BTreeMap::new())
        .with_max_wait_ms(300)
        .with_min_bytes(3 * one as i32);
    let response = client.call(VERSION, &request).await;
    assert_eq!(bytes(&response), both.map(|index| (index, one)).into());
    port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_fetch_returns_the_watermarks() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    trio.append(&topic, index, &[1; 4]).await;
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    let request = fetch(&topic, &BTreeMap::from([(index, 4)])).with_max_wait_ms(30);
    let response = client.call(VERSION, &request).await;
    assert!(bytes(&response).is_empty() && errors(&response).is_empty());
    assert_eq!(response.responses[0].partitions[index as usize].high_watermark, 4);
    test_port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_partitions_of_a_leader_that_dies_are_refused_and_the_others_are_not() {
    let mut trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let lost: Vec<u32> = (0..6)
        .filter(|index| trio.leader(&topic, *index).id == NodeId(3))
        .collect();
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    client
        .send(VERSION, &fetch(&topic, &BTreeMap::new()).with_max_wait_ms(2_000))
        .await;
    until("it is waited for", || trio.get(3).broker.local.waiting() > 0).await;
    trio.kill(3).await;
    let first = client.receive::<FetchRequest>(VERSION).await;
    // The leader's ranges stop one by one, and it may have responded before the last range stopped.
    let response = if errors(&first).len() < lost.len() {
        client.call(VERSION, &fetch(&topic, &BTreeMap::new())).await
    } else {
        first
    };
    assert_eq!(errors(&response), lost.iter().map(|index| (*index, 6)).collect());
    // Partitions of the other leaders are served as before.
    let index = trio.partition_of(&topic, 2);
    trio.append(&topic, index, &[1]).await;
    let response = client.call(VERSION, &fetch(&topic, &BTreeMap::new())).await;
    assert!(bytes(&response).contains_key(&index));
    assert_eq!(errors(&response).len(), lost.len());
    test_port.close().await;
}

/// Regression: without response memory, a fetch did not wait at the leader. It learned of new records at its deadline.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_without_response_memory_wakes_for_remote_records() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    trio.append(&topic, index, &[1]).await;
    let budget = MemoryBudget::new(16 << 20);
    let config = KafkaConfig {
        port: PortLimits {
            budget: budget.clone(),
            ..PortLimits::default()
        },
        ..KafkaConfig::new("store".into())
    };
    let port = TestPort::open_as(&trio, config).await;
    let mut client = port.client().await;
    // Take all shared response memory. The last sixteenth of the budget is reserved for small responses on other ports.
    let used = budget.responses.try_take(15 << 20).expect("free");
    let one = batch_at(&[1]).len();
    let request = fetch(&topic, &BTreeMap::new())
        .with_max_wait_ms(600_000)
        .with_min_bytes(2 * one as i32);
    client.send(VERSION, &request).await;
    until("the leader is waited at", || trio.get(2).broker.local.waiting() > 0).await;
    trio.append(&topic, index, &[1]).await;
    let response = client.receive::<FetchRequest>(VERSION).await;
    assert_eq!(bytes(&response), BTreeMap::from([(index, 2 * one)]));
    drop(used);
    port.close().await;
}

/// The response contains records that another member leads, so it holds memory.
#[tokio::test(flavor = "multi_thread")]
async fn slow_readers_are_closed_under_memory_pressure() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    for _ in 0..9 {
        trio.append(&topic, index, &[0; 60_000]).await;
    }
    let budget = MemoryBudget::new(8 << 20);
    let config = KafkaConfig {
        port: PortLimits {
            budget: budget.clone(),
            // Rule out the stall timeout as the reason for the close.
            stall: Duration::from_secs(1000),
            ..PortLimits::default()
        },
        ..KafkaConfig::new("store".into())
    };
    let test_port = TestPort::open_as(&trio, config).await;
    let partition = FetchPartition::default()
        .with_partition(index as i32)
        .with_partition_max_bytes(i32::MAX);
    let wanted = FetchTopic::default()
        .with_topic_id(topic.uuid)
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_max_bytes(i32::MAX)
        .with_session_epoch(-1)
        .with_topics(vec![wanted]);
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut slow = Client(socket.connect(test_port.server.port.local_addr()).await.unwrap());
    let mut client = test_port.client().await;
    let all = bytes(&client.call(VERSION, &request).await);
    assert!(all[&index] > 5 << 20, "{all:?}");
    slow.send(VERSION, &request).await;
    until("its response holds memory", || {
        budget.responses.try_take(4 << 20).is_none()
    })
    .await;
    let mut less = false;
    let closed = async {
        while test_port.server.port.connections() == 2 {
            less |= bytes(&client.call(VERSION, &request).await) != all;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), closed)
        .await
        .expect("closed");
    assert!(less, "its memory was wanted");
    assert_eq!(bytes(&client.call(VERSION, &request).await), all);
    test_port.close().await;
}

/// Writes a topic's partitions to their files, and evicts the files from the page cache.
fn cool(trio: &SpreadCluster, topic: &Topic) {
    let partitions = (0..topic.partitions.len() as u32).map(|index| PartitionId { topic: topic.id, index });
    for id in 1..=3 {
        let member = trio.get(id);
        let held = partitions.clone().filter(|id| member.logs.get(*id).is_some());
        member.logs.sync_job(held.collect())().unwrap();
        member.files.forget_pages(Path::new("/data/partitions"));
    }
}

/// A worker that waits for the disk delays heartbeats and all other connections.
#[tokio::test]
async fn no_fetch_waits_for_the_disk_on_an_async_worker() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for index in 0..6 {
        for _ in 0..50 {
            trio.append(&topic, index, &[1; 10]).await;
        }
    }
    cool(&trio, &topic);
    let test_port = TestPort::open(&trio).await;
    let response = test_port
        .client()
        .await
        .call(VERSION, &fetch(&topic, &BTreeMap::new()))
        .await;
    let one = batch_at(&[1; 10]).len();
    assert_eq!(bytes(&response), (0..6).map(|index| (index, 50 * one)).collect());
    let waited: Vec<_> = (1..=3).flat_map(|id| trio.get(id).files.waited()).collect();
    assert!(!waited.is_empty());
    let here = std::thread::current().id();
    assert!(!waited.contains(&here), "{} reads", waited.len());
    test_port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bit_that_flipped_on_the_disk_is_not_served() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for index in 0..6 {
        trio.append(&topic, index, &[1; 10]).await;
    }
    cool(&trio, &topic);
    let index = trio.partition_of(&topic, 1);
    let files = &trio.get(1).files;
    let dir = Path::new("/data/partitions");
    let of_partition = format!("{}-{index}-", topic.id);
    let segment = files
        .list(dir)
        .unwrap()
        .into_iter()
        .find(|file| file.name.starts_with(&of_partition) && file.name.ends_with(".log"));
    let segment = segment.unwrap();
    files.flip_bit(&dir.join(segment.name), 8 * (segment.len - 1)).unwrap();
    let test_port = TestPort::open(&trio).await;
    let response = test_port
        .client()
        .await
        .call(VERSION, &fetch(&topic, &BTreeMap::new()))
        .await;
    assert_eq!(errors(&response), BTreeMap::from([(index, 56)]));
    assert!(!bytes(&response).contains_key(&index));
    test_port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_a_fetch_reads_again_are_counted_once() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for id in [1, 2] {
        trio.append(&topic, trio.partition_of(&topic, id), &[1]).await;
    }
    let test_port = TestPort::open(&trio).await;
    let mut client = test_port.client().await;
    let counted = |id| trio.get(id).broker.metrics().read_bytes.get() as usize;
    let request = fetch(&topic, &BTreeMap::new());
    let one = batch_at(&[1]).len();
    client.call(VERSION, &request).await;
    assert_eq!([1, 2, 3].map(counted), [one, one, 0]);
    let waits = request.with_min_bytes(1 << 20).with_max_wait_ms(50);
    client.call(VERSION, &waits).await;
    assert_eq!(counted(1), 2 * one);
    test_port.close().await;
}
