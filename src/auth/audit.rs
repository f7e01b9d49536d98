//! The audit log: sign-ins, changes and denials, as events with the target `audit`.
//!
//! They go to the node's log. `--log-format json` writes each as an object. `--log`
//! filters them by target, as in `info,audit=off`.

use super::principal::{Caller, Origin, Subject};
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Maximum number of denials logged per second, as any client can cause them.
const MAX_REFUSALS_PER_SECOND: u32 = 100;

/// Writes the audit log.
#[derive(Default)]
pub struct Audit {
    refusals: Mutex<RateLimit>,
}

#[derive(Default)]
struct RateLimit {
    since: Option<Instant>,
    written: u32,
    passed_over: u64,
}

impl RateLimit {
    /// Takes one line of this second's allowance. Returns how many lines were suppressed
    /// before it; `None` if the allowance is used up.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if self
            .since
            .is_none_or(|since| now.duration_since(since) >= Duration::from_secs(1))
        {
            self.since = Some(now);
            self.written = 0;
        }
        if self.written >= MAX_REFUSALS_PER_SECOND {
            self.passed_over += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.passed_over))
    }
}

fn name(subject: &Subject) -> &str {
    match subject {
        Subject::Anonymous => "",
        Subject::User(principal) => &principal.name,
        Subject::LocalShell => "(folder)",
    }
}

fn remote(origin: &Origin) -> String {
    origin.remote.map_or_else(String::new, |remote| remote.to_string())
}

impl Audit {
    pub(super) fn sign_in(&self, user: &str, origin: &Origin, outcome: &'static str) {
        let passed_over = match outcome {
            "good" => Some(0),
            _ => self.refusals.lock().take(Instant::now()),
        };
        let Some(passed_over) = passed_over else { return };
        tracing::info!(
            target: "audit",
            event = "sign-in",
            outcome,
            user,
            surface = %origin.surface,
            remote = remote(origin),
            passed_over,
        );
    }

    /// Logs a change of users, grants or members. `outcome`: `done`, or `unknown` if the change may still be applied.
    /// `what` is the statement without passwords.
    pub fn changed(&self, caller: &Caller, outcome: &'static str, what: &str) {
        tracing::info!(
            target: "audit",
            event = "change",
            outcome,
            user = name(&caller.subject),
            surface = %caller.origin.surface,
            remote = remote(&caller.origin),
            what,
        );
    }

    /// Logs a denied request. `what` names it, without passwords or message contents.
    pub fn refused(&self, subject: &Subject, origin: &Origin, what: &str) {
        let Some(passed_over) = self.refusals.lock().take(Instant::now()) else {
            return;
        };
        tracing::info!(
            target: "audit",
            event = "refusal",
            user = name(subject),
            surface = %origin.surface,
            remote = remote(origin),
            what,
            passed_over,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_denials_are_rate_limited_and_suppressed_ones_counted() {
        let (mut bound, start) = (RateLimit::default(), Instant::now());
        for _ in 0..MAX_REFUSALS_PER_SECOND {
            assert_eq!(bound.take(start), Some(0));
        }
        assert_eq!(bound.take(start), None);
        assert_eq!(bound.take(start + Duration::from_millis(999)), None);
        assert_eq!(bound.take(start + Duration::from_secs(1)), Some(2));
        assert_eq!(bound.take(start + Duration::from_secs(1)), Some(0));
    }
}
