//! Computes how long a client must wait after wrong passwords. This module reads no clock and does no I/O.

use cluster::catalog::{Guess, WrongPasswords};
use std::collections::BTreeMap;
use std::time::Duration;

/// After this many wrong passwords in a row, a client must wait before its next attempt.
const FREE_FAILURES: u32 = 3;
/// The first delay that repeated wrong passwords impose on further attempts, in milliseconds. Each further wrong
/// password doubles it.
const MIN_DELAY_MS: i64 = 1_000;
const MAX_DELAY_MS: i64 = 5 * 60 * 1_000;
/// Maximum number of names in [`UnrecordedFailures`].
const MAX_NAMES: usize = 10_000;

/// How much longer, from `now_ms`, a client must wait after the wrong passwords in `wrong`; `None` if it may try now.
/// The result never exceeds the full delay for that number of failures, even if the last failure was timed by a member
/// whose clock is ahead.
pub(super) fn wait(wrong: WrongPasswords, now_ms: i64) -> Option<Duration> {
    let doublings = wrong.count.checked_sub(FREE_FAILURES)?;
    let whole = (MIN_DELAY_MS << doublings.min(20)).min(MAX_DELAY_MS);
    let left = wrong.last_ms.saturating_add(whole).saturating_sub(now_ms).min(whole);
    (left > 0).then(|| Duration::from_millis(left.unsigned_abs()))
}

/// Wrong passwords that this node has seen, but the catalog has not recorded yet. The catalog records nothing while it
/// has no quorum. Without this table, an attacker would then have unlimited tries.
#[derive(Default)]
pub(super) struct UnrecordedFailures(BTreeMap<String, WrongPasswords>);

impl UnrecordedFailures {
    /// Counts a wrong password for `name`. Returns false if the same wrong password is already counted.
    pub(super) fn add(&mut self, name: &str, guess: Guess, now_ms: i64) -> bool {
        if self.0.len() >= MAX_NAMES {
            // The table fills up only while the catalog accepts no writes. To bound its memory, remove the names whose
            // login delay has expired. If that is not enough, remove all names.
            self.0.retain(|_, wrong| wait(*wrong, now_ms).is_some());
            if self.0.len() >= MAX_NAMES {
                self.0.clear();
            }
        }
        let wrong = self.0.entry(name.to_owned()).or_default();
        let is_new = !wrong.includes(guess);
        wrong.add(guess, now_ms);
        is_new
    }

    /// Removes one failed authentication from this table, because the catalog now counts it.
    pub(super) fn recorded(&mut self, name: &str, guess: Guess) {
        if let Some(wrong) = self.0.get_mut(name) {
            wrong.guesses = wrong.guesses.map(|kept| kept.filter(|kept| *kept != guess));
            wrong.count -= 1;
            if wrong.count == 0 {
                self.0.remove(name);
            }
        }
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Adds up the failed authentications of the user `name`: those that only this node knows, and those `recorded` in
    /// the catalog.
    pub(super) fn with(&self, name: &str, recorded: Option<WrongPasswords>) -> Option<WrongPasswords> {
        match (self.0.get(name).copied(), recorded) {
            (Some(here), Some(there)) => {
                // A failed authentication may be both in this node's count and in the catalog's, because this node
                // learns only later that the catalog has recorded it. Count it only once.
                let in_both = here
                    .guesses
                    .iter()
                    .flatten()
                    .filter(|guess| there.includes(**guess))
                    .count();
                Some(WrongPasswords {
                    count: here.count.saturating_sub(in_both as u32).saturating_add(there.count),
                    last_ms: here.last_ms.max(there.last_ms),
                    ..here
                })
            }
            (here, there) => here.or(there),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(count: u32, last_ms: i64) -> WrongPasswords {
        WrongPasswords {
            count,
            last_ms,
            ..WrongPasswords::default()
        }
    }

    #[test]
    fn waits_double_from_a_second_to_five_minutes() {
        let after = |count| wait(failures(count, 1_000), 1_000);
        let seconds: Vec<_> = [3, 4, 5, 11, 12, 13, u32::MAX]
            .map(|n| after(n).unwrap().as_secs())
            .to_vec();
        assert_eq!(seconds, [1, 2, 4, 256, 300, 300, 300]);
        assert_eq!([0, 1, 2].map(after), [None; 3]);
    }

    #[test]
    fn a_wait_ends_and_no_clock_makes_it_longer() {
        let wrong = failures(4, 10_000);
        assert_eq!(wait(wrong, 11_500), Some(Duration::from_millis(500)));
        assert_eq!(wait(wrong, 12_000), None);
        assert_eq!(wait(wrong, i64::MIN), Some(Duration::from_millis(2_000)));
        assert_eq!(wait(wrong, i64::MAX), None);
    }

    #[test]
    fn failures_not_recorded_count_besides_those_that_are() {
        let mut here = UnrecordedFailures::default();
        assert!(here.add("ada", Guess(1), 5));
        assert!(!here.add("ada", Guess(1), 6), "a repeat");
        let there = failures(2, 9);
        assert_eq!(
            here.with("ada", Some(there)).map(|wrong| (wrong.count, wrong.last_ms)),
            Some((3, 9))
        );
        assert_eq!(here.with("bob", Some(there)), Some(there));
        here.recorded("ada", Guess(1));
        assert_eq!(here.with("ada", None), None);
    }

    #[test]
    fn a_failure_counts_once_while_it_is_being_recorded() {
        let mut here = UnrecordedFailures::default();
        let mut there = WrongPasswords::default();
        here.add("ada", Guess(1), 5);
        here.add("ada", Guess(2), 5);
        there.add(Guess(1), 5);
        assert_eq!(here.with("ada", Some(there)).unwrap().count, 2);
        here.recorded("ada", Guess(1));
        assert_eq!(here.with("ada", Some(there)).unwrap().count, 2);
    }

    #[test]
    fn names_kept_here_are_bounded() {
        let mut here = UnrecordedFailures::default();
        for n in 0..2 * MAX_NAMES {
            here.add(&n.to_string(), Guess(1), 1);
        }
        assert!(here.0.len() <= MAX_NAMES);
    }
}
