//! Which topics, groups and grants each user can see.

use super::*;

/// A request that names a topic.
type AskByName = (&'static str, fn(&mut Wire, &str) -> i16);

#[test]
fn hidden_topics_look_like_missing_ones() {
    let mut node = Node::start();
    let ways: &[AskByName] = &[
        ("Produce", produce),
        ("Fetch", fetch),
        ("ListOffsets", list_offsets),
        ("Metadata", |w, n| metadata(w, Some(n), Uuid::nil())),
        ("OffsetForLeaderEpoch", epoch_end),
        ("OffsetCommit", |w, n| offset_commit(w, "g", n)),
        ("OffsetFetch", |w, n| offset_fetch(w, "g", n)),
        ("CreateTopics", create_topic),
        ("DeleteTopics", |w, n| delete_topic(w, Some(n), Uuid::nil())),
        ("DeleteRecords", delete_records),
        ("CreatePartitions", create_partitions),
        ("DescribeConfigs", |w, n| describe_configs(w, OF_TOPIC, n)),
        ("AlterConfigs", |w, n| alter_configs(w, OF_TOPIC, n)),
        ("IncrementalAlterConfigs", |w, n| {
            incremental_alter_configs(w, OF_TOPIC, n)
        }),
    ];
    for caller in [Tenant, Reader, Writer, Revoked] {
        let mut wire = node.wire(caller);
        for (what, ask) in ways {
            let there = ask(&mut wire, "shop.orders.gone_viewer");
            for missing in ["shop.orders.missing", "shop.missing.missing", "missing.orders.orders"] {
                assert_eq!(ask(&mut wire, missing), there, "{what} of {missing} by {caller:?}");
            }
            assert!(matches!(there, 29 | 30), "{what} by {caller:?}: {there}");
            // An invalid topic name is reported to everyone.
            let reported = ask(&mut wire, "no-name");
            let plain = matches!(*what, "OffsetCommit" | "OffsetFetch") && reported != 17;
            assert!(
                plain || reported == 17,
                "{what} of a bad name by {caller:?}: {reported}"
            );
        }
    }
    // Users who may read everything in the database learn which topics don't exist.
    let mut viewer = node.wire(Viewer);
    assert_eq!(list_offsets(&mut viewer, "shop.orders.missing"), 3);
    assert_eq!(list_offsets(&mut viewer, "shop.missing.missing"), 3);
    assert_eq!(list_offsets(&mut viewer, "missing.orders.orders"), 29);
}

#[test]
fn lists_contain_only_visible_topics_and_groups() {
    let mut node = Node::start();
    let names = |wire: &mut Wire| -> Vec<String> {
        let request = MetadataRequest::default().with_topics(None);
        let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &request);
        let named = response.topics.iter().filter_map(|t| t.name.as_ref());
        named.map(|n| n.to_string()).filter(|n| !n.contains("gone_")).collect()
    };
    let groups = |wire: &mut Wire| -> Vec<String> {
        let response: ListGroupsResponse = wire.call(ApiKey::ListGroups, 4, &ListGroupsRequest::default());
        let mut groups: Vec<String> = response.groups.iter().map(|g| g.group_id.to_string()).collect();
        groups.sort_unstable();
        groups
    };
    let offsets = |wire: &mut Wire, of: &str| -> (i16, Vec<String>) {
        let requested = OffsetFetchRequestGroup::default()
            .with_group_id(group(of))
            .with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(vec![requested]);
        let response: OffsetFetchResponse = wire.call(ApiKey::OffsetFetch, 8, &request);
        let topics = response.groups[0].topics.iter().map(|t| t.name.to_string());
        (response.groups[0].error_code, topics.collect())
    };
    let mut owner = node.wire(Owner);
    for topic in [TOPIC, "shop.orders.kept"] {
        for name in ["shop_group", "@shop.orders:shop_group"] {
            assert_eq!(offset_commit(&mut owner, name, topic), 0);
        }
    }
    assert_eq!(
        offset_commit(&mut owner, "@bank:bank_group", "bank.accounts.accounts"),
        0
    );
    let orders = TOPIC;
    let kept = "shop.orders.kept";
    let accounts = "bank.accounts.accounts";
    for (caller, topics, seen, read) in [
        (
            Owner,
            vec![accounts, kept, orders],
            vec!["@bank:bank_group", "@shop.orders:shop_group", "shop_group"],
            Some(vec![kept, orders]),
        ),
        (
            Viewer,
            vec![kept, orders],
            vec!["@shop.orders:shop_group"],
            Some(vec![]),
        ),
        (Editor, vec![kept, orders], vec!["shop_group"], Some(vec![kept, orders])),
        (Tenant, vec![accounts], vec!["bank_group"], Some(vec![])),
        (Reader, vec![orders], vec!["shop_group"], Some(vec![orders])),
        (Writer, vec![orders], vec![], None),
        (Revoked, vec![kept], vec!["shop_group"], Some(vec![kept])),
    ] {
        let mut wire = node.wire(caller);
        let mut all = names(&mut wire);
        all.sort_unstable();
        assert_eq!(all, topics, "{caller:?}");
        assert_eq!(groups(&mut wire), seen, "{caller:?}");
        let (code, mut all) = offsets(&mut wire, "shop_group");
        all.sort_unstable();
        match read {
            Some(read) => assert_eq!(
                (code, all),
                (0, read.into_iter().map(str::to_owned).collect()),
                "{caller:?}"
            ),
            None => assert_eq!((code, all), (30, vec![]), "{caller:?}"),
        }
    }
}

