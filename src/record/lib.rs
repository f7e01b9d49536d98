//! Record batch v2 (KIP-98, Kafka's `DefaultRecordBatch`): the 61-byte header, validation of produced batches, bounded
//! decompression, and conversion between TessariQL documents and records.
//!
//! ```text
//!   produce: validate -> (restamp_time) -> log: stamp -> segment        fetch: batches undecoded
//!   CREATE:  BatchBuilder ---------------> log: stamp -> segment        READ, time lookups: RecordReader
//! ```
//!
//! The produce and fetch paths never decode records into owned values.

mod builder;
mod compress;
mod copy;
mod decode;
mod decompress;
mod fault;
mod filter;
mod header;
mod lz4;
mod offset;
mod recompress;
mod repair;
mod snappy;
mod stamp;
mod validate;
mod varint;
mod walk;

#[cfg(test)]
mod tests;

pub use builder::{BatchBuilder, BuildError, NewRecord, commit_marker};
pub use compress::Encoding;
pub use copy::{CopiedBatch, CopiedRecord};
pub use decode::{BatchDecodeError, HeaderView, Headers, RecordHead, RecordReader, RecordView, find_by_timestamp};
pub use fault::RecordFault;
pub use filter::{empty_batch, filter_batch, without_delete_horizon};
pub use header::{BatchHeader, Compression, HEADER_LEN, HeaderError, TimestampType, split_batches};
pub use offset::Offset;
pub use recompress::Recompression;
pub use repair::validate_or_repair;
pub use stamp::{Restamped, restamp_header, restamp_time};
pub use validate::{BatchLimits, RecordBatchError, Validated, batch_crc, validate, validate_migrated};
