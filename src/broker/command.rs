//! A data range's commands and their responses. `proto/tessaridb/peer/v1/ranges.proto` has their encoding.

use super::ReaderChange;
use crate::committed_offsets::VERBATIM_COMMITS_VERSION;
use crate::dropped_topics::{SPANS_VERSION, TopicSpan};
use crate::queues::{WindowChange, WindowCommand};
use bytes::Bytes;
use cluster::catalog::{Account, GAPS_VERSION, ScopeKey};
use partition_log::Offset;
use prost::Message;
use proto::batch_verdict::Outcome;
use proto::range_command::Kind;
use proto::reader_change::Kind as ChangeKind;
use proto::{MergedCommands, PartitionOffset, RangeCommandHead, ReaderChanges, Trims, node_bytes, node_id};
use std::collections::BTreeSet;
use storage::ids::{DatabaseId, NodeId, PartitionId, RangeId, TopicId};
use storage::ids::{NamespaceId, UserId};
use storage::version::{FIRST_STORE_VERSION, SUPPORTED_STORE_VERSION};

pub(super) use proto::{Append, AppendItem, OffsetChangeResult, RestoreBatches};

/// The store version from which a split may discard its partitions.
const DISCARD_VERSION: u32 = 3;
/// The store version from which appends may share an entry.
pub(super) const MERGE_VERSION: u32 = 3;
/// The store version from which a queue counts the records that were deleted before a worker had finished them.
pub(super) const LAPSED_VERSION: u32 = 4;

/// A command of a data range.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RangeCommand {
    Append(Append),
    /// Several commands with records: see `machine/merged.rs`.
    Merged(MergedCommands),
    /// Deletes old records: raises the log start of each listed partition to the given offset.
    TrimLogStart(Vec<(PartitionId, Offset)>),
    /// Changes one reader's committed offsets, all or none.
    ChangeOffsets {
        scope: ScopeKey,
        reader: String,
        changes: Vec<ReaderChange>,
        /// The limit on the memory of the range's committed offsets. It is part of the command, so that all replicas
        /// use the same limit.
        max_bytes: u64,
        /// If set, the command applies only in this Raft term.
        term: Option<u64>,
    },
    /// Removes the topic's partitions and committed offsets from the range, for good.
    DropTopic(TopicId),
    /// Like `DropTopic`, for all topics in the spans. The range then keeps one entry for each span.
    DropSpans(Vec<TopicSpan>),
    /// Refuses all further changes of a dropped topic, and keeps its partitions and committed offsets for the backup.
    CloseTopic(TopicId),
    /// Moves partitions to a new child range with these voters. Without voters, discards the partitions, and creates no
    /// child: see `missed_splits.rs`.
    SplitOff {
        child: RangeId,
        voters: BTreeSet<NodeId>,
        partitions: Vec<PartitionId>,
    },
    /// Discards the parent's copy of a child range's initial state after a split. Proposed once a majority of the
    /// child's voters has that state.
    ReleaseChild(RangeId),
    /// Appends batches from a backup.
    Restore(RestoreBatches),
    /// Changes the state of a queue in one partition (its window).
    Window(WindowCommand),
}

/// Splits partition ids into the two lists that Protobuf messages use: topics and indexes.
pub(super) fn to_columns<'p>(partitions: impl IntoIterator<Item = &'p PartitionId>) -> (Vec<u64>, Vec<u32>) {
    partitions.into_iter().map(|id| (id.topic.0, id.index)).unzip()
}

pub(super) fn from_columns(topics: Vec<u64>, indexes: Vec<u32>) -> impl Iterator<Item = PartitionId> {
    topics
        .into_iter()
        .zip(indexes)
        .map(|(topic, index)| PartitionId::new(topic, index))
}

