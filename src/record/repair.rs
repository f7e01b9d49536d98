//! Repairs of produced batches that Kafka stores as sent, although they would harm consumers.
//!
//! | the batch has | harm | repair |
//! |---|---|---|
//! | no compression, and offset deltas that do not count up from 0 | consumers skip records | the records are numbered in their order |
//! | a delete horizon (KIP-534) | its tombstones could expire unread | the attribute is cleared |
//!
//! Kafka refuses a compressed batch with wrong offset deltas, so such a batch is not repaired.

use super::fault::RecordFault;
use super::filter::without_delete_horizon;
use super::header::{BatchHeader, Compression, HEADER_LEN};
use super::validate::{BatchLimits, RecordBatchError, Validated, first_batch, parse_header, validate};
use super::varint;
use bytes::Bytes;

/// Like [`validate`], but repairs the batch if that is possible. Returns the batch to store, which is a copy only if it
/// was repaired. The same input always gives the same batch, so a retry is stored like the first attempt.
///
/// # Errors
/// As for [`validate`]. The limits apply to the repaired batch, too.
pub fn validate_or_repair(sent: &Bytes, limits: &BatchLimits) -> Result<(Bytes, Validated), RecordBatchError> {
    let error = match validate(sent, limits) {
        Ok(valid) => return Ok((sent.slice(..valid.len), valid)),
        Err(error) => error,
    };
    let batch = sent.slice_ref(first_batch(sent)?);
    let repaired = match error {
        RecordBatchError::Reserved(6) => without_delete_horizon(parse_header(&batch)?, &batch),
        RecordBatchError::Record {
            fault: RecordFault::OffsetDelta { .. },
            ..
        } if parse_header(&batch)?.compression() == Some(Compression::None) => {
            renumber(&parse_header(&batch)?, &batch)?
        }
        _ => return Err(error),
    };
    // Each repair removes its error for good, so the recursion ends after both.
    validate_or_repair(&repaired, limits)
}

/// Copies an uncompressed batch, and sets the offset delta of each record to its index.
fn renumber(header: &BatchHeader, batch: &[u8]) -> Result<Bytes, RecordBatchError> {
    let mut out = Vec::with_capacity(batch.len());
    out.resize(HEADER_LEN, 0);
    let mut rest = &batch[HEADER_LEN..];
    for index in 0..header.record_count {
        renumber_record(&mut rest, index, &mut out).map_err(|fault| RecordBatchError::Record { index, fault })?;
    }
    // Keep any bytes after the last record, so that validation refuses them.
    out.extend_from_slice(rest);
    header.seal(&mut out);
    Ok(out.into())
}

/// Moves the record at the start of `rest` to the end of `out`, with the offset delta `index`.
fn renumber_record(rest: &mut &[u8], index: i32, out: &mut Vec<u8>) -> Result<(), RecordFault> {
    let byte = |bytes: &mut &[u8]| bytes.split_off_first().copied().ok_or(RecordFault::End);
    let len = varint::read_i32(|| byte(rest))?;
    let record = usize::try_from(len).ok().and_then(|len| rest.split_off(..len));
    let record = record.ok_or_else(|| RecordFault::Length(len.into()))?;
    let mut tail = record;
    byte(&mut tail)?; // attributes
    varint::read_i64(|| byte(&mut tail))?; // timestamp delta
    let mut head = record[..record.len() - tail.len()].to_vec();
    varint::read_i32(|| byte(&mut tail))?; // offset delta
    varint::put(&mut head, index.into());
    varint::put(out, (head.len() + tail.len()) as i64);
    out.extend_from_slice(&head);
    out.extend_from_slice(tail);
    Ok(())
}
