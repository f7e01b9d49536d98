//! Limits, and the expiry of offsets.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn limits_on_groups_and_members_are_enforced() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let config = GroupConfig {
        max_bytes: 15_000,
        ..GroupConfig::default()
    };
    let groups = Coordinator::new(store.broker.clone(), config);
    let refused = async |address: &GroupAddress, join: JoinRequest| soon(groups.join(address, join)).await.error;
    let g = at("g", Some(&topic));
    assert_eq!(
        refused(&at("", Some(&topic)), join("")).await,
        Some(GroupError::InvalidGroupId)
    );
    for session_timeout in [0, 5_999, 1_800_001] {
        let join = JoinRequest {
            session_timeout,
            ..join("")
        };
        assert_eq!(refused(&g, join).await, Some(GroupError::InvalidSessionTimeout));
    }
    let large = JoinRequest {
        protocols: vec![AssignmentProtocol::new("range", vec![0; 9_900].into())],
        ..join("")
    };
    assert_eq!(refused(&g, large).await, Some(GroupError::CoordinatorNotAvailable));
    assert_eq!(refused(&g, join("")).await, None);
    assert_eq!(refused(&at("h", Some(&topic)), join("")).await, None);
    let third = refused(&at("i", Some(&topic)), join("")).await;
    assert_eq!(third, Some(GroupError::CoordinatorNotAvailable));
}

