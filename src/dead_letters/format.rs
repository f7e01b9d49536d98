//! The content of dead letters. If a record is too large to be copied, or has been deleted, its dead letter has only
//! the record's position.

use crate::DeadLetterWriter;
use broker::queues::{FoundRecords, QueueError, QueueRecord, RecordState, Span};
use broker::{AppendBatch, topic_encoding};
use cluster::catalog::{CatalogState, GroupSetting, Queue, Topic};
use ql::exec::{record_memory, record_value};
use ql::json::{Document, TYPES_HEADER};
use ql::{MessagePosition, Object};
use record::{BatchBuilder, BatchHeader, BuildError, Compression, NewRecord, Offset, Recompression};
use std::ops::ControlFlow;
use std::sync::Arc;
use storage::ids::PartitionId;

/// A batch takes no further dead letter once it has this size.
const BATCH_BYTES: usize = 512 << 10;

/// The largest record that is copied into a dead letter, even if the dead-letter topic accepts larger ones.
const MAX_COPIED_BYTES: usize = 16 << 20;
/// Maximum bytes of memory for a record's decoded value in a TessariQL dead letter. A larger value is left out of the
/// dead letter.
const MAX_DECODED_BYTES: usize = 128 << 20;
/// The largest JSON of a TessariQL dead letter. Hexadecimal doubles the record.
const MAX_JSON_BYTES: usize = 3 * MAX_COPIED_BYTES;

/// The format and the destination of the dead letters from one partition of a queue.
pub(crate) struct DeadLetterFormat {
    group: Arc<str>,
    /// The queue's topic, under the name that its clients use.
    source: String,
    partition: u32,
    layout: Layout,
    /// Whether the dead-letter topic is in the queue's database. If not, another team may read that topic, so a dead
    /// letter contains only a reference to the failed record, and no copy of it.
    stays_in_database: bool,
    topic: Arc<Topic>,
    /// The topic's codec. Its level does not apply, because one writer serves the queues of all tenants.
    codec: Option<Compression>,
    /// The largest key and value that are copied, together.
    max_bytes: usize,
    now_ms: i64,
}

enum Layout {
    /// A record with the headers of KIP-1191.
    Share { copies_record: bool },
    /// A TessariQL message that describes the failed record. It names the record's partition if `has_partition`, which
    /// is set for source topics with several partitions.
    Message { has_partition: bool },
}

/// A record that needs a dead letter.
struct FailedRecord<'a> {
    offset: Offset,
    span: Span,
    /// `None` if the record has been deleted from the log.
    content: Option<QueueRecord<'a>>,
}

/// The records of `spans` that `found` reports as deleted, in ascending order.
fn deleted_records(found: &FoundRecords, spans: &[Span]) -> impl Iterator<Item = FailedRecord<'static>> {
    let offsets = found
        .runs
        .iter()
        .filter(|run| run.is_gone)
        .flat_map(|run| run.offsets());
    offsets.filter_map(|offset| {
        Some(FailedRecord {
            offset: Offset(offset),
            span: *spans.get(spans.partition_point(|span| span.end <= offset))?,
            content: None,
        })
    })
}

impl DeadLetterFormat {
    pub fn new(
        writer: &DeadLetterWriter,
        state: &CatalogState,
        queue: &Queue,
        (source, partition): (&Topic, u32),
        topic: &Arc<Topic>,
    ) -> Self {
        let (name, layout) = match queue.share_group_scope() {
            Some(group_scope) => {
                let copies_record = state
                    .group_settings(group_scope, &queue.group)
                    .flag(GroupSetting::CopiesDeadRecords)
                    == Some(true);
                (
                    writer.names.for_scope(state, group_scope, None).name_of(state, source),
                    Layout::Share { copies_record },
                )
            }
            None => {
                let has_partition = source.partitions.len() > 1;
                (
                    (source.database == topic.database).then(|| source.name.clone()),
                    Layout::Message { has_partition },
                )
            }
        };
        // A dead letter is larger than its record, which may also have arrived compressed. So the limit of the
        // dead-letter topic applies only if it was set lower than that of the queue's topic.
        let limit = |topic: &Topic| topic.max_bytes.unwrap_or(writer.max_message_bytes) as usize;
        let lower_limit = Some(limit(topic)).filter(|own| *own < limit(source));
        Self {
            group: queue.group.clone(),
            source: name.unwrap_or_else(|| source.full_name()),
            partition,
            layout,
            stays_in_database: source.database == topic.database,
            topic: topic.clone(),
            codec: topic_encoding(state, topic).map(|encoding| encoding.codec),
            max_bytes: MAX_COPIED_BYTES.min(lower_limit.unwrap_or(usize::MAX)),
            now_ms: writer.broker.now_ms(),
        }
    }

