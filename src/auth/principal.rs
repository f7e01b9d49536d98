//! The identity of a caller.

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
    /// A shell that opened the store's directory directly. File permissions protect it, so it may do everything.
    LocalShell,
}

impl Subject {
    /// The id of the user, if it is one.
    pub fn user_id(&self) -> Option<UserId> {
        match self {
            Self::User(user) => Some(user.id),
            Self::Anonymous | Self::LocalShell => None,
        }
    }
}

/// A user as it was at authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// Its name.
    pub name: Arc<str>,
    /// Identifies the declaration: a user that is dropped and declared again has another id.
    pub id: UserId,
    /// Version of the password.
    pub credential: u64,
}

impl Principal {
    /// Whether this is the same user, and the password of the authentication is still valid.
    pub fn is_valid_for(&self, user: &User) -> bool {
        user.id == self.id && user.passwords().any(|(credential, _)| credential == self.credential)
    }
}

/// The interface of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[allow(missing_docs)]
#[display(rename_all = "lowercase")]
pub enum Surface {
    Kafka,
    Http,
    Resp,
    Shell,
    /// The node itself, at startup.
    Node,
}

/// Origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The interface.
    pub surface: Surface,
    /// The client's address, if it has one.
    pub remote: Option<SocketAddr>,
}

/// The identity and origin of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The identity.
    pub subject: Subject,
    /// The origin.
    pub origin: Origin,
    /// Cancelled when the client disconnects. It does not get the response then.
    pub disconnected: CancellationToken,
    /// The memory of its response. By default, it takes none of the shared memory.
    pub reservation: Arc<ResponseReservation>,
}

impl Caller {
    /// A connected client.
    pub fn new(subject: Subject, origin: Origin) -> Self {
        Self {
            subject,
            origin,
            disconnected: CancellationToken::new(),
            reservation: Arc::default(),
        }
    }
}