impl RangeCommand {
    /// The lowest store version that supports this command. A new kind of command needs a new version, and so does a
    /// command that sets a new field. Propose the command only once the catalog has reached that version.
    pub(super) fn store_version(&self) -> u32 {
        match self {
            Self::ChangeOffsets { changes, .. } if changes.iter().any(is_verbatim_commit) => VERBATIM_COMMITS_VERSION,
            Self::Append(append) if append.items.iter().any(|item| item.first_offset.is_some()) => GAPS_VERSION,
            Self::SplitOff { voters, .. } if voters.is_empty() => DISCARD_VERSION,
            Self::Window(command)
                if let Some(WindowChange::Acquire(taken)) = &command.change.kind
                    && taken.counts_lapsed() =>
            {
                LAPSED_VERSION
            }
            Self::Append(_)
            | Self::TrimLogStart(_)
            | Self::ChangeOffsets { .. }
            | Self::DropTopic(_)
            | Self::CloseTopic(_)
            | Self::SplitOff { .. }
            | Self::ReleaseChild(_)
            | Self::Restore(_)
            | Self::Window(_) => FIRST_STORE_VERSION,
            Self::DropSpans(_) => SPANS_VERSION,
            Self::Merged(_) => MERGE_VERSION,
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let trim = |(id, offset): (PartitionId, Offset)| PartitionOffset {
            topic: id.topic.0,
            index: id.index,
            offset: offset.0,
        };
        let store_version = self.store_version();
        let kind = Some(match self {
            Self::Append(append) => Kind::Append(append),
            Self::Merged(merged) => Kind::Merged(merged),
            Self::TrimLogStart(trims) => Kind::Trims(Trims {
                trims: trims.into_iter().map(trim).collect(),
            }),
            Self::ChangeOffsets {
                scope,
                reader,
                changes,
                max_bytes,
                term,
            } => Kind::ChangeOffsets(ReaderChanges {
                database: scope.0,
                reader,
                changes: changes.into_iter().map(encode_change).collect(),
                max_bytes,
                term,
            }),
            Self::DropTopic(topic) => Kind::DropTopic(topic.0),
            Self::DropSpans(spans) => {
                let (firsts, lasts) = spans.iter().map(|span| (span.start().0, span.end().0)).unzip();
                Kind::DropSpans(proto::TopicSpans { firsts, lasts })
            }
            Self::CloseTopic(topic) => Kind::CloseTopic(topic.0),
            Self::SplitOff {
                child,
                voters,
                partitions,
            } => {
                let (topics, indexes) = to_columns(&partitions);
                let voters = voters.into_iter().map(node_bytes).collect();
                Kind::SplitOff(proto::SplitOff {
                    child: child.0,
                    voters,
                    topics,
                    indexes,
                })
            }
            Self::ReleaseChild(child) => Kind::ReleaseChild(child.0),
            Self::Restore(restore) => Kind::Restore(restore),
            Self::Window(command) => Kind::Window(command.encode_to_vec().into()),
        });
        proto::RangeCommand { store_version, kind }.encode_to_vec()
    }

    /// Decodes a command. Returns `None` if it is malformed, or was written for a newer store version.
    pub(super) fn decode(head: &[u8]) -> Option<Self> {
        let command = proto::RangeCommand::decode(head).ok();
        let trim = |trim: PartitionOffset| (PartitionId::new(trim.topic, trim.index), Offset(trim.offset));
        Some(
            match command
                .filter(|command| (FIRST_STORE_VERSION..=SUPPORTED_STORE_VERSION).contains(&command.store_version))?
                .kind?
            {
                Kind::Append(append) => Self::Append(append),
                Kind::Merged(merged) => Self::Merged(merged),
                Kind::Trims(Trims { trims }) => Self::TrimLogStart(trims.into_iter().map(trim).collect()),
                Kind::ChangeOffsets(change) => Self::ChangeOffsets {
                    scope: ScopeKey(change.database),
                    reader: change.reader,
                    changes: change.changes.into_iter().map(decode_change).collect::<Option<_>>()?,
                    max_bytes: change.max_bytes,
                    term: change.term,
                },
                Kind::DropTopic(topic) => Self::DropTopic(TopicId(topic)),
                Kind::DropSpans(proto::TopicSpans { firsts, lasts }) => {
                    let span = |(first, last)| (first <= last).then_some(TopicId(first)..=TopicId(last));
                    Self::DropSpans(firsts.into_iter().zip(lasts).map(span).collect::<Option<_>>()?)
                }
                Kind::CloseTopic(topic) => Self::CloseTopic(TopicId(topic)),
                Kind::SplitOff(split) => Self::SplitOff {
                    child: RangeId(split.child),
                    voters: split
                        .voters
                        .iter()
                        .map(|voter| node_id(voter).ok())
                        .collect::<Option<_>>()?,
                    partitions: from_columns(split.topics, split.indexes).collect(),
                },
                Kind::ReleaseChild(child) => Self::ReleaseChild(RangeId(child)),
                Kind::Restore(restore) => Self::Restore(restore),
                Kind::Window(command) => Self::Window(WindowCommand::decode(command).ok()?),
            },
        )
    }

    /// Whether the command was written for a store version that this build does not know. This tells why a command
    /// failed to decode: if true, the node needs an upgrade; if false, the command is malformed.
    pub(super) fn is_newer(head: &[u8]) -> bool {
        RangeCommandHead::decode(head).is_ok_and(|head| head.store_version > SUPPORTED_STORE_VERSION)
    }

    pub(super) fn is_trim(head: &[u8]) -> bool {
        RangeCommandHead::decode(head).is_ok_and(|head| head.trims.is_some())
    }
}

/// Whether the change needs [`VERBATIM_COMMITS_VERSION`].
fn is_verbatim_commit(change: &ReaderChange) -> bool {
    match change {
        ReaderChange::SetIf(_, Some(Offset(..0)), _) => true,
        ReaderChange::Set(_, committed) | ReaderChange::SetIf(_, _, committed) => {
            committed.offset < 0 || committed.retention_seconds.is_some()
        }
        _ => false,
    }
}

fn encode_change(change: ReaderChange) -> proto::ReaderChange {
    let is_seen_negative = matches!(change, ReaderChange::SetIf(_, Some(Offset(..0)), _)).then_some(true);
    let (id, seen, kind) = match change {
        ReaderChange::Set(id, committed) => (Some(id), None, ChangeKind::Set(committed)),
        ReaderChange::SetIf(id, seen, committed) => (Some(id), Some(or_absent(seen)), ChangeKind::Set(committed)),
        ReaderChange::Delete(id) => (Some(id), None, ChangeKind::Delete(true)),
        ReaderChange::SetGroup(group) => (None, None, ChangeKind::SetGroup(group)),
        ReaderChange::SetGroupIf(seen, group) => (None, Some(seen.into()), ChangeKind::SetGroup(group)),
        ReaderChange::SetMember(id, row) => (None, None, ChangeKind::Member(proto::MemberChange { id, row })),
        ReaderChange::DeleteMembers => (None, None, ChangeKind::DeleteMembers(true)),
        ReaderChange::DeleteGroup => (None, None, ChangeKind::DeleteGroup(true)),
        ReaderChange::DeleteAll => (None, None, ChangeKind::DeleteAll(true)),
        ReaderChange::ChargeTo(account) => (None, None, ChangeKind::ChargeTo(encode_account(account))),
    };
    let (topic, index) = id.map_or((0, 0), |id| (id.topic.0, id.index));
    let kind = Some(kind);
    proto::ReaderChange {
        topic,
        index,
        seen,
        is_seen_negative,
        kind,
    }
}

fn decode_change(change: proto::ReaderChange) -> Option<ReaderChange> {
    let id = PartitionId::new(change.topic, change.index);
    Some(match (change.kind?, change.seen) {
        (ChangeKind::Set(committed), None) => ReaderChange::Set(id, committed),
        (ChangeKind::Set(committed), Some(seen)) if change.is_seen_negative == Some(true) => {
            ReaderChange::SetIf(id, Some(Offset(seen)), committed)
        }
        (ChangeKind::Set(committed), Some(seen)) => ReaderChange::SetIf(id, present(seen), committed),
        (ChangeKind::Delete(_), _) => ReaderChange::Delete(id),
        (ChangeKind::SetGroup(group), None) => ReaderChange::SetGroup(group),
        (ChangeKind::SetGroup(group), Some(seen)) => ReaderChange::SetGroupIf(seen.try_into().ok()?, group),
        (ChangeKind::Member(member), _) => ReaderChange::SetMember(member.id, member.row),
        (ChangeKind::DeleteMembers(_), _) => ReaderChange::DeleteMembers,
        (ChangeKind::DeleteGroup(_), _) => ReaderChange::DeleteGroup,
        (ChangeKind::DeleteAll(_), _) => ReaderChange::DeleteAll,
        (ChangeKind::ChargeTo(account), _) => ReaderChange::ChargeTo(decode_account(account)),
    })
}

/// Converts an account to its form in messages between members.
pub fn encode_account(account: Account) -> proto::Account {
    proto::Account {
        namespace: account.namespace.map(|id| id.0),
        database: account.database.map(|id| id.0),
        user: account.user.map(|id| id.0),
        is_for_readers: account.is_for_readers,
    }
}

/// The reverse of [`encode_account`].
pub fn decode_account(account: proto::Account) -> Account {
    Account {
        namespace: account.namespace.map(NamespaceId),
        database: account.database.map(DatabaseId),
        user: account.user.map(UserId),
        is_for_readers: account.is_for_readers,
    }
}

fn or_absent(offset: Option<Offset>) -> i64 {
    offset.map_or(-1, |offset| offset.0)
}

fn present(offset: i64) -> Option<Offset> {
    (offset >= 0).then_some(Offset(offset))
}

/// The outcome for one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchVerdict {
    /// The batch is stored. `repeat` is set if it is an idempotent producer's retry of a batch that was already stored.
    Stored {
        base_offset: Offset,
        append_ms: i64,
        id_ms: i64,
        log_start: Offset,
        repeat: bool,
    },
    OutOfOrder {
        expected: i32,
        got: i32,
    },
    Fenced {
        current: i16,
        got: i16,
    },
    /// The batch is a retry of a stored batch whose offset is no longer known.
    TooOld,
    /// The topic was dropped.
    Gone,
    /// The partition belongs to another range.
    Moved,
    /// The range has too few voters for the topic's `min.insync.replicas`.
    NotEnoughReplicas,
    /// The payload is not a record batch, which is a bug in the proposer.
    Unreadable,
}

