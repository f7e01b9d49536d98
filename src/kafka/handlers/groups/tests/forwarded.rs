//! Group requests to nodes that don't coordinate the group.

use super::*;
use broker::testing::member::until;
use broker::testing::replicated::ReplicatedCluster;
use broker::testing::store::batch_at;
use cluster::catalog::{CatalogCommand, MemberCommand, MemberSpec, Topic};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use storage::ids::{NodeId, RangeId};

pub(in crate::handlers) struct KafkaCluster {
    pub(in crate::handlers) many: ReplicatedCluster,
    /// A topic with three partitions.
    pub(in crate::handlers) topic: Arc<Topic>,
    servers: Vec<(KafkaServer, Arc<Coordinator>)>,
    /// The range whose leader coordinates the groups of the namespace.
    coordinator_range: RangeId,
}

impl KafkaCluster {
    /// Three nodes. Node 2 coordinates the groups of the topic's namespace and of the store.
    pub(in crate::handlers) async fn new() -> Self {
        let many = ReplicatedCluster::new().await;
        let topic = many.topic(1, "orders", partitions(3)).await;
        let group_range = {
            let view = many.member(1).broker.catalog().view();
            view.namespace_by_id(topic.namespace).unwrap().coordinator
        };
        let mut servers = Vec::new();
        for id in 1..=3 {
            let member = many.member(id);
            let groups = Coordinator::new(member.broker.clone(), GroupConfig::default());
            let auth = Arc::new(Auth::new(member.broker.catalog().clone(), AuthConfig::default()));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let config = KafkaConfig::new("store".into());
            let broker = member.broker.clone();
            let server = KafkaServer::start(
                crate::BoundListener::only(listener),
                config,
                member.id,
                broker,
                groups.clone(),
                auth,
            );
            servers.push((server, groups));
        }
        let cluster = Self {
            many,
            topic,
            servers,
            coordinator_range: group_range,
        };
        cluster.coordinate(2).await;
        cluster
    }

    /// Waits until every node knows that `id` leads the range.
    async fn known(&self, range: RangeId, id: u128) {
        until("everybody knows the leader", || {
            (1..=3).all(|at| {
                let table = self.many.member(at).broker.routes().table();
                let leader = table.range(range);
                leader.is_some_and(|leader| leader.node.0 == id && leader.serves_here == (at == id))
            })
        })
        .await;
    }

    /// Makes `id` the coordinator of the namespace's groups.
    async fn coordinate(&self, id: u128) {
        self.transfer_leadership(self.coordinator_range, id).await;
    }

    /// Transfers the leadership of a range to `id`, and waits until every node knows it.
    pub(in crate::handlers) async fn transfer_leadership(&self, range: RangeId, id: u128) {
        self.many.give(range, id).await;
        self.known(range, id).await;
    }

    pub(in crate::handlers) async fn client(&self, at: usize) -> Client {
        Client(
            TcpStream::connect(self.servers[at - 1].0.port.local_addr())
                .await
                .unwrap(),
        )
    }

