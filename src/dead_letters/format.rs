//! The content of dead letters. If a record is too large for the dead-letter topic, its dead letter only says where the
//! record is.

use crate::DeadLetterWriter;
use broker::AppendBatch;
use broker::queues::{QueueError, QueueRecord, RecordState, Records};
use cluster::catalog::{CatalogState, GroupSetting, Queue, Topic};
use ql::exec::{record_memory, record_value};
use ql::json::{Document, TYPES_HEADER};
use ql::{MessagePosition, Object};
use record::{BatchBuilder, BatchHeader, BuildError, NewRecord};
use std::ops::ControlFlow;
use std::sync::Arc;
use storage::ids::PartitionId;

/// A batch takes no further dead letter once it has this size.
const BATCH_BYTES: usize = 512 << 10;

/// The largest record that is copied into a dead letter, even if the dead-letter topic accepts larger ones.
const MAX_COPIED_BYTES: usize = 16 << 20;
/// Maximum bytes of memory for a record's decoded value in a TessariQL dead letter. A larger value is left out of the
/// dead letter.
const MAX_DECODED_BYTES: usize = 64 << 20;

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
                    writer.names.for_scope(state, group_scope).listed_name(source),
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
        Self {
            group: queue.group.clone(),
            source: name.unwrap_or_else(|| source.full_name()),
            partition,
            layout,
            stays_in_database: source.database == topic.database,
            topic: topic.clone(),
            max_bytes: MAX_COPIED_BYTES.min(topic.max_bytes.unwrap_or(writer.max_message_bytes) as usize),
            now_ms: writer.broker.now_ms(),
        }
    }

    /// Encodes dead letters for as many records of `found` as fit into one batch. This can take long.
    ///
    /// Returns the batch, or `None` if no record was encoded. Also returns the offset of the first record that did not
    /// fit, or `i64::MAX` if all records fit.
    pub fn encode(&self, found: &Records) -> Result<(Option<AppendBatch>, i64), QueueError> {
        let mut builder = BatchBuilder::new().append_time(self.now_ms);
        if matches!(self.layout, Layout::Message { .. }) {
            builder = builder.attributes(BatchHeader::DOCUMENTS);
        }
        let rest = found.visit(|record| {
            let pushed = match self.layout {
                _ if builder.uncompressed_len() >= BATCH_BYTES => return ControlFlow::Break(()),
                Layout::Share { copies_record } => self.push_record(&mut builder, &record, copies_record),
                Layout::Message { has_partition } => self.push_message(&mut builder, &record, has_partition),
            };
            pushed.map_or(ControlFlow::Break(()), ControlFlow::Continue)
        })?;
        let end = rest.first().map_or(i64::MAX, |rest| rest.start);
        if builder.count() == 0 {
            return Ok((None, end));
        }
        let bytes = builder.build().map_err(|_| QueueError::Unreadable)?;
        let index = self.partition % self.topic.partitions.len() as u32;
        let batch = AppendBatch {
            partition: PartitionId {
                topic: self.topic.id,
                index,
            },
            range: self.topic.partitions[index as usize],
            header: BatchHeader::parse(&bytes).map_err(|_| QueueError::Unreadable)?,
            bytes,
            log_append_time: true,
            resumes: false,
        };
        Ok((Some(batch), end))
    }

    fn push_record(
        &self,
        builder: &mut BatchBuilder,
        found: &QueueRecord<'_>,
        copies_record: bool,
    ) -> Result<(), BuildError> {
        let record = found.record;
        let cause = match found.span.state() {
            RecordState::Rejected => "Offset rejected by client.",
            _ => "Offset delivery count exceeded the threshold.",
        };
        let headers = [
            ("__dlq.errors.topic", self.source.clone()),
            ("__dlq.errors.partition", self.partition.to_string()),
            ("__dlq.errors.offset", record.offset.to_string()),
            ("__dlq.errors.group", self.group.to_string()),
            ("__dlq.errors.delivery.count", found.span.deliveries.to_string()),
            ("__dlq.errors.message", cause.to_owned()),
        ];
        let bytes: usize = [record.key, record.value].into_iter().flatten().map(<[u8]>::len).sum();
        let is_copied = copies_record && self.stays_in_database && bytes <= self.max_bytes;
        builder.push(NewRecord {
            key: record.key.filter(|_| is_copied),
            value: record.value.filter(|_| is_copied),
            headers: &headers.each_ref().map(|(name, value)| (*name, Some(value.as_bytes()))),
            ..NewRecord::default()
        })
    }

    fn push_message(
        &self,
        builder: &mut BatchBuilder,
        found: &QueueRecord<'_>,
        has_partition: bool,
    ) -> Result<(), BuildError> {
        let mut reference = Object::from([
            ("deliveries".to_owned(), found.span.deliveries.into()),
            ("group".to_owned(), (*self.group).into()),
            ("position".to_owned(), MessagePosition::of(found.record.offset).into()),
            ("topic".to_owned(), self.source.as_str().into()),
        ]);
        reference.extend(has_partition.then(|| ("partition".to_owned(), self.partition.into())));
        let mut whole = reference.clone();
        if self.stays_in_database && record_memory(&found.record, &found.header) <= MAX_DECODED_BYTES {
            whole.insert("value".to_owned(), record_value(&found.record, &found.header));
        }
        let document = Document::encode(&whole, &[], self.max_bytes)
            .or_else(|| Document::encode(&reference, &[], MAX_COPIED_BYTES));
        let types = document.as_ref().and_then(|document| document.types.as_deref());
        builder.push(NewRecord {
            value: document.as_ref().map(|document| &document.json[..]),
            headers: types.map(|types| (TYPES_HEADER, Some(types))).as_slice(),
            ..NewRecord::default()
        })
    }
}
