//! Clients list groups, find coordinators, and name groups that do not or cannot exist.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_unknown_groups_get_kafkas_responses() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    for (group, code) in [("nothing", 25), ("", 24)] {
        for version in 0..=9 {
            assert_eq!(client.call(version, &join(group, "m")).await.error_code, code);
        }
        for version in 0..=4 {
            assert_eq!(client.call(version, &heartbeat(group, "m", 1)).await.error_code, code);
        }
        for version in 0..=5 {
            let response = client.call(version, &sync(version, group, "m", 1)).await;
            assert_eq!(response.error_code, code);
            let response = client.call(version, &leave(version, group, "m")).await;
            let top = if code == 25 && version >= 3 { 0 } else { code };
            assert_eq!((response.error_code, left(response)), (top, code));
        }
    }
    let without = sync(4, "nothing", "m", 1);
    assert_eq!(client.call(5, &without).await.error_code, 23);
    for version in 0..=6 {
        let describe = DescribeGroupsRequest::default().with_groups(vec![group_id("nothing")]);
        let described = &client.call(version, &describe).await.groups[0];
        assert_eq!(&*described.group_state, "Dead");
        assert_eq!(described.error_code, if version == 6 { 69 } else { 0 });
        assert_eq!(described.error_message.is_some(), version == 6);
    }
    for version in 2..=9 {
        let response = client.call(version, &commit("nothing", "m", 1, &[(TOPIC, 0, 5)])).await;
        assert_eq!(committed(&response), [if version >= 9 { 69 } else { 22 }]);
        let response = client
            .call(version, &commit("nothing", "m", 1, &[("shop.orders.none", 0, 5)]))
            .await;
        assert_eq!(committed(&response), [3]);
    }
    for version in 0..=2 {
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group_id("nothing"), group_id("nothing")]);
        let results = client.call(version, &delete).await.results;
        assert_eq!(results.iter().map(|r| r.error_code).collect::<Vec<_>>(), [69]);
    }
    let delete = OffsetDeleteRequest::default().with_group_id(group_id("nothing"));
    assert_eq!(client.call(0, &delete).await.error_code, 69);
    node.stop().await;
}

/// Regression: ids of up to 32 KiB were accepted and stored with every offset.
#[tokio::test(flavor = "multi_thread")]
async fn long_group_ids_are_refused() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    for (length, code) in [(1024, 0), (1025, 24), (32_000, 24)] {
        let group = &"g".repeat(length);
        for version in 2..=9 {
            let response = client.call(version, &commit(group, "", -1, &[(TOPIC, 0, 1)])).await;
            assert_eq!(committed(&response), [code], "{length} v{version}");
        }
        let joined = client.call(3, &join(group, "")).await;
        assert_eq!(joined.error_code, code, "{length}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_filtered() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    let joined = client.enter(3, "stable").await;
    client.call(3, &sync(3, "stable", &joined.member_id, 1)).await;
    client.call(3, &commit("stored", "", -1, &[(TOPIC, 0, 6)])).await;
    let names = |response: ListGroupsResponse| -> Vec<String> {
        response.groups.iter().map(|g| g.group_id.to_string()).collect()
    };
    let by = |states: &[&str], types: &[&str]| {
        ListGroupsRequest::default()
            .with_states_filter(states.iter().map(|s| text(s)).collect())
            .with_types_filter(types.iter().map(|s| text(s)).collect())
    };
    assert_eq!(names(client.call(5, &by(&[], &[])).await), ["stable", "stored"]);
    assert_eq!(names(client.call(5, &by(&["empty"], &[])).await), ["stored"]);
    assert_eq!(
        names(client.call(5, &by(&["Stable", "Dead"], &["classic"])).await),
        ["stable"]
    );
    assert!(names(client.call(5, &by(&[], &["consumer"])).await).is_empty());
    assert_eq!(names(client.call(4, &by(&["STABLE"], &[])).await), ["stable"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn find_coordinator_in_every_version() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    let port = i32::from(node.server.port.local_addr().port());
    for version in 0..=3 {
        let ask = |kind| {
            FindCoordinatorRequest::default()
                .with_key("g".into())
                .with_key_type(kind)
        };
        let found = client.call(version, &ask(0)).await;
        assert_eq!((found.error_code, found.port, &*found.host), (0, port, "127.0.0.1"));
        assert!(found.node_id.0 > 0);
        if version >= 1 {
            let refused = client.call(version, &ask(1)).await;
            assert_eq!((refused.error_code, refused.node_id.0, refused.port), (53, -1, -1));
            assert_eq!(client.call(version, &ask(9)).await.error_code, 42);
        }
    }
    for version in 4..=6 {
        let ask = |kind| {
            FindCoordinatorRequest::default()
                .with_key_type(kind)
                .with_coordinator_keys(vec!["a".into(), "".into()])
        };
        let found = client.call(version, &ask(0)).await.coordinators;
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|c| c.error_code == 0 && c.port == port));
        let refused = client.call(version, &ask(1)).await.coordinators;
        assert!(refused.iter().all(|c| c.error_code == 53 && c.node_id.0 == -1));
    }
    node.stop().await;
}
