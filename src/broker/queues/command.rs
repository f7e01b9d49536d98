//! The commands of a window, as they are in a range's log. Times are milliseconds since the epoch, by the leader's clock.

use crate::entry_ids::{EntryId, offset_of};
use cluster::catalog::Queue;
use cluster::peer::proto::{Account, GroupCursor};
use crc_fast::CrcAlgorithm;
use prost::{Enumeration, Message, Oneof};
use std::ops::Range;
use storage::ids::{PartitionId, QueueId};

/// One partition of a queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct QueuePartition {
    #[prost(uint64, tag = "1")]
    pub(crate) topic: u64,
    /// The partition's number.
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(uint64, tag = "3")]
    pub(crate) queue: u64,
}

impl QueuePartition {
    /// The partition of a queue with this number.
    pub fn new(queue: &Queue, index: u32) -> Self {
        Self {
            topic: queue.topic.0,
            index,
            queue: queue.id.0,
        }
    }

    /// The partition of the topic.
    pub fn partition(self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }

    /// The queue.
    pub fn queue(self) -> QueueId {
        QueueId(self.queue)
    }
}

/// A client that takes records. The default is one without a name.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Worker {
    /// Its name within the group.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Set if its locks belong to a connection. Only that session can acknowledge them. They end with the worker's next
    /// session, and with the leader's term.
    #[prost(fixed64, optional, tag = "2")]
    pub session: Option<u64>,
    /// Whether the window remembers it while it holds nothing.
    #[prost(bool, tag = "3")]
    pub is_listed: bool,
}

impl Worker {
    /// Stands for the name in a [`Span`](super::Span). A forged collision gains nothing: any worker may use any name.
    pub fn key(&self) -> u64 {
        crc_fast::checksum(CrcAlgorithm::Crc64Nvme, self.name.as_bytes())
    }
}

/// Changes one window. It has all that the change depends on, because copies differ in their clocks, catalogs and logs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WindowCommand {
    #[prost(message, required, tag = "1")]
    pub target: QueuePartition,
    /// The command is refused in an entry of another term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(int64, tag = "3")]
    pub now_ms: i64,
    /// The first offset, the cursor and the account of the window, if it does not exist yet.
    #[prost(int64, tag = "4")]
    pub start: i64,
    #[prost(message, optional, tag = "11")]
    pub cursor: Option<GroupCursor>,
    #[prost(message, required, tag = "5")]
    pub account: Account,
    /// The limit on the memory of the range's windows.
    #[prost(uint64, tag = "6")]
    pub max_bytes: u64,
    #[prost(uint64, optional, tag = "7")]
    pub lock_ms: Option<u64>,
    #[prost(uint32, optional, tag = "8")]
    pub max_deliveries: Option<u32>,
    /// Whether rejected and exhausted records stay until their dead letters are written.
    #[prost(bool, tag = "9")]
    pub has_dead_letters: bool,
    #[prost(message, required, tag = "10")]
    pub worker: Worker,
    /// `None`: only locks and delays end.
    #[prost(oneof = "WindowChange", tags = "20, 21, 22, 23, 24, 25, 26, 27")]
    pub change: Option<WindowChange>,
}

/// A change of one partition of a queue. Its answer counts the records that it has changed.
#[derive(Clone, PartialEq, Oneof)]
pub enum WindowChange {
    /// Gives records to the worker. Only [`Queues::acquire`](super::Queues::acquire) can plan it.
    #[prost(message, tag = "20")]
    Acquire(Acquisition),
    /// Decides what becomes of held records. A session must hold all of them. For other workers, the rest is ignored.
    #[prost(message, tag = "21")]
    Acknowledge(Acknowledgements),
    /// Moves held records to the worker.
    #[prost(message, tag = "22")]
    Claim(Claim),
    /// Sets the next new offset, at most to the end of the log.
    #[prost(message, tag = "23")]
    Reset(Reset),
    /// Releases all records of the worker's session.
    #[prost(message, tag = "24")]
    EndSession(()),
    /// Lists the worker. Counts 1 if it is new.
    #[prost(message, tag = "25")]
    AddWorker(()),
    /// Accepts all records of the worker, and forgets it.
    #[prost(message, tag = "26")]
    RemoveWorker(()),
    /// Removes the window of a dropped queue.
    #[prost(message, tag = "27")]
    Delete(()),
}

impl WindowChange {
    /// The same outcome for all these offsets.
    pub fn acknowledge(outcome: Acknowledgement, offsets: impl IntoIterator<Item = Range<i64>>) -> Self {
        Self::Acknowledge(Acknowledgements::of(outcome, offsets))
    }