/// Regression: commits for an endless series of new groups filled the memory and the log of all members.
#[tokio::test(flavor = "multi_thread")]
async fn committed_offsets_have_a_memory_limit() {
    let config = broker::BrokerConfig {
        max_offset_bytes: 5500,
        ..Default::default()
    };
    let store = Store::open(storage::fs::MemoryFs::new(1), config).await;
    let topic = store.topic("orders", partitions(2)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let no_member = claim("", -1);
    let mut taken = Vec::new();
    for n in 0..20 {
        let address = at(&format!("g{n}"), Some(&topic));
        let committed = groups.commit(&address, &no_member, commit(&topic, 0, n)).await;
        match committed {
            Ok(_) => taken.push(address),
            Err(refusal) => assert_eq!(refusal, GroupError::NoCapacityForOffsets),
        }
    }
    assert!((1..10).contains(&taken.len()), "{} groups", taken.len());
    let first = &taken[0];
    groups.commit(first, &no_member, commit(&topic, 0, 77)).await.unwrap();
    let mut larger = commit(&topic, 1, 1);
    larger[0].metadata = "x".repeat(1000);
    let more = groups.commit(first, &no_member, larger).await;
    assert_eq!(more, Err(GroupError::NoCapacityForOffsets));
    groups.delete(first).await.unwrap();
    let late = at("late", Some(&topic));
    groups.commit(&late, &no_member, commit(&topic, 0, 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn long_group_ids_are_refused() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let no_member = claim("", -1);
    for (length, refused) in [(1024, None), (1025, Some(GroupError::InvalidGroupId))] {
        let address = at(&"g".repeat(length), Some(&topic));
        let committed = groups.commit(&address, &no_member, commit(&topic, 0, 1)).await;
        assert_eq!(committed.err(), refused, "{length}");
        assert_eq!(soon(groups.join(&address, join(""))).await.error, refused, "{length}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_of_groups_without_members_expire() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(2)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let no_member = claim("", -1);
    let idle = at("idle", Some(&topic));
    let busy = at("busy", Some(&topic));
    for index in 0..2 {
        soon(groups.commit(&idle, &no_member, commit(&topic, index, 5)))
            .await
            .unwrap();
    }
    let (member, generation) = settle(&groups, &busy).await;
    let me = claim(&member, generation);
    soon(groups.commit(&busy, &me, commit(&topic, 0, 7))).await.unwrap();

    let retention = groups.config.offsets_retention.unwrap().as_millis() as i64;
    let later = || store.broker.now_ms() + 1;
    let kept = async |address: &GroupAddress| groups.offsets(address).await.unwrap().len();
    groups.expire(retention + later() - 60_000).await;
    assert_eq!((kept(&idle).await, kept(&busy).await), (2, 1), "all are newer");
    groups.expire(retention + later()).await;
    assert_eq!((kept(&idle).await, kept(&busy).await), (0, 1), "one has a member");

    // The offsets' retention starts when the group's last member leaves, although the last commit is older.
    tokio::time::sleep(Duration::from_millis(5)).await;
    let left = store.broker.now_ms();
    leave(&groups, &busy, member).await;
    drop(std::mem::take(&mut *groups.groups.lock()));
    groups.expire(retention + left).await;
    assert_eq!(kept(&busy).await, 1);
    groups.expire(retention + later()).await;
    assert_eq!(kept(&busy).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_expire_after_the_longest_requested_retention_even_if_negative() {
    const DAY: u32 = 86_400;
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(2)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    let commit_for = async |group: &str, index, offset, retention_seconds| {
        let mut commits = commit(&topic, index, offset);
        commits[0].retention_seconds = retention_seconds;
        let address = at(group, Some(&topic));
        groups.commit(&address, &claim("", -1), commits).await.unwrap();
    };
    commit_for("before the upgrade", 0, 1, Some(30 * DAY)).await;
    let catalog = store.broker.catalog();
    let raise = catalog
        .view()
        .version_to_raise(|_| Some(broker::VERBATIM_COMMITS_VERSION));
    let raise = cluster::catalog::CatalogCommand::Member(raise.unwrap());
    catalog.propose(raise).await.unwrap();
    commit_for("short", 0, -1, Some(DAY)).await;
    commit_for("default", 0, -2, None).await;
    commit_for("default", 1, i64::MAX, Some(DAY)).await;
    commit_for("long", 0, i64::MIN, Some(30 * DAY)).await;
    commit_for("long", 1, 1, None).await;
    for (days, expected) in [(0, [1, 1, 2, 2]), (2, [0, 1, 2, 2]), (8, [0, 0, 0, 2]), (31, [0; 4])] {
        groups
            .expire(store.broker.now_ms() + days * i64::from(DAY) * 1000)
            .await;
        let mut kept = Vec::new();
        for group in ["short", "before the upgrade", "default", "long"] {
            kept.push(groups.offsets(&at(group, Some(&topic))).await.unwrap().len());
        }
        assert_eq!(kept, expected, "after {days} days");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_progress_of_a_redrive_never_expires() {
    let store = Store::new().await;
    let topic = store.topic("dead", partitions(1)).await;
    let groups = Coordinator::new(store.broker.clone(), quick());
    for (group, metadata, kept) in [("ours-redrive", "r1:", 1), ("other-redrive", "", 0)] {
        let address = at(group, Some(&topic));
        let mut commits = commit(&topic, 0, 1);
        commits[0].metadata = metadata.into();
        groups.commit(&address, &claim("", -1), commits).await.unwrap();
        groups.expire(store.broker.now_ms() + 365 * 86_400_000).await;
        assert_eq!(groups.offsets(&address).await.unwrap().len(), kept, "{group}");
    }
}

/// Regression: TessariQL readers had no limit, and once they had filled the range, no new group could commit.
#[tokio::test(flavor = "multi_thread")]
async fn other_readers_leave_capacity_for_new_groups() {
    let config = broker::BrokerConfig {
        max_offset_bytes: 10_000,
        ..Default::default()
    };
    let store = Store::open(storage::fs::MemoryFs::new(1), config).await;
    let topic = store.topic("orders", partitions(1)).await;
    let set = ReaderChange::Set(
        PartitionId {
            topic: topic.id,
            index: 0,
        },
        Default::default(),
    );
    let mut outcome = Ok(());
    for n in 0..100 {
        outcome = store
            .broker
            .committed_offsets
            .change(
                topic.database.into(),
                &format!("reader {n}"),
                vec![set.clone(), ReaderChange::ChargeTo(Account::default().for_readers())],
            )
            .await;
    }
    assert_eq!(outcome, Err(broker::OffsetStoreError::NoCapacity));
    let groups = Coordinator::new(store.broker.clone(), quick());
    groups
        .commit(&at("new", Some(&topic)), &claim("", -1), commit(&topic, 0, 1))
        .await
        .unwrap();
}

#[test]
fn all_that_the_limits_admit_fits_into_a_snapshot() {
    let of_range = GroupConfig::default().max_bytes as u64 + broker::BrokerConfig::default().max_offset_bytes;
    let of_catalog = cluster::catalog::MAX_DECLARED_BYTES;
    // The other half of a snapshot's maximum size is for the rows of partitions and producers.
    assert!(of_range.max(of_catalog) <= cluster::raft::MAX_SNAPSHOT as u64 / 2);
}
