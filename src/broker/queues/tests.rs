//! Tests the state transitions of a queue's window.

use super::Acknowledgement::*;
use super::generated::Acquisition;
use super::spans::ALL;
use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// A window with locks of 100 ms and at most three deliveries per record.
struct Fixture {
    table: WindowTable,
    command: WindowCommand,
}

fn member(name: &str, session: u64) -> Worker {
    Worker {
        name: name.into(),
        session: Some(session),
        is_listed: false,
    }
}

impl Fixture {
    fn new() -> Self {
        let command = WindowCommand {
            max_bytes: 1 << 20,
            lock_ms: Some(100),
            max_deliveries: Some(3),
            has_dead_letters: true,
            worker: member("a", 1),
            ..WindowCommand::default()
        };
        Self {
            table: WindowTable::default(),
            command,
        }
    }

    fn apply(&mut self, change: WindowChange) -> QueueResult<Changed> {
        self.table.apply(&WindowCommand {
            change: change.into(),
            ..self.command.clone()
        })
    }

    fn plan(&mut self, Range { start, end }: Range<i64>, is_gone: bool) -> QueueResult<Changed> {
        self.apply(WindowChange::Acquire(Acquisition {
            runs: vec![OffsetRun {
                start,
                end,
                is_gone,
                id_ms: 0,
            }],
            ..Acquisition::default()
        }))
    }

    /// Acquires `offsets`, and returns each acquired offset with its number of deliveries.
    fn acquire(&mut self, offsets: Range<i64>) -> Vec<(i64, u32)> {
        let spans = self.plan(offsets, false).unwrap().spans;
        spans
            .iter()
            .flat_map(|span| span.offsets().map(|offset| (offset, span.deliveries)))
            .collect()
    }

    fn acknowledge(&mut self, outcome: Acknowledgement, offsets: Range<i64>) -> Result<i64, QueueError> {
        self.apply(WindowChange::Acknowledge(Acknowledgements::of(outcome, Some(offsets))))
            .map(|response| response.count)
    }

    fn window(&self) -> &Window {
        self.table.get(self.command.target).unwrap()
    }
}

#[test]
fn a_bad_acknowledgement_changes_nothing() {
    let mut queue = Fixture::new();
    queue.acquire(0..2);
    let before = queue.window().clone();
    for offsets in [0..3, -1..1, 0..i64::MAX, i64::MIN..i64::MAX] {
        assert_eq!(queue.acknowledge(Accept, offsets), Err(QueueError::NotHeld));
    }
    for other in [member("b", 1), member("a", 2)] {
        queue.command.worker = other;
        assert_eq!(queue.acknowledge(Accept, 0..2), Err(QueueError::NotHeld));
    }
    assert_eq!(*queue.window(), before);
}

#[test]
fn records_that_reach_the_limit_in_one_claim_get_another_delivery() {
    let mut queue = Fixture::new();
    queue.acquire(0..2);
    let claim = Claim {
        ids: Span::new(0..2).ids().collect(),
        is_delivery: true,
        ..Claim::default()
    };
    for expected in [2, 2, 0] {
        assert_eq!(queue.apply(WindowChange::Claim(claim.clone())).unwrap().count, expected);
    }
    queue.command.now_ms = 100;
    assert_eq!(queue.acquire(0..1), [(0, 4)]);
    queue.command.now_ms = 200;
    assert_eq!(queue.acquire(0..2), [(1, 4)]);
    assert_eq!(queue.window().spans.dead(), 1);
}

#[test]
fn held_records_get_a_new_deadline_and_a_last_delivery_under_a_new_limit() {
    let mut queue = Fixture::new();
    queue.command.worker.session = None;
    queue.command.lock_ms = None;
    queue.acquire(0..2);
    queue.command.lock_ms = Some(100);
    queue.command.max_deliveries = Some(1);
    assert_eq!(queue.acquire(0..2), []);
    queue.command.now_ms = 100;
    assert_eq!(queue.acquire(0..1), [(0, 2)]);
}

#[test]
fn a_renewed_lock_outlasts_the_others() {
    let mut queue = Fixture::new();
    queue.acquire(0..2);
    queue.command.now_ms = 99;
    queue.acknowledge(Renew, 0..1).unwrap();
    queue.command.now_ms = 100;
    assert_eq!(queue.acquire(0..2), [(1, 2)]);
}

#[test]
fn locks_and_delays_keep_their_length_when_the_clock_is_set_back() {
    const MONTH_MS: i64 = 30 * 86_400_000;
    let mut queue = Fixture::new();
    queue.command.now_ms = MONTH_MS;
    queue.acquire(0..2);
    let mut delayed = Acknowledgements {
        delay_ms: 50,
        ..Acknowledgements::default()
    };
    delayed.push(Release, 1..2);
    queue.apply(WindowChange::Acknowledge(delayed)).unwrap();

    assert!(queue.window().has_expired(queue.command.term, 0));
    for (now_ms, expected) in [(0, vec![]), (49, vec![]), (50, vec![(1, 2)]), (100, vec![(0, 2)])] {
        queue.command.now_ms = now_ms;
        assert_eq!(queue.acquire(0..2), expected);
    }
}

