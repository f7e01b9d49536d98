//! TessariQL and Redis read a compacted log from any position, forwards and backwards.

use super::{EAGER, node, positions, run, until_left};
use crate::resp::wire::{Wire, ids};
use harness::process::Process;

/// The message positions that survive compaction. Each batch has 100 messages. There are gaps at the log start, at both
/// ends of batches, and across many batches.
const LEFT: [i64; 10] = [150, 151, 170, 201, 300, 350, 450, 2801, 2850, 3000];

/// A node whose topic `t` holds the positions [`LEFT`].
fn compacted() -> Process {
    let node = node();
    run(&node, &format!("DEFINE TOPIC t PARTITIONS 1 BY id {EAGER}"));
    // The survivors are large, so that each statement needs several reads.
    let row = |position| {
        if LEFT.contains(&position) {
            format!("({position}, '{}')", "x".repeat(20_000))
        } else {
            "(3000, '')".to_owned()
        }
    };
    let rows: Vec<String> = (1..=3000).map(row).collect();
    for batch in rows.chunks(100) {
        run(&node, &format!("INSERT INTO t (id, text) VALUES {}", batch.join(", ")));
    }
    until_left(&node, "t", &LEFT);
    node
}

/// Message positions at, next to and far from the surviving messages.
fn probes() -> impl Iterator<Item = i64> {
    LEFT.into_iter()
        .flat_map(|left| left - 1..=left + 1)
        .chain([0, 1, 100, 1500])
}

fn left_where(is_wanted: impl Fn(i64) -> bool) -> impl DoubleEndedIterator<Item = i64> {
    LEFT.into_iter().filter(move |left| is_wanted(*left))
}

#[test]
fn tessariql_counts_messages_and_not_positions() {
    let node = compacted();
    for count in 1..=LEFT.len() + 1 {
        assert_eq!(
            positions(&node, &format!("t LAST {count}")),
            LEFT[LEFT.len().saturating_sub(count)..]
        );
    }
    for after in probes() {
        let expected: Vec<i64> = left_where(|left| left > after).take(2).collect();
        assert_eq!(positions(&node, &format!("t AFTER {after} LIMIT 2")), expected);
    }
    assert_eq!(positions(&node, "t SINCE 1d"), LEFT);
    assert_eq!(positions(&node, "t AFTER 451 WAIT 10s LIMIT 1"), [2801]);
    assert_eq!(positions(&node, "t WHERE key = 3000"), [3000]);
    assert_eq!(positions(&node, "t LAST 5 WHERE key = 151"), [151]);
    for page in LEFT.chunks(3).chain([&[][..]]) {
        assert_eq!(positions(&node, "t FOR CONSUMER 'reports' LIMIT 3"), page);
    }
}

#[test]
#[ignore = "slow"]
fn redis_counts_entries_and_not_positions() {
    let node = compacted();
    let mut redis = Wire::connect(node.resp);
    let stored = ids(&redis.run("XRANGE t - +"));
    // Builds an id for any position, with the time of the next surviving entry.
    let id = |position: i64| {
        let next = stored
            .iter()
            .find(|(_, left)| *left >= position)
            .or_else(|| stored.last());
        format!("{}-{position}", next.unwrap().0)
    };
    let mut check = |command: String, expected: Vec<i64>| {
        let response = redis.ask(&command.split(' ').collect::<Vec<_>>());
        assert!(!response.starts_with('-'), "{command}: {response}");
        let found: Vec<i64> = ids(&response).iter().map(|(_, position)| *position).collect();
        assert_eq!(found, expected, "{command}");
    };
    for at in probes() {
        check(
            format!("XRANGE t {} {}", id(at), id(at + 20)),
            left_where(|left| (at..=at + 20).contains(&left)).collect(),
        );
        check(
            format!("XREAD COUNT 2 STREAMS t {}", id(at)),
            left_where(|left| left > at).take(2).collect(),
        );
        for (start, count) in [(0, 1), (0, 4), (160, 3)] {
            let expected = left_where(|left| (start..=at).contains(&left)).rev().take(count);
            check(
                format!("XREVRANGE t {} {} COUNT {count}", id(at), id(start)),
                expected.collect(),
            );
        }
    }
    check("XREVRANGE t + -".to_owned(), LEFT.into_iter().rev().collect());
    check("XREAD STREAMS t +".to_owned(), vec![3000]);
    // The last id, the last deleted id, the first id, the first entry and the last entry.
    check("XINFO STREAM t".to_owned(), vec![3000, 0, 150, 150, 3000]);
}
