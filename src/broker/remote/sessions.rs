//! Fetch sessions between members. A member without a replica forwards a client's fetches to the leader. It tells the
//! leader only once which partitions of the client's session are idle. When such a partition changes, the leader adds
//! it to the forwarded fetches.
//!
//! The leader keeps adding a changed partition until the member removes it from the session, so a cancelled fetch loses
//! nothing. The leader may forget a session at any time. It then fails the fetch, and the member lists all partitions
//! again.

use super::messages::{decode_part, encode_part};
use crate::{ChangeTracker, FetchFrom, LocalReader};
use cluster::forward::HandlerError;
use parking_lot::Mutex;
use partition_log::Offset;
use proto::{FetchSessionUpdate, IdlePartition};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use tokio::time::Instant;

/// The maximum number of partitions in all fetch sessions of a leader together. That many partitions take about 32 MiB
/// of memory. Beyond this limit, the least recently used sessions are evicted.
const MAX_TOTAL_SIZE: usize = 160_000;
/// The fixed memory cost of a fetch session, expressed as the number of partitions that would take as much memory. It
/// counts towards `MAX_TOTAL_SIZE`.
const SESSION_SIZE: usize = 16;
/// A session that has been unused for this long is removed the next time any session is used.
const EXPIRY: Duration = Duration::from_secs(120);

/// A fetch session with a remote leader, as the forwarding member sees it. Holds the added and removed partitions that
/// have not yet been sent to the leader.
#[derive(Clone, Debug)]
pub struct RemoteSession {
    id: u64,
    is_new: bool,
    removed: BTreeSet<PartitionId>,
    added: BTreeMap<PartitionId, (FetchFrom, Offset)>,
}

impl RemoteSession {
    /// Creates a session without partitions. `id` must be random.
    pub fn new(id: u64) -> Self {
        Self {
            id,
            is_new: true,
            removed: BTreeSet::new(),
            added: BTreeMap::new(),
        }
    }

    /// Adds an idle partition, which the client has read to its end, so that the leader watches it for changes.
    pub fn add(&mut self, id: PartitionId, from: FetchFrom, log_start: Offset) {
        self.added.insert(id, (from, log_start));
    }

    /// Removes an idle partition from the session, so that the leader stops watching it.
    pub fn remove(&mut self, id: PartitionId) {
        if self.added.remove(&id).is_none() {
            self.removed.insert(id);
        }
    }

    /// Takes the added and removed partitions that must be sent with the next fetch. If that fetch gets no response,
    /// the session must not be used again.
    pub fn take_changes(&mut self) -> Self {
        let changes = std::mem::replace(self, Self::new(self.id));
        self.is_new = false;
        changes
    }

    pub(super) fn encode(&self) -> FetchSessionUpdate {
        let added = self.added.iter().map(|(id, (from, log_start))| IdlePartition {
            from: Some(encode_part((*id, *from))),
            log_start: log_start.0,
        });
        FetchSessionUpdate {
            id: self.id,
            is_new: self.is_new,
            removed_topics: self.removed.iter().map(|id| id.topic.0).collect(),
            removed_indexes: self.removed.iter().map(|id| id.index).collect(),
            added: added.collect(),
        }
    }
}

/// A fetch session that another member has open at this leader: the idle partitions to watch for changes.
pub(super) struct LeaderSession {
    pub tracker: ChangeTracker,
    idle: Mutex<BTreeMap<PartitionId, FetchFrom>>,
}

impl LeaderSession {
    /// Adds and removes the session's partitions as `update` says. Applying an update twice is harmless. Returns the
    /// session's memory cost, measured in partitions: their number, plus a fixed overhead of `SESSION_SIZE`.
    fn apply(&self, local: &LocalReader, update: FetchSessionUpdate) -> usize {
        let mut idle = self.idle.lock();
        for id in crate::command::from_columns(update.removed_topics, update.removed_indexes) {
            idle.remove(&id);
            self.tracker.untrack(id);
        }
        let catalog = local.ranges.catalog.view();
        for added in update.added {
            let Some((id, from)) = added.from.map(decode_part) else {
                continue;
            };
            idle.insert(id, from);
            self.tracker.track(id, Offset(added.log_start)..from.offset);
            // This node may have lost the leadership since the requesting member last read the partition. If so, mark
            // the partition as changed, so that the next fetch reports the error.
            let topic = catalog.topic_by_id(id.topic);
            if topic.is_none_or(|topic| local.ranges.led_term(topic, id.index).is_none()) {
                self.tracker.mark(id);
            }
        }
        SESSION_SIZE + idle.len()
    }

    /// Appends the session's changed partitions to `parts`, and returns whether it appended any. The first `named`
    /// entries of `parts` come from the request. The rest were appended by previous calls, and are not appended again.
    pub fn add_changed(&self, parts: &mut Vec<(PartitionId, FetchFrom)>, named: usize) -> bool {
        let known: BTreeSet<_> = parts[named..].iter().map(|(id, _)| *id).collect();
        let before = parts.len();
        let idle = self.idle.lock();
        let changed = self.tracker.changed().into_iter().filter(|id| !known.contains(id));
        parts.extend(changed.filter_map(|id| Some((id, *idle.get(&id)?))));
        parts.len() > before
    }
}

/// The fetch sessions that other members have open at this member.
#[derive(Default)]
pub(crate) struct LeaderSessions(Mutex<SessionTable>);

#[derive(Default)]
struct SessionTable {
    by_id: BTreeMap<u64, StoredSession>,
    by_use: BTreeSet<(Instant, u64)>,
    size: usize,
}

struct StoredSession {
    session: Arc<LeaderSession>,
    used: Instant,
    size: usize,
}

impl LeaderSessions {
    /// Finds or creates the session of a fetch, and updates it. Fails if the session has ended.
    pub(super) fn update(
        &self,
        local: &Arc<LocalReader>,
        update: FetchSessionUpdate,
    ) -> Result<Arc<LeaderSession>, HandlerError> {
        let id = update.id;
        let known = self.0.lock().remove(id);
        let session = match known {
            Some(session) => session,
            None if update.is_new => Arc::new(LeaderSession {
                tracker: ChangeTracker::new(local.clone()),
                idle: Mutex::default(),
            }),
            None => return Err(HandlerError("the fetch session has ended".into())),
        };
        let size = session.apply(local, update);
        // `insert` returns the sessions that it has removed. Keep them in `_ended`, so that they are freed after the
        // lock is released.
        let _ended = self.0.lock().insert(id, session.clone(), size);
        Ok(session)
    }
}

impl SessionTable {
    fn remove(&mut self, id: u64) -> Option<Arc<LeaderSession>> {
        let stored = self.by_id.remove(&id)?;
        self.by_use.remove(&(stored.used, id));
        self.size -= stored.size;
        Some(stored.session)
    }

    /// Inserts a session. Returns the sessions that were removed because they expired or to free capacity.
    fn insert(&mut self, id: u64, session: Arc<LeaderSession>, size: usize) -> Vec<Arc<LeaderSession>> {
        let mut ended = Vec::from_iter(self.remove(id));
        while let Some(&(used, oldest)) = self.by_use.first()
            && (self.size + size > MAX_TOTAL_SIZE || used.elapsed() >= EXPIRY)
        {
            ended.extend(self.remove(oldest));
        }
        let used = Instant::now();
        self.by_id.insert(id, StoredSession { session, used, size });
        self.by_use.insert((used, id));
        self.size += size;
        ended
    }
}
