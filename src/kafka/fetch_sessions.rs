//! Fetch sessions (KIP-227): a client with many partitions names them once, and then receives only those that changed.
//!
//! A fetch takes its session out of the table and puts it back with the response, so two fetches never use it
//! at once. A session belongs to the user that created it and is hidden from others. The number of sessions and
//! their total memory are limited, and each database has a share of both.

use broker::FetchFrom;
use cluster::catalog::{Account, MAX_NAME, MAX_TOPIC_NAME};
use connections::{SharePermit, SharedLimit};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use partition_log::Offset;
use std::collections::HashSet;
use std::collections::hash_map::{Entry, HashMap};
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

/// Maximum memory of all sessions: about a million partitions.
const MAX_TOTAL_BYTES: usize = 64 << 20;
/// A request that names a longer topic gets no session. No topic has such a name.
const MAX_NAME_BYTES: usize = 2 * MAX_NAME + MAX_TOPIC_NAME + 2;
/// A session unused for this long may be evicted.
const EVICTION_AGE: Duration = Duration::from_secs(120);

/// A topic as named by the client: by name before version 13, then by id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TopicKey {
    pub name: StrBytes,
    pub id: Uuid,
}

impl TopicKey {
    /// Copies the name out of the request. A slice would keep the whole frame in memory as long as the session exists.
    fn copied(&self) -> Self {
        Self {
            name: StrBytes::from_string(self.name.as_str().to_owned()),
            id: self.id,
        }
    }
}

/// A requested partition, and the values last sent to the client.
#[derive(Clone, Debug)]
pub(crate) struct RequestedPartition {
    /// Index into [`RequestedPartitions::topics`].
    pub topic: usize,
    pub partition: i32,
    pub from: FetchFrom,
    /// -1: not sent yet.
    pub sent_high_watermark: i64,
    pub sent_log_start: i64,
}

/// The partitions of a fetch, in request order.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestedPartitions {
    pub topics: Vec<TopicKey>,
    pub partitions: Vec<RequestedPartition>,
    /// Index of the first partition to serve. It rotates, so that every partition is served.
    pub next_to_serve: usize,
}

impl RequestedPartitions {
    /// The partitions of a request. If one is repeated, the last entry counts.
    pub(crate) fn new(topics: Vec<FetchTopic>) -> Self {
        let listed = Self::listed(topics);
        if listed.has_no_duplicates() {
            return listed;
        }
        let mut wants = Self::default();
        wants.merge(listed);
        wants
    }

    /// Puts the partitions into an order that does not depend on the request, and serves the one at `first` next.
    pub(crate) fn sort(&mut self, first: usize) {
        self.partitions
            .sort_by_key(|wanted| (&self.topics[wanted.topic], wanted.partition));
        self.next_to_serve = first;
    }

    /// The memory that a session needs for them. More than all sessions may have, if a name is too long.
    fn bytes(&self) -> usize {
        let name = |topic: &TopicKey| {
            if topic.name.len() > MAX_NAME_BYTES {
                MAX_TOTAL_BYTES
            } else {
                topic.name.len()
            }
        };
        let topics: usize = self
            .topics
            .iter()
            .map(|topic| size_of::<TopicKey>() + name(topic))
            .sum();
        topics + self.partitions.len() * size_of::<RequestedPartition>()
    }

    /// True if no partition is repeated. A quick check: it expects them in order, as clients send them.
    fn has_no_duplicates(&self) -> bool {
        let mut seen = HashSet::with_capacity(self.topics.len());
        self.topics.iter().all(|topic| seen.insert(topic))
            && self
                .partitions
                .is_sorted_by(|a, b| (a.topic, a.partition) < (b.topic, b.partition))
    }

    fn listed(topics: Vec<FetchTopic>) -> Self {
        let mut wants = Self::default();
        for (index, topic) in topics.into_iter().enumerate() {
            wants.topics.push(TopicKey {
                name: topic.topic.0,
                id: topic.topic_id,
            });
            let partitions = topic.partitions.into_iter().map(|p| RequestedPartition {
                topic: index,
                partition: p.partition,
                from: FetchFrom {
                    offset: Offset(p.fetch_offset),
                    max_bytes: usize::try_from(p.partition_max_bytes).unwrap_or(0),
                    leader_epoch: p.current_leader_epoch,
                    last_fetched_epoch: p.last_fetched_epoch,
                },
                sent_high_watermark: -1,
                sent_log_start: -1,
            });
            wants.partitions.extend(partitions);
        }
        wants
    }

