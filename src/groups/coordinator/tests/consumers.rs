//! Tests KIP-848 groups with a real broker, and the takeover of both classic and KIP-848 groups.

use super::*;
use crate::{ConsumerHeartbeat, HeartbeatResult};

fn joining(member: &str, pattern: Option<&str>) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: member.into(),
        rebalance_timeout: Some(60_000),
        topics: pattern.is_none().then(|| ["shop.orders.orders".to_owned()].into()),
        pattern: pattern.map(str::to_owned),
        owned: Some([].into()),
        ..ConsumerHeartbeat::default()
    }
}

/// Sends full heartbeats until the member has `count` partitions.
async fn reach(groups: &Coordinator, address: &GroupAddress, member: &mut ConsumerHeartbeat, count: usize) {
    soon(async {
        while member.owned.as_ref().unwrap().len() != count {
            match groups.consumer_heartbeat(address, member).await {
                Ok(HeartbeatResult { epoch, assignment, .. }) => {
                    member.epoch = epoch;
                    member.owned = Some(assignment.unwrap().into_iter().collect());
                }
                Err(error) => panic!("{error}"),
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_pattern_survives_a_crash_and_gets_later_topics() {
    let store = Store::new().await;
    store.topic("orders", partitions(2)).await;
    store.topic("others", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", None);
    let mut member = joining("m", Some(r".*\.ord.rs"));
    reach(&groups, &address, &mut member, 2).await;
    groups.close();

    let store = store.crash().await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let response = groups.consumer_heartbeat(&address, &member).await.unwrap();
    assert_eq!((response.epoch, response.assignment.unwrap().len()), (member.epoch, 2));
    store.topic("ordars", partitions(3)).await;
    reach(&groups, &address, &mut member, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_expire_after_a_takeover_without_any_request() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let short = JoinRequest {
        session_timeout: 300,
        ..join("")
    };
    assert_eq!(soon(groups.join(&at("g", Some(&topic)), short)).await.error, None);
    groups.close();

    let store = store.crash().await;
    let _groups = Coordinator::new(store.broker.clone(), quick());
    let stored = || {
        store
            .broker
            .committed_offsets
            .local_reader(topic.database.into(), "kafka:g", |reader| reader.members.clone())
    };
    until("the member is removed", || {
        stored().is_some_and(|members| members.is_empty())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_assignment_is_sent_before_it_is_stored() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(2)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", Some(&topic));
    for n in 0..20 {
        groups
            .consumer_heartbeat(&address, &joining(&format!("m{n}"), None))
            .await
            .unwrap();
        let members = store
            .broker
            .committed_offsets
            .local_reader(topic.database.into(), "kafka:g", |reader| reader.members.clone())
            .unwrap();
        assert_eq!(members.len(), n + 1);
    }
    assert_eq!(groups.delete(&address).await, Err(GroupError::NonEmptyGroup));
}
