//! Share sessions (KIP-932): the partitions from which a consumer of a share group fetches.
//!
//! A session is kept with the consumer's connection, regardless of which nodes lead the partitions. When a session
//! ends, the records that it has acquired are released.

use broker::queues::{QueuePartition, Queues, Worker};
use cluster::catalog::Account;
use connections::{SharePermit, SharedLimit};
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// The session epoch of a request that opens a session.
pub(crate) const OPEN_EPOCH: i32 = 0;
/// The session epoch of a request that closes a session.
pub(crate) const CLOSE_EPOCH: i32 = -1;

/// Maximum number of share sessions on a connection. Clients normally have one.
const MAX_SESSIONS: usize = 32;
/// Maximum number of partitions in all share sessions of a connection.
const MAX_PARTITIONS: usize = 10_000;
/// If the share sessions of a connection have at most this many partitions in total, those partitions do not count
/// towards the node-wide limit, [`SessionCapacity`].
const FREE_PARTITIONS: usize = 256;
/// The node's limit on the total number of partitions in share sessions, which [`SessionCapacity`] enforces. It applies
/// only to connections with more than `FREE_PARTITIONS` partitions. A partition takes about 100 bytes.
const SHARED_PARTITIONS: usize = 500_000;

/// The node's limit on the total number of partitions in share sessions. It applies only to connections whose sessions
/// have more than `FREE_PARTITIONS` partitions in total.
#[derive(Debug)]
pub(crate) struct SessionCapacity(SharedLimit);

impl Default for SessionCapacity {
    fn default() -> Self {
        Self(SharedLimit::new(SHARED_PARTITIONS))
    }
}

/// A partition as requests name it: by topic id and index.
pub(crate) type SharePartition = (Uuid, i32);

/// The share session of one group member.
#[derive(derive_more::Debug)]
#[debug("ShareSession")]
pub(crate) struct ShareSession {
    queues: Arc<Queues>,
    pub group: String,
    pub worker: Worker,
    /// The epoch of the session's last request.
    pub epoch: i32,
    pub partitions: BTreeSet<SharePartition>,
    /// The queue partitions in which the session may hold locked records.
    used: BTreeSet<QueuePartition>,
    capacity: Option<SharePermit>,
}

impl ShareSession {
    /// Remembers the partitions in which the session may lock records, so that the locks can be released when the
    /// session ends. Call it before acquiring records, because an attempt may lock records even if its response is
    /// lost.
    ///
    /// Does nothing once the session remembers `MAX_PARTITIONS` partitions. Locks in any further partition end only
    /// when they expire.
    pub fn note_use(&mut self, targets: &[QueuePartition]) {
        if self.used.len() < MAX_PARTITIONS {
            self.used.extend(targets);
        }
    }

    fn size(&self) -> usize {
        self.partitions.len().max(self.used.len())
    }

    /// Releases the records that the session has acquired. If that fails in a partition, its records stay locked until
    /// their locks expire.
    pub fn release(&mut self) -> impl Future<Output = ()> + use<> {
        let targets = std::mem::take(&mut self.used).into_iter().collect();
        let queues = self.queues.clone();
        let worker = self.worker.clone();
        async move { queues.end_session(&worker, targets).await }
    }
}

impl Drop for ShareSession {
    fn drop(&mut self) {
        if !self.used.is_empty() && tokio::runtime::Handle::try_current().is_ok() {
            storage::tasks::spawn("share-release", self.release());
        }
    }
}

/// The share sessions of one connection. A request takes its session out of the list while it runs, and the connection
/// runs one request at a time.
#[derive(Debug, Default)]
pub(crate) struct ShareSessions(Mutex<Vec<ShareSession>>);

impl ShareSessions {
    /// Removes the session of a share group member from this list and returns it, or opens a new session. Fails if the
    /// request's session `epoch` is not valid.
    pub fn take(
        &self,
        queues: &Arc<Queues>,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Result<ShareSession, ResponseError> {
        let mut sessions = self.0.lock();
        let found = sessions
            .iter()
            .position(|session| session.group == group && session.worker.name == member);
        let mut session = match found {
            Some(at) if [OPEN_EPOCH, CLOSE_EPOCH, sessions[at].epoch.checked_add(1).unwrap_or(1)].contains(&epoch) => {
                sessions.swap_remove(at)
            }
            Some(_) => return Err(ResponseError::InvalidShareSessionEpoch),
            None if epoch != OPEN_EPOCH => return Err(ResponseError::ShareSessionNotFound),
            None if sessions.len() == MAX_SESSIONS => return Err(ResponseError::ShareSessionLimitReached),
            None => ShareSession {
                queues: queues.clone(),
                group: group.to_owned(),
                worker: Worker {
                    name: member.to_owned(),
                    session: Some(rand::random()),
                    is_listed: false,
                },
                epoch,
                partitions: BTreeSet::new(),
                used: BTreeSet::new(),
                capacity: None,
            },
        };
        if epoch == OPEN_EPOCH {
            session.partitions.clear();
        }
        session.epoch = epoch;
        Ok(session)
    }

    /// Counts the partitions of `session` towards the connection's limit and the node's limit (`shared`). Fails if
    /// either limit is exceeded. `session` must come from [`Self::take`].
    pub fn reserve(
        &self,
        session: &mut ShareSession,
        shared: &SessionCapacity,
        account: Account,
    ) -> Result<(), ResponseError> {
        let full = ResponseError::ShareSessionLimitReached;
        let others: usize = self.0.lock().iter().map(ShareSession::size).sum();
        if others + session.partitions.len() > MAX_PARTITIONS {
            return Err(full);
        }
        session.capacity = None;
        if others + session.size() > FREE_PARTITIONS {
            let capacity = shared.0.try_take(account, session.size());
            session.capacity = Some(capacity.ok_or(full)?);
        }
        Ok(())
    }

    /// Keeps a share session for its next request. If the request just handled has closed the session, releases the
    /// records that the session holds instead.
    pub async fn put_back(&self, mut session: ShareSession) {
        if session.epoch == CLOSE_EPOCH {
            session.release().await;
        } else {
            self.0.lock().push(session);
        }
    }
}
