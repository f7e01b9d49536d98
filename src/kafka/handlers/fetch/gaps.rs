//! Presents offsets without records to Kafka clients.
//!
//! A client moves its position only past the batches that it receives, so a gap at the end of a partition needs one.
//! A filler does not work: kafka-go rewinds at an empty batch, and librdkafka keeps its position before it. In Kafka,
//! such a gap ends with a transaction marker, so the client gets a marker here too. It exists only in the response.

use broker::Fetched;
use partition_log::{Piece, Slice};
use record::{BatchHeader, HEADER_LEN, commit_marker};

/// Adds a marker to a read that ends in the gap at the end of its partition. The read must have no filler beside other
/// batches. The marker may exceed the fetch's byte limits.
///
/// Other gaps get none. Compaction leaves them in topics that never had a transaction, and some clients would deliver
/// the marker to their application.
pub(super) fn mark_gap(fetched: &mut Fetched) {
    let slice = &mut fetched.slice;
    if !slice.ends_in_gap || slice.bytes == 0 || slice.next < fetched.offsets.high_watermark {
        return;
    }
    let is_lone_filler = slice.bytes == HEADER_LEN;
    if is_lone_filler {
        slice.pieces.clear();
        slice.bytes = 0;
    }
    let marker = commit_marker(slice.next - 1);
    slice.bytes += marker.len();
    slice.pieces.push(Piece::Memory(marker));
}

/// Prepares the batches from another member for [`mark_gap`]. Sets `ends_in_gap`, which members do not send. Reads only
/// the headers.
pub(super) fn find_gaps(slice: &mut Slice) {
    let mut cursor = PieceCursor::new(&slice.pieces);
    let last = std::iter::from_fn(|| cursor.next_batch()).last();
    let is_before_gap = |last: BatchHeader| last.base_offset + last.offset_count() < slice.next;
    slice.ends_in_gap = last.is_some_and(|last| last.record_count == 0 || is_before_gap(last));
}

/// Walks through batches in memory. A piece may end anywhere in a batch.
struct PieceCursor<'a> {
    pieces: &'a [Piece],
    /// The position in the first of `pieces`.
    position: usize,
}

impl<'a> PieceCursor<'a> {
    fn new(pieces: &'a [Piece]) -> Self {
        Self { pieces, position: 0 }
    }

    /// Skips the next batch, and returns its header. `None` if no whole batch is left.
    fn next_batch(&mut self) -> Option<BatchHeader> {
        let mut head = [0; HEADER_LEN];
        let mut filled = 0;
        self.advance(HEADER_LEN, |part| {
            head[filled..filled + part.len()].copy_from_slice(part);
            filled += part.len();
        })?;
        let header = BatchHeader::parse(&head).ok()?;
        let len = usize::try_from(header.batch_len()).ok()?;
        self.advance(len.checked_sub(HEADER_LEN)?, |_| {})?;
        Some(header)
    }

    fn advance(&mut self, mut len: usize, mut visit: impl FnMut(&[u8])) -> Option<()> {
        while len > 0 {
            let [Piece::Memory(bytes), later @ ..] = self.pieces else {
                return None;
            };
            let end = bytes.len().min(self.position + len);
            visit(&bytes[self.position..end]);
            len -= end - self.position;
            self.position = end;
            if end == bytes.len() {
                *self = Self::new(later);
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::PartitionOffsets;
    use bytes::Bytes;
    use record::{BatchBuilder, NewRecord, Offset, empty_batch};

    const END: Offset = Offset(9);

    fn record_at(offset: i64) -> Bytes {
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord::default()).expect("a record");
        let mut batch = builder.build().expect("a batch").to_vec();
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        batch.into()
    }

    /// Checks what a client gets for a leader's batches, wherever they are cut into pieces.
    #[track_caller]
    fn assert_served(sent: &[Bytes], next: Offset, expected: &[Bytes]) {
        let sent = sent.concat();
        for size in 1..=sent.len() + 1 {
            let pieces = sent.chunks(size).map(Bytes::copy_from_slice).map(Piece::Memory);
            let mut fetched = Fetched {
                offsets: PartitionOffsets {
                    log_start: Offset(0),
                    high_watermark: END,
                    log_end: END,
                    leader_epoch: 1,
                    size: 0,
                },
                diverging: None,
                slice: Slice {
                    pieces: pieces.collect(),
                    bytes: sent.len(),
                    next,
                    ..Slice::default()
                },
            };
            find_gaps(&mut fetched.slice);
            mark_gap(&mut fetched);
            assert_eq!(fetched.slice.load().expect("memory"), expected.concat());
            assert_eq!(fetched.slice.bytes, expected.concat().len());
        }
    }

    #[test]
    fn records_get_a_marker_only_for_a_gap_at_the_end() {
        assert_served(&[], END, &[]);
        assert_served(&[record_at(8)], END, &[record_at(8)]);
        assert_served(&[record_at(2)], Offset(5), &[record_at(2)]);
        assert_served(&[record_at(2)], END, &[record_at(2), commit_marker(END - 1)]);
    }

    #[test]
    fn a_filler_at_the_end_becomes_a_marker() {
        assert_served(&[empty_batch(Offset(7), 1)], END, &[commit_marker(END - 1)]);
    }

    #[test]
    fn a_gap_before_further_records_gets_no_marker() {
        let filler = [empty_batch(Offset(2), 1)];
        assert_served(&filler, Offset(4), &filler);
    }
}
