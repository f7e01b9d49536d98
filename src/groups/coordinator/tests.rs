//! The coordinator with a real broker, and files in memory.

mod consumers;
mod limits;
mod remote;

use super::*;
use crate::{AssignmentProtocol, JoinRequest, LeavingMember, MemberClaim, PartitionCommit, SyncRequest};
use broker::testing::member::until;
use broker::testing::replicated::ReplicatedCluster;
use broker::testing::store::{NODE, Store, partitions};
use broker::{CommittedOffset, ReaderChange};
use bytes::Bytes;
use cluster::catalog::Topic;
use partition_log::Offset;
use std::collections::BTreeMap;
use std::future::Future;
use storage::ids::{DatabaseId, NodeId, PartitionId, SYSTEM_RANGE};

/// Awaits `what` with a timeout, so that a stuck test fails instead of hanging.
async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), what)
        .await
        .expect("should not wait for ever")
}

fn quick() -> GroupConfig {
    GroupConfig {
        session_timeout: Duration::ZERO..=Duration::from_secs(1800),
        ..GroupConfig::default()
    }
}

/// The address of a group in the database of `topic`, or in the store's scope if there is no topic.
fn at(group: &str, topic: Option<&Topic>) -> GroupAddress {
    GroupAddress::new(
        group,
        topic.map_or(Scope::Store, |topic| Scope::Database(topic.database)),
    )
}

fn join(member: &str) -> JoinRequest {
    JoinRequest {
        member_id: Arc::from(member),
        fresh_id: Arc::from(uuid::Uuid::new_v4().to_string()),
        instance: None,
        client: crate::Client {
            id: "c".into(),
            host: "/127.0.0.1".into(),
            user: None,
        },
        session_timeout: 30_000,
        rebalance_timeout: 30_000,
        protocol_type: Arc::from("consumer"),
        protocols: vec![AssignmentProtocol::new(
            "range",
            Bytes::from_static(b"\0\0\0\0\0\x01\0\x12shop.orders.orders"),
        )],
        requires_known_id: false,
        can_skip_assignment: false,
    }
}

fn claim(member: &str, generation: i32) -> MemberClaim {
    MemberClaim {
        member_id: Arc::from(member),
        instance: None,
        generation,
    }
}

fn commit(topic: &Topic, index: u32, offset: i64) -> Vec<PartitionCommit> {
    vec![PartitionCommit {
        partition: PartitionId { topic: topic.id, index },
        offset: Offset(offset),
        leader_epoch: 3,
        metadata: "where I was".into(),
        has_short_name: false,
        retention_seconds: None,
    }]
}

/// Joins and syncs as the only member. Returns the member id and the generation.
async fn settle(groups: &Coordinator, address: &GroupAddress) -> (Arc<str>, i32) {
    let joined = soon(groups.join(address, join(""))).await;
    assert_eq!(joined.error, None);
    let synced = soon(groups.sync(address, sync(&joined.member_id, joined.generation, "all"))).await;
    assert_eq!(synced.error, None);
    assert_eq!(&synced.assignment[..], b"all");
    (joined.member_id, joined.generation)
}

async fn leave(groups: &Coordinator, address: &GroupAddress, member_id: Arc<str>) {
    let instance = None;
    let left = groups.leave(address, &[LeavingMember { member_id, instance }]).await;
    assert_eq!(left, Ok(vec![Ok(())]));
}

