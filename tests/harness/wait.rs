//! Waits for a condition. No test sleeps for a fixed time.

use std::fmt::Debug;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Deadline for events that must happen, far above any normal duration.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two attempts doubles up to this.
const MAX_PAUSE: Duration = Duration::from_millis(32);

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// Its last error, once `timeout` has passed.
pub fn poll<T, E>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    let mut pause = Duration::from_millis(1);
    loop {
        let result = attempt();
        if result.is_ok() || start.elapsed() >= timeout {
            return result;
        }
        sleep(pause);
        pause = MAX_PAUSE.min(2 * pause);
    }
}

/// Repeats `attempt` until it succeeds. After two minutes the test fails with its last error.
#[track_caller]
pub fn eventually<T, E: Debug>(what: &str, attempt: impl FnMut() -> Result<T, E>) -> T {
    match poll(2 * TIMEOUT, attempt) {
        Ok(value) => value,
        Err(last) => panic!("timed out: {what}: {last:?}"),
    }
}

/// Like [`eventually`], for a value that is missing at first.
#[track_caller]
pub fn until_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    eventually(what, || find().ok_or("not yet"))
}

/// Like [`eventually`], for a condition.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_some(what, || holds().then_some(()));
}