impl From<BatchVerdict> for proto::BatchVerdict {
    fn from(verdict: BatchVerdict) -> Self {
        let mut message = Self::default();
        let (outcome, expected, got) = match verdict {
            BatchVerdict::Stored {
                base_offset,
                append_ms,
                id_ms,
                log_start,
                repeat,
            } => {
                message.base_offset = base_offset.0;
                message.append_ms = append_ms;
                message.log_start = log_start.0;
                message.id_ms = id_ms;
                (if repeat { Outcome::Repeat } else { Outcome::Stored }, 0, 0)
            }
            BatchVerdict::OutOfOrder { expected, got } => (Outcome::OutOfOrder, expected, got),
            BatchVerdict::Fenced { current, got } => (Outcome::Fenced, current.into(), got.into()),
            BatchVerdict::TooOld => (Outcome::TooOld, 0, 0),
            BatchVerdict::Gone => (Outcome::Gone, 0, 0),
            BatchVerdict::Moved => (Outcome::Moved, 0, 0),
            BatchVerdict::NotEnoughReplicas => (Outcome::NotEnoughReplicas, 0, 0),
            BatchVerdict::Unreadable => (Outcome::Unreadable, 0, 0),
        };
        message.outcome = outcome.into();
        message.expected = expected;
        message.got = got;
        message
    }
}

