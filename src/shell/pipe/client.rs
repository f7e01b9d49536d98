//! Sends statements, and repeats them where that is safe.

use super::report;
use crate::StoreError;
use crate::admin::resolve_topic;
use crate::interrupt::{run_unless, until_set};
use crate::remote::{AttemptError, Remote};
use bytes::Bytes;
use ql::ast::TopicName;
use ql::json::Document;
use ql::{Reason, Value, parts};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::signal::unix::SignalKind;
use tokio::time::sleep;

/// The bounds on the bytes of records in one request or response.
pub(super) const MIN_WINDOW: usize = 64 << 10;
const MAX_WINDOW: usize = 4 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// After this time without a response, a member must show that it still runs.
const SILENCE: Duration = Duration::from_secs(3);
/// How long work may continue after a signal.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How long a read lets the node wait for records.
pub(super) const WAIT: Duration = Duration::from_secs(1);

/// Tells whether the process got SIGINT or SIGTERM.
#[derive(Clone, Default)]
pub(super) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// The exit status of a command that a signal kept from finishing.
    pub(super) const STATUS: u8 = 130;

    fn catch() -> Self {
        let stop = Self::default();
        for signal in [SIGINT, SIGTERM] {
            // If a handler can't be registered, the signal simply ends the process.
            let _ = flag::register(signal, stop.0.clone());
        }
        stop
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits for a signal, and then for `grace`.
    async fn wait(&self, grace: Duration) {
        tokio::select! {
            () = until_set(&self.0, SignalKind::interrupt()) => {}
            () = until_set(&self.0, SignalKind::terminate()) => {}
        }
        sleep(grace).await;
    }

    /// Runs `work` on another thread. Returns `None` if it has not ended a few seconds after a signal.
    pub(super) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        run_unless(self.wait(GRACE_PERIOD), async {
            tokio::task::spawn_blocking(work).await
        })?
        .ok()
    }
}

/// After which failures a statement is sent again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// Also after an unknown outcome, because the store recognises a repeated batch.
    Idempotent,
    /// Also after an unknown outcome, because running the statement twice does no harm. The time in which a quota
    /// refuses the statement does not count.
    UnlessRefused,
    /// Like `UnlessRefused`, but a signal ends the wait at once. That leaves time to commit after a slow read.
    UntilStopped,
}

/// The result of a statement.
pub(super) struct Response {
    json: Bytes,
    pub(super) parts: Vec<Bytes>,
}

impl Response {
    /// The statement's result.
    pub(super) fn outcome<T: DeserializeOwned>(&self) -> Result<T, AttemptError> {
        #[derive(serde::Deserialize)]
        struct Body<T> {
            results: [T; 1],
        }
        let Body { results: [outcome] } = serde_json::from_slice(&self.json).map_err(|_| malformed())?;
        Ok(outcome)
    }

    /// The value in the statement's result.
    pub(super) fn value<T: DeserializeOwned>(&self) -> Result<T, AttemptError> {
        #[derive(serde::Deserialize)]
        struct Outcome<T> {
            value: T,
        }
        self.outcome().map(|Outcome { value }| value)
    }
}

pub(super) fn malformed() -> AttemptError {
    AttemptError::Unknown("the response is malformed; is --at the address of a tessaridb node?".into())
}

pub(super) struct StatementClient {
    remote: Remote,
    /// Limits the wait for one response, and the time for which a statement is repeated.
    timeout: Duration,
    pub(super) stop: StopSignal,
    /// How many bytes of records the next request should move. It stays small on a slow link or under a quota, where a
    /// large request would time out.
    pub(super) window: usize,
    /// Whether an attempt at the last statement had an unknown outcome.
    pub(super) had_unknown_outcome: bool,
}

impl StatementClient {
    pub(super) fn new(remote: Remote, timeout_seconds: u32) -> Self {
        let timeout = Duration::from_secs(timeout_seconds.into());
        remote.reconnect(timeout);
        Self {
            remote,
            timeout,
            stop: StopSignal::catch(),
            window: MIN_WINDOW,
            had_unknown_outcome: false,
        }
    }

