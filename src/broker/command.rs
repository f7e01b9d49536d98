//! Wire format of a data range's commands and their answers.
//!
//! ```text
//!   command   0 kind u8 | 1 version u8 | fields of the kind
//!   1 Append            append_ms i64 | producer_expiry_ms i64 | count u32 | count x item | max_producers u32
//!     item              topic u64 | index u32 | flags u8       takes one part, or two with flag SPLIT (1): head and rest;
//!                                                              RESUMES (2)
//!   2 TrimLogStart      count u32 | count x (topic u64 | index u32 | to i64)
//!   3 ChangePositions   namespace u32 | reader str | count u32 | count x change | max_bytes u64
//!     change            0 Set: partition | position    1 SetIf: partition | seen i64 (-1: none) | position
//!                       2 Delete: partition            3 DeleteAll
//!                       4 SetGroup: group              5 SetGroupIf: seen generation i32 | group
//!                       6 DeleteGroup                  7 ChargeTo: user u64 | is_for_groups u8
//!     group             generation i32 | active_ms i64 | protocol_type str
//!     position          offset i64 | leader_epoch i32 | commit_ms i64 | metadata str | has_short_name u8 (2: unset)
//!   4 DropTopic         topic u64
//!
//!   answer    0 kind u8 (of the command, or 255: not understood) | fields
//!   1 Append            count x (code u8 | fields of the code)
//!     0 appended, 1 repeat    base_offset i64 | append_ms i64 | log_start i64
//!     2 out of order          expected i32 | got i32
//!     3 fenced                current i16 | got i16
//!     4 too old, 5 gone, 6 unreadable
//!   2 TrimLogStart      count x log_start i64 (-1: the partition is gone)
//!   3 ChangePositions   0 changed | 1 moved | 2 no room
//!   4 DropTopic         nothing
//! ```
//!
//! All numbers are big-endian; `str` is a u32 length and UTF-8. Record batches are the payload's parts and are never
//! copied. The machine reads a batch's properties from its own header.

use super::PositionChange;
use super::encoding::{BinaryValue, Malformed, finish, get_rest, structs};
use bytes::Bytes;
use cluster::ids::{NamespaceId, PartitionId, TopicId};
use partition_log::Offset;

const APPEND: u8 = 1;
const TRIM_LOG_START: u8 = 2;
const CHANGE_POSITIONS: u8 = 3;
const DROP_TOPIC: u8 = 4;
const NOT_UNDERSTOOD: u8 = 255;
/// Item flag: the batch has two parts, its 61-byte header and the rest.
const SPLIT: u8 = 1;
/// Item flag: if the partition does not know the producer, the batch may have any first sequence.
const RESUMES: u8 = 2;
/// The version of the commands' fields. It grows with any change, so that an older member recognises commands that it
/// can't read.
const VERSION: u8 = 1;

fn encode(kind: u8, fields: &impl BinaryValue) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.extend([kind, VERSION]);
    fields.put(&mut out);
    out
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AppendItem {
    pub(super) partition: PartitionId,
    /// The header is a part of its own, because it was rewritten. The other part is a slice of the request.
    pub(super) split: bool,
    /// The producer may have written to an earlier topic of this name. If the partition does not know it, it may begin
    /// with any sequence.
    pub(super) resumes: bool,
}

impl BinaryValue for AppendItem {
    const MIN_LEN: usize = PartitionId::MIN_LEN + 1;

    fn put(&self, out: &mut Vec<u8>) {
        self.partition.put(out);
        out.push((u8::from(self.split) * SPLIT) | (u8::from(self.resumes) * RESUMES));
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        let (partition, flags) = <(PartitionId, u8)>::get(input)?;
        match flags & !(SPLIT | RESUMES) {
            0 => Ok(Self {
                partition,
                split: flags & SPLIT != 0,
                resumes: flags & RESUMES != 0,
            }),
            _ => Err(Malformed("an item with unknown flags")),
        }
    }
}

