//! Fetch sessions (KIP-227): a client with many partitions names them once, and then receives only those that changed.
//!
//! A fetch takes its session out of the table and puts it back with the response, so two fetches never use a session at
//! once. A session belongs to the user that created it and is hidden from other users. The number of sessions and their
//! total memory are limited, and each database has a share of both.
//!
//! A fetch reads only the partitions that are not idle, so its cost depends on what has changed and not on the size of
//! the session.

mod idle;
mod partitions;

pub(crate) use idle::{IdlePartitions, ReadRoute, ReadSource};
pub(crate) use partitions::{RequestedPartition, RequestedPartitions, TopicKey};

use cluster::catalog::Account;
use connections::{SharePermit, SharedLimit};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use parking_lot::Mutex;
use std::collections::hash_map::{Entry, HashMap};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum memory of all sessions: about 170,000 partitions.
const MAX_TOTAL_BYTES: usize = 64 << 20;
/// A session unused for this long may be evicted.
const EVICTION_AGE: Duration = Duration::from_secs(120);

struct SessionEntry {
    owner: Account,
    by_id: bool,
    /// The epoch of the next fetch.
    epoch: i32,
    /// The session's active and idle (read to the end) partitions. `None` while a running fetch has taken them.
    wants: Option<(RequestedPartitions, IdlePartitions)>,
    /// The permit for the memory that the session's partitions take.
    memory: SharePermit,
    slot: SharePermit,
    used: Instant,
}

pub(crate) struct FetchSessions {
    kept: Mutex<Sessions>,
}

struct Sessions {
    by_number: HashMap<i32, SessionEntry>,
    slots: SharedLimit,
    memory: SharedLimit,
}

/// The partitions that a fetch must serve, and its fetch session, if it has one.
pub(crate) struct FetchContext<'a> {
    pub wants: RequestedPartitions,
    pub idle: IdlePartitions,
    pub session: Option<FetchSession<'a>>,
    /// An incremental fetch: the response contains only partitions that changed.
    pub changed_only: bool,
}

/// A session that a fetch is using. Dropping it removes the session, unless [`Self::put_back`] was called.
pub(crate) struct FetchSession<'a> {
    sessions: &'a FetchSessions,
    /// Session id, never 0.
    pub number: i32,
    back: bool,
}

impl FetchSessions {
    pub(crate) fn new(max_sessions: usize) -> Self {
        Self {
            kept: Mutex::new(Sessions {
                by_number: HashMap::new(),
                slots: SharedLimit::new(max_sessions),
                memory: SharedLimit::new(MAX_TOTAL_BYTES),
            }),
        }
    }

    /// Finds or creates the session of a request.
    pub(crate) fn begin(
        &self,
        owner: Account,
        number: i32,
        epoch: i32,
        by_id: bool,
        topics: Vec<FetchTopic>,
        forgotten: Vec<ForgottenTopic>,
    ) -> Result<FetchContext<'_>, ResponseError> {
        let session = |number| FetchSession {
            sessions: self,
            number,
            back: false,
        };
        if epoch == 0 || epoch == -1 {
            let mut wants = RequestedPartitions::new(topics);
            let mut kept = self.kept.lock();
            if kept.by_number.get(&number).is_some_and(|kept| kept.owner == owner) {
                kept.remove(number);
            }
            let number = match epoch {
                0 => kept.reserve(owner, by_id, wants.bytes()),
                _ => None,
            };
            drop(kept);
            if number.is_some() {
                wants.topics = wants.topics.iter().map(TopicKey::copied).collect();
            }
            return Ok(FetchContext {
                wants,
                idle: IdlePartitions::default(),
                session: number.map(session),
                changed_only: false,
            });
        }
        let (mut wants, mut idle) = self.take(owner, number, epoch, by_id)?;
        let session = session(number);
        let changed = RequestedPartitions::listed(topics);
        let find = |wanted: &RequestedPartition| idle.find(&changed.topics[wanted.topic], wanted.partition);
        let mut named: Vec<_> = changed.partitions.iter().filter_map(find).collect();
        for topic in &forgotten {
            let key = TopicKey {
                name: topic.topic.0.clone(),
                id: topic.topic_id,
            };
            named.extend(
                topic
                    .partitions
                    .iter()
                    .filter_map(|partition| idle.find(&key, *partition)),
            );
        }
        idle.wake(named, &mut wants);
        wants.merge(changed);
        if !forgotten.is_empty() {
            wants.forget(forgotten);
        }
        // If the request has removed the session's last partition, drop the session, which closes it.
        let session = (!wants.partitions.is_empty() || !idle.is_empty()).then_some(session);
        Ok(FetchContext {
            changed_only: session.is_some(),
            wants,
            idle,
            session,
        })
    }

    fn take(
        &self,
        owner: Account,
        number: i32,
        epoch: i32,
        by_id: bool,
    ) -> Result<(RequestedPartitions, IdlePartitions), ResponseError> {
        let mut kept = self.kept.lock();
        let entry = kept.by_number.get_mut(&number).filter(|kept| kept.owner == owner);
        let entry = entry.ok_or(ResponseError::FetchSessionIdNotFound)?;
        // A session must always name its topics in the same way: by id or by name. Skip this check if the session is
        // still busy with an earlier fetch, because the new fetch then gets INVALID_FETCH_SESSION_EPOCH below.
        if entry.wants.is_some() && entry.by_id != by_id {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        let wants = entry.wants.take_if(|_| entry.epoch == epoch);
        let wants = wants.ok_or(ResponseError::InvalidFetchSessionEpoch)?;
        entry.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        Ok(wants)
    }
}