    /// Runs an `INFO` statement, and returns its value.
    pub(super) fn info(&mut self, statement: &str) -> Result<Value, AttemptError> {
        let json = self
            .run(statement, &[], Repeat::UnlessRefused)?
            .value::<Box<RawValue>>()?;
        Ok(Document::decode(json.get().as_bytes(), None).unwrap_or_default())
    }

    /// Resolves a topic's name from the command line.
    pub(super) fn topic(&mut self, name: &str) -> Result<TopicName, AttemptError> {
        let info = |statement: &str| {
            self.info(statement).map_err(|failure| match failure {
                AttemptError::Refused(details) => StoreError::Failed(details),
                failure => StoreError::Temporary(failure.to_string().into()),
            })
        };
        resolve_topic(name, info).map_err(|error| AttemptError::Refused(error.into_details()))
    }

    /// Runs one statement.
    pub(super) fn run(&mut self, statement: &str, parts: &[Bytes], repeat: Repeat) -> Result<Response, AttemptError> {
        let response = self.post("script", parts::encode(statement.as_bytes(), parts).into(), repeat)?;
        let (json, parts) = parts::decode(response).ok_or_else(malformed)?;
        Ok(Response { json, parts })
    }

    /// Does not repeat the request if the node has never responded, because the address is probably wrong.
    pub(super) fn post(&mut self, path: &str, body: Bytes, repeat: Repeat) -> Result<Bytes, AttemptError> {
        // The time for retries counts from the first failure, because that may itself have been a timeout.
        let mut deadline = None;
        self.had_unknown_outcome = false;
        loop {
            let failure = match self.attempt(path, body.clone(), repeat) {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let is_first = deadline.is_none();
            // One large batch can exceed a small quota by minutes. The refusals end once that time has passed.
            let is_read = matches!(repeat, Repeat::UnlessRefused | Repeat::UntilStopped);
            if is_first || (is_read && failure.reason() == Reason::AboveQuota) {
                deadline = Some(Instant::now() + self.timeout);
            }
            self.had_unknown_outcome |= matches!(failure, AttemptError::Unknown(_));
            let is_refused = matches!(failure, AttemptError::Refused(_));
            let is_late = !is_first && Some(Instant::now()) >= deadline;
            if is_refused || is_late || self.stop.is_set() || !self.remote.has_responded() {
                return Err(failure);
            }
            if is_first {
                report(&format!("retrying for up to {} s: {failure}", self.timeout.as_secs()));
            }
            // Connect again: a member that was cut off refuses its old connections, and a load balancer may choose
            // another member.
            self.remote.reconnect(self.timeout);
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn attempt(&mut self, path: &str, body: Bytes, repeat: Repeat) -> Result<Bytes, AttemptError> {
        let sent = body.len();
        let begun = Instant::now();
        let grace = match repeat {
            Repeat::UntilStopped => Duration::ZERO,
            _ => GRACE_PERIOD,
        };
        // A slow response may be due to a quota. Only a member that does not respond at all is left for another one.
        let lost = async {
            sleep(SILENCE).await;
            while !self.remote.leave_if_silent().await {
                sleep(SILENCE).await;
            }
        };
        let given_up = async {
            tokio::select! {
                () = self.stop.wait(grace) => {}
                () = lost => {}
            }
        };
        let response = run_unless(given_up, self.remote.attempt(path, body, self.timeout + WAIT));
        let response = response.ok_or_else(|| AttemptError::Unknown("stopped waiting for the response".into()))??;
        if begun.elapsed() > 2 * WAIT {
            self.window = MIN_WINDOW.max(self.window / 2);
        } else {
            self.window = (2 * (sent + response.len())).clamp(self.window, MAX_WINDOW);
        }
        Ok(response)
    }

    /// The exit status after a failure.
    pub(super) fn failure_status(&self) -> u8 {
        match (self.stop.is_set(), self.remote.has_responded()) {
            (true, _) => StopSignal::STATUS,
            (false, true) => 1,
            (false, false) => 2,
        }
    }
}
