//! Requests with binary parts, whose errors say whether the statement may have run.

use super::Remote;
use super::network::{self, NetworkError};
use bytes::Bytes;
use ql::{ErrorDetails, Reason, parts};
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
    pub(crate) async fn leave_if_silent(&self) -> bool {
        let is_silent = self.addresses.has_several() && self.readiness(self.address()).await.is_err();
        if is_silent {
            self.note_failure();
        }
        is_silent
    }

    /// Makes later requests use new connections, each of which must be open within `timeout`.
    pub(crate) fn reconnect(&self, timeout: Duration) {
        *self.client.lock() = network::client(&self.tls, timeout);
    }

    /// Sends a request once. A script must have one statement, and it and its response are [`parts`].
    pub(crate) async fn attempt(&self, path: &str, body: Bytes, timeout: Duration) -> Result<Bytes, AttemptError> {
        let chosen = self.choose().await;
        chosen.map_err(|error| AttemptError::NotDone(error.to_string().into()))?;
        let request = self.post(path, parts::MEDIA_TYPE, parts::MEDIA_TYPE).body(body);
        let response = network::fetch(request.timeout(timeout)).await;
        let (status, body) = response.map_err(|error| self.classify(&error))?;
        if status == 200 {
            self.responded.store(true, Ordering::Relaxed);
            return Ok(body.into());
        }
        let is_first = !self.has_responded();
        let response = self
            .read(Ok((status, body)))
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

    fn classify(&self, error: &NetworkError) -> AttemptError {
        let message = self.network_error(error).to_string();
        match error {
            NetworkError::NotSent(_) => AttemptError::NotDone(message.into()),
            NetworkError::Timeout => {
                AttemptError::Unknown(format!("{message}; under a low quota, raise --timeout-seconds").into())
            }
            _ => AttemptError::Unknown(message.into()),
        }
    }
}
