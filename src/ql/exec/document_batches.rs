//! Packs messages that are written together into as few batches as their topics' limits allow.

use super::super::error::ErrorKind;
use super::super::json::{Document, TYPES_HEADER};
use broker::AppendBatch;
use cluster::catalog::Topic;
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::collections::BTreeMap;
use storage::clock::own_ms;
use storage::ids::{PartitionId, RangeId};

/// The highest size limit, in bytes, for a batch that is built here, even if the topic allows more. Consumers
/// based on librdkafka get stuck at a batch of 100 MB.
const MAX_BATCH_LIMIT: usize = 16 << 20;
/// Maximum bytes that a record needs besides its key, its value and the value of its `tessari.types` header: the length
/// and number fields, and that header's name.
const RECORD_OVERHEAD: usize = 64;

/// A message that is ready to be appended.
pub struct EncodedMessage {
    pub partition: u32,
    pub(super) key: Option<Vec<u8>>,
    pub(super) document: Document,
    /// The message joins no batch that would then have more bytes.
    pub(super) limit: usize,
}

/// For each message, the index of its batch and its index within that batch.
type Locations = Vec<(usize, i64)>;

/// The batches of one partition are in the order of their messages.
#[derive(Default)]
pub struct DocumentBatches {
    builders: Vec<(PartitionId, RangeId, BatchBuilder)>,
    /// For each partition, the index of the builder that is being filled.
    open: BTreeMap<PartitionId, usize>,
    locations: Locations,
}

impl DocumentBatches {
    /// # Errors
    /// The partition does not exist, or the message does not fit into any batch.
    pub fn add(&mut self, topic: &Topic, message: &EncodedMessage) -> Result<(), ErrorKind> {
        let partition = PartitionId::new(topic.id.0, message.partition);
        let at = match self.open.get(&partition) {
            Some(&at) if message.fits_into(&self.builders[at].2) => at,
            _ => {
                let range = topic.partitions.get(message.partition as usize);
                let range = range.ok_or_else(|| not_built("no such partition"))?;
                let builder = BatchBuilder::new().attributes(BatchHeader::DOCUMENTS);
                self.open.insert(partition, self.builders.len());
                self.builders.push((partition, *range, builder.append_time(own_ms())));
                self.builders.len() - 1
            }
        };
        let (_, _, builder) = &mut self.builders[at];
        self.locations.push((at, i64::from(builder.count())));
        let types = message.document.types.as_deref();
        let types = types.map(|types| (TYPES_HEADER, Some(types)));
        let record = NewRecord {
            key: message.key.as_deref(),
            value: Some(&message.document.json),
            headers: types.as_slice(),
            ..NewRecord::default()
        };
        builder
            .push(record)
            .map_err(|error| ErrorKind::InvalidValue(error.to_string()))
    }

    /// Builds the batches. Their records get the append time as their timestamp.
    ///
    /// # Errors
    /// A batch can't be encoded.
    pub fn build(self) -> Result<(Vec<AppendBatch>, Locations), ErrorKind> {
        let batches = self.builders.into_iter().map(|(partition, range, builder)| {
            let bytes = builder.build().map_err(not_built)?;
            Ok(AppendBatch {
                partition,
                range,
                header: BatchHeader::parse(&bytes).map_err(not_built)?,
                bytes,
                log_append_time: true,
                resumes: false,
            })
        });
        Ok((batches.collect::<Result<_, ErrorKind>>()?, self.locations))
    }
}

impl EncodedMessage {
    fn fits_into(&self, builder: &BatchBuilder) -> bool {
        let len = |part: &Option<Vec<u8>>| part.as_ref().map_or(0, Vec::len);
        let record = len(&self.key) + self.document.json.len() + len(&self.document.types) + RECORD_OVERHEAD;
        builder.uncompressed_len() + record <= self.limit.min(MAX_BATCH_LIMIT)
    }
}

fn not_built(error: impl std::fmt::Display) -> ErrorKind {
    ErrorKind::Internal(format!("the batch was not built: {error}"))
}
