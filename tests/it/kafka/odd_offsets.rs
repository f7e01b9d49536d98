//! Committed offsets that are negative or huge. They are stored as in Kafka, and all that reads them copes.

use crate::cluster::late::client::{GROUP, TOPIC, append, commit, commit_request, committed};
use crate::security::tenants::share_worker::configure;
use crate::support::requests::create;
use crate::support::scripts::assert_says;
use harness::process::{Process, run};
use harness::requests::{text, topic_name};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::*;

const NEGATIVE: [i64; 4] = [-1, -2, -3, i64::MIN];

/// A node whose topic has the records 2 to 9. The first two are deleted.
fn node(arguments: &[&str]) -> (Process, Wire) {
    let node = Process::start(arguments);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "late", 1, &[]);
    (0..10).for_each(|number| append(&node, number));
    node.script(&format!("TRIM TOPIC {TOPIC} TO POSITION 2"));
    (node, wire)
}

/// Each offset in the listing of all the group's offsets, with its leader epoch and its metadata.
fn listed(wire: &mut Wire, group: &str) -> Vec<(i64, i32, String)> {
    let request = OffsetFetchRequest::default()
        .with_group_id(text(group).into())
        .with_topics(None);
    let response: OffsetFetchResponse = wire.call(ApiKey::OffsetFetch, 7, &request);
    assert_eq!(response.error_code, 0);
    let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions
        .map(|p| {
            (
                p.committed_offset,
                p.committed_leader_epoch,
                p.metadata.unwrap().to_string(),
            )
        })
        .collect()
}

/// Runs a client command. Returns its exit status, its output and its errors.
fn command(node: &Process, line: &str) -> (Option<i32>, String, String) {
    let line = format!("{line} --at=127.0.0.1:{}", node.http);
    run(&Vec::from_iter(line.split(' ')), &node.data())
}

#[test]
fn any_offset_is_fetched_as_it_was_committed() {
    let (mut node, mut wire) = node(&[]);
    commit(&node, 4);
    for offset in [i64::MAX, i64::MIN, -1, -2] {
        let mut request = commit_request(offset);
        request.topics[0].partitions[0].committed_leader_epoch = 7;
        request.topics[0].partitions[0].committed_metadata = Some(text("note"));
        let response: OffsetCommitResponse = wire.call(ApiKey::OffsetCommit, 8, &request);
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        assert_eq!(committed(&node), offset);
        assert_eq!(listed(&mut wire, GROUP), [(offset, 7, "note".to_owned())]);
    }
    node.kill();
    node.restart();
    assert_eq!(committed(&node), -2, "from the log");
    node.terminate();
    node.restart();
    assert_eq!(committed(&node), -2, "from the checkpoint");
}

#[test]
fn a_group_with_only_a_negative_offset_is_listed_and_can_be_deleted() {
    let (node, mut wire) = node(&[]);
    let mut delete_offset = OffsetDeleteRequest::default().with_group_id(text(GROUP).into());
    let topic = OffsetDeleteRequestTopic::default().with_name(topic_name(TOPIC));
    delete_offset.topics = vec![topic.with_partitions(vec![OffsetDeleteRequestPartition::default()])];
    let delete_group = DeleteGroupsRequest::default().with_groups_names(vec![text(GROUP).into()]);
    let deletions: [&dyn Fn(&mut Wire); 3] = [
        &|wire| drop::<OffsetDeleteResponse>(wire.call(ApiKey::OffsetDelete, 0, &delete_offset)),
        &|wire| drop::<DeleteGroupsResponse>(wire.call(ApiKey::DeleteGroups, 2, &delete_group)),
        &|_| drop(node.script(&format!("DROP OFFSETS FOR GROUP '{GROUP}' ON {TOPIC}"))),
    ];
    for delete in deletions {
        commit(&node, -1);
        let groups: ListGroupsResponse = wire.call(ApiKey::ListGroups, 4, &ListGroupsRequest::default());
        assert_eq!(groups.groups.len(), 1);
        delete(&mut wire);
        assert_eq!(listed(&mut wire, GROUP), []);
    }
}

