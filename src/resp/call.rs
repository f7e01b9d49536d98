//! The context of a command: the node's shared state, and the connection that sent it.

use super::config::RespConfig;
use super::contract::{Changes, Needs};
use super::decode::CommandLimits;
use super::errors::{ErrorWord, RespError};
use super::keys::{Key, shown};
use super::quota::Usage;
use super::reply::RespVersion;
use super::table::CommandRow;
use super::transaction::Transaction;
use super::watch::CatalogChanges;
use auth::AuditEntry;
use auth::topic_names::{NameError, TopicAccessError};
use auth::{Action, Auth, ClientMeter, NotAuthenticated, Origin, Subject, Surface};
use broker::Broker;
use broker::work::Meter;
use cluster::catalog::{CatalogState, Topic};
use connections::{MemoryBudget, RepeatFilter, ResponseReservation};
use metrics::RespMetrics;
use parking_lot::Mutex;
use ql::exec::MessageWriter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio_util::sync::CancellationToken;

/// Size limits of a command before authentication, if the store has users.
const ANONYMOUS_LIMITS: CommandLimits = CommandLimits {
    bytes: 16 << 10,
    arguments: 32,
};

/// State shared by all connections of the port.
pub(crate) struct RespContext {
    pub config: RespConfig,
    pub broker: Arc<Broker>,
    /// Encodes entries as records, in the same way as TessariQL's CREATE statement.
    pub writer: Arc<MessageWriter>,
    pub auth: Arc<Auth>,
    pub budget: MemoryBudget,
    pub changes: CatalogChanges,
    pub metrics: RespMetrics,
    /// The number of connections since the port was opened, including closed ones. Each connection takes its number
    /// from this counter.
    pub clients: AtomicU64,
    /// Cancelled when the node stops. Blocked reads then end.
    pub stopping: CancellationToken,
}

impl RespContext {
    pub fn view(&self) -> Arc<CatalogState> {
        self.broker.catalog().view()
    }

    fn new_reservation(&self, subject: &Subject, remote: SocketAddr) -> Arc<ResponseReservation> {
        let holder = self.auth.quota_holder(subject, remote.ip());
        Arc::new(ResponseReservation::new(&self.budget.responses, holder))
    }

    /// True if clients need not authenticate.
    pub fn is_open(&self) -> bool {
        self.view().is_open()
    }
}

/// The state of a client connection that other tasks may see.
pub(crate) struct RespPeer {
    pub shared: Arc<RespContext>,
    pub remote: SocketAddr,
    /// Remembers which permission denials and XADD trims are already in the audit log, so that each is logged only
    /// once for each user.
    pub logged: RepeatFilter,
    /// The memory reserved for the reply that is being built or written.
    reservation: Mutex<Arc<ResponseReservation>>,
    /// The memory budget for the connection's requests.
    budget: Mutex<Arc<MemoryBudget>>,
    /// Set once the client has closed its sending side, and so may have disconnected. Long reads then end early.
    pub has_ended: AtomicBool,
    /// Counts the client's traffic.
    pub meter: ClientMeter,
    /// Counts what the broker loads and stores for the connection.
    pub work: Meter,
    pub usage: Mutex<Usage>,
    subject: Mutex<Subject>,
}

impl RespPeer {
    pub fn new(shared: Arc<RespContext>, remote: SocketAddr) -> Self {
        let origin = Origin {
            surface: Surface::Resp,
            remote: Some(remote),
        };
        Self {
            remote,
            meter: ClientMeter::new(shared.auth.clone(), origin),
            logged: RepeatFilter::default(),
            reservation: Mutex::new(shared.new_reservation(&Subject::Anonymous, remote)),
            budget: Mutex::new(Arc::new(shared.budget.clone())),
            shared,
            has_ended: AtomicBool::new(false),
            work: Meter::default(),
            usage: Mutex::default(),
            subject: Mutex::new(Subject::Anonymous),
        }
    }

    pub fn subject(&self) -> Subject {
        self.subject.lock().clone()
    }

    /// True if the client has authenticated, or if the store requires no authentication.
    pub fn is_authenticated(&self) -> bool {
        matches!(self.subject(), Subject::User(_)) || self.shared.is_open()
    }

    /// The limits on the size of this connection's commands. Stricter limits apply until the client has authenticated.
    pub fn limits(&self) -> CommandLimits {
        if self.is_authenticated() {
            self.shared.config.limits
        } else {
            ANONYMOUS_LIMITS
        }
    }

    /// Sets the user as whom the connection's commands run.
    pub fn set_subject(&self, subject: Subject) {
        let holder = self.shared.auth.quota_holder(&subject, self.remote.ip());
        *self.budget.lock() = Arc::new(self.shared.budget.for_holder(holder));
        self.meter.set_subject(&subject);
        *self.subject.lock() = subject;
    }

    pub fn budget(&self) -> Arc<MemoryBudget> {
        self.budget.lock().clone()
    }

    pub fn reservation(&self) -> Arc<ResponseReservation> {
        self.reservation.lock().clone()
    }

    /// Replaces the connection's response reservation with a new one, charged to the current user. This releases the
    /// old reservation's memory. The caller must first write any large buffered reply to the socket. Otherwise that
    /// reply would occupy memory that no reservation covers.
    pub fn renew_reservation(&self) {
        *self.reservation.lock() = self.shared.new_reservation(&self.subject(), self.remote);
    }

