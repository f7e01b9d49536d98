//! The node's time: its own clock, unless the clocks of the other members contradict it.
//!
//! Retention deletes records by age on every member, so a single wrong clock must not decide. Clocks disagree if they
//! differ by a minute or more. Which one is trusted then depends on how many clocks the node knows:
//!
//! - One: the node trusts its own clock.
//! - Two: it trusts the clock that agrees with the previous comparison plus the time elapsed since. If neither can be
//!   trusted, the later clock stamps new records, and a record expires only once both clocks say so.
//! - Three or more: it trusts the median.
//!
//! The trusted time can still jump. Whatever deletes by age therefore takes its time from [`Clock::expiry_ms`].

mod jumps;

use jumps::JumpDetector;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// Two clocks agree if they differ by less than this many milliseconds.
const MAX_SKEW_MS: i64 = 60_000;

/// How long a starting node waits for the first comparison of clocks. Members report their clocks at least once a
/// second.
const FIRST_COMPARISON: Duration = Duration::from_secs(2);

/// After this long without a comparison, as in a pause or a network partition, the next reports of other members'
/// clocks may have been under way for as long.
const LONG_GAP: Duration = Duration::from_millis(MAX_SKEW_MS as u64 / 2);
/// The time in which new reports replace those outdated ones.
const OUTDATED_FOR: Duration = Duration::from_secs(3);

/// The node's clock, regularly compared with those of the other members.
///
/// Between two comparisons, the monotonic clock is used to detect jumps of the system clock. Such a jump is ignored
/// until the other members' clocks confirm the new time.
#[derive(Debug, Default)]
pub struct Clock {
    /// Whether the last comparison found this node's system clock to be wrong.
    is_wrong: AtomicBool,
    /// True from the node's start until another member has confirmed or corrected this node's clock.
    is_unconfirmed: AtomicBool,
    confirmed: Notify,
    /// Whether the store may have other members, whose clocks must then be taken into account.
    has_peers: AtomicBool,
    compared: Mutex<Option<ClockComparison>>,
    /// When reports began to arrive again after a [`LONG_GAP`]. `None` once they are compared.
    resumed: Mutex<Option<Instant>>,
    jumps: Mutex<JumpDetector>,
}

#[derive(Clone, Copy, Debug)]
struct ClockComparison {
    at: Instant,
    times: Times,
}

/// The times that this node uses after comparing its clock with those of other members, in milliseconds since the
/// epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    now: i64,
    /// The time that decides which data has expired. It normally equals the current time, `now`. If two members' clocks
    /// disagree and neither can be trusted, `passed` is the time of the earlier clock, and `now` that of the later one.
    passed: i64,
}

impl Clock {
    /// The clock of a starting node that may have peers. It is not trusted until it has been compared with another
    /// member's clock.
    pub fn unconfirmed() -> Self {
        Self {
            is_unconfirmed: AtomicBool::new(true),
            has_peers: AtomicBool::new(true),
            ..Self::default()
        }
    }

    /// Waits until this clock has been compared with another member's clock, or for at most `FIRST_COMPARISON`. The
    /// node must not give records a timestamp before this returns, because its clock may be wrong.
    pub async fn confirmed(&self) {
        if self.is_unconfirmed.load(Ordering::Acquire) {
            let confirmed = self.confirmed.notified();
            if self.is_unconfirmed.load(Ordering::Acquire) {
                let _ = tokio::time::timeout(FIRST_COMPARISON, confirmed).await;
                self.is_unconfirmed.store(false, Ordering::Release);
            }
        }
    }

    /// Whether this node's system clock disagrees with the clocks of the other members. If so, the node uses their time
    /// instead of its own.
    pub fn is_wrong(&self) -> bool {
        self.is_wrong.load(Ordering::Relaxed)
    }

    /// The current time, milliseconds since the epoch.
    pub fn now_ms(&self) -> i64 {
        self.read().now
    }

    /// How long this process has seen the store's time run without a jump, as of the last call of [`Self::now_ms`].
    pub fn steady_for(&self) -> Duration {
        self.jumps.lock().steady_for()
    }

