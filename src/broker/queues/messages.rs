//! Requests to the leader of a queue's partitions, and their answers.

use super::command::{OffsetRun, QueuePartition, WindowChange, Worker};
use super::spans::{KnownWorker, Span};
use super::{GroupCursor, QueueError, QueueResult};
use crate::StoredBatch;
use crate::entry_ids::EntryId;
use prost::{Message, Oneof};
use record::{BatchDecodeError, BatchHeader, BatchLimits, RecordReader, RecordView};
use std::ops::{ControlFlow, Range};

#[derive(Clone, Message)]
pub(super) struct QueueRequest {
    #[prost(message, required, tag = "1")]
    pub worker: Worker,
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<QueueTask>,
    #[prost(oneof = "QueueOperation", tags = "3, 4, 5, 6, 7")]
    pub operation: Option<QueueOperation>,
}

#[derive(Clone, Message)]
pub(super) struct QueueTask {
    #[prost(message, required, tag = "1")]
    pub target: QueuePartition,
    #[prost(oneof = "WindowChange", tags = "20, 21, 22, 23, 24, 25, 26, 27")]
    pub change: Option<WindowChange>,
}

/// See the methods of [`Queues`](super::Queues) with these names.
#[derive(Clone, Oneof)]
pub(super) enum QueueOperation {
    #[prost(message, tag = "3")]
    Acquire(AcquireLimits),
    #[prost(message, tag = "4")]
    Change(()),
    #[prost(message, tag = "5")]
    Read(RecordQuery),
    #[prost(message, tag = "6")]
    Inspect(Inspection),
    /// In milliseconds.
    #[prost(uint64, tag = "7")]
    Wait(u64),
}

/// How much a worker takes, from all partitions together.
#[derive(Clone, Copy, Message)]
pub struct AcquireLimits {
    /// Most records. At most [`MAX_RECORDS`](super::MAX_RECORDS) count.
    #[prost(int64, tag = "1")]
    pub records: i64,
    /// No further batch is read once so many bytes are.
    #[prost(int64, tag = "2")]
    pub bytes: i64,
    /// Whether the rest of the last batch is taken, too. Then no other worker must read that batch.
    #[prost(bool, tag = "3")]
    pub completes_batch: bool,
    /// Whether the worker has got records from another partition.
    #[prost(bool, tag = "4")]
    pub(super) has_records: bool,
}

impl AcquireLimits {
    /// At most so many records, and about so many bytes.
    pub fn new(records: usize, bytes: usize) -> Self {
        let records = records.min(super::MAX_RECORDS) as i64;
        Self {
            records,
            bytes: bytes.try_into().unwrap_or(i64::MAX),
            ..Self::default()
        }
    }

    pub(super) fn is_reached(&self) -> bool {
        self.records <= 0 || self.bytes <= 0
    }

    pub(super) fn subtract(&mut self, answer: &QueueAnswer) {
        self.records = if answer.is_isolated {
            0
        } else {
            self.records - answer.count
        };
        self.bytes -= answer.bytes() as i64;
        self.has_records |= answer.count > 0;
    }
}

#[derive(Clone, Message)]
pub(super) struct RecordQuery {
    #[prost(message, repeated, tag = "1")]
    pub spans: Vec<Span>,
    #[prost(message, required, tag = "2")]
    pub limits: AcquireLimits,
}

/// What to show of a window besides its summary. The default: nothing.
#[derive(Clone, Copy, Message)]
pub struct Inspection {
    /// Whether to list all workers. Those of the listed records are always there.
    #[prost(bool, tag = "1")]
    pub has_workers: bool,
    /// Lists up to so many held records, at most [`MAX_RECORDS`](super::MAX_RECORDS).
    #[prost(uint64, tag = "2")]
    pub records: u64,
    /// Only from this id on.
    #[prost(message, required, tag = "3")]
    pub from: EntryId,
    /// Only those of the worker with this [key](Worker::key).
    #[prost(fixed64, optional, tag = "4")]
    pub holder: Option<u64>,
    /// Only those that were delivered at least so many milliseconds ago.
    #[prost(int64, tag = "5")]
    pub min_idle_ms: i64,
}