#[test]
fn a_pending_record_becomes_idle_after_the_clock_is_set_back() {
    let mut queue = Fixture::new();
    queue.command.lock_ms = None;
    queue.command.now_ms = 3_600_000;
    queue.acquire(0..1);
    let claim = Claim {
        ids: Span::new(0..1).ids().collect(),
        min_idle_ms: 10,
        ..Claim::default()
    };
    for (now_ms, expected) in [(0, 0), (10, 1)] {
        queue.command.now_ms = now_ms;
        assert_eq!(queue.apply(WindowChange::Claim(claim.clone())).unwrap().count, expected);
        let workers = queue.window().spans.workers();
        assert!(workers.values().all(|known| known.active_ms == Some(now_ms)));
    }
}

#[test]
fn a_lock_keeps_its_end_if_the_clock_only_wavers() {
    // Two cases: a delayed command with an older time, and a clock that is briefly ahead.
    for wrong_ms in [0, 100_000] {
        let mut queue = Fixture::new();
        queue.command.lock_ms = Some(100_000);
        queue.command.now_ms = 10_000;
        queue.acquire(0..1);
        for now_ms in [wrong_ms, 10_000, 109_999] {
            queue.command.now_ms = now_ms;
            assert_eq!(queue.acquire(0..1), []);
        }
    }
}

#[test]
fn a_new_leader_ends_the_locks_of_sessions_and_counts_no_delivery() {
    for (worker, expected) in [(member("a", 1), vec![(0, 1)]), (Worker::unnamed(), vec![])] {
        let mut queue = Fixture::new();
        queue.command.worker = worker;
        queue.acquire(0..1);
        queue.command.term += 1;
        assert_eq!(queue.acquire(0..1), expected);
    }
}

#[test]
fn the_late_end_of_a_session_spares_the_records_of_the_next() {
    let mut queue = Fixture::new();
    queue.acquire(0..1);
    queue.command.worker = member("a", 2);
    assert_eq!(queue.acquire(0..1), [(0, 2)]);
    queue.command.worker = member("a", 1);
    queue.apply(WindowChange::EndSession(())).unwrap();
    assert_eq!(queue.window().spans.count(RecordState::Held), 1);
}

#[test]
fn a_plan_behind_a_failed_one_skips_nothing() {
    let mut queue = Fixture::new();
    assert_eq!(queue.acquire(1..2), []);
    assert_eq!(queue.acquire(0..1), [(0, 1)]);
}

/// Guards against the bug that Kafka had in KAFKA-17351.
#[test]
fn removed_records_do_not_stay_available() {
    let mut queue = Fixture::new();
    queue.acquire(0..3);
    queue.acknowledge(Release, 0..2).unwrap();
    queue.plan(0..1_000_000_000, true).unwrap();
    assert_eq!((queue.window().next, queue.window().spans.total()), (1_000_000_000, 1));
}

#[test]
fn a_full_account_can_finish_its_records_and_leaves_capacity_for_others() {
    let mut queue = Fixture::new();
    queue.acquire(0..5_000);
    assert_eq!(queue.plan(5_000..6_000, false).err(), Some(QueueError::NoCapacity));
    let own = queue.command.clone();
    queue.command.target.queue = 2;
    queue.command.account.user = Some(2);
    assert_eq!(queue.acquire(0..2_000).len(), 2_000);
    queue.command = own;
    queue.acknowledge(Release, 0..5_000).unwrap();
    assert_eq!(queue.acquire(0..5_000).len(), 5_000);
}

proptest! {
    /// The encoding must preserve gaps between spans (KAFKA-18494). Decoding recomputes the totals.
    #[test]
    fn each_record_ends_once_and_the_window_survives_its_encoding(steps in prop::collection::vec((0..12, 0..3u64,
        0..20i64, 1..6i64), 1..150)) {
        let mut queue = Fixture::new();
        let mut accepted = BTreeSet::new();
        queue.acquire(0..1);
        for (step, worker, start, count) in steps {
            let offsets = start..start + count;
            queue.command.worker = member(["a", "b"][worker as usize % 2], worker);
            queue.command.now_ms += count;
            match Acknowledgement::try_from(step) {
                Ok(Accept) if queue.acknowledge(Accept, offsets.clone()).is_ok() => {
                    prop_assert!(offsets.into_iter().all(|offset| accepted.insert(offset)));
                }
                Ok(outcome) => {
                    queue.command.worker.session.take_if(|_| outcome == Archive);
                    let _ = queue.acknowledge(outcome, offsets);
                }
                Err(_) if step == 6 => queue.command.term += 1,
                Err(_) => prop_assert!(queue.acquire(offsets).iter()
                    .all(|(offset, count)| *count <= 3 && !accepted.contains(offset))),
            }
            let window = queue.window();
            let unfinished: i64 = window.spans.within(ALL).map(|span| span.records()).sum();
            prop_assert_eq!(window.next, unfinished + window.archived + accepted.len() as i64);
            prop_assert_eq!(&Window::decode(&window.encode()).unwrap(), window);
        }
    }
}
