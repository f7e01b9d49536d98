//! Producer state of a partition (KIP-98): detects retries of idempotent producers, so that they are acknowledged but
//! not stored again.
//!
//! For each producer, the table remembers the sequence ranges of its last five batches. The next expected sequence is
//! the last one plus 1, modulo 2^31. A new batch is judged as follows:
//!
//! | producer | result |
//! |---|---|
//! | same epoch | `Repeat` for a remembered batch, `Accept` for the next sequence, else `OutOfOrder` or `TooOld` |
//! | newer epoch | `Accept` if the batch begins at sequence 0, else `OutOfOrder` |
//! | older epoch | `Fenced` |
//! | unknown, and certainly new | `Accept` only if the batch begins at sequence 0 |
//! | unknown, but may have written before | `Accept` with any sequence |
//!
//! Kafka accepts any sequence from an unknown producer, which can lose a batch. During a change of leader, a producer's
//! first batch may be refused while its second, already in flight, reaches the new leader. Once the second batch is
//! accepted, the retry of the first can never be stored. So here a new producer must begin at 0.
//!
//! An unknown producer may have written before in two cases. First, the table may have forgotten it. Producer ids are
//! issued in rising order, so that is ruled out for an id above all forgotten ids. Second, it may have written to a
//! dropped topic of the same name or to a log that was given up, and continue its sequence from there. The member that
//! proposes the batch flags this case, because a state machine must not depend on the catalog.
//!
//! The table is deterministic: time is an argument. It is part of a range's applied state, so it survives restarts and
//! changes of leader. It does not depend on the log's content: retention deletes records, not producers.
//!
//! Producers expire in the order of their last write, so an append only has to look at the oldest ones. The state
//! machine bounds the number of producers over all tables of its range, and evicts the least recently active ones.

use partition_log::Offset;
use prost::{DecodeError, Message};
use proto::{ProducerBatch, ProducerRow, TopicOwner, producer_row};
use smallvec::SmallVec;
use std::collections::{BTreeSet, HashMap};
use storage::planted::{self, Bug};

/// The number of recent batches remembered per producer, to detect retries. It equals the number of batches that a
/// producer may have in flight.
pub(super) const WINDOW: usize = 5;

/// A producer may retry a batch for this long: the default delivery timeout of librdkafka. Java's is shorter.
const RETRY_MS: i64 = 5 * 60 * 1000;

/// The producer fields of an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchSequence {
    pub(super) producer_id: i64,
    pub(super) epoch: i16,
    /// Sequence of the first record.
    pub(super) first: i32,
    /// The last record's sequence minus the first record's (Kafka's `lastOffsetDelta`). Never negative.
    pub(super) delta: i32,
    /// Whether the producer may have written to an earlier log of this name. If so, its first sequence need not be 0.
    pub(super) resumes: bool,
}

impl BatchSequence {
    /// Sequence of the last record. Sequences wrap from `i32::MAX` to 0.
    pub(super) fn last(&self) -> i32 {
        after(self.first, self.delta)
    }
}

/// The sequence that comes `steps` after `sequence`, with wrap-around. `steps` must not be negative.
fn after(sequence: i32, steps: i32) -> i32 {
    sequence.wrapping_add(steps) & i32::MAX
}

