//! Requests with binary parts, whose errors say whether the statement may have run.

use super::{CONTROL_TIMEOUT, MAX_RESPONSE_BYTES, Remote};
use bytes::Bytes;
use ql::parts;
use std::io::{ErrorKind, Read};
use std::sync::atomic::Ordering;
use std::time::Duration;
use ureq::Timeout;

/// The response of release 0.1.0 to binary parts. It never runs them, which matters because its error code `retry`
/// also covers unknown outcomes.
const OLD_NODE: &str = "a script must be UTF-8 (at 0..1)";

/// Why a statement failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    /// It was certainly not done, and may succeed later.
    #[error("{0}")]
    NotDone(String),
    /// It was certainly not done, and would fail again.
    #[error("{0}")]
    Refused(String),
    /// It may have been done.
    #[error("{0}")]
    Unknown(String),
}

impl Remote {
    /// Whether any request has got a response.
    pub(crate) fn has_responded(&self) -> bool {
        self.responded.load(Ordering::Relaxed)
    }

    /// Asks the node whether it runs release 0.1.0. False if it does not respond.
    pub(crate) fn is_old_release(&self) -> bool {
        let request = self.post("script", parts::MEDIA_TYPE, "application/json").config();
        let request = request.timeout_global(Some(CONTROL_TIMEOUT)).build();
        let response = self.read(request.send(&[parts::MARK][..]));
        response.is_ok_and(|response| response.field("error").as_deref() == Some(OLD_NODE))
    }

    /// Sends a script of one statement, once. The request and the response are [`parts`]. A connection that has been
    /// idle for `max_idle` is not used again.
    pub(crate) fn attempt(&self, body: &[u8], max_idle: Duration, timeout: Duration) -> Result<Bytes, AttemptError> {
        let request = self.post("script", parts::MEDIA_TYPE, parts::MEDIA_TYPE).config();
        let request = request
            .max_idle_age(max_idle)
            .max_redirects(0)
            .timeout_global(Some(timeout));
        let mut response = request.build().send(body).map_err(|error| self.classify(&error))?;
        if response.status() == 200 {
            self.responded.store(true, Ordering::Relaxed);
            let length = response.body().content_length().unwrap_or(0).min(16 << 20);
            let mut bytes = Vec::with_capacity(length as usize);
            let mut reader = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).reader();
            return match reader.read_to_end(&mut bytes) {
                Ok(_) => Ok(bytes.into()),
                Err(error) => Err(AttemptError::Unknown(self.explain(&error.into()).to_string())),
            };
        }
        let is_first = !self.has_responded();
        let response = self
            .read(Ok(response))
            .map_err(|error| AttemptError::Unknown(error.to_string()))?;
        let error = self.refusal(&response).to_string();
        if error == OLD_NODE {
            let message = format!(
                "{} runs tessaridb 0.1.0; upgrade it, or choose another member with --at",
                self.address
            );
            // During an upgrade, a load balancer may choose a newer member again.
            let failure = if is_first {
                AttemptError::Refused
            } else {
                AttemptError::NotDone
            };
            return Err(failure(message));
        }
        // The user has not written the script, so a place in it is of no use.
        let message = error.rsplit_once(" (at ").map_or(&*error, |(text, _)| text).to_owned();
        Err(match (response.field("code").as_deref(), response.status) {
            (Some("retry" | "unavailable" | "throttled"), _) | (Some("invalid"), 408) => AttemptError::NotDone(message),
            (Some("invalid" | "conflict" | "forbidden" | "unauthenticated"), _) => AttemptError::Refused(message),
            (None, ..500) if is_first => AttemptError::Refused(message),
            _ => AttemptError::Unknown(message),
        })
    }

    fn classify(&self, error: &ureq::Error) -> AttemptError {
        let message = self.explain(error).to_string();
        match error {
            ureq::Error::Io(io) if io.kind() == ErrorKind::ConnectionRefused => AttemptError::NotDone(message),
            ureq::Error::HostNotFound | ureq::Error::Timeout(Timeout::Resolve | Timeout::Connect) => {
                AttemptError::NotDone(message)
            }
            ureq::Error::Timeout(_) => {
                AttemptError::Unknown(format!("{message}; under a low quota, raise --timeout-seconds"))
            }
            _ => AttemptError::Unknown(message),
        }
    }
}