#[test]
fn a_negative_offset_is_no_position_and_lags_by_all_records() {
    let (node, _) = node(&[]);
    let reset = format!("RESET GROUP '{GROUP}' ON {TOPIC} TO LATEST");
    for offset in NEGATIVE {
        commit(&node, offset);
        assert_says(&node, &format!("INFO FOR GROUP '{GROUP}'"), "lag: 8, partition: 0 }");
        assert_says(&node, &format!("INFO FOR TOPIC {TOPIC}"), "billing': { lag: 8 }");
        assert_says(&node, "INFO FOR GROUPS", "lag: 8");
        assert_eq!(command(&node, &format!("group describe {GROUP}")).0, Some(0));
        assert_says(&node, &reset, "{ lag: 0, partition: 0, to: 10 }");
    }
    commit(&node, i64::MIN);
    let lag = format!("tessaridb_group_lag_records{{group=\"{GROUP}\",topic=\"{TOPIC}\",scope=\"@\"}}");
    until("the lag is measured", || node.try_metric(&lag) == Some(8));
}

#[test]
fn readers_with_a_negative_offset_begin_at_the_oldest_record() {
    let (node, _) = node(&[]);
    for offset in NEGATIVE {
        commit(&node, offset);
        let read = node.script(&format!("READ FROM {TOPIC} FOR CONSUMER 'kafka:@:{GROUP}' LIMIT 1"));
        assert!(read.contains("position: 3") && !read.contains("lapsed"), "{read}");
        assert_eq!(committed(&node), 3);

        commit(&node, offset);
        let (status, output, errors) = command(&node, &format!("consume {TOPIC} -g {GROUP} -n 1"));
        assert_eq!((status, &*output), (Some(0), "#2#\n"), "{errors}");
        assert_eq!(committed(&node), 3);
    }
}

#[test]
fn a_copy_keeps_a_negative_offset_and_replaces_one() {
    let (node, mut wire) = node(&[]);
    for offset in [-2, -1, i64::MAX] {
        commit(&node, offset);
        node.script(&format!("COPY GROUP '{GROUP}' TO 'copy'"));
        assert_eq!(listed(&mut wire, "copy")[0].0, offset);
    }
}

#[test]
fn the_greatest_offset_has_no_lag_and_readers_report_it() {
    let (node, _) = node(&[]);
    commit(&node, i64::MAX);
    let position = format!("position: {}", i64::MAX);
    assert_says(
        &node,
        &format!("INFO FOR GROUP '{GROUP}'"),
        &format!("lag: 0, partition: 0, {position}"),
    );
    assert_says(
        &node,
        &format!("INFO FOR TOPIC {TOPIC}"),
        &format!("lag: 0, {position}"),
    );
    let (status, output, errors) = command(&node, &format!("consume {TOPIC} -g {GROUP} --until-end"));
    assert!(
        status == Some(1) && output.is_empty() && errors.contains(&i64::MAX.to_string()),
        "{errors}"
    );
    let read = format!("READ FROM {TOPIC} FOR CONSUMER 'kafka:@:{GROUP}'");
    assert_says(&node, &read, &i64::MAX.to_string());
}

#[test]
fn a_restore_keeps_negative_offsets_and_lowers_huge_ones() {
    let bucket = tempfile::tempdir().unwrap();
    let (node, mut wire) = node(&["--bucket", &format!("file://{}", bucket.path().display())]);
    node.script("ALTER STORE BACKUP EVERY 1h");
    // The first offset is in a restore point. The others are saved only as the dropped topic's final offsets.
    commit(&node, -2);
    for (offset, restored) in [(-2, -2), (i64::MIN, i64::MIN), (-1, -1), (i64::MAX, 10)] {
        node.script("BACKUP STORE");
        commit(&node, offset);
        node.script(&format!("DROP TOPIC {TOPIC}"));
        assert_says(&node, &format!("RESTORE TOPIC {TOPIC}"), "state: 'done'");
        assert_eq!(listed(&mut wire, GROUP)[0].0, restored);
    }
}

#[test]
fn a_share_group_that_is_reset_to_minus_one_follows_its_setting() {
    let (_node, mut wire) = node(&[]);
    let start_after = |wire: &mut Wire, offset| {
        let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
        let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(TOPIC));
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(text(GROUP).into())
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response: AlterShareGroupOffsetsResponse = wire.call(ApiKey::AlterShareGroupOffsets, 0, &request);
        assert_eq!(response.error_code, 0);
        let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text(GROUP).into());
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group.with_topics(None)]);
        let response: DescribeShareGroupOffsetsResponse = wire.call(ApiKey::DescribeShareGroupOffsets, 0, &request);
        response.groups[0].topics[0].partitions[0].start_offset
    };
    let starts = [4, -1, -2, i64::MAX, i64::MIN].map(|offset| start_after(&mut wire, offset));
    assert_eq!(starts, [4, 10, 2, 10, 2]);
    configure(&mut wire, GROUP, ("share.auto.offset.reset", "earliest")).unwrap();
    assert_eq!([4, -1].map(|offset| start_after(&mut wire, offset)), [4, 2]);
}