/// Appends batches. The payload's parts hold them in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Append {
    /// The leader's clock when it received the batches, in milliseconds since the epoch.
    pub(super) append_ms: i64,
    /// Producers that have not written for this long are forgotten. Part of the command so that all replicas agree.
    pub(super) producer_expiry_ms: i64,
    pub(super) items: Vec<AppendItem>,
    /// The bound on producers, over all partitions of the range, from this command on. Part of the command so that all
    /// replicas agree.
    pub(super) max_producers: u32,
}

structs! {
    Append { append_ms: i64, producer_expiry_ms: i64, items: Vec<AppendItem>, max_producers: u32 }
}

/// A command of a data range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RangeCommand {
    Append(Append),
    /// Raises log starts.
    TrimLogStart(Vec<(PartitionId, Offset)>),
    /// Changes one reader's positions, all or none.
    ChangePositions {
        namespace: NamespaceId,
        reader: String,
        changes: Vec<PositionChange>,
        /// The limit on the memory of the range's positions. Part of the command so that all replicas agree.
        max_bytes: u64,
    },
    /// Removes the topic's partitions and positions from the range, for good.
    DropTopic(TopicId),
}

impl RangeCommand {
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Append(append) => encode(APPEND, append),
            Self::TrimLogStart(trims) => encode(TRIM_LOG_START, trims),
            Self::ChangePositions {
                namespace,
                reader,
                changes,
                max_bytes,
            } => {
                let mut out = encode(CHANGE_POSITIONS, namespace);
                reader.put(&mut out);
                changes.put(&mut out);
                max_bytes.put(&mut out);
                out
            }
            Self::DropTopic(topic) => encode(DROP_TOPIC, topic),
        }
    }

    /// Whether a newer version wrote the command. Otherwise, a command that can't be decoded is malformed for all
    /// versions.
    pub(super) fn is_newer(head: &[u8]) -> bool {
        matches!(head, [kind, version, ..] if *kind > DROP_TOPIC || *version > VERSION)
    }

    pub(super) fn is_trim(head: &[u8]) -> bool {
        head.first() == Some(&TRIM_LOG_START)
    }

    pub(super) fn decode(mut input: &[u8]) -> Result<Self, Malformed> {
        let input = &mut input;
        let (kind, version) = <(u8, u8)>::get(input)?;
        if version != VERSION {
            return Err(Malformed("written by a newer version"));
        }
        let command = match kind {
            APPEND => Self::Append(BinaryValue::get(input)?),
            TRIM_LOG_START => Self::TrimLogStart(BinaryValue::get(input)?),
            CHANGE_POSITIONS => Self::ChangePositions {
                namespace: BinaryValue::get(input)?,
                reader: BinaryValue::get(input)?,
                changes: BinaryValue::get(input)?,
                max_bytes: BinaryValue::get(input)?,
            },
            DROP_TOPIC => Self::DropTopic(BinaryValue::get(input)?),
            _ => return Err(Malformed("a command of an unknown kind")),
        };
        finish(input)?;
        Ok(command)
    }
}

impl BinaryValue for PositionChange {
    const MIN_LEN: usize = 1;

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Set(partition, position) => {
                out.push(0);
                partition.put(out);
                position.put(out);
            }
            Self::SetIf(partition, seen, position) => {
                out.push(1);
                partition.put(out);
                seen.put(out);
                position.put(out);
            }
            Self::Delete(partition) => {
                out.push(2);
                partition.put(out);
            }
            Self::DeleteAll => out.push(3),
            Self::SetGroup(group) => {
                out.push(4);
                group.put(out);
            }
            Self::SetGroupIf(seen, group) => {
                out.push(5);
                seen.put(out);
                group.put(out);
            }
            Self::DeleteGroup => out.push(6),
            Self::ChargeTo(account) => (7u8, *account).put(out),
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match u8::get(input)? {
            0 => Self::Set(BinaryValue::get(input)?, BinaryValue::get(input)?),
            1 => Self::SetIf(
                BinaryValue::get(input)?,
                BinaryValue::get(input)?,
                BinaryValue::get(input)?,
            ),
            2 => Self::Delete(BinaryValue::get(input)?),
            3 => Self::DeleteAll,
            4 => Self::SetGroup(BinaryValue::get(input)?),
            5 => Self::SetGroupIf(BinaryValue::get(input)?, BinaryValue::get(input)?),
            6 => Self::DeleteGroup,
            7 => Self::ChargeTo(BinaryValue::get(input)?),
            _ => return Err(Malformed("a position change of an unknown kind")),
        })
    }
}

