//! Tests that commands and responses survive encoding, and that no input crashes the decoder.

use crate::command::OffsetChangeResult::{Changed, Conflict, NoCapacity};
use crate::command::{Append, AppendItem, BatchVerdict, RangeCommand, RangeResponse};
use crate::{CommittedOffset, GroupMetadata, ReaderChange};
use cluster::catalog::ScopeKey;
use partition_log::Offset;
use proptest::collection::vec;
use proptest::prelude::*;
use storage::ids::{PartitionId, TopicId};

fn partition() -> impl Strategy<Value = PartitionId> {
    any::<(u64, u32)>().prop_map(|(topic, index)| PartitionId {
        topic: TopicId(topic),
        index,
    })
}

fn committed() -> impl Strategy<Value = CommittedOffset> {
    let fields = (any::<(i64, i32, i64, Option<u32>)>(), "\\PC{0,40}");
    fields.prop_map(
        |((offset, leader_epoch, commit_ms, retention_seconds), metadata)| CommittedOffset {
            offset,
            leader_epoch,
            metadata,
            commit_ms,
            has_short_name: None,
            retention_seconds,
        },
    )
}

fn group() -> impl Strategy<Value = GroupMetadata> {
    (0..=i32::MAX, any::<i64>(), "\\PC{0,40}").prop_map(|(generation, active_ms, protocol_type)| GroupMetadata {
        generation,
        active_ms,
        protocol_type,
        ..GroupMetadata::default()
    })
}

fn change() -> impl Strategy<Value = ReaderChange> {
    prop_oneof![
        (partition(), committed()).prop_map(|(id, p)| ReaderChange::Set(id, p)),
        (
            partition(),
            proptest::option::of(prop_oneof![-2..2_i64, any::<i64>()]),
            committed()
        )
            .prop_map(|(id, seen, p)| ReaderChange::SetIf(id, seen.map(Offset), p)),
        partition().prop_map(ReaderChange::Delete),
        group().prop_map(ReaderChange::SetGroup),
        (0..=i32::MAX, group()).prop_map(|(seen, group)| ReaderChange::SetGroupIf(seen, group)),
        ("\\PC{0,40}", any::<Option<Vec<u8>>>()).prop_map(|(id, row)| ReaderChange::SetMember(id, row.map(Into::into))),
        Just(ReaderChange::DeleteMembers),
        Just(ReaderChange::DeleteGroup),
        Just(ReaderChange::DeleteAll),
    ]
}

fn command() -> impl Strategy<Value = RangeCommand> {
    let item =
        (partition(), any::<(bool, bool)>()).prop_map(|(partition, (has_separate_header, resumes))| AppendItem {
            topic: partition.topic.0,
            index: partition.index,
            has_separate_header,
            resumes,
            min_in_sync: 0,
            owner: None,
            first_offset: None,
        });
    prop_oneof![
        (any::<(i64, i64, u32)>(), vec(item, 0..20)).prop_map(
            |((append_ms, producer_expiry_ms, max_producers), items)| {
                RangeCommand::Append(Append {
                    append_ms,
                    producer_expiry_ms,
                    max_producers,
                    items,
                })
            }
        ),
        vec((partition(), any::<i64>().prop_map(Offset)), 0..20).prop_map(RangeCommand::TrimLogStart),
        (any::<u32>(), "\\PC{0,40}", vec(change(), 0..20)).prop_map(|(scope, reader, changes)| {
            RangeCommand::ChangeOffsets {
                term: None,
                scope: ScopeKey(scope),
                reader,
                changes,
                max_bytes: scope.into(),
            }
        }),
        any::<u64>().prop_map(|topic| RangeCommand::DropTopic(TopicId(topic))),
        any::<u64>().prop_map(|last| RangeCommand::DropSpans(vec![TopicId(last / 2)..=TopicId(last)])),
        any::<u64>().prop_map(|topic| RangeCommand::CloseTopic(TopicId(topic))),
    ]
}

