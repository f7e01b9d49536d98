//! Every change reaches the idle partitions of a session: at the leader, at a follower, and at a member without a
//! replica.

use super::*;
use crate::handlers::groups::tests::forwarded::KafkaCluster;
use broker::testing::store::to;
use broker::{FetchFrom, RemoteFetchRequest, RemoteSession};
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use partition_log::Offset;

/// A consumer with a session of all partitions of a topic.
struct SessionClient {
    client: Client,
    topic: Arc<Topic>,
    id: i32,
    epoch: i32,
}

impl SessionClient {
    /// Opens a session. All partitions must be empty, so that they become idle.
    async fn open(mut client: Client, topic: &Arc<Topic>) -> Self {
        let full = fetch(topic, &BTreeMap::new()).with_session_epoch(0).with_max_wait_ms(0);
        let id = client.call(VERSION, &full).await.session_id;
        assert_ne!(id, 0);
        Self {
            client,
            topic: topic.clone(),
            id,
            epoch: 0,
        }
    }

    /// An incremental fetch with these new offsets. It does not wait.
    fn request(&mut self, offsets: &[(u32, i64)]) -> FetchRequest {
        let offsets = BTreeMap::from_iter(offsets.iter().copied());
        let mut request = fetch(&self.topic, &offsets).with_max_wait_ms(0);
        request.topics[0]
            .partitions
            .retain(|wanted| offsets.contains_key(&(wanted.partition as u32)));
        self.epoch += 1;
        request.with_session_id(self.id).with_session_epoch(self.epoch)
    }

    async fn poll(&mut self, offsets: &[(u32, i64)]) -> FetchResponse {
        let request = self.request(offsets);
        let response = self.client.call(VERSION, &request).await;
        assert_eq!(response.error_code, 0);
        response
    }
}

async fn idle_session() -> (SpreadCluster, Arc<Topic>, TestPort, SessionClient) {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let port = TestPort::open(&trio).await;
    let mut session = SessionClient::open(port.client().await, &topic).await;
    assert!(session.poll(&[]).await.responses.is_empty());
    (trio, topic, port, session)
}

fn with_records(response: &FetchResponse) -> Vec<u32> {
    bytes(response).into_keys().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_and_log_starts_reach_an_idle_partition() {
    let (trio, topic, port, mut session) = idle_session().await;
    for index in 0..6 {
        trio.append(&topic, index, &[1]).await;
        assert_eq!(with_records(&session.poll(&[]).await), [index]);
        assert_eq!(
            with_records(&session.poll(&[]).await),
            [index],
            "the client has not advanced"
        );
        assert!(session.poll(&[(index, 1)]).await.responses.is_empty());
        assert_eq!(
            with_records(&session.poll(&[(index, 0)]).await),
            [index],
            "the client seeks"
        );
        session.poll(&[(index, 1)]).await;
        session.poll(&[]).await;
        let deleter = &trio.leader(&topic, index).broker.deleter;
        deleter.delete_records(&topic, index, Some(Offset(1))).await.unwrap();
        assert_eq!(session.poll(&[]).await.responses[0].partitions[0].log_start_offset, 1);
    }
    port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_partitions_count_towards_the_bytes_that_a_fetch_waits_for() {
    let (trio, topic, port, mut session) = idle_session().await;
    let one = batch_at(&[1]).len();
    let request = session
        .request(&[])
        .with_max_wait_ms(600_000)
        .with_min_bytes(12 * one as i32);
    session.client.send(VERSION, &request).await;
    for index in (0..6).chain(0..6) {
        trio.append(&topic, index, &[1]).await;
    }
    let response = session.client.receive::<FetchRequest>(VERSION).await;
    assert_eq!(bytes(&response), (0..6).map(|index| (index, 2 * one)).collect());
    port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_whose_records_did_not_fit_gets_its_turn() {
    let (trio, topic, port, mut session) = idle_session().await;
    for index in 0..6 {
        trio.append(&topic, index, &[1]).await;
    }
    let mut served = Vec::new();
    for _ in 0..6 {
        let request = session.request(&[]).with_max_bytes(1);
        served.extend(with_records(&session.client.call(VERSION, &request).await));
    }
    served.sort_unstable();
    assert_eq!(served, [0, 1, 2, 3, 4, 5]);
    port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_partition_does_not_wake() {
    let (trio, topic, port, mut session) = idle_session().await;
    let forgotten = ForgottenTopic::default()
        .with_topic_id(topic.uuid)
        .with_partitions(vec![0, 1, 2]);
    let request = session.request(&[]).with_forgotten_topics_data(vec![forgotten]);
    session.client.call(VERSION, &request).await;
    for index in 0..6 {
        trio.append(&topic, index, &[1]).await;
    }
    assert_eq!(with_records(&session.poll(&[]).await), [3, 4, 5]);
    port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_idle_partitions_of_a_dead_leader_are_refused() {
    let (mut trio, topic, port, mut session) = idle_session().await;
    let index = trio.partition_of(&topic, 3);
    trio.kill(3).await;
    assert_eq!(errors(&session.poll(&[]).await).get(&index), Some(&6));
    port.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_notice_that_a_leader_evicts_its_session() {
    let (trio, topic, port, mut session) = idle_session().await;
    let index = trio.partition_of(&topic, 2);
    let from = FetchFrom {
        offset: Offset(0),
        max_bytes: 0,
        leader_epoch: -1,
        last_fetched_epoch: -1,
    };
    let request = RemoteFetchRequest {
        wait: Duration::ZERO,
        min_bytes: 0,
        max_bytes: 0,
        first_whole: false,
        parts: Vec::new(),
    };
    let is_served = async |changes: RemoteSession| {
        let remote = &trio.get(3).broker.remote;
        let mut fetch = remote
            .fetch_in_session(NodeId(2), request.clone(), Some(&changes))
            .await
            .unwrap();
        fetch.next().await.is_ok()
    };
    let mut younger = RemoteSession::new(0);
    assert!(is_served(younger.take_changes()).await);
    for id in 1..=160 {
        let mut large = RemoteSession::new(id);
        for index in 0..1000 {
            large.add(PartitionId::new(u64::MAX, index), from, Offset(0));
        }
        assert!(is_served(large).await);
    }
    assert!(!is_served(younger).await, "the sessions of a leader are bounded");
    trio.append(&topic, index, &[1]).await;
    let response = session.poll(&[]).await;
    assert_eq!(
        (with_records(&response), errors(&response)),
        (vec![index], BTreeMap::new())
    );
    port.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_partition_sees_each_acknowledged_record_while_its_leader_changes() {
    let cluster = KafkaCluster::new().await;
    let topic = &cluster.topic;
    let mut session = SessionClient::open(cluster.client(1).await, topic).await;
    for (end, leader) in (1..).zip([1, 2, 2, 3, 3, 1]) {
        cluster.transfer_leadership(topic.partitions[0], leader).await;
        let appender = &cluster.many.member(leader).broker.appender;
        appender
            .append(vec![to(topic, 0, batch_at(&[1]))])
            .await
            .await
            .remove(0)
            .unwrap();
        assert_eq!(with_records(&session.poll(&[]).await), [0], "record {end}");
        assert!(bytes(&session.poll(&[(0, end)]).await).is_empty());
    }
    cluster.stop().await;
}
