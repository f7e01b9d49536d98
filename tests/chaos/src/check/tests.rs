//! Each rule must fail on a forged history.

use crate::check::{HistoryViolation, check};
use crate::history::Event;

/// A valid history: two members, one partition with two records, one group.
fn good() -> Vec<Event> {
    let group = || "g".to_owned();
    let mut history = vec![
        Event::Began {
            members: vec![0, 1],
            partitions: 1,
            without_idempotence: Vec::new(),
            groups: vec![group()],
        },
        acknowledged(10, 0, 0),
        committed(20, 1),
        reported_offset(25, 1),
        Event::Healed { at: 30 },
        acknowledged(40, 1, 1),
        Event::Sent { partition: 0, count: 2 },
        committed(45, 2),
        reported_offset(50, 2),
        led(0, 3, 7),
        led(1, 3, 7),
        led(1, 4, 8),
    ];
    for via in [0, 1] {
        history.push(Event::End {
            via,
            partition: 0,
            offset: 2,
        });
        history.push(read(via, 0, vec![0, 1]));
    }
    history
}

fn acknowledged(at: u64, number: u64, offset: i64) -> Event {
    Event::Acknowledged {
        at,
        partition: 0,
        number,
        offset,
    }
}

fn committed(at: u64, offset: i64) -> Event {
    Event::Committed {
        at,
        group: "g".into(),
        partition: 0,
        offset,
    }
}

fn reported_offset(requested: u64, offset: i64) -> Event {
    Event::CommittedOffset {
        requested,
        at: requested + 1,
        via: 1,
        group: "g".into(),
        partition: 0,
        offset,
    }
}

fn led(via: u32, epoch: i32, leader: i32) -> Event {
    Event::Led {
        at: 60,
        via,
        partition: 0,
        epoch,
        leader,
    }
}

fn read(via: u32, first: i64, numbers: Vec<u64>) -> Event {
    Event::Read {
        at: 70,
        via: Some(via),
        partition: 0,
        first,
        numbers,
    }
}

/// The valid history, but both members return these records.
fn with_reads(numbers: &[u64]) -> Vec<Event> {
    let mut history: Vec<Event> = good();
    history.retain(|event| !matches!(event, Event::Read { .. } | Event::End { .. }));
    for via in [0, 1] {
        history.push(Event::End {
            via,
            partition: 0,
            offset: numbers.len() as i64,
        });
        history.push(read(via, 0, numbers.to_vec()));
    }
    history
}

fn finds(history: &[Event], is_it: impl Fn(&HistoryViolation) -> bool) {
    let wrong = check(history);
    assert!(wrong.iter().any(is_it), "{wrong:?}");
}

#[test]
fn nothing_is_wrong_with_a_good_history() {
    assert_eq!(check(&good()), []);
    assert_eq!(check(&[]), [HistoryViolation::NoBeginning]);
}

#[test]
fn an_acknowledgement_without_an_offset_is_valid() {
    let mut history = good();
    for event in &mut history {
        if let Event::Acknowledged { offset, .. } = event {
            *offset = -1001;
        }
    }
    assert_eq!(check(&history), []);
}

/// A producer without idempotence has left these records. Record 0 was acknowledged at `at`, and both at `offsets`.
fn retried(numbers: &[u64], at: u64, offsets: [i64; 2]) -> Vec<Event> {
    let mut history = with_reads(numbers);
    history.retain(|event| !matches!(event, Event::Acknowledged { .. }));
    if let Event::Began {
        without_idempotence, ..
    } = &mut history[0]
    {
        without_idempotence.push(0);
    }
    history.extend([acknowledged(at, 0, offsets[0]), acknowledged(at + 1, 1, offsets[1])]);
    history.push(reported_offset(80, numbers.len() as i64));
    history
}

fn is_late(wrong: &HistoryViolation) -> bool {
    matches!(wrong, HistoryViolation::StoredLate { number: 0, .. })
}

#[test]
fn without_idempotence_a_copy_is_valid_only_before_the_acknowledged_one() {
    assert_eq!(check(&retried(&[0, 0, 1], 5000, [1, 2])), []);
    finds(&retried(&[0, 0, 1], 5000, [0, 2]), is_late);
    finds(&retried(&[0, 1, 0], 5000, [0, 1]), is_late);
    finds(&retried(&[0, 1, 0], 5000, [2, 1]), |wrong| {
        matches!(wrong, HistoryViolation::Reordered { .. })
    });
}

#[test]
fn only_a_timeout_on_a_slow_link_excuses_a_late_copy() {
    let delayed = |at, from| {
        let mut history = retried(&[0, 1, 0], at, [0, 1]);
        history.push(Event::ClientsDelayed { from, to: from + 100 });
        history
    };
    assert_eq!(check(&delayed(5000, 0)), []);
    finds(&delayed(5000, 6000), is_late);
    finds(&delayed(100, 0), is_late);
}

