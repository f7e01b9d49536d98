//! Share sessions (KIP-932): the partitions from which a member of a share group fetches.
//!
//! A session belongs to its connection, whichever members lead the partitions. When it ends, its records are released.

use broker::queues::{QueuePartition, Queues, Worker};
use cluster::catalog::Account;
use connections::{SharePermit, SharedLimit};
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// The epochs that open and close a session.
pub(crate) const OPEN_EPOCH: i32 = 0;
pub(crate) const CLOSE_EPOCH: i32 = -1;

/// Most sessions of a connection, and most partitions in all of them. Clients have one session on a connection.
const MAX_SESSIONS: usize = 32;
const MAX_PARTITIONS: usize = 10_000;
/// Partitions that a connection may always have. Further ones come from [`SessionCapacity`].
const FREE_PARTITIONS: usize = 256;
/// The size of that room. A partition takes about 100 bytes.
const SHARED_PARTITIONS: usize = 500_000;

/// A node's room for the partitions of large sessions.
#[derive(Debug)]
pub(crate) struct SessionCapacity(SharedLimit);

impl Default for SessionCapacity {
    fn default() -> Self {
        Self(SharedLimit::new(SHARED_PARTITIONS))
    }
}

/// A partition as requests name it.
pub(crate) type SharePartition = (Uuid, i32);

/// The session of one member.
#[derive(derive_more::Debug)]
#[debug("ShareSession")]
pub(crate) struct ShareSession {
    queues: Arc<Queues>,
    pub group: String,
    pub worker: Worker,
    /// The epoch of its last request.
    pub epoch: i32,
    pub partitions: BTreeSet<SharePartition>,
    /// Where it may hold records.
    used: BTreeSet<QueuePartition>,
    capacity: Option<SharePermit>,
}

impl ShareSession {
    /// Call it before an acquisition, whose response may be lost. Beyond the limit, locks end only by their time.
    pub fn note_use(&mut self, targets: &[QueuePartition]) {
        if self.used.len() < MAX_PARTITIONS {
            self.used.extend(targets);
        }
    }

    fn size(&self) -> usize {
        self.partitions.len().max(self.used.len())
    }

    /// Releases its records. Where that fails, their locks expire.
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

/// The sessions of one connection. It runs one request at a time, which takes its session out.
#[derive(Debug, Default)]
pub(crate) struct ShareSessions(Mutex<Vec<ShareSession>>);

impl ShareSessions {
    /// Opens a session, or takes the one whose next request has this epoch.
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

    /// Reserves room for a session that was taken out.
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

    /// Keeps a session for its next request, unless the last one has closed it.
    pub async fn put_back(&self, mut session: ShareSession) {
        if session.epoch == CLOSE_EPOCH {
            session.release().await;
        } else {
            self.0.lock().push(session);
        }
    }
}