    /// Adds partitions, and replaces those that exist.
    fn merge(&mut self, changed: Self) {
        let mut topics: HashMap<TopicKey, usize> = self.topics.iter().cloned().zip(0..).collect();
        let places = self.partitions.iter().map(|p| (p.topic, p.partition));
        let mut places: HashMap<(usize, i32), usize> = places.zip(0..).collect();
        for mut wanted in changed.partitions {
            let key = &changed.topics[wanted.topic];
            wanted.topic = *topics.entry(key.clone()).or_insert_with(|| {
                self.topics.push(key.copied());
                self.topics.len() - 1
            });
            let place = *places
                .entry((wanted.topic, wanted.partition))
                .or_insert(self.partitions.len());
            match self.partitions.get_mut(place) {
                Some(known) => known.from = wanted.from,
                None => self.partitions.push(wanted),
            }
        }
    }

    /// Removes partitions, and the topics that have none left.
    fn forget(&mut self, forgotten: Vec<ForgottenTopic>) {
        let mut gone: HashMap<TopicKey, HashSet<i32>> = HashMap::new();
        for topic in forgotten {
            let key = TopicKey {
                name: topic.topic.0,
                id: topic.topic_id,
            };
            gone.entry(key).or_default().extend(topic.partitions);
        }
        let mut before = std::mem::take(self);
        let is_gone = |p: &RequestedPartition| {
            let gone = gone.get(&before.topics[p.topic]);
            gone.is_some_and(|partitions| partitions.contains(&p.partition))
        };
        before.partitions.retain(|p| !is_gone(p));
        self.merge(before);
    }
}

struct SessionEntry {
    owner: Account,
    by_id: bool,
    /// The epoch of the next fetch.
    epoch: i32,
    /// `None` while a fetch uses the session.
    wants: Option<RequestedPartitions>,
    /// The memory of `wants`.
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

/// The partitions to serve, and their session, if there is one.
pub(crate) struct FetchContext<'a> {
    pub wants: RequestedPartitions,
    pub session: Option<FetchSession<'a>>,
    /// An incremental fetch: the response contains only partitions that changed.
    pub changed_only: bool,
}

/// A session in use. It is removed unless it is put back.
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
                session: number.map(session),
                changed_only: false,
            });
        }
        let mut wants = self.take(owner, number, epoch, by_id)?;
        let session = session(number);
        if !topics.is_empty() {
            wants.merge(RequestedPartitions::listed(topics));
        }
        if !forgotten.is_empty() {
            wants.forget(forgotten);
        }
        // A session without partitions ends here.
        let session = Some(session).filter(|_| !wants.partitions.is_empty());
        Ok(FetchContext {
            changed_only: session.is_some(),
            wants,
            session,
        })
    }

    fn take(&self, owner: Account, number: i32, epoch: i32, by_id: bool) -> Result<RequestedPartitions, ResponseError> {
        let mut kept = self.kept.lock();
        let entry = kept.by_number.get_mut(&number).filter(|kept| kept.owner == owner);
        let entry = entry.ok_or(ResponseError::FetchSessionIdNotFound)?;
        // If another fetch uses the session, this one has the wrong epoch.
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

    /// Creates a session in use, and evicts a stale session if necessary. `None` if there is no room.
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
    pub(crate) fn put_back(mut self, wants: RequestedPartitions) {
        self.back = true;
        let bytes = wants.bytes();
        let mut kept = self.sessions.kept.lock();
        // If a full fetch has removed the session meanwhile, it stays removed.
        let Some(mut entry) = kept.by_number.remove(&self.number) else {
            return;
        };
        // A session in use never becomes stale, so it must make way when other tenants have grown.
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
        entry.wants = Some(wants);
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
