//! The SASL state machine of a connection: its user, and the requests it may send.
//!
//! ```text
//!                  SaslHandshake                correct password
//!   anonymous ---------------------> exchange -------------------------> authenticated
//!                                    |      ^                               |
//!                          any error |      +--- SaslHandshake again -------+
//!                                    v           (if sessions expire, KIP-368)
//!                                  over
//! ```
//!
//! As in Apache Kafka: before authentication, the client may send one ApiVersions and then SASL requests; anything else
//! closes the connection. After an error within the exchange, the client gets a response and the connection closes.
//! Once authenticated, SASL requests get ILLEGAL_SASL_STATE (34) unless sessions expire. A store without users needs no
//! authentication and accepts any credentials.
//!
//! A connection with a user's certificate begins as that user. If it begins with SASL too, SASL alone decides.

use super::response::RequestError;
use auth::{NotAuthenticated, Principal, Subject};
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum interval between two authentications of a connection, as in Kafka (KIP-368).
const MIN_AUTHENTICATION_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SaslState {
    stage: Mutex<Stage>,
    /// How long an authentication stays valid. `None` means until the connection closes.
    session: Option<Duration>,
}

#[derive(Clone, Debug)]
enum Stage {
    /// Not authenticated.
    Anonymous {
        /// Whether the client has already sent an ApiVersions request. Only one is allowed before authentication.
        requested: bool,
    },
    /// Authenticated by a certificate. The client has sent only ApiVersions, so it may still begin with SASL.
    Certified(Principal),
    /// The handshake has chosen a SASL mechanism, and the client must send its token next.
    Exchange {
        /// Whether the SASL token comes in a SaslAuthenticate request. After a SaslHandshake of version 0, the token
        /// comes in a bare frame instead.
        in_request: bool,
        /// The connection's current user, if this is a reauthentication.
        again: Option<Principal>,
        began: Instant,
    },
    /// The client may send requests as `subject`. It has authenticated, or it is anonymous in a store without users.
    In {
        subject: Subject,
        began: Instant,
        until: Option<Instant>,
    },
    /// No further request is accepted.
    Closed,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Admission {
    /// Run the request as this subject.
    Run(Subject),
    /// A SaslHandshake request. If it names a supported mechanism, call [`SaslState::agreed`].
    Handshake,
    /// A SaslAuthenticate request whose SASL data must be checked.
    Authenticate,
    /// Respond with ILLEGAL_SASL_STATE (34), and keep the connection open.
    IllegalState,
    /// Respond with ILLEGAL_SASL_STATE (34), and close the connection.
    IllegalStateAndClose,
}

impl SaslState {
    /// Creates the state of a new, unauthenticated connection. `session` is the lifetime of an authentication.
    pub(crate) fn new(session: Option<Duration>) -> Self {
        Self {
            stage: Mutex::new(Stage::Anonymous { requested: false }),
            session,
        }
    }

    pub(crate) fn subject(&self) -> Subject {
        match &*self.stage.lock() {
            Stage::In { subject, .. } => subject.clone(),
            Stage::Certified(user) | Stage::Exchange { again: Some(user), .. } => Subject::User(user.clone()),
            Stage::Anonymous { .. } | Stage::Exchange { .. } | Stage::Closed => Subject::Anonymous,
        }
    }

    pub(crate) fn is_user(&self) -> bool {
        matches!(self.subject(), Subject::User(_))
    }

    /// True if the next frame is a bare SASL token, without a request header.
    pub(crate) fn awaits_token(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Exchange { in_request: false, .. })
    }

    /// Decides how to handle the next request. `permissions` is the result of looking up the permissions of
    /// [`SaslState::subject`] in the current catalog.
    pub(crate) fn admit(
        &self,
        key: ApiKey,
        permissions: Result<(), NotAuthenticated>,
        now: Instant,
    ) -> Result<Admission, RequestError> {
        let mut stage = self.stage.lock();
        let decided = decide(&mut stage, key, permissions, self.session.is_some(), now);
        if matches!(decided, Err(_) | Ok(Admission::IllegalStateAndClose)) {
            *stage = Stage::Closed;
        }
        decided
    }

    /// Records that the certificate of a new connection belongs to `user`.
    pub(crate) fn certified(&self, user: Principal) {
        *self.stage.lock() = Stage::Certified(user);
    }

