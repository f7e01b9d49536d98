//! The ids by which Redis clients know records. An id consists of a time that never decreases within a partition, and
//! the record's offset plus one.
//!
//! [`partition_log::AppendClock`] explains the time. The functions that take a log may block on the disk.

use crate::StoredBatch;
use crate::reads::local::storage;
use bytes::Bytes;
use partition_log::{Offset, PartitionLog, ReadError, UNKNOWN_TIME};
use record::{BatchHeader, TimestampType, split_batches};

pub use proto::EntryId;

/// The Redis id of the record at `offset`. `id_ms` is the id's time part.
pub fn entry_id(id_ms: i64, offset: Offset) -> EntryId {
    EntryId {
        ms: id_ms.max(0) as u64,
        position: offset.0 as u64 + 1,
    }
}

/// The offset that a Redis id refers to, judging by its sequence part alone. The caller must still check that the time
/// part matches the record there.
pub fn offset_of(id: EntryId) -> Option<Offset> {
    let position = i64::try_from(id.position).ok()?;
    (position > 0).then(|| Offset(position - 1))
}

/// The smallest id above `id`. The largest possible id is returned unchanged, because no record has it.
pub fn successor(id: EntryId) -> EntryId {
    match (id.position.checked_add(1), id.ms.checked_add(1)) {
        (Some(position), _) => EntryId { position, ..id },
        (None, Some(ms)) => EntryId { ms, position: 0 },
        (None, None) => id,
    }
}

/// Pairs a batch that was read from `log` with its append time and the time part of its Redis ids. Returns `None` if
/// the batch has been deleted since. The caller must ensure that no compaction runs between the read and this call.
pub(crate) fn with_times(
    log: &PartitionLog,
    header: &BatchHeader,
    bytes: Bytes,
) -> Result<Option<StoredBatch>, ReadError> {
    let first = header.base_offset.max(log.log_start());
    if first >= header.base_offset + header.offset_count() {
        return Ok(None);
    }
    let append_ms = match header.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        TimestampType::CreateTime => match log.try_append_ms(first)? {
            Some(append_ms) => append_ms,
            None => match log.try_append_ms(header.base_offset + i64::from(header.last_offset_delta))? {
                Some(append_ms) => append_ms,
                None => return Ok(None),
            },
        },
    };
    let is_known = append_ms != UNKNOWN_TIME;
    if !is_known {
        log.note_lost_time(first);
    }
    Ok(Some(StoredBatch {
        append_ms: if is_known { append_ms } else { header.max_timestamp },
        id_ms: is_known.then(|| log.id_ms(first, append_ms)),
        bytes,
    }))
}

/// The time part of the Redis id at an offset; `None` outside of the log. An offset that compaction has removed has the
/// time of the next record.
///
/// # Errors
/// A damaged index has lost the time. The time is never guessed, because an id must not change.
pub(crate) fn id_ms_at(log: &PartitionLog, offset: Offset) -> Result<Option<i64>, ReadError> {
    let Some(append_ms) = log.try_append_ms(offset)? else {
        return Ok(None);
    };
    let clock = log.clock();
    if append_ms != UNKNOWN_TIME && clock.setbacks.is_empty() {
        return Ok(Some(append_ms));
    }
    log.between_rewrites(|| {
        let mut at = offset;
        loop {
            let slice = match log.read(at, 0) {
                Err(ReadError::OutOfRange { .. }) => return Ok(None),
                slice => slice?,
            };
            for batch in split_batches(slice.load().map_err(|why| storage(at, why))?) {
                let (header, bytes) = batch.map_err(|why| storage(at, why))?;
                if header.record_count > 0 {
                    let lost = || storage(at, "a damaged index has lost its append time");
                    let batch = with_times(log, &header, bytes)?;
                    return batch.map(|batch| batch.id_ms.ok_or_else(lost)).transpose();
                }
            }
            if slice.next <= at {
                return Ok(Some(clock.id_ms(at, clock.last_ms)));
            }
            at = slice.next;
        }
    })
}

/// The time part of the Redis id of the last record before `end`, even if all records are deleted. `None` if it is no
/// longer known.
pub(crate) fn id_ms_before(log: &PartitionLog, end: Offset) -> Option<i64> {
    let clock = log.clock();
    let is_last = end > Offset(0) && end == log.log_end();
    let stored = id_ms_at(log, end - 1).ok().flatten();
    stored.or_else(|| is_last.then(|| clock.id_ms(end - 1, clock.last_ms)))
}

/// Like [`first_from`], for the ids that clients nearly always pass: that of a record or its successor, the smallest
/// and the largest. `None` for any other id, or if the answer needs the disk.
pub(crate) fn first_from_cache(log: &PartitionLog, id: EntryId) -> Option<Offset> {
    match id.ms {
        0 => return Some(log.log_start()),
        u64::MAX => return Some(log.log_end()),
        _ => {}
    }
    let offset = offset_of(id)?;
    let has_time =
        |at| log.has_cached_time(at) && matches!(id_ms_at(log, at), Ok(Some(ms)) if entry_id(ms, at).ms == id.ms);
    (has_time(offset - 1) || has_time(offset)).then_some(offset)
}

/// The offset of the first record whose Redis entry id is at least `id`. Returns the log end if there is no such
/// record.
pub(crate) fn first_from(log: &PartitionLog, id: EntryId) -> Result<Offset, ReadError> {
    if let Some(offset) = first_from_cache(log, id) {
        return Ok(offset);
    }
    let (mut low, mut high) = log.bounds();
    let is_below = |offset| id_ms_at(log, offset).map(|found| found.is_none_or(|ms| entry_id(ms, offset) < id));
    // Guess the offset from the id's sequence part, or else from its time. Probing around the guess usually avoids the
    // binary search.
    let by_time = || log.offset_since(id.ms.try_into().ok()?).ok()?;
    let guess = offset_of(id)
        .filter(|offset| *offset <= high)
        .or_else(by_time)
        .unwrap_or(high);
    for probe in [guess - 1, guess, high - 1] {
        if (low..high).contains(&probe) {
            match is_below(probe) {
                Ok(true) => low = probe + 1,
                Ok(false) => high = probe,
                Err(_) if id_ms_at(log, guess).ok().flatten().map(|ms| entry_id(ms, guess)) == Some(id) => {
                    return Ok(guess);
                }
                // Skip this probe if the index is damaged at its offset. If the binary search below needs the same
                // offset, that search reports the error.
                Err(_) => {}
            }
        }
    }
    while low < high {
        let middle = low + (high - low) / 2;
        // If a damaged index has lost the id at the midpoint of the binary search, try higher offsets instead. The
        // search can then still find an id that lies after the damage.
        let mut probe = middle;
        let mut found = is_below(probe);
        while found.is_err() && probe < high - 1 {
            probe = probe + (high - probe) / 2;
            found = is_below(probe);
        }
        if found? {
            low = probe + 1;
        } else {
            high = probe;
        }
    }
    Ok(low)
}