impl Sessions {
    fn remove(&mut self, number: i32) {
        self.by_number.remove(&number);
    }

    /// Creates a fetch session with `bytes` of memory, and returns its id. The session can't be evicted until the
    /// calling fetch returns it with `put_back`.
    ///
    /// If the limit on sessions or on their memory is reached, evicts sessions that no fetch has used for
    /// `EVICTION_AGE`. Returns `None` if the new session still does not fit.
    fn reserve(&mut self, owner: Account, by_id: bool, bytes: usize) -> Option<i32> {
        if bytes > MAX_TOTAL_BYTES {
            return None;
        }
        let (slot, memory) = loop {
            if let Some(permits) = self.slots.try_take(owner, 1).zip(self.memory.try_take(owner, bytes)) {
                break permits;
            }
            let free = self.by_number.iter().filter(|(_, entry)| entry.wants.is_some());
            let stale = free.filter(|(_, entry)| entry.used.elapsed() >= EVICTION_AGE);
            let (number, _) = stale.min_by_key(|(_, entry)| entry.used)?;
            self.remove(*number);
        };
        loop {
            let number = rand::random_range(1..=i32::MAX);
            if let Entry::Vacant(vacant) = self.by_number.entry(number) {
                vacant.insert(SessionEntry {
                    owner,
                    by_id,
                    epoch: 1,
                    wants: None,
                    memory,
                    slot,
                    used: Instant::now(),
                });
                return Some(number);
            }
        }
    }
}

impl FetchSession<'_> {
    /// Stores the session for the next fetch.
    pub(crate) fn put_back(mut self, wants: RequestedPartitions, idle: IdlePartitions) {
        self.back = true;
        let bytes = wants.bytes() + idle.bytes();
        let mut kept = self.sessions.kept.lock();
        // Another fetch may have closed the session while this one was using it. In that case, do not store it again.
        let Some(mut entry) = kept.by_number.remove(&self.number) else {
            return;
        };
        // Drop the session if its tenant has more sessions, or more session memory, than its share allows. That share
        // shrinks when other tenants use more. Eviction can't enforce it while a fetch is using the session, so check
        // it now.
        if entry.slot.is_above_share() || entry.memory.is_above_share() {
            return;
        }
        if bytes != entry.memory.amount() {
            drop(entry.memory);
            let Some(memory) = kept.memory.try_take(entry.owner, bytes) else {
                return;
            };
            entry.memory = memory;
        }
        entry.wants = Some((wants, idle));
        entry.used = Instant::now();
        kept.by_number.insert(self.number, entry);
    }
}

impl Drop for FetchSession<'_> {
    fn drop(&mut self) {
        if !self.back {
            self.sessions.kept.lock().remove(self.number);
        }
    }
}

#[cfg(test)]
mod tests;