#[test]
fn a_lost_record_is_found() {
    finds(&with_reads(&[0]), |wrong| {
        *wrong
            == HistoryViolation::Lost {
                partition: 0,
                number: 1,
                offset: 1,
            }
    });
}

#[test]
fn a_doubled_record_is_found() {
    finds(&with_reads(&[0, 1, 1]), |wrong| {
        *wrong
            == HistoryViolation::Doubled {
                partition: 0,
                number: 1,
                offset: 2,
            }
    });
}

#[test]
fn records_out_of_order_are_found() {
    let mut history = with_reads(&[1, 0]);
    history.retain(|event| !matches!(event, Event::Acknowledged { .. }));
    finds(&history, |wrong| {
        *wrong
            == HistoryViolation::Reordered {
                partition: 0,
                number: 0,
                after: 1,
            }
    });
}

#[test]
fn a_record_that_no_producer_sent_is_found() {
    finds(&with_reads(&[0, 1, 2]), |wrong| {
        matches!(wrong, HistoryViolation::NeverSent { number: 2, .. })
    });
}

#[test]
fn an_offset_that_changes_is_found() {
    let mut history = good();
    history.push(Event::Read {
        at: 15,
        via: None,
        partition: 0,
        first: 1,
        numbers: vec![0],
    });
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::OffsetDiffers { offset: 1, .. })
    });
    let mut history = good();
    history[1] = acknowledged(10, 0, 1);
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::OffsetDiffers { offset: 1, .. })
    });
}

#[test]
fn a_second_acknowledgement_is_found() {
    let mut history = good();
    history.push(acknowledged(80, 0, 0));
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::AcknowledgedTwice { number: 0, .. })
    });
}

#[test]
fn a_producer_that_gives_up_is_found() {
    let mut history = good();
    history.push(Event::GaveUp {
        at: 80,
        partition: 0,
        number: 1,
        why: "fenced".into(),
    });
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::GaveUp { number: 1, .. })
    });
}

#[test]
fn a_member_that_holds_less_is_found() {
    let mut history = good();
    history.pop();
    history.push(read(1, 0, vec![0]));
    finds(&history, |wrong| {
        *wrong
            == HistoryViolation::Unread {
                via: 1,
                partition: 0,
                offset: 1,
            }
    });
    let mut history = good();
    history.push(Event::End {
        via: 1,
        partition: 0,
        offset: 1,
    });
    finds(&history, |wrong| matches!(wrong, HistoryViolation::EndsDiffer { .. }));
}

#[test]
fn two_leaders_in_an_epoch_are_found() {
    let mut history = good();
    history.push(led(0, 4, 7));
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::TwoLeaders { epoch: 4, .. })
    });
}

#[test]
fn an_epoch_that_goes_back_at_a_member_is_found() {
    let back = |wrong: &HistoryViolation| {
        matches!(
            wrong,
            HistoryViolation::EpochBack {
                via: 1,
                from: 4,
                to: 3,
                ..
            }
        )
    };
    let mut history = good();
    history.push(led(1, 3, 7));
    finds(&history, back);
    // Another member may be behind, and so may a restarted one.
    let mut history = good();
    history.push(led(0, 3, 7));
    history.push(Event::Restarted { at: 61, member: 1 });
    history.push(led(1, 3, 7));
    assert_eq!(check(&history), []);
}

#[test]
fn a_committed_offset_that_goes_back_is_found() {
    // An accepted commit was lost.
    let mut history = good();
    history.push(reported_offset(46, 1));
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::OffsetWentBack { from: 2, to: 1, .. })
    });
    // A reported offset was lost; -1: no offset.
    let mut history = good();
    history.push(reported_offset(52, -1));
    finds(&history, |wrong| {
        matches!(wrong, HistoryViolation::OffsetWentBack { from: 2, to: -1, .. })
    });
    // The offset was requested before the commit was acknowledged, so both offsets are valid.
    let mut history = good();
    history.push(reported_offset(44, 1));
    assert_eq!(check(&history), []);
}

#[test]
fn missing_recovery_is_found() {
    let without = |gone: fn(&Event) -> bool| {
        let mut history = good();
        history.retain(|event| !gone(event));
        history
    };
    let dead = |wrong: &HistoryViolation| matches!(wrong, HistoryViolation::Dead { .. });
    finds(&without(|e| matches!(e, Event::Acknowledged { at: 40, .. })), dead);
    finds(&without(|e| matches!(e, Event::Led { via: 0, .. })), dead);
    finds(
        &without(|e| matches!(e, Event::CommittedOffset { requested: 50, .. })),
        dead,
    );
    finds(&without(|e| matches!(e, Event::End { via: 0, .. })), dead);
    finds(&without(|e| matches!(e, Event::Healed { .. })), dead);
}
