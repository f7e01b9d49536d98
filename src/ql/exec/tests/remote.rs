//! Scripts on a member about topics and groups that other members lead.

use super::*;
use broker::testing::member::TestMember;
use broker::testing::spread::SpreadCluster;
use broker::{CommittedOffset, ReaderChange};
use std::time::Duration;

/// Creates an engine on a member. The member's group coordinator also serves the requests of other members.
fn engine(member: &TestMember) -> Arc<Engine> {
    let broker = member.broker.clone();
    let auth = Arc::new(Auth::new(broker.catalog().clone(), AuthConfig::default()));
    let groups = Coordinator::new(broker.clone(), GroupConfig::default());
    let settings = Settings {
        node: member.id,
        max_message_bytes: 1 << 20,
        kafka_names: auth::topic_names::TopicNames::new(None),
    };
    Arc::new(Engine::new(broker, auth, groups, settings))
}

async fn run(engine: &Engine, script: &str) -> Result<Vec<Outcome>, Error> {
    let script = Bytes::copy_from_slice(script.as_bytes());
    let result = engine.execute(by(Subject::Anonymous), script, Parameters::new()).await;
    result.map_err(|failure| *failure.error)
}

async fn text(engine: &Engine, script: &str) -> String {
    match run(engine, script).await {
        Ok(outcomes) => timeless(&outcomes.iter().map(ToString::to_string).collect::<String>()),
        Err(error) => panic!("{script}: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_reads_the_partitions_of_all() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for round in 0..5 {
        for index in 0..6 {
            trio.append(&topic, index, &[round; 3]).await;
        }
    }
    let engine = engine(trio.get(1));
    let read = async |clauses: &str| keys(run(&engine, &format!("READ FROM shop.orders.t {clauses}")).await);
    let (all, end) = read("").await;
    assert_eq!((all.len(), &end), (90, &vec![15; 6]));
    let mut paged = Vec::new();
    let mut next = vec![0; 6];
    while next != end {
        let (page, then) = read(&format!("AFTER {next:?} LIMIT 13")).await;
        paged.extend(page);
        next = then;
    }
    assert_eq!(paged, all);
    assert_eq!(read("LAST 20").await.0, all[70..]);
    assert_eq!(read("SINCE 1h LIMIT 10").await.0, all[..10]);
    assert_eq!(read("WHERE value CONTAINS 'value' LAST 1").await.0, all[89..]);

    // An append on another member ends the wait.
    let index = trio.partition_of(&topic, 2);
    let waiting = read("AFTER [15, 15, 15, 15, 15, 15] WAIT 30s");
    tokio::pin!(waiting);
    let early = tokio::time::timeout(Duration::from_millis(200), &mut waiting).await;
    assert!(early.is_err(), "there is no message");
    trio.append(&topic, index, &[9]).await;
    assert_eq!(waiting.await.0, [format!("{index}:16")]);
    let script = format!("PRODUCE INTO shop.orders.t {{ value: 'v', partition: {index} }}");
    assert!(text(&engine, &script).await.starts_with(&format!("{index}:17: ")));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_describes_topics_and_groups_of_all() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    for index in 0..6 {
        trio.append(&topic, index, &[1; 3]).await;
    }
    let engines = [1, 2, 3].map(|id| engine(trio.get(id)));
    let change = (0..6).map(|index| {
        let id = PartitionId { topic: topic.id, index };
        ReaderChange::Set(id, CommittedOffset::default())
    });
    let broker = &trio.get(1).broker;
    let changed =
        broker
            .committed_offsets
            .change(cluster::catalog::Scope::Store.key(), "kafka:billing", change.collect());
    changed.await.unwrap();
    for (engine, read) in engines.iter().zip(1..) {
        let topics = text(engine, "INFO FOR TOPICS").await;
        let expected = "leaderless: 0, messages: 18, name: 't', namespace: 'shop', partitions: 6, ";
        assert!(topics.contains(expected), "{topics}");
        let described = text(engine, "INFO FOR TOPIC shop.orders.t").await;
        for name in ["one", "two", "three"] {
            assert!(described.contains(&format!("leader_name: '{name}'")), "{described}");
        }
        // Each member moves the group by one message.
        let reset = format!("RESET GROUP 'billing' ON shop.orders.t PARTITION 5 TO POSITION {read}");
        let moved = format!(
            "[{{ from: {}, lag: {}, partition: 5, to: {read} }}]\n",
            read - 1,
            3 - read
        );
        assert_eq!(text(engine, &reset).await, moved);
        let groups = text(engine, "INFO FOR GROUPS").await;
        let expected = format!("[{{ behind_since: T, lag: {}, members: 0, name: 'billing', ", 18 - read);
        assert!(groups.starts_with(&expected), "{groups}");
    }
}
