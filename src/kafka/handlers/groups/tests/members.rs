//! Members join, synchronise and leave.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_members_life_in_every_version() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    for version in 0..=9 {
        let group = &format!("life-{version}");
        let heartbeat_version = version.min(4);
        let syncs = version.min(5);
        let leaves = version.min(5);
        let describes = version.min(6);
        let joined = client.enter(version, group).await;
        assert_eq!((joined.error_code, joined.generation_id), (0, 1), "v{version}");
        assert_eq!(joined.leader, joined.member_id);
        assert_eq!(joined.members.len(), 1);
        assert_eq!(joined.protocol_name.as_deref(), Some("range"));
        assert_eq!(joined.protocol_type.is_some(), version >= 7);
        let id = joined.member_id.to_string();
        let synced = client.call(syncs, &sync(syncs, group, &id, 1)).await;
        assert_eq!((synced.error_code, &synced.assignment[..]), (0, &b"everything"[..]));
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
        assert_eq!(
            client
                .call(heartbeat_version, &heartbeat(group, "x", 1))
                .await
                .error_code,
            25
        );
        let describe = DescribeGroupsRequest::default()
            .with_groups(vec![group_id(group)])
            .with_include_authorized_operations(describes >= 3);
        let described = &client.call(describes, &describe).await.groups[0];
        assert_eq!(&*described.group_state, "Stable");
        assert_eq!(
            (&*described.protocol_type, &*described.protocol_data),
            ("consumer", "range")
        );
        let member = &described.members[0];
        assert_eq!((&*member.client_id, &*member.client_host), ("tester", "/127.0.0.1"));
        assert_eq!(&member.member_assignment[..], b"everything");
        assert!(!member.member_metadata.is_empty());
        assert_eq!(described.authorized_operations == i32::MIN, describes < 3);
        assert_eq!(left(client.call(leaves, &leave(leaves, group, "x")).await), 25);
        assert_eq!(left(client.call(leaves, &leave(leaves, group, &id)).await), 0);
        assert_eq!(left(client.call(leaves, &leave(leaves, group, &id)).await), 25);
        let described = &client.call(describes, &describe).await.groups[0];
        assert_eq!((&*described.group_state, described.error_code), ("Empty", 0));
        let old = client.call(version, &join(group, &id)).await;
        assert_eq!((old.error_code, old.generation_id), (25, -1));
        assert_eq!(old.protocol_name.is_none(), version >= 7);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_too_many_protocols_or_too_much_metadata_are_refused() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    for (count, more, code) in [(100, 0, 0), (101, 0, 42), (1, 4 << 20, 42)] {
        let request = join(&format!("g{count}"), "");
        let mut metadata = request.protocols[0].metadata.to_vec();
        metadata.resize(metadata.len() + more, 0);
        let protocol = JoinGroupRequestProtocol::default().with_metadata(metadata.into());
        let protocols = (0..count).map(|n| protocol.clone().with_name(text(&n.to_string())));
        let joined = client.call(3, &request.with_protocols(protocols.collect())).await;
        assert_eq!(joined.error_code, code, "{count} protocols");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_members_share_a_generation() {
    let node = Node::start(None).await;
    let mut one = node.client().await;
    let mut two = node.client().await;
    for version in 0..=9 {
        let group = &format!("two-{version}");
        let syncs = version.min(5);
        let first = one.enter(version, group).await;
        let a = first.member_id.to_string();
        one.call(syncs, &sync(syncs, group, &a, first.generation_id)).await;
        let known = match version {
            4.. => two.call(version, &join(group, "")).await.member_id.to_string(),
            _ => String::new(),
        };
        two.send(version, &join(group, &known)).await;
        // The first member learns of the rebalance from a heartbeat.
        let reported = tokio::time::timeout(Duration::from_secs(30), async {
            loop {
                let heartbeat_now = one.call(0, &heartbeat(group, &a, first.generation_id)).await;
                match heartbeat_now.error_code {
                    0 => tokio::task::yield_now().await,
                    code => return code,
                }
            }
        });
        assert_eq!(reported.await.unwrap(), 27);
        let stale = one.call(syncs, &sync(syncs, group, &a, first.generation_id)).await;
        assert_eq!(stale.error_code, 27);
        let first = one.call(version, &join(group, &a)).await;
        let second = two.receive::<JoinGroupRequest>(version).await;
        assert_eq!((first.error_code, second.error_code), (0, 0));
        assert_eq!((first.generation_id, second.generation_id), (2, 2), "v{version}");
        assert_eq!((first.members.len(), second.members.len()), (2, 0));
        assert_eq!(first.leader, second.leader);
        let b = second.member_id.to_string();
        two.send(syncs, &sync(syncs, group, &b, 2)).await;
        one.call(syncs, &sync(syncs, group, &a, 2)).await;
        let synced = two.receive::<SyncGroupRequest>(syncs).await;
        assert_eq!(
            (synced.error_code, synced.assignment.len()),
            (0, 0),
            "the leader forgot the second"
        );
        let list = ListGroupsRequest::default();
        let listed = one.call(version.min(5), &list).await.groups;
        let row = listed.iter().find(|g| *g.group_id.0 == **group).unwrap();
        assert_eq!(&*row.protocol_type, "consumer");
        assert_eq!(&*row.group_state, if version >= 4 { "Stable" } else { "" });
        assert_eq!(&*row.group_type, if version >= 5 { "classic" } else { "" });
        one.call(syncs, &leave(syncs, group, &a)).await;
        one.call(syncs, &leave(syncs, group, &b)).await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_static_members_restart_over_the_wire() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    for version in 5..=9 {
        let group = &format!("static-{version}");
        let joining = join(group, "").with_group_instance_id(Some("i".into()));
        let first = client.call(version, &joining).await;
        assert_eq!(first.error_code, 0);
        assert!(first.member_id.starts_with("i-"));
        assert_eq!(first.members[0].group_instance_id.as_deref(), Some("i"));
        let syncs = sync(5, group, &first.member_id, 1).with_group_instance_id(Some("i".into()));
        client.call(5, &syncs).await;
        let back = client.call(version, &joining).await;
        assert_eq!((back.error_code, back.generation_id), (0, 1));
        assert_ne!(back.member_id, first.member_id);
        assert_eq!(back.skip_assignment, version >= 9);
        assert_eq!(back.members.len(), usize::from(version >= 9));
        let leader = if version >= 9 {
            &back.member_id
        } else {
            &first.member_id
        };
        assert_eq!(back.leader, *leader);
        let old = heartbeat(group, &first.member_id, 1).with_group_instance_id(Some("i".into()));
        assert_eq!(client.call(4, &old).await.error_code, 82);
        let syncs = sync(5, group, &back.member_id, 1).with_group_instance_id(Some("i".into()));
        assert_eq!(&client.call(5, &syncs).await.assignment[..], b"everything");
    }
    node.stop().await;
}

#[test]
fn a_sync_at_a_loading_coordinator_makes_the_member_join_again() {
    let error = crate::handlers::groups::sync_error(consumer_groups::GroupError::CoordinatorLoading);
    assert_eq!(error, kafka_protocol::ResponseError::RebalanceInProgress);
}