/// The outcome for one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchVerdict {
    /// Stored now or, for a repeat, earlier.
    Stored {
        base_offset: Offset,
        append_ms: i64,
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
    /// A repeat whose offset is no longer known.
    TooOld,
    /// The topic was dropped.
    Gone,
    /// The part is not a record batch: a bug in the proposer.
    Unreadable,
}

impl BinaryValue for BatchVerdict {
    const MIN_LEN: usize = 1;

    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Stored {
                base_offset,
                append_ms,
                log_start,
                repeat,
            } => (repeat, ((base_offset, append_ms), log_start)).put(out),
            Self::OutOfOrder { expected, got } => (2u8, (expected, got)).put(out),
            Self::Fenced { current, got } => (3u8, (current, got)).put(out),
            Self::TooOld => out.push(4),
            Self::Gone => out.push(5),
            Self::Unreadable => out.push(6),
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match u8::get(input)? {
            repeat @ (0 | 1) => Self::Stored {
                base_offset: BinaryValue::get(input)?,
                append_ms: BinaryValue::get(input)?,
                log_start: BinaryValue::get(input)?,
                repeat: repeat == 1,
            },
            2 => Self::OutOfOrder {
                expected: BinaryValue::get(input)?,
                got: BinaryValue::get(input)?,
            },
            3 => Self::Fenced {
                current: BinaryValue::get(input)?,
                got: BinaryValue::get(input)?,
            },
            4 => Self::TooOld,
            5 => Self::Gone,
            6 => Self::Unreadable,
            _ => return Err(Malformed("a verdict of an unknown kind")),
        })
    }
}

/// The outcome of a change of positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PositionVerdict {
    Changed = 0,
    /// A condition failed.
    Moved = 1,
    /// The reader's account may not grow.
    NoRoom = 2,
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RangeAnswer {
    /// The outcome for each batch.
    Append(Vec<BatchVerdict>),
    /// The log start of each partition, `None` for a dropped one.
    TrimLogStart(Vec<Option<Offset>>),
    ChangePositions(PositionVerdict),
    DropTopic,
    /// This version can't read the command.
    NotUnderstood,
}

impl RangeAnswer {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32);
        match self {
            Self::Append(verdicts) => {
                out.push(APPEND);
                verdicts.iter().for_each(|verdict| verdict.put(&mut out));
            }
            Self::TrimLogStart(log_starts) => {
                out.push(TRIM_LOG_START);
                log_starts.iter().for_each(|log_start| log_start.put(&mut out));
            }
            Self::ChangePositions(verdict) => out.extend([CHANGE_POSITIONS, *verdict as u8]),
            Self::DropTopic => out.push(DROP_TOPIC),
            Self::NotUnderstood => out.push(NOT_UNDERSTOOD),
        }
        out.into()
    }

    pub(super) fn decode(mut input: &[u8]) -> Result<Self, Malformed> {
        let input = &mut input;
        let answer = match u8::get(input)? {
            APPEND => Self::Append(get_rest(input)?),
            TRIM_LOG_START => Self::TrimLogStart(get_rest(input)?),
            CHANGE_POSITIONS => Self::ChangePositions(match u8::get(input)? {
                0 => PositionVerdict::Changed,
                1 => PositionVerdict::Moved,
                2 => PositionVerdict::NoRoom,
                _ => return Err(Malformed("a verdict of an unknown kind")),
            }),
            DROP_TOPIC => Self::DropTopic,
            NOT_UNDERSTOOD => Self::NotUnderstood,
            _ => return Err(Malformed("an answer of an unknown kind")),
        };
        finish(input)?;
        Ok(answer)
    }
}
