//! No tenant can exhaust the store.

use super::*;
use crate::support::requests;
use harness::requests::{fetch_partition, fetch_topic};
use harness::wait::until_some;
use std::collections::BTreeSet;

#[test]
fn a_group_that_is_named_many_times_is_described_once() {
    let store = SharedStore::start(&[]);
    let mut tenant = store.user("tenant", "ROLE editor");
    join_with_much_metadata(&mut tenant, "g", "legacy.db.t");
    let request = DescribeGroupsRequest::default().with_groups(vec![group("g"); 2000]);
    let response: DescribeGroupsResponse = tenant.call(ApiKey::DescribeGroups, 5, &request);
    assert_eq!((response.groups.len(), response.groups[0].members.len()), (1, 1));
    store.assert_peak_below(300, "DescribeGroups");
}

#[test]
fn strings_end_where_those_of_kafka_do() {
    let store = SharedStore::start(&[]);
    let mut tenant = store.user("tenant", "ROLE editor");
    for (length, has_response) in [(32_767, true), (32_768, false)] {
        let request = join_request("g", "legacy.db.t", "").with_protocol_type(text(&"x".repeat(length)));
        assert_eq!(
            tenant
                .ask::<_, JoinGroupResponse>(ApiKey::JoinGroup, 6, &request)
                .is_some(),
            has_response
        );
    }
}

#[test]
fn the_long_names_of_a_tenants_groups_use_up_only_its_own_share() {
    let store = SharedStore::start(&[]);
    let mut tenant = store.user("tenant", "ON legacy.db ROLE editor");
    let long = text(&"x".repeat(32_000));
    let mut codes = (0..1000).map(|number| {
        let request = join_request(&format!("g{number}"), "legacy.db.t", "")
            .with_protocol_type(long.clone())
            .with_group_instance_id(Some(long.clone()));
        tenant
            .call::<_, JoinGroupResponse>(ApiKey::JoinGroup, 6, &request)
            .error_code
    });
    assert_eq!(codes.find(|code| *code != 0), Some(15));
    assert_served(&mut store.user("other", "ON shop.db ROLE editor"), "shop.db.t");
}

#[test]
#[ignore = "slow"]
fn the_partitions_that_patterns_match_are_charged() {
    let store = SharedStore::start(&[]);
    store.own("DEFINE TOPIC legacy.db.wide PARTITIONS 20000");
    let mut tenant = store.user("tenant", "ON legacy.db ROLE editor");
    let mut codes = (0..100).map(|number| {
        let mut request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group(&format!("g{number}")))
            .with_member_id(text("m"))
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_regex(Some(text(".*")))
            .with_topic_partitions(Some(Vec::new()));
        until_some("the member gets partitions, or is refused", || {
            let response: ConsumerGroupHeartbeatResponse = tenant.call(ApiKey::ConsumerGroupHeartbeat, 1, &request);
            request.member_epoch = response.member_epoch;
            let has_partitions = response.assignment.is_some_and(|all| !all.topic_partitions.is_empty());
            // A new group is refused with COORDINATOR_NOT_AVAILABLE. For the first, that may only mean a slow start.
            let is_refused = response.error_code == 81 || response.error_code == 15 && number > 0;
            (has_partitions || is_refused).then_some(response.error_code)
        })
    });
    assert!(codes.position(|code| code != 0) > Some(5));
    assert_served(&mut store.user("other", "ON shop.db ROLE editor"), "shop.db.t");
    store.assert_peak_below(400, "the patterns");
}

#[test]
fn the_partitions_of_a_tenant_are_limited() {
    let store = SharedStore::start(&[]);
    store.user("editor", "ON legacy.db ROLE editor");
    assert_eq!(store.try_as("editor", "DEFINE TOPIC first PARTITIONS 100000").0, 200);
    let (status, why) = store.try_as("editor", "DEFINE TOPIC second PARTITIONS 100000");
    assert!(status == 409 && why.contains("its share of the catalog"), "{why}");
    store.own("DEFINE TOPIC shop.db.wide PARTITIONS 20000");
}

#[test]
#[ignore = "slow; alone"]
fn a_hundred_thousand_groups_end_with_their_topic() {
    let store = SharedStore::start(&[]);
    // Without the drop, the second round would exceed the user's share.
    for round in 0..2 {
        std::thread::scope(|threads| {
            for client in 0..100 {
                let mut wire = store.wire("root");
                threads.spawn(move || {
                    for number in 0..1000 {
                        let id = format!("{round}-{client}-{number}");
                        until("the group commits", || {
                            offset_commit(&mut wire, &id, "legacy.db.t") == 0
                        });
                    }
                });
            }
        });
        store.own("DROP TOPIC legacy.db.t; DEFINE TOPIC legacy.db.t");
    }
}

#[test]
fn waiting_fetches_do_not_keep_the_memory_of_all_requests() {
    let store = SharedStore::start(&["--max-inflight-bytes", "16777216"]);
    let mut other = store.user("other", "ON shop.db ROLE editor");
    store.user("tenant", "ON legacy.db ROLE editor");
    let request = fetch_request("legacy.db.t", uuid::Uuid::nil(), 0, i32::MAX)
        .with_unknown_tagged_field(99, vec![0; 1 << 20].into());
    let mut waiting: Vec<Wire> = (0..14).map(|_| store.wire("tenant")).collect();
    for wire in &mut waiting {
        wire.send(ApiKey::Fetch, 12, &request);
    }
    until("some fetches are ended", || {
        store.node.log().contains("are waiting for the memory of its requests")
    });
    assert_served(&mut other, "shop.db.t");
}

#[test]
fn a_script_that_holds_shared_memory_does_not_wait() {
    let store = SharedStore::start(&[]);
    let key = "x".repeat(100_000);
    let script = format!("READ FROM shop.db.t WAIT 30s; READ FROM shop.db.t WHERE key = '{key}'");
    std::thread::scope(|threads| {
        let waiting = threads.spawn(|| store.own("READ FROM shop.db.t WAIT 20s"));
        store.own(&script);
        store.own("CREATE shop.db.t = { late: true }");
        assert!(waiting.join().unwrap().contains("late"));
    });
}

#[test]
fn a_read_quota_serves_all_partitions_in_turn() {
    let (node, mut wire) = requests::node();
    requests::create(&mut wire, "t", 4, &[]);
    for partition in 0..4 {
        requests::produce(&mut wire, "t", &[(partition, requests::large(100_000))]);
    }
    node.script("ALTER QUOTA FOR DEFAULT USER READ 100000");
    let partitions = (0..4).map(|index| fetch_partition(index, 0, 1 << 20));
    let request = harness::requests::fetch_request(vec![fetch_topic("t", partitions.collect())]);
    let responses = std::iter::repeat_with(|| wire.call::<_, FetchResponse>(ApiKey::Fetch, 11, &request));
    let partitions = responses
        .flat_map(|response| response.responses)
        .flat_map(|topic| topic.partitions);
    let served = partitions
        .filter(|one| !requests::records(one).is_empty())
        .map(|one| one.partition_index);
    assert_eq!(served.take(4).collect::<BTreeSet<_>>().len(), 4);
}