/// The state of a queue in one partition. Counts include the gaps of compaction that no worker has reached yet.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct WindowSummary {
    /// The first offset that is stored, and not finished.
    #[prost(int64, tag = "1")]
    pub start: i64,
    /// The first new offset.
    #[prost(int64, tag = "2")]
    pub next: i64,
    /// The number of records that are new, available or delayed.
    #[prost(int64, tag = "3")]
    pub waiting: i64,
    /// The number of held records.
    #[prost(int64, tag = "4")]
    pub held: i64,
    /// The number of rejected and exhausted records whose dead letters are not written yet.
    #[prost(int64, tag = "5")]
    pub unwritten: i64,
    /// The number of the other rejected and exhausted records.
    #[prost(int64, tag = "6")]
    pub archived: i64,
    /// The number of known workers.
    #[prost(int64, tag = "7")]
    pub workers: i64,
    /// The id of the last held record.
    #[prost(message, optional, tag = "8")]
    pub last_held: Option<EntryId>,
    /// The leader's time, in milliseconds since the epoch.
    #[prost(int64, tag = "9")]
    pub now_ms: i64,
    /// The progress as Redis clients see it.
    #[prost(message, required, tag = "10")]
    pub cursor: GroupCursor,
}

impl WindowSummary {
    /// The number of records that are not finished.
    pub fn lag(&self) -> i64 {
        self.waiting + self.held + self.unwritten
    }
}

/// The answer for one partition.
#[derive(Clone, Message)]
pub struct QueueAnswer {
    #[prost(enumeration = "QueueError", optional, tag = "1")]
    pub(super) error: Option<i32>,
    /// The number of records that were changed or read.
    #[prost(int64, tag = "2")]
    pub count: i64,
    /// The records that were acquired, claimed, read or listed. Ascending, except for a claim.
    #[prost(message, repeated, tag = "3")]
    pub spans: Vec<Span>,
    /// The batches with the records that were acquired or read. They may have others, too.
    #[prost(message, repeated, tag = "4")]
    pub batches: Vec<StoredBatch>,
    /// Of a read: the offsets that it has looked at.
    #[prost(message, repeated, tag = "5")]
    pub runs: Vec<OffsetRun>,
    /// Of an inspection.
    #[prost(message, required, tag = "6")]
    pub summary: WindowSummary,
    /// Of an inspection.
    #[prost(message, repeated, tag = "7")]
    pub workers: Vec<KnownWorker>,
    /// The records have failed often, so the worker must get no others with them.
    #[prost(bool, tag = "8")]
    pub(super) is_isolated: bool,
}

/// A record of an answer.
#[allow(missing_docs)]
pub struct QueueRecord<'a> {
    pub record: RecordView<'a>,
    pub header: BatchHeader,
    /// Milliseconds since the epoch.
    pub append_ms: i64,
    /// See [`StoredBatch::id_ms`].
    pub id_ms: Option<i64>,
    pub span: Span,
}

impl QueueAnswer {
    pub(crate) fn from_result(result: QueueResult) -> Self {
        result.unwrap_or_else(|error| Self {
            error: Some(error.into()),
            ..Self::default()
        })
    }

    pub(super) fn into_result(self) -> QueueResult {
        if self.error.is_some() {
            Err(self.error())
        } else {
            Ok(self)
        }
    }

    /// The size of its batches.
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }

    /// Decodes the records of its spans in order, until `visit` declines one. Returns the offsets from that one on. Can take
    /// long.
    ///
    /// # Errors
    /// A batch can't be decoded.
    pub fn visit(
        &self,
        mut visit: impl FnMut(QueueRecord<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Range<i64>>, QueueError> {
        let mut spans = self.spans.iter().peekable();
        for batch in &self.batches {
            let mut records = RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            let header = *records.header();
            while let Some(record) = records.next()? {
                let offset = record.offset.0;
                while spans.next_if(|span| span.end <= offset).is_some() {}
                let Some(&&span) = spans.peek() else { break };
                if span.start <= offset
                    && visit(QueueRecord {
                        record,
                        header,
                        append_ms: batch.append_ms,
                        id_ms: batch.id_ms,
                        span,
                    })
                    .is_break()
                {
                    return Ok(spans.map(|span| span.start.max(offset)..span.end).collect());
                }
            }
        }
        Ok(Vec::new())
    }
}

impl From<BatchDecodeError> for QueueError {
    fn from(error: BatchDecodeError) -> Self {
        tracing::error!(%error, "can't decode a stored batch");
        Self::Unreadable
    }
}

/// One answer for each task.
#[derive(Message)]
pub(super) struct QueueAnswers {
    #[prost(message, repeated, tag = "1")]
    pub answers: Vec<QueueAnswer>,
}
