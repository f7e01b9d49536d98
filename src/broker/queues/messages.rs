//! For each kind of request that a queue sends to a partition's leader, defines the matching response. The messages
//! come from `proto/tessaridb/queues/v1/requests.proto`.

use super::generated::queue_partition_response::Outcome;
use super::generated::queue_request::Operation;
use super::generated::{
    AcquireRequest, ChangeRequest, Changed, QueuePartitionResponse, ReadRequest, Ready, WaitRequest,
};
use super::{
    AcquireLimits, Acquired, FoundRecords, InspectedWindow, Inspection, QueueError, QueueResult, Records, Span,
    WindowSummary,
};
use record::{BatchDecodeError, BatchHeader, BatchLimits, RecordReader, RecordView};
use std::ops::{ControlFlow, Range};

/// A request about queues, for partitions that all have the same leader.
pub(super) trait LeaderRequest {
    /// The result that the request gets for each partition.
    type Response;

    fn into_operation(self) -> Operation;

    /// Extracts this request's result from one partition's response. A response that belongs to another kind of request
    /// yields [`QueueError::Unknown`].
    fn result(response: QueuePartitionResponse) -> QueueResult<Self::Response>;
}

macro_rules! leader_request {
    ($variant:ident, $request:ty, $response:ty) => {
        impl LeaderRequest for $request {
            type Response = $response;

            fn into_operation(self) -> Operation {
                Operation::$variant(self)
            }

            fn result(response: QueuePartitionResponse) -> QueueResult<$response> {
                match response.outcome {
                    Some(Outcome::$variant(response)) => Ok(response),
                    Some(Outcome::Error(code)) => Err(QueueError::try_from(code).unwrap_or(QueueError::Unknown)),
                    _ => Err(QueueError::Unknown),
                }
            }
        }

        impl From<QueueResult<$response>> for QueuePartitionResponse {
            fn from(result: QueueResult<$response>) -> Self {
                let outcome = result.map_or_else(|error| Outcome::Error(error.into()), Outcome::$variant);
                Self {
                    outcome: Some(outcome),
                    omitted_bytes: None,
                }
            }
        }
    };
}

leader_request!(Acquire, AcquireRequest, Acquired);
leader_request!(Change, ChangeRequest, Changed);
leader_request!(Read, ReadRequest, FoundRecords);
leader_request!(Inspect, Inspection, InspectedWindow);
leader_request!(Wait, WaitRequest, Ready);

impl AcquireLimits {
    /// Limits of at most `records` records and about `bytes` bytes.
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

    pub(super) fn subtract(&mut self, acquired: &Acquired) {
        let count = acquired.records.count();
        self.records = if acquired.is_isolated { 0 } else { self.records - count };
        self.bytes -= acquired.records.bytes() as i64;
        self.has_records |= count > 0;
    }
}

impl WindowSummary {
    /// The number of records that are not finished.
    pub fn lag(&self) -> i64 {
        self.waiting + self.held + self.unwritten
    }
}

/// One decoded record from the response to a queue request.
pub struct QueueRecord<'a> {
    pub record: RecordView<'a>,
    pub header: BatchHeader,
    /// The append time of the record's batch, in milliseconds since the epoch.
    pub append_ms: i64,
    /// The time part of the record's Redis id. See [`crate::StoredBatch::id_ms`].
    pub id_ms: Option<i64>,
    pub span: Span,
}

impl Records {
    /// The number of records.
    pub fn count(&self) -> i64 {
        self.spans.iter().map(Span::records).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The total size of the batches.
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }

    /// Decodes the records whose offsets are in `self.spans`, and calls `visit` with each in order, until `visit`
    /// breaks. Returns the offsets that remain, beginning with the record at which `visit` broke. Decoding can take
    /// long.
    ///
    /// # Errors
    /// A batch can't be decoded.
    pub fn visit(&self, visit: impl FnMut(QueueRecord<'_>) -> ControlFlow<()>) -> Result<Vec<Range<i64>>, QueueError> {
        self.visit_within(|_| true, visit)
    }

    /// Like [`Self::visit`], but also stops if `reserve` refuses memory. See [`RecordReader::next_within`].
    pub fn visit_within(
        &self,
        mut reserve: impl FnMut(usize) -> bool,
        mut visit: impl FnMut(QueueRecord<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Range<i64>>, QueueError> {
        let mut spans = self.spans.iter().peekable();
        let mut next = 0;
        for batch in &self.batches {
            let mut records = RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            let header = *records.header();
            loop {
                let record = match records.next_within(&mut reserve) {
                    Err(error) if error.refused_memory().is_some() => {
                        let rest = spans.filter(|span| span.end > next);
                        return Ok(rest.map(|span| span.start.max(next)..span.end).collect());
                    }
                    record => record?,
                };
                let Some(record) = record else { break };
                let offset = record.offset.0;
                next = offset + 1;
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