    /// The latest time that has surely passed, in milliseconds since the epoch. It is 0 on a member that has not yet
    /// compared its clock with another member's clock since its start.
    pub fn surely_passed_ms(&self) -> i64 {
        if self.has_peers.load(Ordering::Acquire) && self.compared.lock().is_none() {
            return 0;
        }
        self.read().passed
    }

    /// The time that decides whether data is older than `age_ms`. `passed_ms` comes from [`Self::surely_passed_ms`],
    /// and is the result unless the time has jumped within that age. Data then ages by the monotonic clock.
    pub fn expiry_ms(&self, passed_ms: i64, age_ms: u64) -> i64 {
        let jumps = self.jumps.lock();
        let without_jumps = jumps.earliest_ms(Duration::from_millis(age_ms), std::time::Instant::now());
        passed_ms.min(without_jumps.unwrap_or(passed_ms))
    }

    /// Reads the clock, and notes a jump. An unconfirmed clock stamps no records, so its correction is no jump.
    fn read(&self) -> Times {
        let mut jumps = self.jumps.lock();
        let own = own_ms();
        let now = self.checked(own, |times| times.now);
        let passed = self.checked(own, |times| times.passed);
        if !self.is_unconfirmed.load(Ordering::Acquire) {
            jumps.observe(now, std::time::Instant::now());
        }
        Times { now, passed }
    }

    /// Returns the current time in milliseconds since the epoch, guarded against a system clock that has jumped or is
    /// wrong.
    ///
    /// The last comparison with other members' clocks gave two times: one for new records and one for expiry. `time`
    /// selects one of them. Adding the time elapsed since the comparison gives an estimate of the current time. The
    /// result is `own`, the system clock's time, if that is close to the estimate, and otherwise the estimate.
    fn checked(&self, own: i64, time: impl FnOnce(Times) -> i64) -> i64 {
        let Some(compared) = *self.compared.lock() else {
            return own;
        };
        let expected = time(compared.times).saturating_add(elapsed_ms(compared.at));
        if own.abs_diff(expected) < MAX_SKEW_MS.unsigned_abs() {
            own
        } else {
            expected
        }
    }

    /// Sets whether the store has other members.
    pub fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Ordering::Release);
    }

    /// Trusts this node's clock without a comparison, because the store has no other member.
    pub fn trust_own_clock(&self) {
        *self.compared.lock() = None;
        self.confirm();
    }

    /// Whether a report of another member's clock may be too old. It would make this node's clock seem to be ahead.
    fn may_be_outdated(&self) -> bool {
        let has_gap = self.compared.lock().is_some_and(|last| last.at.elapsed() >= LONG_GAP);
        let mut resumed = self.resumed.lock();
        *resumed = has_gap.then(|| resumed.unwrap_or_else(Instant::now));
        resumed.is_some_and(|at| at.elapsed() < OUTDATED_FOR)
    }

    fn confirm(&self) {
        self.is_unconfirmed.store(false, Ordering::Release);
        self.confirmed.notify_waiters();
    }

    /// Compares this node's clock with the current clocks of the other members. If `others` is empty or may be
    /// outdated, the last comparison stays in effect.
    pub fn compare(&self, others: &[i64]) {
        if others.is_empty() || self.may_be_outdated() {
            return;
        }
        let own = own_ms();
        let times = {
            let mut compared = self.compared.lock();
            let clear = compared.filter(|last| last.times.now == last.times.passed);
            let expected = clear.map(|last| last.times.now.saturating_add(elapsed_ms(last.at)));
            let times = choose_times(own, others, expected);
            *compared = Some(ClockComparison {
                at: Instant::now(),
                times,
            });
            times
        };
        self.confirm();
        self.read();
        let is_wrong = times.now != own;
        if self.is_wrong.swap(is_wrong, Ordering::Relaxed) != is_wrong {
            let off_seconds = (own - times.now) / 1000;
            if is_wrong {
                tracing::error!(
                    off_seconds,
                    "this node's clock differs from those of the other members, which are used instead; \
                     correct the wrong one"
                )
            } else {
                tracing::info!("this node's clock agrees with the other members again")
            }
        }
    }
}

