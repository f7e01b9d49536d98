//! Stores a group in its coordinator range.
//!
//! The group's state machine changes the group in memory at once, but a response waits until the change is durable. A
//! group has at most one write in flight. Changes that arrive meanwhile are merged into the next write. A failed write
//! is repeated until the group is removed from memory. The responses that waited for the failed write are dropped, and
//! clients recover as from any lost response.

use super::placement::reader_name;
use super::results::GroupError;
use super::storage_waits::StorageWaits;
use broker::{Broker, GroupMetadata, ReaderChange};
use bytes::Bytes;
use cluster::catalog::{Account, ScopeKey};
use parking_lot::Mutex;
use prost::Message;
use proto::MemberRow;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::planted::{self, Bug};
use storage::tasks;
use tokio::sync::watch;

/// The pause before a failed write is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A change of a stored group. It is applied atomically.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupWrite {
    pub(crate) metadata: GroupMetadata,
    /// The account that is charged for storing the group.
    pub(crate) account: Account,
    /// Whether the write replaces the stored group: members that are not in `members` are deleted.
    pub(crate) is_whole: bool,
    /// The encoded row of each changed member, by member id. `None` deletes the member.
    pub(crate) members: BTreeMap<Arc<str>, Option<Bytes>>,
}

impl GroupWrite {
    /// Creates a write that replaces the whole stored group.
    pub(crate) fn whole(metadata: GroupMetadata, members: impl Iterator<Item = (Arc<str>, MemberRow)>) -> Self {
        Self {
            is_whole: true,
            ..Self::partial(metadata, members.map(|(id, row)| (id, Some(row))))
        }
    }

    /// Creates a write that sets the given members, or deletes those whose row is `None`.
    pub(crate) fn partial(
        metadata: GroupMetadata,
        members: impl Iterator<Item = (Arc<str>, Option<MemberRow>)>,
    ) -> Self {
        let members = members.map(|(id, row)| (id, row.map(|row| row.encode_to_vec().into())));
        Self {
            metadata,
            members: members.collect(),
            ..Self::default()
        }
    }

    /// Merges a later write into this one.
    pub(crate) fn merge(&mut self, later: Self) {
        if later.is_whole {
            *self = later;
        } else {
            self.metadata = later.metadata;
            self.account = later.account;
            self.members.extend(later.members);
        }
    }

    fn changes(&self, broker: &Broker) -> Vec<ReaderChange> {
        let metadata = GroupMetadata {
            active_ms: broker.now_ms(),
            ..self.metadata.clone()
        };
        let omits_members = planted::has(Bug::UnsavedGroup) && metadata.assignment_epoch.is_none();
        if omits_members {
            return vec![ReaderChange::SetGroup(GroupMetadata {
                generation: metadata.generation,
                active_ms: metadata.active_ms,
                protocol_type: metadata.protocol_type,
                ..GroupMetadata::default()
            })];
        }
        let mut changes = vec![ReaderChange::SetGroup(metadata), ReaderChange::ChargeTo(self.account)];
        changes.extend(self.is_whole.then_some(ReaderChange::DeleteMembers));
        let members = self.members.iter();
        changes.extend(members.map(|(id, row)| ReaderChange::SetMember(id.to_string(), row.clone())));
        changes
    }
}

/// A handle for waiting until the group's state, as it was when the handle was made, is durable.
#[derive(Clone, Default)]
pub(super) struct Durable {
    written: Option<(watch::Receiver<bool>, StorageWaits)>,
    /// Ends the wait, because a write neither succeeds nor fails while there is no quorum.
    limit: Duration,
}

impl Durable {
    /// Waits until the group's changes are durable.
    ///
    /// # Errors
    /// The write has failed or takes too long, or this node no longer coordinates the group.
    pub(super) async fn wait(self) -> Result<(), GroupError> {
        let Some((mut written, waits)) = self.written else {
            return Ok(());
        };
        let _wait = waits.begin();
        match tokio::time::timeout(self.limit, written.wait_for(|is_durable| *is_durable)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(GroupError::CoordinatorNotAvailable),
        }
    }
}

