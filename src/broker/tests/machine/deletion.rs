//! Deletion of records and topics.

use super::*;
use partition_log::Offset;

fn trimmed(response: &[u8]) -> Vec<Option<i64>> {
    RangeResponse::decode(response)
        .log_starts
        .into_iter()
        .map(|start| start.map(|start| start.0))
        .collect()
}

#[test]
fn a_producer_survives_the_deletion_of_its_records() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(1, vec![(id, batch(Some((9, 0, 0)), 3))]);
    let response = node.run(&RangeCommand::TrimLogStart(vec![
        (id, Offset(3)),
        (partition(1, 5), Offset(0)),
    ]));
    assert_eq!(trimmed(&response), [Some(3), Some(0)]);
    let late = node.append(1, vec![(id, batch(Some((9, 0, 8)), 1))])[0];
    assert_eq!(late, BatchVerdict::OutOfOrder { expected: 3, got: 8 });
    // No producer was forgotten, so an unknown producer has never written, whatever the log holds.
    for id in [id, partition(1, 5)] {
        let unknown = node.append(1, vec![(id, batch(Some((10, 0, 17)), 1))])[0];
        assert_eq!(unknown, BatchVerdict::OutOfOrder { expected: 0, got: 17 });
    }
}

#[test]
fn a_trim_goes_no_further_than_the_log_end() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(1, vec![(id, batch(None, 3))]);
    let response = node.run(&RangeCommand::TrimLogStart(vec![(id, Offset(100))]));
    assert_eq!(trimmed(&response), [Some(3)]);
    let response = node.run(&RangeCommand::TrimLogStart(vec![(id, Offset(1))]));
    assert_eq!(trimmed(&response), [Some(3)], "never back");
}

#[test]
fn a_dropped_topic_refuses_appends_for_ever() {
    let mut node = node();
    let gone = partition(1, 0);
    let kept = partition(2, 0);
    node.append(1, vec![(gone, batch(None, 3)), (kept, batch(None, 3))]);
    node.checkpoint(b"one").unwrap();
    node.run(&RangeCommand::DropTopic(TopicId(1)));
    let late = node.append(
        1,
        vec![
            (gone, batch(None, 1)),
            (partition(1, 9), batch(None, 1)),
            (kept, batch(None, 1)),
        ],
    );
    assert_eq!(late[..2], [BatchVerdict::Gone, BatchVerdict::Gone]);
    assert_eq!(stored(late[2]), (3, false));
    let response = node.run(&RangeCommand::TrimLogStart(vec![(gone, Offset(1))]));
    assert_eq!(trimmed(&response), [None]);
    node.checkpoint(b"two").unwrap();
    assert!(node.logs.get(gone).is_none(), "its files are given up");
    let mut node = node.crash();
    assert!(node.logs.get(gone).is_none());
    assert_eq!(node.append(1, vec![(gone, batch(None, 1))]), [BatchVerdict::Gone]);
    assert_eq!(node.logs.partition(kept).log_end(), Offset(4));
    assert_eq!(
        node.machine.view().topics.lock().iter().copied().collect::<Vec<_>>(),
        [TopicId(2)]
    );
}

#[test]
fn a_span_replaces_the_rows_of_its_topics_on_all_replicas() {
    let [mut leader, mut lagging] = [1, 2].map(|seed| Node::open(MemoryFs::new(seed)));
    let [late, kept] = [2, 6].map(|topic| partition(topic, 0));
    for node in [&mut leader, &mut lagging] {
        for topic in [1, 3, 5] {
            node.run(&RangeCommand::DropTopic(TopicId(topic)));
        }
        node.checkpoint(b"one").unwrap();
    }
    leader.append(1, vec![(late, batch(None, 1)), (kept, batch(None, 1))]);
    leader.run(&RangeCommand::DropSpans(vec![TopicId(1)..=TopicId(5)]));
    leader.checkpoint(b"two").unwrap();
    lagging.install_from(&mut leader, b"two").unwrap();
    let digest = leader.machine.digest();
    for node in [leader, lagging] {
        let mut node = node.crash();
        assert_eq!(node.meta.scan("dropped_topics", &[]).unwrap().len(), 1);
        assert_eq!(node.machine.digest(), digest);
        assert!(node.logs.get(late).is_none());
        assert_eq!(node.append(1, vec![(late, batch(None, 1))]), [BatchVerdict::Gone]);
        assert_eq!(stored(node.append(1, vec![(kept, batch(None, 1))])[0]), (1, false));
    }
}

#[test]
fn a_drop_that_is_not_checkpointed_can_be_replayed() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(1, vec![(id, batch(None, 3))]);
    node.checkpoint(b"one").unwrap();
    node.append(1, vec![(id, batch(None, 2))]);
    node.run(&RangeCommand::DropTopic(TopicId(1)));
    let mut node = node.crash();
    assert_eq!(stored(node.append(1, vec![(id, batch(None, 2))])[0]), (3, false));
    node.run(&RangeCommand::DropTopic(TopicId(1)));
    assert_eq!(node.append(1, vec![(id, batch(None, 2))]), [BatchVerdict::Gone]);
}

#[test]
fn a_closed_topic_takes_no_changes_and_keeps_its_records_until_it_is_dropped() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(1, vec![(id, batch(None, 3))]);
    node.run(&RangeCommand::CloseTopic(id.topic));
    node.checkpoint(b"one").unwrap();
    let mut node = node.crash();
    let late = vec![(id, batch(None, 1)), (partition(1, 9), batch(None, 1))];
    assert_eq!(node.append(1, late), [BatchVerdict::Gone; 2]);
    node.run(&RangeCommand::TrimLogStart(vec![(id, Offset(1))]));
    assert_eq!(node.logs.partition(id).bounds(), (Offset(0), Offset(3)));
    node.run(&RangeCommand::DropTopic(id.topic));
    node.run(&RangeCommand::CloseTopic(id.topic));
    node.checkpoint(b"two").unwrap();
    let node = node.crash();
    assert!(node.logs.get(id).is_none() && !node.machine.view().is_closed(id.topic));
}