    pub(in crate::handlers) async fn stop(self) {
        for (_, groups) in &self.servers {
            groups.close();
        }
        for (server, _) in self.servers {
            server.port.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_lives_at_any_node_in_every_version() {
    let cluster = KafkaCluster::new().await;
    for version in 0..=9 {
        let group = &format!("life-{version}");
        let heartbeat_version = version.min(4);
        let syncs = version.min(5);
        let leaves = version.min(5);
        let commits = version.clamp(2, 9);
        let fetches = version.clamp(1, 9);
        let mut at = [
            cluster.client(1).await,
            cluster.client(3).await,
            cluster.client(2).await,
        ];
        let joined = at[0].enter(version, group).await;
        assert_eq!((joined.error_code, joined.generation_id), (0, 1), "v{version}");
        let id = joined.member_id.to_string();
        let synced = at[1].call(syncs, &sync(syncs, group, &id, 1)).await;
        assert_eq!((synced.error_code, &synced.assignment[..]), (0, &b"everything"[..]));
        for client in &mut at {
            assert_eq!(
                client
                    .call(heartbeat_version, &heartbeat(group, &id, 1))
                    .await
                    .error_code,
                0
            );
            assert_eq!(
                client
                    .call(heartbeat_version, &heartbeat(group, &id, 0))
                    .await
                    .error_code,
                22
            );
        }
        let response = at[1].call(commits, &commit(group, &id, 1, &[(TOPIC, 1, 7)])).await;
        assert_eq!(committed(&response), [0], "v{version}");
        for client in &mut at {
            let requested = fetch(fetches, group, Some(&[(TOPIC, 1)]));
            let response = client.call(fetches, &requested).await;
            assert_eq!(fetched(fetches, &response)[0].2, 7, "v{version}");
        }
        let described = DescribeGroupsRequest::default().with_groups(vec![group_id(group)]);
        let described = &at[1].call(6, &described).await.groups[0];
        assert_eq!((&*described.group_state, described.members.len()), ("Stable", 1));
        assert_eq!(&*described.members[0].client_host, "/127.0.0.1");
        assert_eq!(left(at[0].call(leaves, &leave(leaves, group, &id)).await), 0);
    }
    cluster.stop().await;
}

/// Regression: other nodes returned NOT_COORDINATOR for the empty group id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_the_group_without_a_name_are_taken_at_any_node() {
    let cluster = KafkaCluster::new().await;
    for (at, offset) in [(1, 5), (2, 6), (3, 7)] {
        let mut client = cluster.client(at).await;
        let response = client.call(8, &commit("", "", -1, &[(TOPIC, 0, offset)])).await;
        assert_eq!(committed(&response), [0], "node {at}");
        for version in [7, 8] {
            let response = client.call(version, &fetch(version, "", Some(&[(TOPIC, 0)]))).await;
            assert_eq!(fetched(version, &response)[0].2, offset, "node {at}");
        }
        assert_eq!(client.call(9, &join("", "")).await.error_code, 24, "node {at}");
        assert_eq!(client.call(4, &heartbeat("", "m", 1)).await.error_code, 24, "node {at}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_at_two_nodes_are_one_group_and_one_that_goes_is_missed() {
    let cluster = KafkaCluster::new().await;
    let mut one = cluster.client(1).await;
    let mut three = cluster.client(3).await;
    let first = one.enter(9, "g").await.member_id.to_string();
    one.call(5, &sync(5, "g", &first, 1)).await;
    let id = three.call(9, &join("g", "")).await;
    assert_eq!(id.error_code, 79);
    let second = id.member_id.to_string();
    // Both requests wait at node 2, each forwarded by its own node.
    three.send(9, &join("g", &second)).await;
    until_rebalance(&mut one, &first).await;
    let joined = one.call(9, &join("g", &first)).await;
    assert_eq!((joined.error_code, joined.generation_id), (0, 2));
    let joined = three.receive::<JoinGroupRequest>(9).await;
    assert_eq!((joined.error_code, joined.generation_id), (0, 2));

    // Test ListGroups, and requests that name groups of several coordinators.
    let catalog = cluster.many.member(1).broker.catalog();
    let define = CatalogCommand::Batch(catalog.view().commands_to_define("other", "db"));
    catalog.propose(define).await.unwrap();
    let knows = |id| {
        cluster
            .many
            .member(id)
            .broker
            .catalog()
            .view()
            .namespace("other")
            .is_some()
    };
    until("all know the namespace", || (1..=3).all(knows)).await;
    let range = catalog.view().namespace("other").unwrap().coordinator;
    cluster.transfer_leadership(range, 1).await;
    let mut plain = join("@other:c", "");
    plain.protocol_type = "connect".into();
    let id = three.call(3, &plain).await;
    assert_eq!((id.error_code, id.generation_id), (0, 1));
    for at in 1..=3 {
        let mut client = cluster.client(at).await;
        let listed = client.call(4, &ListGroupsRequest::default()).await;
        let mut names: Vec<_> = listed.groups.iter().map(|g| g.group_id.to_string()).collect();
        names.sort();
        assert_eq!(
            (listed.error_code, names),
            (0, vec!["@other:c".to_owned(), "g".to_owned()]),
            "node {at}"
        );
        let request = DescribeGroupsRequest::default().with_groups(["@other:c", "g", "x"].map(group_id).to_vec());
        let described = client.call(5, &request).await.groups;
        let described: Vec<_> = described
            .iter()
            .map(|g| (g.group_id.to_string(), g.members.len()))
            .collect();
        let expected = [("@other:c", 1), ("g", 2), ("x", 0)].map(|(name, count)| (name.to_owned(), count));
        assert_eq!(described, expected, "node {at}");
    }
    let request = DeleteGroupsRequest::default().with_groups_names(["x", "g", "@other:c", "x"].map(group_id).to_vec());
    let deleted = three.call(2, &request).await.results;
    let deleted: Vec<_> = deleted.iter().map(|r| (r.group_id.to_string(), r.error_code)).collect();
    assert_eq!(
        deleted.iter().filter(|(id, code)| id == "g" && *code == 68).count(),
        1,
        "{deleted:?}"
    );
    assert_eq!(
        deleted.iter().filter(|(id, code)| id == "x" && *code == 69).count(),
        1,
        "{deleted:?}"
    );
    cluster.stop().await;
}

async fn until_rebalance(client: &mut Client, member: &str) {
    let reported = tokio::time::timeout(Duration::from_secs(60), async {
        while client.call(4, &heartbeat("g", member, 1)).await.error_code != 27 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    reported.await.expect("a rebalance");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_coordinator_keeps_offsets_and_members() {
    let cluster = KafkaCluster::new().await;
    let mut client = cluster.client(1).await;
    let id = client.enter(9, "g").await.member_id.to_string();
    client.call(5, &sync(5, "g", &id, 1)).await;
    let response = client.call(9, &commit("g", &id, 1, &[(TOPIC, 0, 100)])).await;
    assert_eq!(committed(&response), [0]);
    // A member that waits at the old coordinator gets NOT_COORDINATOR.
    let mut waiting = cluster.client(3).await;
    let second = waiting.call(9, &join("g", "")).await.member_id.to_string();
    waiting.send(9, &join("g", &second)).await;
    until_rebalance(&mut client, &id).await;
    cluster.many.give(cluster.coordinator_range, 3).await;
    let response = waiting.receive::<JoinGroupRequest>(9).await;
    assert!([14, 15, 16].contains(&response.error_code), "{}", response.error_code);
    // The response has either the offset or a retriable error.
    let requested = fetch(9, "g", Some(&[(TOPIC, 0)]));
    let reported = tokio::time::timeout(Duration::from_secs(60), async {
        loop {
            let response = client.call(9, &requested).await;
            match response.groups[0].error_code {
                0 => break fetched(9, &response)[0].2,
                14..=16 => tokio::time::sleep(Duration::from_millis(20)).await,
                other => panic!("{other}"),
            }
        }
    });
    assert_eq!(reported.await.expect("a response"), 100);
    cluster.known(cluster.coordinator_range, 3).await;
    // The unfinished rebalance is forgotten, and the member continues in its generation.
    assert_eq!(client.call(4, &heartbeat("g", &id, 1)).await.error_code, 0);
    let joined = client.call(9, &join("g", &id)).await;
    assert_eq!((joined.error_code, joined.generation_id), (0, 2));
    cluster.stop().await;
}

/// Regression: after NOT_COORDINATOR, librdkafka never asked for its offsets again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_requested_from_the_same_member_until_there_is_a_coordinator() {
    let mut cluster = KafkaCluster::new().await;
    let mut client = cluster.client(1).await;
    client.call(9, &commit("g", "", -1, &[(TOPIC, 0, 100)])).await;
    cluster.many.stop(2).await;
    let response = client.call(9, &fetch(9, "g", Some(&[(TOPIC, 0)]))).await;
    assert_eq!(response.groups[0].error_code, 14);
    cluster.stop().await;
}

/// Regression: after a change of the coordinator, the new coordinator reported other epochs for committed offsets, and
/// clients that check epochs started over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_epoch_of_a_committed_offset_is_the_same_at_every_coordinator() {
    let cluster = KafkaCluster::new().await;
    let mut request = commit("g", "", -1, &[(TOPIC, 0, 100), (TOPIC, 1, 7)]);
    request.topics[0].partitions[0].committed_leader_epoch = 4;
    let response = cluster.client(1).await.call(9, &request).await;
    assert_eq!(committed(&response), [0, 0]);
    for coordinator in [3, 1, 2] {
        cluster.coordinate(coordinator).await;
        for at in 1..=3 {
            let mut client = cluster.client(at).await;
            for version in 5..=9 {
                let requested = fetch(version, "g", Some(&[(TOPIC, 0), (TOPIC, 1)]));
                let reported = fetched(version, &client.call(version, &requested).await);
                let epochs: Vec<_> = reported
                    .iter()
                    .map(|(_, _, offset, epoch, ..)| (*offset, *epoch))
                    .collect();
                assert_eq!(epochs, [(100, 4), (7, -1)], "v{version} at {at}, by {coordinator}");
            }
        }
    }
    cluster.stop().await;
}

/// A consumer gives up after FENCED_INSTANCE_ID (82), so a change of the coordinator must not cause that error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_is_never_fenced_by_a_move_of_the_coordinator() {
    let cluster = KafkaCluster::new().await;
    let mut client = cluster.client(1).await;
    let instance = || Some("i".into());
    let joining = join("g", "").with_group_instance_id(instance());
    // The coordinator also moves back to a former coordinator, whose state is outdated.
    for coordinator in [3, 2, 1, 2] {
        let joined = client.call(9, &joining).await;
        let generation = joined.generation_id;
        assert_eq!((joined.error_code, generation), (0, 1), "it replaces itself");
        let id = joined.member_id.to_string();
        let syncs = sync(5, "g", &id, generation).with_group_instance_id(instance());
        assert_eq!(client.call(5, &syncs).await.error_code, 0);
        let response = heartbeat("g", &id, generation).with_group_instance_id(instance());
        assert_eq!(client.call(4, &response).await.error_code, 0);

        cluster.many.give(cluster.coordinator_range, coordinator).await;
        // During the change the client gets NOT_COORDINATOR, until the new coordinator responds.
        let reported = tokio::time::timeout(Duration::from_secs(60), async {
            loop {
                match client.call(4, &response).await.error_code {
                    14..=16 => tokio::time::sleep(Duration::from_millis(20)).await,
                    code => return code,
                }
            }
        });
        cluster.known(cluster.coordinator_range, coordinator).await;
        assert_eq!(reported.await.expect("the new coordinator responds"), 0);
        let commits = commit("g", &id, generation, &[(TOPIC, 0, 1)]).with_group_instance_id(instance());
        assert_eq!(committed(&client.call(9, &commits).await), [0]);
    }
    cluster.stop().await;
}

/// Declares the three nodes as members with addresses for clients.
async fn declare_members(cluster: &KafkaCluster) {
    let catalog = cluster.many.member(1).broker.catalog();
    for (id, name) in (1..).zip(["one", "two", "three"]) {
        let spec = MemberSpec {
            name: name.into(),
            at: format!("{name}:1"),
            kafka_at: Some(format!("{name}.example:9092")),
            node: Some(NodeId(id)),
            ..MemberSpec::default()
        };
        let if_not_exists = false;
        for command in [
            MemberCommand::Define { spec, if_not_exists },
            MemberCommand::Joined { node: NodeId(id) },
        ] {
            catalog.propose(CatalogCommand::Member(command)).await.unwrap();
        }
    }
}

/// Regression: a leaving member forwarded requests until it was gone. Clients that knew no other member then had no
/// broker left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_a_leaving_member_are_sent_to_the_leader() {
    let cluster = KafkaCluster::new().await;
    declare_members(&cluster).await;
    cluster.transfer_leadership(cluster.topic.partitions[0], 2).await;
    let mut client = cluster.client(3).await;
    let group = client.enter(9, "g").await.member_id.to_string();

    let data = PartitionProduceData::default().with_records(Some(batch_at(&[1])));
    let data = TopicProduceData::default()
        .with_name(TopicName(TOPIC.into()))
        .with_partition_data(vec![data]);
    let produce = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![data]);
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let wanted = FetchTopic::default()
        .with_topic(TopicName(TOPIC.into()))
        .with_partitions(vec![partition]);
    let fetch = FetchRequest::default()
        .with_max_wait_ms(30_000)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_topics(vec![wanted]);
    let heartbeat = heartbeat("g", &group, 1);

    let produced = client.call(10, &produce).await.responses.remove(0);
    assert_eq!(produced.partition_responses[0].error_code, 0);
    let fetched = client.call(12, &fetch).await.responses.remove(0);
    assert_eq!(fetched.partitions[0].error_code, 0);
    assert!(!fetched.partitions[0].records.as_ref().unwrap().is_empty());
    let code = client.call(4, &heartbeat).await.error_code;
    assert!([0, 27].contains(&code), "{code}");

    let leaving = MemberCommand::Drop { name: "three".into() };
    let catalog = cluster.many.member(3).broker.catalog();
    catalog.propose(CatalogCommand::Member(leaving)).await.unwrap();
    let produced = client.call(10, &produce).await;
    let refused = &produced.responses[0].partition_responses[0];
    assert_eq!((refused.error_code, refused.current_leader.leader_id.0), (6, 2));
    assert!(produced.node_endpoints.iter().any(|at| &*at.host == "two.example"));
    let refused = client.call(12, &fetch).await.responses.remove(0).partitions.remove(0);
    assert_eq!((refused.error_code, refused.current_leader.leader_id.0), (6, 2));
    assert_eq!(client.call(4, &heartbeat).await.error_code, 16);
    cluster.stop().await;
}