    /// Records that the client has chosen a supported mechanism. `in_request`: the handshake had version 1 or later, so
    /// the token comes in a SaslAuthenticate request.
    pub(crate) fn agreed(&self, in_request: bool, now: Instant) {
        let mut stage = self.stage.lock();
        let again = match &*stage {
            Stage::In {
                subject: Subject::User(user),
                ..
            } => Some(user.clone()),
            _ => None,
        };
        *stage = Stage::Exchange {
            in_request,
            again,
            began: now,
        };
    }

    /// Records a successful authentication. Returns its lifetime in milliseconds, 0 if unlimited. Returns `None` if the
    /// client has reauthenticated as a different user. The connection must then be closed.
    pub(crate) fn succeeded(&self, subject: Subject, now: Instant) -> Option<i64> {
        let mut stage = self.stage.lock();
        let is_same = |before: &Principal| matches!(&subject, Subject::User(user) if user.id == before.id);
        let began = match std::mem::replace(&mut *stage, Stage::Closed) {
            Stage::Exchange { again, began, .. } if again.as_ref().is_none_or(is_same) => began,
            _ => return None,
        };
        *stage = Stage::In {
            subject,
            began,
            until: self.session.map(|session| now + session),
        };
        Some(
            self.session
                .map_or(0, |s| i64::try_from(s.as_millis()).unwrap_or(i64::MAX)),
        )
    }

    pub(crate) fn failed(&self) {
        *self.stage.lock() = Stage::Closed;
    }
}

fn decide(
    stage: &mut Stage,
    key: ApiKey,
    permissions: Result<(), NotAuthenticated>,
    sessions_end: bool,
    now: Instant,
) -> Result<Admission, RequestError> {
    let wants_authentication = permissions == Err(NotAuthenticated::AuthenticationRequired);
    if let Stage::Certified(user) = stage
        && !matches!(key, ApiKey::ApiVersions | ApiKey::SaslHandshake)
    {
        // Only SASL can renew a session, so this one does not expire.
        *stage = Stage::In {
            subject: Subject::User(user.clone()),
            began: now,
            until: None,
        };
    }
    match stage {
        Stage::Closed => Err(RequestError::AfterEnd),
        // The user was dropped or has changed its password.
        _ if permissions == Err(NotAuthenticated::UserChanged) => Err(RequestError::UserChanged),
        Stage::Anonymous { .. } | Stage::Certified(_) if key == ApiKey::SaslHandshake => Ok(Admission::Handshake),
        Stage::Certified(user) => Ok(Admission::Run(Subject::User(user.clone()))),
        Stage::Anonymous { requested } if wants_authentication => match key {
            ApiKey::ApiVersions if !std::mem::replace(requested, true) => Ok(Admission::Run(Subject::Anonymous)),
            _ => Err(RequestError::AuthenticationRequired(key)),
        },
        Stage::Exchange { in_request, .. } => match key {
            ApiKey::SaslAuthenticate if *in_request => Ok(Admission::Authenticate),
            ApiKey::SaslHandshake | ApiKey::ApiVersions => Ok(Admission::IllegalStateAndClose),
            _ => Err(RequestError::AuthenticationRequired(key)),
        },
        // The client authenticated while the store had no users, so its credentials were not checked. The store has
        // users now, so the client must authenticate again.
        Stage::In { .. } if wants_authentication => match key {
            ApiKey::SaslHandshake => Ok(Admission::Handshake),
            _ => Err(RequestError::AuthenticationRequired(key)),
        },
        Stage::In { began, .. } if key == ApiKey::SaslHandshake => {
            if sessions_end && now.duration_since(*began) >= MIN_AUTHENTICATION_INTERVAL {
                Ok(Admission::Handshake)
            } else {
                Ok(Admission::IllegalState)
            }
        }
        Stage::In { until: Some(until), .. } if now >= *until => Err(RequestError::SessionExpired),
        Stage::Anonymous { .. } | Stage::In { .. } if key == ApiKey::SaslAuthenticate => Ok(Admission::IllegalState),
        Stage::Anonymous { .. } => Ok(Admission::Run(Subject::Anonymous)),
        Stage::In { subject, .. } => Ok(Admission::Run(subject.clone())),
    }
}

#[cfg(test)]
mod tests;