    pub fn origin(&self) -> Origin {
        Origin {
            surface: Surface::Resp,
            remote: Some(self.remote),
        }
    }

    /// Resolves once the authenticated user is dropped or its password changes.
    pub async fn ended(&self) {
        let mut users = self.shared.changes.users.subscribe();
        loop {
            users.mark_unchanged();
            if auth::permissions_of(&self.shared.view(), &self.subject()).err() == Some(NotAuthenticated::UserChanged) {
                return;
            }
            if users.changed().await.is_err() {
                // The channel that announces changes to users closes only when the node closes the RESP port. Never
                // resolve in that case: the user has not changed, and closing the port ends this connection anyway.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Connection settings that the client can change.
#[derive(Debug, Default)]
pub(crate) struct RespSession {
    /// Number of the connection, from 1.
    pub number: u64,
    pub protocol: RespVersion,
    /// The client's name; empty if it has set none.
    pub name: String,
    /// The name of the client's library, from CLIENT SETINFO.
    pub library_name: String,
    /// The version of that library.
    pub library_version: String,
    /// The client sent QUIT, or disconnected during a blocking read.
    pub is_closing: bool,
    /// Commands queued since MULTI.
    pub transaction: Option<Transaction>,
}

pub(crate) struct RespCall<'c> {
    pub shared: &'c RespContext,
    pub peer: &'c RespPeer,
    pub row: &'static CommandRow,
    /// The command's index in the command table.
    pub number: usize,
    /// Within EXEC: bytes of the replies to the commands before this one.
    pub exec_bytes: Option<usize>,
}

impl RespCall<'_> {
    /// Within EXEC: the total size of the replies to the transaction's earlier commands. Otherwise 0.
    pub fn bytes_before(&self) -> usize {
        self.exec_bytes.unwrap_or(0)
    }

    /// Waits until memory is reserved for `bytes` of this command's reply. Within EXEC, the reservation also covers the
    /// replies to the transaction's earlier commands.
    pub async fn reserve(&self, bytes: usize) {
        let total = self.bytes_before() + bytes;
        let limit = self.shared.config.reply_bytes;
        self.peer.reservation().grow_to(total, limit).await;
    }

    /// Releases the reserved memory before a command blocks. Does nothing within EXEC, where no command blocks and the
    /// earlier replies still need the memory.
    pub fn release_memory(&self) {
        if self.exec_bytes.is_none() {
            self.peer.reservation().shrink_to(0);
        }
    }

    /// Maximum size of this command's reply.
    pub fn reply_bytes(&self) -> usize {
        self.shared.config.reply_bytes.saturating_sub(self.bytes_before())
    }

    /// Begins an audit log entry for a change. Fails if the audit log is full.
    pub fn begin_audit(&self, what: String) -> Result<AuditEntry, RespError> {
        debug_assert_eq!(self.row.kind.contract().changes, Changes::Audited);
        auth::check_audit_capacity().map_err(RespError::try_again)?;
        let audit = self.shared.auth.audit();
        Ok(audit.begin(&self.peer.subject(), self.peer.origin(), what))
    }

    /// Resolves a key to its topic, and checks the caller's permission for `action`. Returns `None` if the topic does
    /// not exist and the caller is allowed to know that.
    pub fn topic(&self, action: Action, key: &[u8]) -> Result<Option<Arc<Topic>>, RespError> {
        debug_assert_eq!(self.row.kind.contract().needs, Needs::Permission);
        let view = self.shared.view();
        let subject = self.peer.subject();
        let permissions = auth::permissions_of(&view, &subject)?;
        let names = self.shared.config.names.for_caller(&view, &permissions);
        let name = Key::parse(key).name;
        // Before store version 4, such a key meant the hidden topic, and its clients must not get the other one.
        if names
            .hidden_topic(&view, &name)
            .is_some_and(|hidden| hidden.store_version == 0)
        {
            let prefix = names.default_prefix().unwrap_or_default();
            let why = format!(
                "{name} is the plain name of one topic, and the full name of another; drop one, or write {prefix}{name}"
            );
            return Err(RespError::invalid(why));
        }
        if let Some(path) = names.in_existing_database(&view, &name)
            && names.topic(&view, &name).is_err()
        {
            let is_allowed = permissions.may(action, auth::AccessTarget::Path(path));
            return is_allowed.then_some(None).ok_or_else(|| self.forbidden(action, key));
        }
        match names.resolve(&view, Some(&permissions), action, &name) {
            Ok(topic) => Ok(Some(topic.clone())),
            Err(TopicAccessError::Name(NameError::Unknown)) => Ok(None),
            Err(TopicAccessError::Name(error)) => Err(error.into()),
            Err(TopicAccessError::Forbidden) => Err(self.forbidden(action, key)),
        }
    }

    pub fn forbidden(&self, action: Action, key: &[u8]) -> RespError {
        self.refuse(action, &shown(key))
    }

    /// Logs that the caller may not perform `action` on `what`, and returns the error.
    pub fn refuse(&self, action: Action, what: &str) -> RespError {
        let name = self.row.name;
        let subject = self.peer.subject();
        if self.peer.logged.is_new((subject.user_id(), self.number, what)) {
            let line = format!("{name}: {action:?} {what}");
            let audit = self.shared.auth.audit();
            audit.refused(&subject, &self.peer.origin(), &line);
        }
        let why = format!("this user has no permissions to run the '{name}' command on {what}");
        RespError::new(ErrorWord::NoPerm, why)
    }
}