fn verdict() -> impl Strategy<Value = BatchVerdict> {
    prop_oneof![
        any::<(i64, i64, i64, bool)>().prop_map(|(base_offset, append_ms, log_start, repeat)| BatchVerdict::Stored {
            base_offset: Offset(base_offset),
            append_ms,
            id_ms: !append_ms,
            log_start: Offset(log_start),
            repeat,
        }),
        any::<(i32, i32)>().prop_map(|(expected, got)| BatchVerdict::OutOfOrder { expected, got }),
        any::<(i16, i16)>().prop_map(|(current, got)| BatchVerdict::Fenced { current, got }),
        Just(BatchVerdict::TooOld),
        Just(BatchVerdict::Gone),
        Just(BatchVerdict::NotEnoughReplicas),
        Just(BatchVerdict::Unreadable),
    ]
}

fn response() -> impl Strategy<Value = RangeResponse> {
    let log_starts = vec(proptest::option::of((0..=i64::MAX).prop_map(Offset)), 0..30);
    let committed_offsets = proptest::option::of(proptest::sample::select(&[Changed, Conflict, NoCapacity][..]));
    let ignored_topics = proptest::collection::btree_set(any::<u64>().prop_map(TopicId), 0..3);
    let fields = (vec(verdict(), 0..30), log_starts, committed_offsets, ignored_topics);
    fields.prop_map(
        |(verdicts, log_starts, committed_offsets, ignored_topics)| RangeResponse {
            restored_end: None,
            verdicts,
            log_starts,
            committed_offsets,
            ignored_topics,
        },
    )
}

proptest! {
    #[test]
    fn commands_round_trip(command in command()) {
        let bytes = command.clone().encode();
        prop_assert!(!RangeCommand::is_newer(&bytes));
        prop_assert_eq!(RangeCommand::is_trim(&bytes), matches!(command, RangeCommand::TrimLogStart(_)));
        prop_assert_eq!(RangeCommand::decode(&bytes), Some(command));
    }

    #[test]
    fn truncated_commands_and_trailing_bytes_are_refused(command in command(), cut in any::<prop::sample::Index>()) {
        let mut bytes = command.encode();
        prop_assert!(RangeCommand::decode(&bytes[..cut.index(bytes.len())]).is_none());
        bytes.push(0);
        prop_assert!(RangeCommand::decode(&bytes).is_none());
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in vec(any::<u8>(), 0..200), kind in 2..7u8) {
        let _ = RangeCommand::decode(&bytes);
        // A valid header (version 1, and a command kind) with the random bytes as the command's body.
        let _ = RangeCommand::decode(&[&[8, 1, kind << 3 | 2, bytes.len() as u8][..], &bytes].concat());
        let _ = RangeResponse::decode(&bytes);
    }

    #[test]
    fn responses_round_trip(response in response()) {
        prop_assert_eq!(RangeResponse::decode(&response.clone().encode()), response);
    }
}

#[test]
fn an_oversized_length_allocates_no_memory() {
    assert!(RangeCommand::decode(&[8, 1, 18, 0xff, 0xff, 0xff, 0xff, 0x0f]).is_none());
}

#[test]
fn only_negative_offsets_and_retention_times_need_store_version_3() {
    let version = |seen: Option<i64>, offset, retention_seconds| {
        let committed = CommittedOffset {
            offset,
            retention_seconds,
            ..CommittedOffset::default()
        };
        let command = RangeCommand::ChangeOffsets {
            scope: ScopeKey(1),
            reader: "r".to_owned(),
            changes: vec![ReaderChange::SetIf(PartitionId::new(1, 0), seen.map(Offset), committed)],
            max_bytes: 0,
            term: None,
        };
        command.store_version()
    };
    assert_eq!([version(None, 0, None), version(Some(0), i64::MAX, None)], [1; 2]);
    let newer = [
        version(None, -1, None),
        version(Some(-1), 0, None),
        version(None, 0, Some(0)),
    ];
    assert_eq!(newer, [3; 3]);
}
