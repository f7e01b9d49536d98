//! Error codes for batches that were pipelined behind a refused batch.
//!
//! A client has several batches of a partition in flight. While the leader changes, the first batch may be refused, and
//! the following batches reach the new leader with a sequence gap. They must not get OUT_OF_ORDER_SEQUENCE_NUMBER.
//! librdkafka would start a new producer epoch and resend all unacknowledged batches of every partition, which
//! duplicates those that were already stored.
//!
//! So the following batches get NOT_LEADER_OR_FOLLOWER, as in Apache Kafka, and the client resends them in order. A
//! client may have given up on the first batch, so this rule holds only for [`RESEND_TIME`].
//!
//! In a store with several members, the first batch may also be in flight to another member: a client connects to a new
//! leader at once, and resends the batches of the old connection later. Until the new connection has stored a batch of
//! that producer and partition, it can't distinguish this case from a real gap. For [`IN_FLIGHT_TIME`] it assumes that
//! the missing batch is in flight.
//!
//! If a topic is created again or a range is given up, producers continue their old sequences. So a producer's first
//! batch on the connection may start with any sequence, and later batches must follow it. With several members, a
//! preceding batch may be in flight to another member. The first batch is then accepted at once only if it directly
//! follows the last batch that this connection stored in the dropped topic. Otherwise it is refused until
//! [`IN_FLIGHT_TIME`] has passed.

use cluster::catalog::Topic;
use parking_lot::Mutex;
use record::BatchHeader;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;
use storage::ids::{PartitionId, TopicId};
use tokio::time::Instant;

/// Maximum number of pairs of producer and partition that a connection tracks.
const MAX_PRODUCERS: usize = 4096;

/// When a producer's sequence numbers have a gap, the missing batch may still be on its way to another member. This
/// node assumes so for this long. It is longer than an election takes, and longer than the timeout for an unreachable
/// member.
const IN_FLIGHT_TIME: Duration = Duration::from_secs(30);
/// After a batch is refused, the producer's following batches get a retriable error for this long. If the client has
/// not resent the refused batch by then, it has probably abandoned the batch: clients pause for at most a second
/// between tries.
const RESEND_TIME: Duration = Duration::from_secs(3);

/// The earlier topic or store to which a producer wrote before the current topic existed. Such a producer continues
/// with its old sequence numbers.
#[derive(Clone, Copy)]
pub(crate) enum Predecessor {
    /// A dropped topic of the same name.
    Topic(TopicId),
    /// A log that was given up, or an earlier store that ran at the same address as this store.
    Lost,
}

/// The producer, epoch and sequence numbers of an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequenced {
    partition: PartitionId,
    /// Tells the partition's log from an earlier one that was given up.
    first_offset: i64,
    producer: i64,
    epoch: i16,
    first: i32,
    /// The sequence number that the producer's next batch must start with.
    next: i32,
}

/// Tracks which batches of one producer were stored or refused, for one partition and one connection.
#[derive(Debug, Default)]
struct ProducerState {
    /// The epoch and the first sequence of the earliest refused batch. Cleared when that batch is stored.
    missing: Option<(i16, i32)>,
    /// When the wait for the client to resend a refused batch began. The wait begins when a later batch fails with a
    /// sequence gap, and lasts `RESEND_TIME`. Cleared whenever a batch is recorded as refused or stored.
    awaited_since: Option<Instant>,
    /// The newest producer epoch in which this connection has stored a batch, and the sequence number that follows the
    /// last such batch.
    stored: Option<(i16, i32)>,
    /// A producer epoch, and when this connection first saw a sequence gap in it. For `IN_FLIGHT_TIME` from then on,
    /// the missing batches are assumed to be on their way to another member. Used only until this connection stores a
    /// batch of that epoch.
    gap: Option<(i16, Instant)>,
}

impl ProducerState {
    /// Whether this connection has stored a batch with this producer epoch or a newer one.
    fn has_stored(&self, epoch: i16) -> bool {
        self.stored.is_some_and(|(newest, _)| newest >= epoch)
    }
}

/// Tracks which batches of a connection were refused and which were stored, for each producer and partition.
#[derive(Debug, Default)]
pub(crate) struct RefusedBatches {
    known: Mutex<HashMap<(PartitionId, i64, i64), ProducerState>>,
}

impl Sequenced {
    /// Reads the producer and the sequence numbers from a batch header. `None` if the producer is not idempotent.
    pub(crate) fn new(topic: &Topic, partition: PartitionId, header: &BatchHeader) -> Option<Self> {
        (header.producer_id >= 0).then_some(Self {
            partition,
            first_offset: topic.gaps.first_offset(partition.index),
            producer: header.producer_id,
            epoch: header.producer_epoch,
            first: header.base_sequence,
            next: header
                .base_sequence
                .wrapping_add(header.last_offset_delta)
                .wrapping_add(1)
                & i32::MAX,
        })
    }