/// The verdict on a batch, based on its producer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SequenceVerdict {
    Accept,
    /// The batch is a retry of a stored batch.
    Repeat {
        base_offset: Offset,
        append_ms: i64,
    },
    /// The batch is a retry of a stored batch whose offset is no longer known.
    TooOld,
    OutOfOrder {
        expected: i32,
    },
    Fenced {
        current: i16,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Producer {
    epoch: i16,
    /// Whether this partition has stored all of the producer's sequences in this epoch, starting at 0. If so, any batch
    /// older than the remembered batches is a retry.
    from_zero: bool,
    last_ms: i64,
    /// The producer's most recent batches, oldest first. The inline capacity is 1, because most producers write only a
    /// single batch.
    window: SmallVec<ProducerBatch, 1>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ProducerTable {
    producers: HashMap<i64, Producer>,
    /// `(time, producer id)` pairs, to find the least recently active producer. Each producer has an entry whose time
    /// is at or before its last write. To keep appends cheap, writes don't update this set: an outdated entry is
    /// corrected when it becomes the oldest.
    by_last_write: BTreeSet<(i64, i64)>,
    /// One more than the largest producer id that has expired or was evicted; 0 if there is none. An unknown producer
    /// with at least this id has never written to the partition.
    forgotten: i64,
    pub(super) owner: Option<TopicOwner>,
}

/// Ignores `by_last_write`, which is derived from the producers.
impl PartialEq for ProducerTable {
    fn eq(&self, other: &Self) -> bool {
        (&self.producers, self.forgotten, self.owner) == (&other.producers, other.forgotten, other.owner)
    }
}

impl ProducerTable {
    /// Checks the epoch and sequence of a batch received at `now_ms`: whether to store it, treat it as a retry, or
    /// refuse it.
    pub(super) fn judge(&self, claim: BatchSequence, now_ms: i64, expiry_ms: i64) -> SequenceVerdict {
        let known = self.producers.get(&claim.producer_id);
        let Some(producer) = known.filter(|p| !expired(p.last_ms, now_ms, expiry_ms)) else {
            let may_have_written = claim.resumes || known.is_some() || claim.producer_id < self.forgotten;
            return if claim.first == 0 || claim.first > 0 && may_have_written {
                SequenceVerdict::Accept
            } else {
                SequenceVerdict::OutOfOrder { expected: 0 }
            };
        };
        if claim.epoch < producer.epoch {
            return SequenceVerdict::Fenced {
                current: producer.epoch,
            };
        }
        if claim.epoch > producer.epoch {
            return match claim.first {
                0 => SequenceVerdict::Accept,
                _ => SequenceVerdict::OutOfOrder { expected: 0 },
            };
        }
        let (Some(oldest), Some(newest)) = (producer.window.first(), producer.window.last()) else {
            return SequenceVerdict::Accept;
        };
        let last = claim.last();
        if let Some(batch) = producer
            .window
            .iter()
            .rev()
            .find(|b| b.first == claim.first && b.last == last)
        {
            if planted::has(Bug::RepeatsStored) {
                return SequenceVerdict::Accept;
            }
            return SequenceVerdict::Repeat {
                base_offset: Offset(batch.base_offset),
                append_ms: batch.append_ms,
            };
        }
        let expected = after(newest.last, 1);
        if claim.first == expected {
            SequenceVerdict::Accept
        } else if producer.from_zero && oldest.first <= newest.last && is_behind(claim, oldest.first, expected) {
            SequenceVerdict::TooOld
        } else {
            SequenceVerdict::OutOfOrder { expected }
        }
    }

    /// Remembers the sequence numbers and the offset of a batch, and removes expired producers. [`Self::judge`] must
    /// have accepted the batch, with the same arguments.
    pub(super) fn record(&mut self, claim: BatchSequence, base_offset: Offset, now_ms: i64, expiry_ms: i64) {
        self.expire(now_ms, expiry_ms);
        let batch = ProducerBatch {
            first: claim.first,
            last: claim.last(),
            base_offset: base_offset.0,
            append_ms: now_ms,
        };
        let producer = self.producers.entry(claim.producer_id).or_insert_with(|| Producer {
            epoch: claim.epoch,
            from_zero: claim.first == 0,
            last_ms: i64::MAX,
            window: SmallVec::new(),
        });
        // `by_last_write` must list each producer with a time that is no later than its last write. The producer's old
        // entry usually still meets that rule. A new entry is needed only for a new producer, or if the clock has gone
        // back, as it may with a new leader.
        if now_ms < producer.last_ms {
            self.by_last_write.insert((now_ms, claim.producer_id));
        }
        if producer.epoch != claim.epoch {
            producer.epoch = claim.epoch;
            producer.from_zero = true;
            producer.window.clear();
        } else if producer.window.len() >= WINDOW {
            producer.window.remove(0);
        }
        producer.last_ms = now_ms;
        producer.window.push(batch);
    }

    pub(super) fn len(&self) -> usize {
        self.producers.len()
    }

    /// Removes producers that have not written for `expiry_ms`. [`Self::judge`] already treats them as unknown.
    fn expire(&mut self, now_ms: i64, expiry_ms: i64) {
        while self
            .remove_oldest(|last_ms| expired(last_ms, now_ms, expiry_ms))
            .is_some()
        {}
    }

    /// Removes the producers that have been inactive longest, until `keep` remain. The next batch of a removed producer
    /// is accepted with any sequence number, as if the producer had expired.
    ///
    /// Returns how many of them were removed early: at `now_ms`, they might still retry their last batch.
    pub(super) fn shrink(&mut self, keep: usize, now_ms: i64) -> u64 {
        let mut early = 0;
        while self.producers.len() > keep
            && let Some(last_ms) = self.remove_oldest(|_| true)
        {
            early += u64::from(!expired(last_ms, now_ms, RETRY_MS));
        }
        early
    }

    /// Removes the least recently active producer if `old` returns true for the time of its last write. Among producers
    /// with equal times, the one with the lowest id is chosen. Returns the time of its last write.
    fn remove_oldest(&mut self, old: impl Fn(i64) -> bool) -> Option<i64> {
        while let Some(&(known_ms, id)) = self.by_last_write.first()
            && old(known_ms)
        {
            self.by_last_write.pop_first();
            match self.producers.get(&id).map(|producer| producer.last_ms) {
                Some(last_ms) if last_ms > known_ms => {
                    self.by_last_write.insert((last_ms, id));
                }
                Some(last_ms) => {
                    self.producers.remove(&id);
                    self.forgotten = id.saturating_add(1).max(self.forgotten);
                    return Some(last_ms);
                }
                None => {}
            }
        }
        None
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let encode = |producer: &Producer| producer_row::Producer {
            epoch: producer.epoch.into(),
            from_zero: producer.from_zero,
            last_ms: producer.last_ms,
            window: producer.window.to_vec(),
        };
        let producers = self.producers.iter().map(|(id, producer)| (*id, encode(producer)));
        let row = ProducerRow {
            producers: producers.collect(),
            forgotten: self.forgotten,
            owner: self.owner,
        };
        row.encode_to_vec()
    }

    pub(super) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let ProducerRow {
            producers,
            forgotten,
            owner,
        } = ProducerRow::decode(row)?;
        let decode = |producer: producer_row::Producer| Producer {
            epoch: producer.epoch as i16,
            from_zero: producer.from_zero,
            last_ms: producer.last_ms,
            window: producer.window.into_iter().collect(),
        };
        Ok(Self {
            by_last_write: producers.iter().map(|(id, producer)| (producer.last_ms, *id)).collect(),
            producers: producers.into_iter().map(|(id, row)| (id, decode(row))).collect(),
            forgotten,
            owner,
        })
    }
}

/// Whether the whole batch lies before `oldest`, the oldest remembered sequence number, which means that it is a retry.
///
/// Sequence numbers wrap around, so a low number could also lie ahead of `expected`, the next number. If that is
/// possible, the result is `false`: a new batch that is mistaken for a retry would be lost.
fn is_behind(claim: BatchSequence, oldest: i32, expected: i32) -> bool {
    let ahead = claim.first.wrapping_sub(expected) & i32::MAX;
    claim.first >= 0 && claim.first <= claim.last() && claim.last() < oldest && ahead > i32::MAX / 2
}

fn expired(last_ms: i64, now_ms: i64, expiry_ms: i64) -> bool {
    now_ms.saturating_sub(last_ms) > expiry_ms
}