fn sync(member: &str, generation: i32, share: &'static str) -> SyncRequest {
    SyncRequest {
        claim: claim(member, generation),
        protocol_type: None,
        protocol: None,
        assignments: vec![(Arc::from(member), Bytes::from_static(share.as_bytes()))],
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_members_survive_a_crash() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(2)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("billing", Some(&topic));
    let (member, generation) = settle(&groups, &address).await;
    let me = claim(&member, generation);
    groups.commit(&address, &me, commit(&topic, 1, 42)).await.unwrap();
    groups.close();

    let store = store.crash().await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let offsets = groups.offsets(&address).await.unwrap();
    assert_eq!(offsets.len(), 1);
    let committed = &offsets[&PartitionId {
        topic: topic.id,
        index: 1,
    }];
    assert_eq!((committed.offset, committed.leader_epoch), (42, 3));
    assert_eq!(committed.metadata, "where I was");
    let listed = groups.list(Scope::Store, None, None).await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!((&*listed[0].group, &*listed[0].protocol_type), ("billing", "consumer"));
    assert_eq!(listed[0].state, GroupState::Stable);

    assert_eq!(groups.heartbeat(&address, &me).await, Ok(()));
    groups.commit(&address, &me, commit(&topic, 1, 43)).await.unwrap();
    leave(&groups, &address, member).await;
    let (_, later) = settle(&groups, &address).await;
    assert!(later > generation, "a generation is never given twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_coordinator_continues_the_generations() {
    let many = ReplicatedCluster::new().await;
    let topic = many.topic(1, "orders", partitions(1)).await;
    let coordinator_range = {
        let view = many.member(1).broker.catalog().view();
        view.coordinator_range(topic.database.into()).unwrap()
    };
    let address = at("billing", Some(&topic));
    let mut last = 0;
    for id in [2, 3, 1] {
        many.give(coordinator_range, id).await;
        let groups = Coordinator::new(many.member(id).broker.clone(), quick());
        let coordinates = || groups.placement.term(Scope::Database(topic.database)).is_ok();
        until("the member knows that it coordinates the group", coordinates).await;
        let (member, generation) = settle(&groups, &address).await;
        assert!(generation > last, "{generation} follows {last}");
        leave(&groups, &address, member).await;
        last = generation;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_from_before_the_first_namespace_joins_again_and_is_stored() {
    let store = Store::new().await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", None);
    until("the node coordinates", || groups.placement.term(Scope::Store).is_ok()).await;
    assert_eq!(groups.placement.coordinator(Scope::Store), Ok((SYSTEM_RANGE, NODE)));
    let (member, generation) = settle(&groups, &address).await;
    store.topic("orders", partitions(1)).await;
    let refused = groups.heartbeat(&address, &claim(&member, generation)).await;
    assert_eq!(refused, Err(GroupError::UnknownMember));
    let (member, generation) = settle(&groups, &address).await;
    groups.close();

    let store = store.crash().await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    assert_eq!(groups.heartbeat(&address, &claim(&member, generation)).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn offset_fetch_includes_pending_commits() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("billing", Some(&topic));
    let (member, generation) = settle(&groups, &address).await;
    let me = claim(&member, generation);
    for offset in 1..50 {
        let begun = groups.commit(&address, &me, commit(&topic, 0, offset));
        let mut begun = std::pin::pin!(begun);
        let at_once = futures::poll!(begun.as_mut());
        let offsets = soon(groups.offsets(&address)).await.unwrap();
        assert_eq!(offsets.values().map(|p| p.offset).collect::<Vec<_>>(), [offset]);
        if at_once.is_pending() {
            soon(begun).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_need_a_current_member_or_an_empty_group() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", Some(&topic));
    let unknown = groups.commit(&address, &claim("m", 1), commit(&topic, 0, 1)).await;
    assert_eq!(unknown, Err(GroupError::UnknownGroup));
    groups
        .commit(&address, &claim("", -1), commit(&topic, 0, 1))
        .await
        .unwrap();
    let known = groups.commit(&address, &claim("m", 1), commit(&topic, 0, 2)).await;
    assert_eq!(known, Err(GroupError::UnknownMember));
    let (member, generation) = settle(&groups, &address).await;
    for (claim, refusal) in [
        (claim("", -1), GroupError::UnknownMember),
        (claim(&member, generation - 1), GroupError::IllegalGeneration),
        (claim("stranger", generation), GroupError::UnknownMember),
    ] {
        let refused = groups.commit(&address, &claim, commit(&topic, 0, 3)).await;
        assert_eq!(refused, Err(refusal));
    }
    let offsets = groups.offsets(&address).await.unwrap();
    assert_eq!(offsets.values().map(|p| p.offset).collect::<Vec<_>>(), [1]);
    // Before store version 3, a negative offset deletes the committed offset.
    let me = claim(&member, generation);
    groups.commit(&address, &me, commit(&topic, 0, -1)).await.unwrap();
    assert!(groups.offsets(&address).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_groups_and_offsets() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(2)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", Some(&topic));
    assert_eq!(groups.delete(&address).await, Err(GroupError::UnknownGroup));
    assert_eq!(groups.subscribed(&address).await, Err(GroupError::UnknownGroup));
    let (member, generation) = settle(&groups, &address).await;
    let me = claim(&member, generation);
    groups.commit(&address, &me, commit(&topic, 0, 1)).await.unwrap();
    groups.commit(&address, &me, commit(&topic, 1, 2)).await.unwrap();
    assert_eq!(groups.delete(&address).await, Err(GroupError::NonEmptyGroup));
    let subscribed = groups.subscribed(&address).await.unwrap();
    assert_eq!(subscribed, Some(["shop.orders.orders".to_owned()].into()));
    let leaving = [LeavingMember {
        member_id: member,
        instance: None,
    }];
    assert_eq!(groups.leave(&address, &leaving).await, Ok(vec![Ok(())]));
    assert_eq!(groups.subscribed(&address).await, Ok(Some([].into())));
    let first = PartitionId {
        topic: topic.id,
        index: 0,
    };
    groups.delete_offsets(&address, vec![first]).await.unwrap();
    assert_eq!(groups.offsets(&address).await.unwrap().len(), 1);
    assert_eq!(groups.delete(&address).await, Ok(()));
    assert!(groups.offsets(&address).await.unwrap().is_empty());
    assert_eq!(groups.describe(&address).await, Ok(None));
    assert!(groups.list(Scope::Store, None, None).await.unwrap().is_empty());
    assert_eq!(groups.delete(&address).await, Err(GroupError::UnknownGroup));
    assert_eq!(groups.memory().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_group_without_offsets_is_forgotten_and_one_with_offsets_is_kept() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(
        store.broker.clone(),
        GroupConfig {
            forget_empty: Duration::ZERO,
            ..quick()
        },
    );
    for (name, commits) in [("passing", false), ("lasting", true)] {
        let address = at(name, Some(&topic));
        let (member, generation) = settle(&groups, &address).await;
        if commits {
            let me = claim(&member, generation);
            groups.commit(&address, &me, commit(&topic, 0, 1)).await.unwrap();
        }
        leave(&groups, &address, member).await;
    }
    soon(async {
        while groups.describe(&at("passing", Some(&topic))).await.unwrap().is_some()
            || !groups.groups.lock().by_key.is_empty()
        {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let lasting = groups.describe(&at("lasting", Some(&topic))).await.unwrap().unwrap();
    assert_eq!(&*lasting.protocol_type, "consumer");
    assert_eq!(groups.memory().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_member_is_removed_from_a_rebalance() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", Some(&topic));
    let silent = JoinRequest {
        session_timeout: 20,
        ..join("")
    };
    let first = soon(groups.join(&address, silent)).await;
    soon(groups.sync(&address, sync(&first.member_id, first.generation, "all"))).await;
    let second = soon(groups.join(&address, join(""))).await;
    assert_eq!(second.error, None);
    assert_eq!(second.members.len(), 1, "the silent member's session has ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_the_coordinator_completes_waiting_requests() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let address = at("g", Some(&topic));
    settle(&groups, &address).await;
    let waiting = tokio::spawn({
        let groups = groups.clone();
        let address = address.clone();
        async move { groups.join(&address, join("")).await }
    });
    soon(async {
        let preparing = || async { groups.describe(&address).await.unwrap().unwrap().state };
        while preparing().await != GroupState::PreparingRebalance {
            tokio::task::yield_now().await;
        }
    })
    .await;
    groups.close();
    assert_eq!(soon(waiting).await.unwrap().error, Some(GroupError::NotCoordinator));
    let late = soon(groups.join(&address, join(""))).await;
    assert_eq!(late.error, Some(GroupError::NotCoordinator));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_coordinator_completes_waiting_requests() {
    let many = ReplicatedCluster::new().await;
    let topic = many.topic(1, "orders", partitions(1)).await;
    let range = {
        let view = many.member(1).broker.catalog().view();
        view.coordinator_range(topic.database.into()).unwrap()
    };
    many.give(range, 2).await;
    let groups = Coordinator::new(many.member(2).broker.clone(), quick());
    let coordinates = || groups.placement.term(Scope::Database(topic.database)).is_ok();
    until("the member knows that it coordinates the group", coordinates).await;
    let address = at("billing", Some(&topic));
    let patient = || JoinRequest {
        session_timeout: 600_000,
        rebalance_timeout: 600_000,
        ..join("")
    };
    assert_eq!(soon(groups.join(&address, patient())).await.error, None);
    // This join waits for the first member, which does not rejoin.
    let waiting = tokio::spawn({
        let groups = groups.clone();
        let address = address.clone();
        let join = patient();
        async move { groups.join(&address, join).await }
    });
    let joins = || {
        let groups = groups.groups.lock();
        groups.by_key.values().any(|live| live.group.size() == 2)
    };
    until("the second member has joined", joins).await;
    many.give(range, 3).await;
    assert_eq!(soon(waiting).await.unwrap().error, Some(GroupError::NotCoordinator));
    assert_eq!(groups.memory().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_groups_of_many_members_become_stable() {
    const GROUPS: usize = 20;
    const MEMBERS: usize = 6;
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let tasks: Vec<_> = (0..GROUPS * MEMBERS)
        .map(|n| {
            let groups = groups.clone();
            let address = at(&format!("g{}", n % GROUPS), Some(&topic));
            tokio::spawn(async move { live(&groups, &address).await })
        })
        .collect();
    let mut shares: HashMap<usize, Vec<Bytes>> = HashMap::new();
    for (n, task) in tasks.into_iter().enumerate() {
        shares.entry(n % GROUPS).or_default().push(soon(task).await.unwrap());
    }
    for mut group in shares.into_values() {
        group.sort();
        group.dedup();
        assert_eq!(group.len(), MEMBERS, "each member has a share of its own");
    }
}

/// Joins, and rejoins when requested, until the group is complete and this member has its assignment.
async fn live(groups: &Coordinator, address: &GroupAddress) -> Bytes {
    let mut id: Arc<str> = Arc::from("");
    loop {
        let joined = groups.join(address, join(&id)).await;
        if joined.error.is_some() {
            id = Arc::from("");
            continue;
        }
        id = joined.member_id.clone();
        let assignments = joined.members.iter().map(|m| {
            (
                m.id.clone(),
                Bytes::from(format!("{} of {}", m.id, joined.members.len())),
            )
        });
        let response = groups
            .sync(
                address,
                SyncRequest {
                    claim: claim(&id, joined.generation),
                    protocol_type: None,
                    protocol: None,
                    assignments: assignments.collect(),
                },
            )
            .await;
        if response.error.is_some() {
            continue;
        }
        if response.assignment.ends_with(b"of 6") {
            return response.assignment;
        }
        while groups.heartbeat(address, &claim(&id, joined.generation)).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }
}
