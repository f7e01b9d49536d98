//! Tests what an append returns and what it stores.

use super::*;
use futures::FutureExt;
use partition_log::Offset;
use record::{TimestampType, restamp_time};

#[test]
fn only_offset_and_epoch_of_a_batch_are_changed() {
    let mut node = node();
    let a = partition(1, 0);
    let b = partition(1, 1);
    let sent = batch(None, 3);
    let got = node.append(4, vec![(a, sent.clone()), (b, batch(None, 2)), (a, batch(None, 1))]);
    assert_eq!(
        got.into_iter().map(stored).collect::<Vec<_>>(),
        [(0, false), (0, false), (3, false)]
    );
    assert_eq!(stored(node.append(5, vec![(a, batch(None, 1))])[0]), (4, false));
    let headers: Vec<_> = node
        .headers(a)
        .iter()
        .map(|h| (h.base_offset, h.leader_epoch))
        .collect();
    assert_eq!(headers, [(Offset(0), 4), (Offset(3), 4), (Offset(4), 5)]);
    assert_eq!(node.content(a)[16..sent.len()], sent[16..]);
    assert_eq!(node.metrics.appended_records.get(), 7);
    assert_eq!(node.metrics.appended_batches.get(), 4);
}

#[test]
fn only_the_leader_of_the_term_counts_an_append() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(2, vec![(id, batch(None, 3))]);
    let of_another = EntryPosition {
        index: LogIndex(2),
        term: 3,
        quorum: 1,
    };
    let command = append(5, vec![(id, batch(None, 1))]);
    node.machine.apply(of_another, command).unwrap();
    assert_eq!(node.metrics.appended_records.get(), 3);
}

#[test]
fn a_batch_with_a_new_header_is_stored_with_it() {
    let mut node = node();
    let id = partition(1, 0);
    let restamped = restamp_time(&batch(None, 3), TimestampType::LogAppendTime, 777).unwrap();
    let head = RangeCommand::Append(Append {
        append_ms: 777,
        producer_expiry_ms: DAY_MS,
        max_producers: u32::MAX,
        items: vec![AppendItem {
            topic: id.topic.0,
            index: id.index,
            has_separate_header: true,
            resumes: false,
            min_in_sync: 0,
            owner: None,
            first_offset: None,
        }],
    });
    let command = Payload::new(
        head.encode(),
        [Bytes::copy_from_slice(&restamped.head), restamped.rest.clone()],
    );
    assert_eq!(stored(verdicts(&node.apply(1, 1, command))[0]), (0, false));
    assert_eq!(node.headers(id)[0].max_timestamp, 777);
    assert_eq!(node.content(id)[16..], restamped.to_bytes()[16..]);
}

#[test]
fn a_duplicate_batch_is_acknowledged_but_not_stored() {
    let mut node = node();
    let id = partition(1, 0);
    let first = batch(Some((9, 0, 0)), 3);
    assert_eq!(stored(node.append(1, vec![(id, first.clone())])[0]), (0, false));
    let second = batch(Some((9, 0, 3)), 1);
    let got = node.append(1, vec![(id, second.clone()), (id, second), (id, first)]);
    assert_eq!(
        got.into_iter().map(stored).collect::<Vec<_>>(),
        [(3, false), (3, true), (0, true)]
    );
    let late = node.append(1, vec![(id, batch(Some((9, 0, 8)), 1))])[0];
    assert_eq!(late, BatchVerdict::OutOfOrder { expected: 4, got: 8 });
    assert_eq!(
        stored(node.append(1, vec![(id, batch(Some((9, 1, 0)), 1))])[0]),
        (4, false)
    );
    let stale = node.append(1, vec![(id, batch(Some((9, 0, 4)), 1))])[0];
    assert_eq!(stale, BatchVerdict::Fenced { current: 1, got: 0 });
    assert_eq!(node.logs.partition(id).log_end(), Offset(5));
    assert_eq!(node.metrics.duplicate_batches.get(), 2);
}

#[test]
fn invalid_batches_are_refused() {
    let mut node = node();
    let id = partition(1, 0);
    let good = batch(None, 3);
    let mut other_magic = good.to_vec();
    other_magic[16] = 1;
    let longer = [&good[..], b"x"].concat();
    for bad in [
        good.slice(..60),
        good.slice(..good.len() - 1),
        other_magic.into(),
        longer.into(),
        Bytes::new(),
    ] {
        assert_eq!(node.append(1, vec![(id, bad)]), [BatchVerdict::Unreadable]);
    }
    let mut command = append(5, vec![(id, good.clone()), (id, good.clone())]);
    command.parts = Arc::from([good]);
    let got = verdicts(&node.apply(1, 1, command));
    assert_eq!(stored(got[0]), (0, false));
    assert_eq!(got[1], BatchVerdict::Unreadable, "a part is missing");
    for head in [&b""[..], &[1], &[1, 1, 0, 0]] {
        assert_eq!(node.apply(1, 1, Payload::head(head)), RangeResponse::default().encode());
    }
    assert_eq!(node.logs.partition(id).log_end(), Offset(3));
}

#[test]
fn a_refused_batch_leaves_no_partition_behind() {
    let mut node = node();
    let id = partition(1, 0);
    let refused = node.append(1, vec![(id, batch(Some((9, 0, 4)), 1))])[0];
    assert_eq!(refused, BatchVerdict::OutOfOrder { expected: 0, got: 4 });
    assert!(node.logs.get(id).is_none());
    assert!(node.machine.view().topics.lock().is_empty());
}

#[test]
fn subscribers_are_woken_once_per_applied_run() {
    let mut node = node();
    let id = partition(1, 0);
    let other = partition(1, 1);
    let mut waiting = node.wakeups.subscribe(&[id]);
    let mut idle = node.wakeups.subscribe(&[other]);
    node.machine
        .apply(
            EntryPosition {
                index: LogIndex(1),
                term: 1,
                quorum: 1,
            },
            append(5, vec![(id, batch(None, 1))]),
        )
        .unwrap();
    assert!(waiting.changed().now_or_never().is_none(), "not before the run ends");
    node.machine
        .apply(
            EntryPosition {
                index: LogIndex(2),
                term: 1,
                quorum: 1,
            },
            append(5, vec![(id, batch(None, 1))]),
        )
        .unwrap();
    node.machine.applied();
    assert!(waiting.changed().now_or_never().is_some());
    assert!(waiting.changed().now_or_never().is_none());
    assert!(idle.changed().now_or_never().is_none());
}
