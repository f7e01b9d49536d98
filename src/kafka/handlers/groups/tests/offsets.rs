//! Offsets are committed, fetched and deleted.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn offsets_in_every_version() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    for version in 2..=9 {
        let group = &format!("offsets-{version}");
        let long = "x".repeat(4097);
        let mut request = commit(
            group,
            "",
            -1,
            &[
                (TOPIC, 0, 100),
                (TOPIC, 99, 1),
                ("shop.orders.none", 0, 1),
                ("no name", 0, 1),
                (TOPIC, 1, 7),
                (TOPIC, 2, 9),
            ],
        );
        request.topics[4].partitions[0].committed_metadata = Some(text(&long));
        request.topics[5].partitions[0].committed_metadata = None;
        if version >= 6 {
            request.topics[0].partitions[0].committed_leader_epoch = 4;
        }
        let response = client.call(version, &request).await;
        assert_eq!(committed(&response), [0, 3, 3, 3, 12, 0], "v{version}");

        for fetches in 1..=9 {
            let epoch = if version >= 6 && fetches >= 5 { 4 } else { -1 };
            let requested = [(TOPIC, 0), (TOPIC, 1), ("shop.orders.none", 3)];
            let response = client.call(fetches, &fetch(fetches, group, Some(&requested))).await;
            let row = |topic: &str, index, offset, epoch, note: &str| {
                (topic.to_owned(), index, offset, epoch, note.to_owned(), 0)
            };
            assert_eq!(
                fetched(fetches, &response),
                [
                    row(TOPIC, 0, 100, epoch, "note"),
                    row(TOPIC, 1, -1, -1, ""),
                    row("shop.orders.none", 3, -1, -1, "")
                ],
                "v{version} read by v{fetches}"
            );
            if fetches >= 2 {
                let response = client.call(fetches, &fetch(fetches, group, None)).await;
                let all = fetched(fetches, &response);
                assert_eq!(all, [row(TOPIC, 0, 100, epoch, "note"), row(TOPIC, 2, 9, -1, "")]);
            }
            let response = client
                .call(fetches, &fetch(fetches, "nobody", Some(&[(TOPIC, 0)])))
                .await;
            assert_eq!(fetched(fetches, &response), [row(TOPIC, 0, -1, -1, "")]);
        }
    }
    // Several groups in one request. An empty group id is valid here.
    client.call(8, &commit("", "", -1, &[(TOPIC, 0, 3)])).await;
    let mut many = fetch(8, "", Some(&[(TOPIC, 0)]));
    many.groups.extend(fetch(8, "offsets-9", None).groups);
    let groups = client.call(8, &many).await.groups;
    assert_eq!(groups[0].topics[0].partitions[0].committed_offset, 3);
    assert_eq!(groups[1].topics[0].partitions.len(), 2);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_of_a_live_group() {
    let node = Node::start(None).await;
    let mut client = node.client().await;
    let joined = client.enter(5, "g").await;
    let id = joined.member_id.to_string();
    let generation = joined.generation_id;
    let mine = |generation| commit("g", &id, generation, &[(TOPIC, 0, 5), ("shop.orders.none", 0, 1)]);
    assert_eq!(committed(&client.call(5, &mine(generation)).await), [27, 3]);
    client.call(5, &sync(5, "g", &id, generation)).await;
    for version in 2..=9 {
        let response = client.call(version, &mine(generation)).await;
        assert_eq!(committed(&response), [0, 3]);
        for wrong in [generation - 1, generation + 1, -1] {
            assert_eq!(committed(&client.call(version, &mine(wrong)).await), [22, 3]);
        }
        for (member, generation) in [("", generation), ("", -1), ("x", generation), ("x", -1)] {
            let response = client
                .call(version, &commit("g", member, generation, &[(TOPIC, 0, 5)]))
                .await;
            assert_eq!(committed(&response), [25]);
        }
    }
    let offsets = |topics: &[(&str, i32)]| {
        let topics = topics.iter().map(|(topic, index)| {
            OffsetDeleteRequestTopic::default()
                .with_name(TopicName(text(topic)))
                .with_partitions(vec![
                    OffsetDeleteRequestPartition::default().with_partition_index(*index),
                ])
        });
        OffsetDeleteRequest::default()
            .with_group_id(group_id("g"))
            .with_topics(topics.collect())
    };
    let errors = |response: &OffsetDeleteResponse| -> Vec<i16> {
        let partitions = response.topics.iter().flat_map(|t| &t.partitions);
        partitions.map(|p| p.error_code).collect()
    };
    let response = client.call(0, &offsets(&[(TOPIC, 0), ("shop.orders.none", 0)])).await;
    assert_eq!((response.error_code, errors(&response)), (0, vec![86, 3]));
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group_id("g")]);
    assert_eq!(client.call(2, &delete).await.results[0].error_code, 68);
    client.call(3, &leave(3, "g", &id)).await;
    assert_eq!(committed(&client.call(5, &mine(generation)).await), [25, 3]);
    let no_member = commit("g", "", -1, &[(TOPIC, 0, 6)]);
    assert_eq!(committed(&client.call(5, &no_member).await), [0]);
    let response = client.call(0, &offsets(&[(TOPIC, 0), (TOPIC, 1)])).await;
    assert_eq!((response.error_code, errors(&response)), (0, vec![0, 0]));
    let response = client.call(7, &fetch(7, "g", None)).await;
    assert!(fetched(7, &response).is_empty());
    assert_eq!(client.call(2, &delete).await.results[0].error_code, 0);
    node.stop().await;
}