#[test]
fn authorized_operations_are_returned_if_requested() {
    let mut node = Node::start();
    let read = 1 << 3;
    let write = 1 << 4;
    let describe = 1 << 8 | 1 << 10;
    let declare = 1 << 5 | 1 << 6 | 1 << 7 | 1 << 11;
    let idempotent_write = 1 << 12;
    let whole = describe | 1 << 5 | 1 << 7 | 1 << 9 | 1 << 11 | idempotent_write;
    for (caller, of_topic, of_cluster) in [
        (Viewer, read | describe, 0),
        (Editor, read | write | describe | declare, idempotent_write),
        (Owner, read | write | describe | declare, whole),
        // A grant to read or write does not show the settings.
        (Reader, read | 1 << 8, 0),
        (Writer, write | 1 << 8, idempotent_write),
    ] {
        let mut wire = node.wire(caller);
        let requested = MetadataRequestTopic::default().with_name(Some(topic(TOPIC)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![requested]))
            .with_include_topic_authorized_operations(true)
            .with_include_cluster_authorized_operations(true);
        let response: MetadataResponse = wire.call(ApiKey::Metadata, 10, &request);
        assert_eq!(response.topics[0].topic_authorized_operations, of_topic, "{caller:?}");
        assert_eq!(response.cluster_authorized_operations, of_cluster, "{caller:?}");
        let request = DescribeClusterRequest::default()
            .with_endpoint_type(1)
            .with_include_cluster_authorized_operations(true);
        let response: DescribeClusterResponse = wire.call(ApiKey::DescribeCluster, 1, &request);
        assert_eq!(response.cluster_authorized_operations, of_cluster, "{caller:?}");
        if caller == Writer {
            continue;
        }
        let request = DescribeGroupsRequest::default()
            .with_groups(vec![group("g")])
            .with_include_authorized_operations(true);
        let response: DescribeGroupsResponse = wire.call(ApiKey::DescribeGroups, 5, &request);
        let of_group = match caller {
            Viewer => describe,
            Reader => read | 1 << 8,
            _ => read | describe | 1 << 6 | 1 << 11,
        };
        assert_eq!(response.groups[0].authorized_operations, of_group, "{caller:?}");
    }
}

#[test]
fn a_group_belongs_to_the_namespace_of_its_users() {
    let mut node = Node::start();
    // Two tenants with groups of the same name.
    node.own("GRANT read ON GROUP 'billing' TO viewer");
    let mut shop = node.wire(Viewer);
    let mut bank = node.wire(Tenant);
    assert_eq!(offset_commit(&mut shop, "billing", TOPIC), 0);
    assert_eq!(offset_commit(&mut bank, "billing", "bank.accounts.accounts"), 0);
    assert_eq!(offset_fetch(&mut shop, "billing", TOPIC), 0);
    assert_eq!(offset_fetch(&mut shop, "billing", "bank.accounts.accounts"), 29);
    // A group without a namespace can't be taken over by a tenant who knows its name.
    let mut owner = node.wire(Owner);
    let subscribed_to_nothing = JoinGroupRequest::default()
        .with_group_id(group("early"))
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(30_000)
        .with_protocol_type(text("other"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("p"))]);
    let joined: JoinGroupResponse = owner.call(ApiKey::JoinGroup, 3, &subscribed_to_nothing);
    assert_eq!(joined.error_code, 0);
    assert_eq!(offset_commit(&mut bank, "early", "bank.accounts.accounts"), 0);
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(group("early"))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id);
    let response: HeartbeatResponse = owner.call(ApiKey::Heartbeat, 3, &heartbeat);
    assert!(matches!(response.error_code, 0 | 27), "{}", response.error_code);
}

#[test]
fn members_of_other_databases_are_not_described() {
    let mut node = Node::start();
    node.own("USE NAMESPACE shop; DEFINE DATABASE other; USE DATABASE other; DEFINE TOPIC t");
    node.own("GRANT read ON GROUP 'wide' TO viewer");
    let mut viewer = node.wire(Viewer);
    let mut editor = node.wire(Editor);
    assert_eq!(join(&mut viewer, "wide", "shop.other.t"), 0);
    let describe = |wire: &mut Wire| {
        let request = DescribeGroupsRequest::default().with_groups(vec![group("wide")]);
        let response: DescribeGroupsResponse = wire.call(ApiKey::DescribeGroups, 5, &request);
        (response.groups[0].error_code, response.groups[0].members.len())
    };
    assert_eq!(describe(&mut viewer), (0, 1));
    assert_eq!(describe(&mut editor), (0, 0), "its own database has no such group");
}
