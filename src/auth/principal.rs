//! The identity of a caller.

use crate::ClientMeter;
use cluster::catalog::User;
use connections::ResponseReservation;
use std::net::SocketAddr;
use std::sync::Arc;
use storage::ids::UserId;
use tokio_util::sync::CancellationToken;

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Not authenticated.
    Anonymous,
    /// An authenticated user.
    User(Principal),
    /// A shell that opened the data directory directly. File permissions protect the directory, so the shell may do
    /// everything.
    LocalShell,
}

impl Subject {
    /// The user's id; `None` if the caller is not an authenticated user.
    pub fn user_id(&self) -> Option<UserId> {
        match self {
            Self::User(user) => Some(user.id),
            Self::Anonymous | Self::LocalShell => None,
        }
    }
}

/// The identity of a user at the time of authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    pub name: Arc<str>,
    /// The user's id. A user that is dropped and declared again under the same name gets a new id.
    pub id: UserId,
    /// The sequence number of the password or the subject that the user authenticated with.
    pub credential: u64,
}

impl Principal {
    /// Whether `user` is the user that authenticated, and the credential that it used is still valid.
    pub fn is_valid_for(&self, user: &User) -> bool {
        user.id == self.id && user.accepts_credential(self.credential)
    }
}

/// The interface through which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Surface {
    Kafka,
    Http,
    /// `GET /metrics` on the HTTP port, which Prometheus repeats for ever.
    Metrics,
    Resp,
    Shell,
    /// The node itself, at startup.
    Node,
}

/// The interface and the address from which a request came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub surface: Surface,
    /// The client's address, if it has one.
    pub remote: Option<SocketAddr>,
}

/// The identity and origin of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    pub subject: Subject,
    pub origin: Origin,
    /// Cancelled when the client disconnects, and so can no longer receive the response.
    pub disconnected: CancellationToken,
    /// The memory reserved for the response. The default value reserves nothing in the node's response pool.
    pub reservation: Arc<ResponseReservation>,
    /// Counts the request for `INFO FOR CLIENTS`.
    pub meter: Arc<ClientMeter>,
}

impl Caller {
    /// Creates a caller that is still connected. Its responses reserve no memory in the node's response pool.
    pub fn new(subject: Subject, origin: Origin) -> Self {
        Self {
            subject,
            origin,
            disconnected: CancellationToken::new(),
            reservation: Arc::default(),
            meter: Arc::default(),
        }
    }
}