/// Decides which time to trust, given this node's clock and the clocks of the other members. If there are only two
/// clocks and they disagree, the one that agrees with `expected` wins. `expected` is the time that the previous
/// comparison trusted, plus the time elapsed since. It is `None` if no clock was trusted.
fn choose_times(own: i64, others: &[i64], expected: Option<i64>) -> Times {
    let agree = |one: i64, other: i64| one.abs_diff(other) < MAX_SKEW_MS.unsigned_abs();
    let believed = |time| Times {
        now: time,
        passed: time,
    };
    match *others {
        [] => believed(own),
        [other] if agree(own, other) => believed(own),
        [other] => match expected {
            Some(expected) if agree(own, expected) => believed(own),
            Some(expected) if agree(other, expected) => believed(other),
            // Neither clock can be trusted, so err towards keeping records: use the later time to stamp new records,
            // and the earlier time to decide what has expired.
            _ => Times {
                now: own.max(other),
                passed: own.min(other),
            },
        },
        _ => {
            let mut clocks = [others, &[own]].concat();
            clocks.sort_unstable();
            // An even number of clocks has two medians. The lower one is used, because deleting too late does less harm
            // than deleting too early.
            let middle = clocks[(clocks.len() - 1) / 2];
            believed(if agree(own, middle) { own } else { middle })
        }
    }
}

fn elapsed_ms(since: Instant) -> i64 {
    i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX)
}

/// This node's system clock, milliseconds since the epoch.
pub fn own_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The next instant at which the system clock shows a multiple of `period`.
///
/// Wake-ups are most of an idle member's CPU time. If all members schedule periodic work this way, a member's own
/// timers fire at about the time when the others' messages arrive, and one wake-up serves both.
///
/// The multiples count from the last full hour. Otherwise the rounding error of a period such as a third of a second
/// would add up, and its ticks would drift away from the full seconds.
pub fn next_tick(period: Duration) -> Instant {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let passed = (since.as_nanos() % Duration::from_secs(3600).as_nanos())
        .checked_rem(period.as_nanos())
        .unwrap_or(0);
    Instant::now() + period - Duration::from_nanos(passed as u64)
}