    fn key(&self) -> (PartitionId, i64, i64) {
        (self.partition, self.first_offset, self.producer)
    }

    /// The epoch and the first sequence.
    fn start(&self) -> (i16, i32) {
        (self.epoch, self.first)
    }

    /// True if this batch was sent after the batch with the given producer epoch and first sequence number. Always
    /// false if the epochs differ.
    fn is_after(&self, (epoch, first): (i16, i32)) -> bool {
        self.epoch == epoch && (1..i32::MAX / 2).contains(&distance(first, self.first))
    }
}

impl RefusedBatches {
    /// Records that `batch` was refused, and that the client must resend it. The producer's later batches then get a
    /// retriable error instead of OUT_OF_ORDER_SEQUENCE_NUMBER.
    pub(crate) fn refused(&self, batch: Sequenced) {
        self.update_state(batch, |known| {
            known.awaited_since = None;
            // Remember only the first refused batch of the newest producer epoch: the client must resend from there.
            if known.missing.is_none_or(|(epoch, _)| epoch < batch.epoch) {
                known.missing = Some(batch.start());
            }
        });
    }

    pub(crate) fn stored(&self, batch: Sequenced) {
        self.update_state(batch, |known| {
            known.awaited_since = None;
            known.missing.take_if(|missing| *missing == batch.start());
            if known.stored.is_none_or(|(newest, _)| newest <= batch.epoch) {
                known.stored = Some((batch.epoch, batch.next));
            }
        });
    }

    /// True if `batch` may be its producer's first in this partition, and so may start at any sequence number. Once a
    /// batch counts as first, this returns false for the batches sent after it.
    ///
    /// Call this for a producer that continues its sequence numbers from `predecessor`: a dropped topic of the same
    /// name, or a lost log. `has_peers` says whether the store has other members. If so, the producer's earlier
    /// batches may still be on their way to them.
    pub(crate) fn may_begin(&self, batch: Sequenced, predecessor: Predecessor, has_peers: bool) -> bool {
        let continues = || match predecessor {
            Predecessor::Topic(topic) => self.continues_earlier_topic(batch, topic),
            Predecessor::Lost => false,
        };
        let waits = has_peers && !continues() && self.may_be_in_flight(batch);
        self.update_state(batch, |known| {
            let missing = known.missing;
            let follows = missing.is_some_and(|missing| missing.0 > batch.epoch || batch.is_after(missing));
            let first = !follows && !known.has_stored(batch.epoch);
            // Note a batch that still waits, too, because the wait may end between it and the next one.
            if first {
                known.missing = Some(batch.start());
            }
            first && !waits
        })
        .unwrap_or(true)
    }

    /// True if the batch's sequence directly follows the last batch that this connection stored in the same partition
    /// of `earlier`, a dropped topic of the same name.
    fn continues_earlier_topic(&self, batch: Sequenced, earlier: TopicId) -> bool {
        let partition = PartitionId {
            topic: earlier,
            ..batch.partition
        };
        let known = self.known.lock();
        let before = known.get(&(partition, 0, batch.producer));
        before.is_some_and(|known| known.stored == Some((batch.epoch, batch.first)))
    }

    /// True if the batches that are missing before `batch` may still arrive, so that a retry of `batch` can succeed.
    /// `expected` is the sequence number that the partition expects next.
    ///
    /// `has_peers` says whether the store has other members. If it does, the missing batches may be on their way to one
    /// of them.
    pub(crate) fn may_gap_close(&self, batch: Sequenced, expected: i32, has_peers: bool) -> bool {
        if !self.is_gap_after_refusal(batch, expected) {
            return has_peers && self.may_be_in_flight(batch);
        }
        let since = self.update_state(batch, |known| *known.awaited_since.get_or_insert_with(Instant::now));
        since.is_some_and(|since| since.elapsed() < RESEND_TIME)
    }

    /// True if the sequence gap before `batch` is due to a batch that this connection has refused. `expected` is the
    /// sequence number that the partition expects next.
    ///
    /// `expected` may lie beyond the first refused batch, because a batch with an unknown outcome may in fact have been
    /// stored. It is 0 if the partition has no state for the producer.
    fn is_gap_after_refusal(&self, batch: Sequenced, expected: i32) -> bool {
        let known = self.known.lock();
        let missing = known.get(&batch.key()).and_then(|known| known.missing);
        missing.is_some_and(|(epoch, first)| {
            let refused = epoch == batch.epoch && distance(first, expected) < distance(first, batch.first);
            refused || expected == 0 && batch.is_after((epoch, first))
        })
    }

