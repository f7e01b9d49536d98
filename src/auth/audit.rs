//! The audit log: authentications, changes and denials, as events with the target `audit`.
//!
//! They go to the node's log. `--log-format json` writes each as an object. `--log`
//! filters them by target, as in `info,audit=off`.

use super::principal::{Origin, Subject, Surface};
use connections::RepeatFilter;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Maximum number of denied requests that are logged per second. Without a limit, any client could flood the audit log.
const MAX_REFUSALS_PER_SECOND: u32 = 100;
/// Maximum number of characters in the description of a change or of a denied request.
const MAX_CHARACTERS: usize = 4096;

/// Too many changes wait to be written to standard error.
#[derive(Debug, thiserror::Error)]
#[error("the audit log is full, because the node's standard error is not being read")]
pub struct AuditLogFull;

/// Call this before each audited change of a client. The log queues every change, so only this check bounds its memory.
///
/// # Errors
/// The log is too far behind. Refuse the change with a retriable error.
pub fn check_audit_capacity() -> Result<(), AuditLogFull> {
    logging::has_audit_capacity().then_some(()).ok_or(AuditLogFull)
}

/// Writes the audit log.
#[derive(Default)]
pub struct Audit {
    refusals: Mutex<RateLimit>,
    /// The users and addresses whose authentication for the metrics is already in the log.
    scrapers: RepeatFilter,
}

#[derive(Default)]
struct RateLimit {
    since: Option<Instant>,
    written: u32,
    passed_over: u64,
}

impl RateLimit {
    /// Asks to log one denied request, within the limit per second. Returns `None` if the limit is reached. Otherwise
    /// returns how many lines were suppressed since the last logged one.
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

/// Truncates a client-supplied text to `MAX_CHARACTERS` characters.
fn shortened(what: &str) -> &str {
    what.char_indices()
        .nth(MAX_CHARACTERS)
        .map_or(what, |(end, _)| &what[..end])
}

/// The outcome that the audit log shows for a change that was applied.
const DONE: &str = "done";
/// The outcome that the audit log shows if it is unknown whether a change was applied.
const UNKNOWN: &str = "unknown";

/// The audit log entry of a change in progress. It is written when this value is dropped, so a client can't hide a
/// change by disconnecting.
#[must_use]
pub struct AuditEntry {
    subject: Subject,
    origin: Origin,
    what: String,
    /// The outcome to log. `None` if the change has certainly failed, in which case nothing is logged.
    outcome: Option<&'static str>,
}

impl AuditEntry {
    /// Logs the change, unless it has certainly failed. If `result` is an error, `is_unknown` must return whether the
    /// change may have been applied anyway, as after a timeout.
    pub fn finish<T, E>(mut self, result: &Result<T, E>, is_unknown: impl FnOnce(&E) -> bool) {
        self.outcome = outcome(result, is_unknown);
    }

    /// Logs the change if it `is_applied`, and otherwise nothing.
    pub fn finish_known(mut self, is_applied: bool) {
        self.outcome = is_applied.then_some(DONE);
    }
}

fn outcome<T, E>(result: &Result<T, E>, is_unknown: impl FnOnce(&E) -> bool) -> Option<&'static str> {
    match result {
        Ok(_) => Some(DONE),
        Err(error) => is_unknown(error).then_some(UNKNOWN),
    }
}

/// Whether a log event comes from an [`AuditEntry`]. A log that falls behind keeps all these events, so that a
/// client can't hide a change behind a flood of authentications or denied requests.
pub fn is_audited_change(event: &tracing::Metadata<'_>) -> bool {
    let has = |name: &str| event.fields().field(name).is_some();
    event.target() == "audit" && has("outcome") && has("what")
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let Some(outcome) = self.outcome else { return };
        tracing::info!(
            target: "audit",
            parent: None,
            event = "change",
            outcome,
            user = name(&self.subject),
            surface = %self.origin.surface,
            remote = remote(&self.origin),
            what = shortened(&self.what),
        );
    }
}

impl Audit {
    pub(super) fn authentication(&self, user: &str, origin: &Origin, outcome: &'static str, is_good: bool) {
        let passed_over = if is_good {
            let scraper = (user, origin.remote.map(|remote| remote.ip()), outcome);
            (origin.surface != Surface::Metrics || self.scrapers.is_new(scraper)).then_some(0)
        } else {
            self.refusals.lock().take(Instant::now())
        };
        let Some(passed_over) = passed_over else { return };
        tracing::info!(
            target: "audit",
            parent: None,
            event = "sign-in",
            outcome,
            user,
            surface = %origin.surface,
            remote = remote(origin),
            passed_over,
        );
    }

    /// Begins the entry for a change that is about to be proposed. `what` describes the change, without passwords.
    /// The change may run only if [`check_audit_capacity`] allows it.
    pub fn begin(&self, subject: &Subject, origin: Origin, what: String) -> AuditEntry {
        AuditEntry {
            subject: subject.clone(),
            origin,
            what,
            outcome: Some(UNKNOWN),
        }
    }

    /// Logs a denied request. `what` describes the request, without passwords or message contents.
    pub fn refused(&self, subject: &Subject, origin: &Origin, what: &str) {
        let Some(passed_over) = self.refusals.lock().take(Instant::now()) else {
            return;
        };
        tracing::info!(
            target: "audit",
            parent: None,
            event = "refusal",
            user = name(subject),
            surface = %origin.surface,
            remote = remote(origin),
            what = shortened(what),
            passed_over,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_logged_unless_it_has_surely_failed() {
        let outcomes =
            [Ok(()), Err("timed out"), Err("refused")].map(|result| outcome(&result, |error| *error == "timed out"));
        assert_eq!(outcomes, [Some("done"), Some("unknown"), None]);
    }

    #[test]
    fn logged_denials_are_rate_limited_and_suppressed_ones_counted() {
        let mut bound = RateLimit::default();
        let start = Instant::now();
        for _ in 0..MAX_REFUSALS_PER_SECOND {
            assert_eq!(bound.take(start), Some(0));
        }
        assert_eq!(bound.take(start), None);
        assert_eq!(bound.take(start + Duration::from_millis(999)), None);
        assert_eq!(bound.take(start + Duration::from_secs(1)), Some(2));
        assert_eq!(bound.take(start + Duration::from_secs(1)), Some(0));
    }
}
