//! Removes records from stored batches, for compaction.

use super::builder::put_record;
use super::compress::Encoding;
use super::decode::{RecordReader, RecordView};
use super::header::{BatchHeader, Compression, HEADER_LEN, TimestampType};
use super::validate::{BatchLimits, batch_crc};
use crate::Offset;
use bytes::{BufMut, Bytes};
use std::io;

/// Attribute bit 6: the base timestamp is the time from which the batch's tombstones may be removed (KIP-534).
const DELETE_HORIZON: i16 = 0x40;

/// The limit on the size of a batch's records after decompression, in bytes. Decoding fails for a larger batch.
const MAX_RECORDS_BYTES: u64 = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;

impl BatchHeader {
    /// The time from which compaction may remove the batch's tombstones, in milliseconds since the epoch (KIP-534).
    pub fn delete_horizon(&self) -> Option<i64> {
        (self.attributes & DELETE_HORIZON != 0).then_some(self.base_timestamp)
    }

    /// Writes the header to the start of `batch`, with the length and the CRC of `batch`.
    pub(super) fn seal(&self, batch: &mut [u8]) {
        let length = (batch.len() - 12) as i32;
        let mut out = &mut batch[..HEADER_LEN];
        out.put_i64(self.base_offset.0);
        out.put_i32(length);
        out.put_i32(self.leader_epoch);
        out.put_i8(self.magic);
        out.put_u32(0);
        out.put_i16(self.attributes);
        out.put_i32(self.last_offset_delta);
        out.put_i64(self.base_timestamp);
        out.put_i64(self.max_timestamp);
        out.put_i64(self.producer_id);
        out.put_i16(self.producer_epoch);
        out.put_i32(self.base_sequence);
        out.put_i32(self.record_count);
        let crc = batch_crc(batch);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
    }

    /// The header of an empty batch: it has no records, no producer id and no leader epoch.
    pub(super) const EMPTY: Self = Self {
        base_offset: Offset(0),
        length: 0,
        leader_epoch: -1,
        magic: 2,
        crc: 0,
        attributes: 0,
        last_offset_delta: 0,
        base_timestamp: -1,
        max_timestamp: i64::MIN,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        record_count: 0,
    };
}

/// A batch without records that uses `last_offset_delta + 1` offsets.
pub fn empty_batch(base_offset: Offset, last_offset_delta: i32) -> Bytes {
    let header = BatchHeader {
        base_offset,
        last_offset_delta,
        ..BatchHeader::EMPTY
    };
    let mut batch = vec![0; HEADER_LEN];
    header.seal(&mut batch);
    batch.into()
}

/// Returns a copy of `batch` without its delete horizon, so that [`filter_batch`] sets a new horizon. `header` must be
/// the header of `batch`.
pub fn without_delete_horizon(mut header: BatchHeader, batch: &Bytes) -> Bytes {
    if header.delete_horizon().is_none() {
        return batch.clone();
    }
    let mut batch = batch.to_vec();
    header.attributes &= !DELETE_HORIZON;
    header.seal(&mut batch);
    batch.into()
}

/// Returns the batch with only the records for which `keep` is true, or `None` if no record is left. Offsets,
/// timestamps, producer and codec do not change.
///
/// If a tombstone remains and the batch has no delete horizon (KIP-534) yet, the horizon becomes `horizon_ms`. The
/// horizon replaces the batch's base timestamp, so all timestamp deltas change. No horizon is set if a delta would then
/// overflow, or the records would exceed their size limit.
///
/// `keep` is called several times for each record, and must return the same result each time.
///
/// # Errors
/// The records can't be decoded.
pub fn filter_batch(
    batch: &Bytes,
    horizon_ms: i64,
    mut keep: impl FnMut(&RecordView<'_>) -> bool,
) -> io::Result<Option<Bytes>> {
    let original = BatchHeader::parse(batch).map_err(io::Error::other)?;
    let mut each_kept = |visit: &mut dyn FnMut(&RecordView<'_>)| {
        let mut reader = RecordReader::new(batch, MAX_RECORDS_BYTES).map_err(io::Error::other)?;
        while let Some(record) = reader.next().map_err(io::Error::other)? {
            if keep(&record) {
                visit(&record);
            }
        }
        io::Result::Ok(())
    };
    let mut plain = BatchHeader {
        record_count: 0,
        max_timestamp: i64::MIN,
        ..original
    };
    let mut has_tombstone = false;
    let mut horizon_fits = true;
    each_kept(&mut |record| {
        plain.record_count += 1;
        plain.max_timestamp = plain.max_timestamp.max(record.timestamp);
        has_tombstone |= record.key.is_some() && record.value.is_none();
        horizon_fits &= record.timestamp.checked_sub(horizon_ms).is_some();
    })?;
    let mut header = plain;
    if has_tombstone && horizon_fits && header.delete_horizon().is_none() {
        header.attributes |= DELETE_HORIZON;
        header.base_timestamp = horizon_ms;
    }
    if header.record_count == 0 || header == original {
        return Ok((header.record_count > 0).then(|| batch.clone()));
    }
    let mut records = Vec::new();
    each_kept(&mut |record| copy_record(&mut records, record, &header))?;
    if records.len() as u64 > MAX_RECORDS_BYTES {
        header = plain;
        records.clear();
        each_kept(&mut |record| copy_record(&mut records, record, &header))?;
    }
    let mut filtered = vec![0; HEADER_LEN];
    let encoding = Encoding::from(header.compression().unwrap_or(Compression::None));
    encoding.compress(&records[..], records.len(), &mut filtered)?;
    header.seal(&mut filtered);
    Ok(Some(filtered.into()))
}

fn copy_record(out: &mut Vec<u8>, record: &RecordView<'_>, batch: &BatchHeader) {
    let time_delta = match batch.timestamp_type() {
        TimestampType::CreateTime => record.timestamp - batch.base_timestamp,
        // With LogAppendTime, a record needs no timestamp delta: consumers take the timestamp from the batch header.
        TimestampType::LogAppendTime => 0,
    };
    let offset_delta = record.offset - batch.base_offset;
    let headers = record.headers.map(|header| (header.key, header.value));
    put_record(out, time_delta, offset_delta, record.key, record.value, headers);
}