    /// True if a sequence gap before `batch` may be temporary: the producer may have sent the preceding batch to
    /// another member, and that batch may not be stored yet.
    pub(crate) fn may_be_in_flight(&self, batch: Sequenced) -> bool {
        self.update_state(batch, |known| {
            if known.has_stored(batch.epoch) {
                return false;
            }
            let since = match known.gap {
                Some((epoch, since)) if epoch == batch.epoch => since,
                _ => known.gap.insert((batch.epoch, Instant::now())).1,
            };
            since.elapsed() < IN_FLIGHT_TIME
        })
        .unwrap_or(false)
    }

    /// Updates the state of the batch's producer and partition. `None` if the table is full.
    fn update_state<T>(&self, batch: Sequenced, what: impl FnOnce(&mut ProducerState) -> T) -> Option<T> {
        let mut known = self.known.lock();
        if known.len() >= MAX_PRODUCERS && !known.contains_key(&batch.key()) {
            // The table is full, so keep only the entries that wait for a refused batch to be resent. Forgetting the
            // rest is safe: at worst, a real sequence gap gets a retriable error for a while.
            known.retain(|_, known| known.missing.is_some());
        }
        let full = known.len() >= MAX_PRODUCERS;
        match known.entry(batch.key()) {
            Entry::Occupied(there) => Some(what(there.into_mut())),
            Entry::Vacant(new) if !full => Some(what(new.insert(ProducerState::default()))),
            Entry::Vacant(_) => None,
        }
    }
}