    /// Encodes dead letters for as many records of `found` as fit into one batch. `found` is the result of reading
    /// `spans`. This can take long.
    ///
    /// Returns the batch, or `None` if no record was encoded. Also returns the offset of the first record that did not
    /// fit, or `i64::MAX` if all records fit.
    pub fn encode(&self, found: &FoundRecords, spans: &[Span]) -> Result<(Option<AppendBatch>, i64), QueueError> {
        let mut builder = BatchBuilder::new().append_time(self.now_ms);
        if matches!(self.layout, Layout::Message { .. }) {
            builder = builder.attributes(BatchHeader::DOCUMENTS);
        }
        let mut end = i64::MAX;
        let mut push = |failed: FailedRecord<'_>| {
            let is_pushed = match self.layout {
                _ if builder.uncompressed_len() >= BATCH_BYTES => false,
                Layout::Share { copies_record } => self.push_record(&mut builder, &failed, copies_record).is_ok(),
                Layout::Message { has_partition } => self.push_message(&mut builder, &failed, has_partition).is_ok(),
            };
            if is_pushed {
                return ControlFlow::Continue(());
            }
            end = failed.offset.0;
            ControlFlow::Break(())
        };
        let mut deleted = deleted_records(found, spans).peekable();
        let rest = found.records.visit(|stored| {
            let offset = stored.record.offset;
            while let Some(earlier) = deleted.next_if(|failed| failed.offset < offset) {
                push(earlier)?;
            }
            push(FailedRecord {
                offset,
                span: stored.span,
                content: Some(stored),
            })
        })?;
        if rest.is_empty() {
            // If the batch fills up, `push` sets `end`.
            let _ = deleted.try_for_each(push);
        }
        if builder.count() == 0 {
            return Ok((None, end));
        }
        let bytes = builder.build().map_err(|_| QueueError::Unreadable)?;
        let header = BatchHeader::parse(&bytes).map_err(|_| QueueError::Unreadable)?;
        let job = self
            .codec
            .map(|codec| Recompression::of_uncompressed(header, codec.into()));
        let compressed = job.and_then(|job| job.run(&bytes, || true).ok());
        let (header, bytes) = compressed.unwrap_or((header, bytes));
        let index = self.partition % self.topic.partitions.len() as u32;
        let batch = AppendBatch {
            partition: PartitionId {
                topic: self.topic.id,
                index,
            },
            range: self.topic.partitions[index as usize],
            header,
            bytes,
            log_append_time: true,
            resumes: false,
        };
        Ok((Some(batch), end))
    }

    /// The record, if its dead letter may have a copy of it.
    fn copied<'f, 'r>(&self, failed: &'f FailedRecord<'r>) -> Option<&'f QueueRecord<'r>> {
        failed.content.as_ref().filter(|found| {
            let parts = [found.record.key, found.record.value].into_iter().flatten();
            self.stays_in_database && parts.map(<[u8]>::len).sum::<usize>() <= self.max_bytes
        })
    }

    fn push_record(
        &self,
        builder: &mut BatchBuilder,
        failed: &FailedRecord<'_>,
        copies_record: bool,
    ) -> Result<(), BuildError> {
        let copied = self.copied(failed).filter(|_| copies_record);
        let cause = match failed.span.state() {
            RecordState::Rejected => "Offset rejected by client.",
            _ => "Offset delivery count exceeded the threshold.",
        };
        let headers = [
            ("__dlq.errors.topic", self.source.clone()),
            ("__dlq.errors.partition", self.partition.to_string()),
            ("__dlq.errors.offset", failed.offset.to_string()),
            ("__dlq.errors.group", self.group.to_string()),
            ("__dlq.errors.delivery.count", failed.span.deliveries.to_string()),
            ("__dlq.errors.message", cause.to_owned()),
        ];
        builder.push(NewRecord {
            key: copied.and_then(|found| found.record.key),
            value: copied.and_then(|found| found.record.value),
            headers: &headers.each_ref().map(|(name, value)| (*name, Some(value.as_bytes()))),
            ..NewRecord::default()
        })
    }

    fn push_message(
        &self,
        builder: &mut BatchBuilder,
        failed: &FailedRecord<'_>,
        has_partition: bool,
    ) -> Result<(), BuildError> {
        let mut reference = Object::from([
            ("deliveries".to_owned(), failed.span.deliveries.into()),
            ("group".to_owned(), (*self.group).into()),
            ("position".to_owned(), MessagePosition::of(failed.offset).into()),
            ("topic".to_owned(), self.source.as_str().into()),
        ]);
        reference.extend(has_partition.then(|| ("partition".to_owned(), self.partition.into())));
        let mut whole = reference.clone();
        if let Some(found) = self.copied(failed)
            && record_memory(&found.record, &found.header) <= MAX_DECODED_BYTES
        {
            whole.insert("value".to_owned(), record_value(&found.record, &found.header));
        }
        let document =
            Document::encode(&whole, &[], MAX_JSON_BYTES).or_else(|| Document::encode(&reference, &[], MAX_JSON_BYTES));
        let types = document.as_ref().and_then(|document| document.types.as_deref());
        builder.push(NewRecord {
            value: document.as_ref().map(|document| &document.json[..]),
            headers: types.map(|types| (TYPES_HEADER, Some(types))).as_slice(),
            ..NewRecord::default()
        })
    }
}
