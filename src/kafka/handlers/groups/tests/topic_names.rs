//! Offsets under short and full topic names.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn short_and_full_topic_names_share_one_committed_offset() {
    let node = Node::start(Some(("shop", "orders"))).await;
    let mut client = node.client().await;
    client.call(8, &commit("g", "", -1, &[("orders", 0, 6)])).await;
    let response = client.call(7, &fetch(7, "g", Some(&[(TOPIC, 0)]))).await;
    assert_eq!(fetched(7, &response)[0].2, 6);
    node.stop().await;
}

/// Tools match a group's offsets with its assignments by name.
#[tokio::test(flavor = "multi_thread")]
async fn offsets_have_the_same_topic_names_with_and_without_members() {
    let node = Node::start(Some(("shop", "orders"))).await;
    let mut client = node.client().await;
    for (group, reads) in [("bare", "orders"), ("full", TOPIC)] {
        client.call(8, &commit(group, "", -1, &[(reads, 0, 6)])).await;
        let without_members = client.call(7, &fetch(7, group, None)).await;
        assert_eq!(fetched(7, &without_members)[0].0, reads);
        assert_eq!(client.call(3, &join_to_read(reads, group, "")).await.error_code, 0);
        let all = client.call(7, &fetch(7, group, None)).await;
        assert_eq!((&*fetched(7, &all)[0].0, fetched(7, &all)[0].2), (reads, 6));
    }
    node.stop().await;
}