/// The distance from `from` to `to`. Sequences wrap from `i32::MAX` to 0.
fn distance(from: i32, to: i32) -> i32 {
    to.wrapping_sub(from) & i32::MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::ids::TopicId;

    fn batch(epoch: i16, first: i32) -> Sequenced {
        Sequenced {
            partition: PartitionId {
                topic: TopicId(1),
                index: 1,
            },
            first_offset: 0,
            producer: 7,
            epoch,
            first,
            next: first.wrapping_add(2) & i32::MAX,
        }
    }

    const EARLIER: TopicId = TopicId(0);

    #[test]
    fn batches_after_a_refused_one_get_the_same_error() {
        let skipped = RefusedBatches::default();
        let one = batch(0, 10);
        let [two, three] = [12, 14].map(|first| Sequenced { first, ..one });
        assert!(!skipped.is_gap_after_refusal(two, 10), "nothing was refused");
        skipped.refused(one);
        skipped.refused(two);
        assert!(skipped.is_gap_after_refusal(two, 10));
        assert!(skipped.is_gap_after_refusal(three, 10));
        assert!(!skipped.is_gap_after_refusal(three, 9), "another one is missing");
        skipped.stored(two);
        assert!(skipped.is_gap_after_refusal(three, 10));
        skipped.stored(one);
        assert!(!skipped.is_gap_after_refusal(three, 10), "a gap of the client's own");
    }

    #[tokio::test(start_paused = true)]
    async fn no_batch_begins_ahead_of_one_that_has_waited() {
        let known = RefusedBatches::default();
        let may_begin = |first| known.may_begin(batch(0, first), Predecessor::Lost, true);
        assert!(!may_begin(12) && !may_begin(10));
        tokio::time::advance(IN_FLIGHT_TIME).await;
        assert!(!may_begin(12), "10 would be out of order behind it");
        assert!(may_begin(10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_that_the_client_gave_up_is_not_awaited() {
        let known = RefusedBatches::default();
        for _ in 0..2 {
            known.refused(batch(0, 10));
            tokio::time::advance(IN_FLIGHT_TIME).await;
            assert!(known.may_gap_close(batch(0, 20), 10, true));
        }
        tokio::time::advance(RESEND_TIME).await;
        assert!(!known.may_gap_close(batch(0, 20), 10, true));
    }

    #[test]
    fn producers_and_epochs_are_distinguished() {
        let skipped = RefusedBatches::default();
        let old = batch(3, 10);
        let new = Sequenced {
            epoch: 4,
            first: 0,
            ..old
        };
        skipped.refused(old);
        assert!(!skipped.is_gap_after_refusal(Sequenced { first: 2, ..new }, 0));
        assert!(!skipped.is_gap_after_refusal(
            Sequenced {
                producer: 8,
                first: 12,
                ..old
            },
            10
        ));
        skipped.refused(new);
        assert!(skipped.is_gap_after_refusal(Sequenced { first: 2, ..new }, 0));
        assert!(!skipped.is_gap_after_refusal(Sequenced { first: 12, ..old }, 10));
    }

    /// A client sent a batch to the old leader and the next one to the new leader, before it got the first result.
    #[tokio::test(start_paused = true)]
    async fn a_gap_on_a_new_connection_is_temporary_at_first() {
        let skipped = RefusedBatches::default();
        let [one, two] = [10, 12].map(|first| batch(3, first));
        assert!(skipped.may_be_in_flight(two));
        tokio::time::advance(IN_FLIGHT_TIME / 2).await;
        assert!(skipped.may_be_in_flight(two));
        skipped.stored(one);
        assert!(!skipped.may_be_in_flight(batch(3, 14)), "what comes here is in order");

        let skipped = RefusedBatches::default();
        skipped.stored(batch(2, 9));
        assert!(
            skipped.may_be_in_flight(two),
            "nothing of the new epoch was stored here"
        );
        tokio::time::advance(IN_FLIGHT_TIME).await;
        assert!(!skipped.may_be_in_flight(two), "it would have come");
        assert!(skipped.may_be_in_flight(batch(4, 12)), "another epoch");
    }

    #[test]
    fn only_the_first_batch_may_start_with_any_sequence() {
        let skipped = RefusedBatches::default();
        let may_begin = |batch| skipped.may_begin(batch, Predecessor::Topic(EARLIER), false);
        let [one, two, three] = [10, 12, 14].map(|first| batch(0, first));
        assert!(may_begin(two));
        assert!(may_begin(one), "it was sent before, on another connection");
        assert!(!may_begin(two) && !may_begin(three));
        assert!(
            skipped.is_gap_after_refusal(three, 0),
            "the partition knows nothing of the producer"
        );
        assert!(!skipped.is_gap_after_refusal(one, 0));
        assert!(may_begin(one), "again");
        skipped.stored(one);
        assert!(!may_begin(two), "the partition knows where it is");
        assert!(!skipped.is_gap_after_refusal(three, 0));
        assert!(may_begin(batch(1, 0)), "another epoch");
    }

    /// Regression: the first batch was in flight to the old leader. The new leader accepted the second batch as the
    /// producer's first, and then refused the real first batch.
    #[tokio::test(start_paused = true)]
    async fn the_first_batch_continues_the_earlier_topic_or_waits() {
        let skipped = RefusedBatches::default();
        let [one, two, three] = [10, 12, 14].map(|first| batch(0, first));
        let may_begin = |batch| skipped.may_begin(batch, Predecessor::Topic(EARLIER), true);
        assert!(!may_begin(two));
        let topic = EARLIER;
        let partition = PartitionId { topic, ..one.partition };
        skipped.stored(Sequenced { partition, ..one });
        assert!(may_begin(two), "it follows what was stored in the earlier topic");
        assert!(!may_begin(three));

        let skipped = RefusedBatches::default();
        let may_begin = |batch| skipped.may_begin(batch, Predecessor::Topic(EARLIER), true);
        assert!(!may_begin(two));
        tokio::time::advance(IN_FLIGHT_TIME).await;
        assert!(may_begin(two));
    }

    /// Regression: each stored batch took an entry of the table permanently.
    #[test]
    fn refused_batches_are_never_forgotten() {
        let skipped = RefusedBatches::default();
        let one = batch(0, 10);
        let of = |producer| Sequenced { producer, ..one };
        skipped.refused(of(0));
        (1..3 * MAX_PRODUCERS as i64).for_each(|producer| skipped.stored(of(producer)));
        let late = of(3 * MAX_PRODUCERS as i64);
        skipped.refused(late);
        for refused in [of(0), late] {
            assert!(skipped.is_gap_after_refusal(Sequenced { first: 12, ..refused }, 10));
        }
        assert!(skipped.known.lock().len() <= MAX_PRODUCERS);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let skipped = RefusedBatches::default();
        let one = batch(0, 0);
        for producer in 0..2 * MAX_PRODUCERS as i64 {
            skipped.refused(Sequenced { producer, ..one });
        }
        assert_eq!(skipped.known.lock().len(), MAX_PRODUCERS);
        let late = Sequenced {
            producer: 3 * MAX_PRODUCERS as i64,
            ..one
        };
        assert!(
            !skipped.may_be_in_flight(late),
            "what is not remembered is no reason to wait"
        );
    }

    /// Regression: four batches had an unknown outcome. Three were stored, and the fifth was refused for lack of the
    /// fourth. With OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka resent the three under a new epoch.
    #[test]
    fn batches_after_an_unknown_outcome_are_refused() {
        let skipped = RefusedBatches::default();
        let [one, two, three, four, five] = [10, 12, 14, 16, 18].map(|first| batch(0, first));
        [one, two, three, four].into_iter().for_each(|one| skipped.refused(one));
        assert!(skipped.is_gap_after_refusal(five, 16));
        assert!(!skipped.is_gap_after_refusal(five, 18), "nothing before it is missing");
        assert!(!skipped.is_gap_after_refusal(batch(1, 18), 16), "another epoch");
        skipped.refused(batch(2, i32::MAX - 1));
        assert!(
            skipped.is_gap_after_refusal(batch(2, 5), 0),
            "0 comes after the largest sequence"
        );
    }
}