/// An interval timer whose first tick is at [`next_tick`]. Missed ticks are skipped. Panics if `period` is zero.
pub fn ticks(period: Duration) -> Interval {
    let mut ticks = interval_at(next_tick(period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: i64 = 7 * 24 * 60 * 60 * 1000;
    const NOW: i64 = 1_800_000_000_000;

    fn times(own: i64, others: &[i64]) -> (i64, i64) {
        let Times { now, passed } = choose_times(own, others, None);
        (now, passed)
    }

    #[test]
    fn the_middle_of_three_clocks_is_believed() {
        assert_eq!(times(NOW + WEEK, &[NOW, NOW + 20]), (NOW + 20, NOW + 20));
        assert_eq!(times(NOW - WEEK, &[NOW, NOW + 20]), (NOW, NOW));
        for wrong in [NOW + WEEK, NOW - WEEK, 0] {
            assert_eq!(
                times(NOW, &[wrong, NOW + 20]),
                (NOW, NOW),
                "the others' clocks agree with it"
            );
        }
        assert_eq!(
            times(NOW + 500, &[NOW, NOW]),
            (NOW + 500, NOW + 500),
            "small differences don't count"
        );
    }

    #[test]
    fn of_two_clocks_that_differ_the_later_stamps_records_and_the_earlier_decides_what_is_deleted() {
        assert_eq!(times(NOW + WEEK, &[NOW]), (NOW + WEEK, NOW));
        assert_eq!(times(NOW, &[NOW + WEEK]), (NOW + WEEK, NOW));
        assert_eq!(times(NOW, &[NOW + 500]), (NOW, NOW));
    }

    #[test]
    fn of_two_clocks_that_differ_the_one_that_agrees_with_the_last_comparison_is_trusted() {
        let now = |own, other| choose_times(own, &[other], Some(NOW)).now;
        assert_eq!(now(NOW + WEEK, NOW + 20), NOW + 20);
        assert_eq!(now(NOW + 20, NOW + WEEK), NOW + 20);
    }

    /// Regression test: after two inconclusive comparisons in a row, this node's clock was trusted.
    #[test]
    fn two_clocks_that_differ_stay_unclear_until_a_third_is_seen() {
        let clock = Clock::default();
        let other = own_ms() - WEEK;
        for _ in 0..3 {
            clock.compare(&[other]);
            assert!(clock.surely_passed_ms().abs_diff(other) < 60_000);
        }
        clock.compare(&[other, other]);
        assert!(clock.now_ms().abs_diff(other) < 60_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_starts_waits_for_the_first_comparison() {
        let clock = Clock::unconfirmed();
        let others = own_ms() - WEEK;
        let compared = async {
            tokio::task::yield_now().await;
            clock.compare(&[others, others]);
        };
        let time = async {
            clock.confirmed().await;
            clock.now_ms()
        };
        let (time, ()) = tokio::join!(time, compared);
        assert!(time.abs_diff(others) < 60_000);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_that_have_waited_out_a_pause_do_not_count() {
        let clock = Clock::default();
        clock.compare(&[own_ms(); 2]);
        tokio::time::advance(LONG_GAP).await;
        let behind = [own_ms() - WEEK; 2];
        clock.compare(&behind);
        assert!(!clock.is_wrong());
        tokio::time::advance(OUTDATED_FOR).await;
        clock.compare(&behind);
        assert!(clock.is_wrong());
    }

    #[test]
    fn a_jump_of_the_majority_is_remembered_after_its_correction() {
        let clock = Clock::default();
        let delay_ms = |age_ms| own_ms() - clock.expiry_ms(clock.surely_passed_ms(), age_ms);
        clock.compare(&[own_ms(), own_ms()]);
        clock.compare(&[own_ms(), own_ms() - WEEK]);
        assert!(delay_ms(WEEK as u64) < MAX_SKEW_MS);
        clock.compare(&[own_ms() - WEEK; 2]);
        clock.compare(&[own_ms(); 2]);
        assert!(delay_ms(WEEK as u64) > WEEK - MAX_SKEW_MS);
        assert!(delay_ms(0) < MAX_SKEW_MS);
    }

    #[test]
    fn a_clock_that_was_never_compared_is_believed() {
        let clock = Clock::default();
        let before = own_ms();
        assert!(clock.now_ms() >= before && clock.surely_passed_ms() >= before);
    }

    #[test]
    fn a_clock_that_is_set_is_not_believed_before_it_was_compared() {
        let clock = Clock::default();
        let others = own_ms();
        clock.compare(&[others, others]);
        // Simulates that this node's clock was set back by a week after the comparison.
        clock.compared.lock().as_mut().unwrap().times = Times {
            now: others + WEEK,
            passed: others + WEEK,
        };
        for time in [clock.now_ms(), clock.surely_passed_ms()] {
            assert!(time.abs_diff(others + WEEK) < 60_000, "{time}");
        }
    }

    #[test]
    fn a_wrong_clock_is_ignored_until_it_agrees_again() {
        let clock = Clock::default();
        let others = own_ms() - WEEK;
        clock.compare(&[others, others]);
        for time in [clock.now_ms(), clock.surely_passed_ms()] {
            assert!(time.abs_diff(others) < 60_000, "{time}");
        }
        let right = own_ms();
        clock.compare(&[right, right]);
        for time in [clock.now_ms(), clock.surely_passed_ms()] {
            assert!(time.abs_diff(right) < 60_000, "{time}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_expires_before_the_first_comparison() {
        let clock = Clock::unconfirmed();
        clock.confirmed().await;
        assert_eq!(clock.surely_passed_ms(), 0);
        let before = own_ms();
        clock.compare(&[before]);
        assert!(clock.surely_passed_ms() >= before);
    }
}