impl From<proto::BatchVerdict> for BatchVerdict {
    fn from(message: proto::BatchVerdict) -> Self {
        let expected = message.expected;
        let got = message.got;
        match message.outcome() {
            outcome @ (Outcome::Stored | Outcome::Repeat) => Self::Stored {
                base_offset: Offset(message.base_offset),
                append_ms: message.append_ms,
                id_ms: message.id_ms,
                log_start: Offset(message.log_start),
                repeat: outcome == Outcome::Repeat,
            },
            Outcome::OutOfOrder => Self::OutOfOrder { expected, got },
            Outcome::Fenced => Self::Fenced {
                current: expected as i16,
                got: got as i16,
            },
            Outcome::TooOld => Self::TooOld,
            Outcome::Gone => Self::Gone,
            Outcome::Moved => Self::Moved,
            Outcome::NotEnoughReplicas => Self::NotEnoughReplicas,
            Outcome::Unreadable => Self::Unreadable,
        }
    }
}

/// The response to a command. Only the fields for the command's kind are set. No field is set if the command was not
/// understood.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RangeResponse {
    /// The outcome for each batch.
    pub verdicts: Vec<BatchVerdict>,
    /// The log start of each trimmed partition, `None` for a partition that was dropped or split off.
    pub log_starts: Vec<Option<Offset>>,
    pub committed_offsets: Option<OffsetChangeResult>,
    /// The topics in which a `ChangeOffsets` command has stored nothing, because the range has dropped them.
    pub ignored_topics: BTreeSet<TopicId>,
    /// For a `Restore` command: the partition's end offset afterwards, or `None` if the command was refused.
    pub restored_end: Option<Offset>,
}

impl RangeResponse {
    pub(super) fn encode(self) -> Bytes {
        let message = proto::RangeResponse {
            verdicts: self.verdicts.into_iter().map(Into::into).collect(),
            log_starts: self.log_starts.into_iter().map(or_absent).collect(),
            committed_offsets: self.committed_offsets.map(Into::into),
            ignored_topics: self.ignored_topics.into_iter().map(|topic| topic.0).collect(),
            restored_end: self.restored_end.map(|end| end.0),
        };
        message.encode_to_vec().into()
    }

    /// Decodes a response. Returns an empty response if the bytes can't be read.
    pub(super) fn decode(response: &[u8]) -> Self {
        let message = proto::RangeResponse::decode(response).unwrap_or_default();
        Self {
            committed_offsets: message.committed_offsets.and_then(|verdict| verdict.try_into().ok()),
            verdicts: message.verdicts.into_iter().map(Into::into).collect(),
            log_starts: message.log_starts.into_iter().map(present).collect(),
            ignored_topics: message.ignored_topics.into_iter().map(TopicId).collect(),
            restored_end: message.restored_end.map(Offset),
        }
    }
}
