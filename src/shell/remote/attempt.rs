//! Requests with binary parts, whose errors say whether the statement may have run.

use super::{MAX_RESPONSE_BYTES, Remote, network};
use bytes::Bytes;
use ql::{ErrorDetails, Reason, parts};
use std::io::Read;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Why a statement failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    /// It was certainly not done, and may succeed later.
    #[error("{0}")]
    NotDone(ErrorDetails),
    /// It was certainly not done, and would fail again.
    #[error("{0}")]
    Refused(ErrorDetails),
    /// It may have been done.
    #[error("{0}")]
    Unknown(ErrorDetails),
}

impl AttemptError {
    pub(crate) fn reason(&self) -> Reason {
        let (Self::NotDone(details) | Self::Refused(details) | Self::Unknown(details)) = self;
        details.reason
    }
}

impl Remote {
    /// Whether any request has got a response.
    pub(crate) fn has_responded(&self) -> bool {
        self.responded.load(Ordering::Relaxed)
    }

    /// Makes the next request try the other members first.
    pub(crate) fn note_failure(&self) {
        self.addresses.note_failure();
    }

    /// Asks the current member whether it is ready, if there are others. If it does not respond, returns true, and the
    /// next request tries the others first. Takes a few seconds at most.
    pub(crate) fn leave_if_silent(&self) -> bool {
        let is_silent = self.addresses.has_several() && self.readiness_probe()(self.address()).is_err();
        if is_silent {
            self.note_failure();
        }
        is_silent
    }

    /// Sends a request once. A script must have one statement, and it and its response are [`parts`]. A connection that
    /// has been idle for `max_idle` is not used again.
    pub(crate) fn attempt(
        &self,
        path: &str,
        body: &[u8],
        max_idle: Duration,
        timeout: Duration,
    ) -> Result<Bytes, AttemptError> {
        self.choose()
            .map_err(|error| AttemptError::NotDone(error.to_string().into()))?;
        let request = self.post(path, parts::MEDIA_TYPE, parts::MEDIA_TYPE).config();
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
                Err(error) => Err(self.classify(&error.into())),
            };
        }
        let is_first = !self.has_responded();
        let response = self
            .read(Ok(response))
            .map_err(|error| AttemptError::Unknown(error.to_string().into()))?;
        // The user has not written the script, so a place in it is of no use.
        let details = self.refusal(&response).without_span().into_details();
        Err(match (response.field("code").as_deref(), response.status) {
            (Some("retry" | "unavailable" | "throttled"), _) | (Some("invalid"), 408) => AttemptError::NotDone(details),
            (Some("invalid" | "conflict" | "forbidden" | "unauthenticated"), _) => AttemptError::Refused(details),
            (None, ..500) if is_first => AttemptError::Refused(details),
            _ => AttemptError::Unknown(details),
        })
    }

    fn classify(&self, error: &ureq::Error) -> AttemptError {
        let message = self.network_error(error).to_string();
        match error {
            _ if network::was_not_sent(error) => AttemptError::NotDone(message.into()),
            ureq::Error::Timeout(_) => {
                AttemptError::Unknown(format!("{message}; under a low quota, raise --timeout-seconds").into())
            }
            _ => AttemptError::Unknown(message.into()),
        }
    }
}
