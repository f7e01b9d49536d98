//! Commands of newer versions.

use super::*;
use crate::command_check;
use cluster::raft::ProposeError;
use storage::ids::SYSTEM_RANGE;
use storage::version::{DirectoryVersion, SUPPORTED_STORE_VERSION};

const NEXT: u8 = SUPPORTED_STORE_VERSION as u8 + 1;
/// A command of the next store version, of a kind with the number 15.
const NEW_KIND: &[u8] = &[8, NEXT, 122, 0];

/// Regression: a member of an older version skipped unknown commands, and from then on assigned different offsets than
/// the other members.
#[test]
fn a_command_of_a_newer_version_is_an_error() {
    let mut node = node();
    for head in [&[8, NEXT, 18, 0][..], &[8, NEXT, 40, 1], NEW_KIND] {
        let newer = node.machine.apply(
            EntryPosition {
                index: LogIndex(1),
                term: 1,
                quorum: 1,
            },
            Payload::head(head),
        );
        assert!(newer.unwrap_err().to_string().contains("upgrade this node"));
    }
}

#[test]
fn a_command_of_a_newer_version_is_refused_before_it_is_proposed() {
    let node = node();
    let ask = |range, command: Payload| command_check(&node.logs)(range, &command);
    let raise = br#"{"do":"member","with":{"do":"raise_version","with":{"to":999,"members":[]}}}"#;
    cluster::catalog::CatalogCommand::decode(raise).unwrap();
    let newer = [
        (RangeId(1), NEW_KIND),
        (SYSTEM_RANGE, br#"{"do":"drop_everything"}"#),
        (SYSTEM_RANGE, raise),
    ];
    for (range, head) in newer {
        let refused = ask(range, Payload::head(head));
        assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
    }
    ask(RangeId(1), append(5, vec![(partition(1, 0), batch(None, 1))])).unwrap();
    ask(
        SYSTEM_RANGE,
        Payload::head(&br#"{"do":"drop_topic","with":{"topic":1}}"#[..]),
    )
    .unwrap();
}

#[test]
fn empty_bytes_are_no_snapshot() {
    let mut rows = crate::checkpoint::CheckpointRows::new(RANGE, Vec::new());
    assert!(rows.add_snapshot(&[], &DirectoryVersion::default()).is_err());
}

#[test]
fn a_snapshot_from_a_directory_of_a_newer_version_is_refused() {
    let mut sender = node();
    sender.meta.version().require(NEXT.into());
    let snapshot = sender.machine.snapshot().unwrap();
    let mut rows = crate::checkpoint::CheckpointRows::new(RANGE, Vec::new());
    let refused = rows.add_snapshot(&snapshot, &DirectoryVersion::default()).map(drop);
    assert!(refused.unwrap_err().to_string().contains("upgrade this node"));
}
