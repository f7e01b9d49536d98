//! Tests requests for groups that another member coordinates.

use super::*;

/// The coordinators of the three members, once all members know that member 2 coordinates the database.
async fn coordinated_by_second(many: &ReplicatedCluster, database: DatabaseId) -> [Arc<Coordinator>; 3] {
    let coordinator_range = {
        let view = many.member(1).broker.catalog().view();
        view.coordinator_range(database.into()).unwrap()
    };
    many.give(coordinator_range, 2).await;
    let groups = [1, 2, 3].map(|id| Coordinator::new(many.member(id).broker.clone(), quick()));
    until("everybody knows the coordinator", || {
        let knows = |groups: &Arc<Coordinator>| {
            groups.placement.coordinator(Scope::Database(database)) == Ok((coordinator_range, NodeId(2)))
        };
        groups.iter().all(knows) && groups[1].placement.term(Scope::Database(database)).is_ok()
    })
    .await;
    groups
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_describes_a_group_the_same_way() {
    let many = ReplicatedCluster::new().await;
    let topic = many.topic(1, "orders", partitions(1)).await;
    let groups = coordinated_by_second(&many, topic.database).await;
    let address = at("billing", Some(&topic));
    settle(&groups[1], &address).await;
    let described = groups[1].describe(&address).await.unwrap().unwrap();
    assert_eq!((described.state, described.members.len()), (GroupState::Stable, 1));
    let no_member = GroupAddress {
        group: Arc::from("missing"),
        ..address.clone()
    };
    for requested in &groups {
        assert_eq!(requested.describe_anywhere(&address).await, Ok(Some(described.clone())));
        assert_eq!(requested.describe_anywhere(&no_member).await, Ok(None));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_lists_the_groups_of_all_coordinators() {
    const GROUPS: usize = 1005;
    let many = ReplicatedCluster::new().await;
    let topic = many.topic(1, "orders", partitions(2)).await;
    let groups = coordinated_by_second(&many, topic.database).await;
    // Create more groups than fit into one page.
    let broker = &many.member(2).broker;
    let topic = &topic;
    let commits = (0..GROUPS).map(|n| async move {
        let id = PartitionId {
            topic: topic.id,
            index: 1,
        };
        let committed = CommittedOffset {
            offset: n as i64,
            ..CommittedOffset::default()
        };
        let change = vec![ReaderChange::Set(id, committed)];
        broker
            .committed_offsets
            .change(topic.database.into(), &crate::reader_name(&format!("g{n}")), change)
            .await
    });
    for committed in futures::future::join_all(commits).await {
        committed.unwrap();
    }
    let live = at("live", Some(topic));
    settle(&groups[1], &live).await;
    for requested in &groups {
        let mut all = BTreeMap::new();
        let mut pages = requested.pages(Scope::Store, None).unwrap();
        while let Some(page) = pages.next().await.unwrap() {
            all.extend(page.into_iter().map(|group| (group.group.clone(), group)));
        }
        assert_eq!(all.len(), GROUPS + 1);
        let group = &all["g700"];
        let offsets: Vec<_> = group.committed_offsets.iter().map(|at| (at.index, at.offset)).collect();
        assert_eq!(
            (&*group.state, group.members, &offsets[..]),
            ("Empty", 0, &[(1, 700)][..])
        );
        assert_eq!((&*all["live"].state, all["live"].members), ("Stable", 1));
        let mut pages = requested.pages(Scope::Store, Some("g7")).unwrap();
        let named = pages.next().await.unwrap().unwrap();
        assert_eq!((named.len(), &*named[0].group), (1, "g7"));
        assert_eq!(pages.next().await.unwrap(), None);
    }
}