    /// Accepts the held records that have these ids.
    pub fn accept_ids(ids: &[EntryId]) -> Self {
        let runs = ids.iter().filter_map(|id| {
            let start = offset_of(*id)?.0;
            Some(AcknowledgedRun {
                start,
                end: start + 1,
                outcome: Acknowledgement::Accept.into(),
                id_ms: Some(id.ms.try_into().ok()?),
            })
        });
        Self::Acknowledge(Acknowledgements {
            runs: runs.collect(),
            delay_ms: 0,
        })
    }
}

/// What the leader has found in its log.
#[derive(Clone, PartialEq, Message)]
pub struct Acquisition {
    /// Ascending.
    #[prost(message, repeated, tag = "1")]
    pub(super) runs: Vec<OffsetRun>,
    /// The offsets of the log.
    #[prost(int64, tag = "2")]
    pub(super) log_start: i64,
    #[prost(int64, tag = "3")]
    pub(super) log_end: i64,
}

/// Consecutive offsets of a log, `start..end`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct OffsetRun {
    #[prost(int64, tag = "1")]
    pub start: i64,
    #[prost(int64, tag = "2")]
    pub end: i64,
    /// Retention or compaction has removed their records.
    #[prost(bool, tag = "3")]
    pub is_gone: bool,
    /// See [`Span::id_ms`](super::Span::id_ms).
    #[prost(int64, tag = "4")]
    pub id_ms: i64,
}

impl OffsetRun {
    /// Its offsets.
    pub fn offsets(&self) -> Range<i64> {
        self.start..self.end
    }
}

/// What becomes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Acknowledgement {
    /// It is finished.
    Accept = 0,
    /// It is delivered again, unless it has reached the limit.
    Release = 1,
    /// It becomes a dead letter.
    Reject = 2,
    /// Its lock begins again.
    Renew = 3,
    /// It has not reached the worker, so the delivery does not count.
    Undo = 4,
    /// Its dead letter is written. This applies to rejected and exhausted records, not to held ones.
    Archive = 5,
}

/// The outcomes for some records.
#[derive(Clone, PartialEq, Message)]
pub struct Acknowledgements {
    #[prost(message, repeated, tag = "1")]
    pub(super) runs: Vec<AcknowledgedRun>,
    /// How long released records wait, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub delay_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct AcknowledgedRun {
    #[prost(int64, tag = "1")]
    pub start: i64,
    #[prost(int64, tag = "2")]
    pub end: i64,
    #[prost(enumeration = "Acknowledgement", tag = "3")]
    pub outcome: i32,
    /// If it is set, records with another id time are left as they are.
    #[prost(int64, optional, tag = "4")]
    pub id_ms: Option<i64>,
}

impl Acknowledgements {
    /// The same outcome for all these offsets.
    pub fn of(outcome: Acknowledgement, offsets: impl IntoIterator<Item = Range<i64>>) -> Self {
        let mut all = Self::default();
        offsets.into_iter().for_each(|offsets| all.push(outcome, offsets));
        all
    }

    /// Adds an outcome.
    pub fn push(&mut self, outcome: Acknowledgement, Range { start, end }: Range<i64>) {
        match self.runs.last_mut() {
            Some(last) if last.end == start && last.outcome() == outcome => last.end = end,
            _ => self.runs.push(AcknowledgedRun {
                start,
                end,
                outcome: outcome.into(),
                id_ms: None,
            }),
        }
    }
}

/// Redis's XCLAIM. Its answer has a span for each record that was moved.
#[derive(Clone, PartialEq, Message)]
pub struct Claim {
    /// The records, in any order.
    #[prost(message, repeated, tag = "1")]
    pub ids: Vec<EntryId>,
    /// Only records that were delivered at least so many milliseconds ago.
    #[prost(int64, tag = "2")]
    pub min_idle_ms: i64,
    /// Only records that the worker holds already.
    #[prost(bool, tag = "3")]
    pub only_own: bool,
    /// Also records that no worker holds.
    #[prost(bool, tag = "4")]
    pub is_forced: bool,
    /// Whether it counts as a delivery.
    #[prost(bool, tag = "5")]
    pub is_delivery: bool,
    /// Sets the number of deliveries instead.
    #[prost(uint32, optional, tag = "6")]
    pub deliveries: Option<u32>,
    /// The records count as delivered so many milliseconds ago.
    #[prost(int64, tag = "7")]
    pub idle_ms: i64,
}

/// Moves a queue within a partition.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Reset {
    /// The next new offset.
    #[prost(int64, tag = "1")]
    pub to: i64,
    /// Set by Redis's XGROUP SETID, after which workers keep their records. Other unfinished records are forgotten in any
    /// case.
    #[prost(message, optional, tag = "2")]
    pub cursor: Option<GroupCursor>,
}
