//! The order of a producer without idempotence, which has one record in flight.
//!
//! A retry may store a record twice. But an attempt that the producer gave up is stored before the acknowledged one, or
//! never. The only exception is a request that is delayed on its way to a healthy member.

use super::{HistoryViolation, Scene};
use crate::history::{Event, Millis};
use crate::work::RETRY_AFTER;
use std::collections::{BTreeSet, HashMap};

pub(super) fn order(history: &[Event], scene: &Scene) -> Vec<HistoryViolation> {
    scene
        .without_idempotence
        .iter()
        .flat_map(|partition| order_in(history, *partition))
        .collect()
}

fn order_in(history: &[Event], checked: i32) -> BTreeSet<HistoryViolation> {
    let mut wrong = BTreeSet::new();
    // For each record number, the highest offset at which a duplicate of the record may appear.
    let mut limits = HashMap::new();
    let mut sent = 0;
    let mut previous = None;
    for event in history {
        if let Event::Acknowledged {
            at,
            partition,
            number,
            offset,
        } = *event
            && partition == checked
        {
            if let Some((earlier, its_offset)) = previous
                && its_offset > offset
            {
                wrong.insert(HistoryViolation::Reordered {
                    partition,
                    number: earlier,
                    after: number,
                });
            }
            if !timed_out_on_slow_link(history, sent, at) {
                limits.insert(number, offset);
            }
            sent = at;
            previous = Some((number, offset));
        }
    }
    for event in history {
        if let Event::Read {
            partition,
            first,
            ref numbers,
            ..
        } = *event
            && partition == checked
        {
            for (offset, &number) in (first..).zip(numbers) {
                if limits.get(&number).is_some_and(|limit| offset > *limit) {
                    wrong.insert(HistoryViolation::StoredLate {
                        partition,
                        number,
                        offset,
                    });
                }
            }
        }
    }
    wrong
}

/// Whether a record waited for longer than the request timeout, while a link of clients was slow.
fn timed_out_on_slow_link(history: &[Event], sent: Millis, acknowledged: Millis) -> bool {
    let overlaps =
        |event: &Event| matches!(*event, Event::ClientsDelayed { from, to } if from <= acknowledged && sent <= to);
    acknowledged >= sent + RETRY_AFTER && history.iter().any(overlaps)
}