/// Stores the changes of one group during one Raft term. Dropping the writer stops its writes and fails all waits for
/// them.
pub(super) struct GroupWriter {
    target: Arc<WriteTarget>,
    queue: Arc<Mutex<WriteQueue>>,
}

struct WriteTarget {
    broker: Arc<Broker>,
    scope: ScopeKey,
    reader: String,
    term: u64,
}

/// A group's write in flight, and the write that follows it. Each has a channel that tells its waiters when it
/// is durable. A background task runs while the queue is not empty.
#[derive(Default)]
struct WriteQueue {
    in_flight: Option<watch::Sender<bool>>,
    next: Option<(GroupWrite, watch::Sender<bool>)>,
}

impl WriteQueue {
    fn last(&self) -> Option<&watch::Sender<bool>> {
        self.next.as_ref().map(|(_, done)| done).or(self.in_flight.as_ref())
    }

    fn begin(&mut self) -> Option<GroupWrite> {
        let (write, done) = self.next.take()?;
        self.in_flight = Some(done);
        Some(write)
    }

    /// Wakes the waiters of the write in flight, and begins the next write, if there is one.
    fn succeed(&mut self) -> Option<GroupWrite> {
        self.in_flight.take()?.send_replace(true);
        self.begin()
    }

    /// Fails the waiters of all queued writes, and queues the failed `write` again, merged with any later changes.
    fn fail(&mut self, mut write: GroupWrite) {
        self.in_flight = None;
        if let Some((later, _)) = self.next.take() {
            write.merge(later);
        }
        self.next = Some((write, watch::Sender::default()));
    }
}

impl GroupWriter {
    pub(super) fn new(broker: Arc<Broker>, scope: ScopeKey, group: &str, term: u64) -> Self {
        let target = WriteTarget {
            broker,
            scope,
            reader: reader_name(group),
            term,
        };
        Self {
            target: Arc::new(target),
            queue: Arc::default(),
        }
    }

    pub(super) fn push(&self, write: GroupWrite) {
        let mut queue = self.queue.lock();
        if queue.last().is_none() {
            tasks::spawn("group-writer", run(self.target.clone(), Arc::downgrade(&self.queue)));
        }
        match &mut queue.next {
            Some((next, _)) => next.merge(write),
            None => queue.next = Some((write, watch::Sender::default())),
        }
    }

    /// Returns a handle that waits for all writes that were pushed so far.
    pub(super) fn durable(&self, waits: &StorageWaits) -> Durable {
        Durable {
            written: self.queue.lock().last().map(|done| (done.subscribe(), waits.clone())),
            // The last write may be queued behind the one in flight.
            limit: 2 * self.target.broker.timing().synced_response(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.lock().last().is_none()
    }
}

async fn run(target: Arc<WriteTarget>, queue: Weak<Mutex<WriteQueue>>) {
    let WriteTarget { broker, reader, .. } = &*target;
    let begin = || queue.upgrade().and_then(|queue| queue.lock().begin());
    let mut next = begin();
    while let Some(write) = next {
        let committed_offsets = &broker.committed_offsets;
        let written = committed_offsets.change_in(target.term, target.scope, reader, write.changes(broker));
        next = match (written.await, queue.upgrade()) {
            (_, None) => None,
            (Ok(()), Some(queue)) => queue.lock().succeed(),
            (Err(error), Some(queue)) => {
                tracing::debug!(%reader, %error, "can't store a group, will retry");
                queue.lock().fail(write);
                drop(queue);
                tokio::time::sleep(RETRY_PAUSE).await;
                begin()
            }
        };
    }
}

#[cfg(test)]
impl GroupWrite {
    /// Returns the group that the next coordinator would load after this write. Call it only on a write that replaces
    /// the whole group.
    pub(crate) fn restore(&self, limits: crate::group::GroupLimits, now: crate::member::Millis) -> crate::group::Group {
        let rows = self
            .members
            .iter()
            .filter_map(|(id, row)| Some((id.to_string(), row.clone()?)));
        crate::group::Group::restore(limits, self.metadata.clone(), rows.collect(), now)
    }
}
