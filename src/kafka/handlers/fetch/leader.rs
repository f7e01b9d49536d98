//! Tracks the partitions of a fetch that another member leads: the request to that member, the results so far, and the
//! memory that they hold.

use super::SCARCE_MEMORY_LIMIT;
use crate::call::KafkaCall;
use broker::{AccessError, FetchFrom, Fetched, RemoteFetch, RemoteFetchPart, RemoteFetchRequest, RemoteSession};
use connections::{BytePermit, BytePool};
use futures::future::select_all;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId};
use tokio::time::timeout;

/// Another member that leads some of the fetch's partitions.
#[derive(Default)]
pub(super) struct RemoteLeader {
    pub node: NodeId,
    /// The indexes of this leader's partitions in the list of all partitions that the fetch reads.
    pub indexes: Vec<usize>,
    /// The partitions to read at this leader, with their fetch parameters. An idle partition of the fetch session is
    /// appended when the leader reports a change in it.
    pub parts: Vec<(PartitionId, FetchFrom)>,
    /// How many idle partitions of the fetch session this leader has reported as changed so far. They are the last
    /// entries of `parts`.
    woken_count: usize,
    /// The number of the fetch session's idle partitions (read to their end) that this leader watches for changes.
    pub idle_count: usize,
    /// Whether the fetch from this leader has failed, because the leader returned an error, did not respond, or no
    /// longer leads.
    pub is_lost: bool,
    has_responded: bool,
    /// The stream of the leader's messages for this fetch. `None` once no more are expected.
    pub stream: Option<RemoteFetch>,
    pub results: Vec<Result<Fetched, AccessError>>,
    /// How many of the bytes received from this leader count towards the fetch's `min_bytes`.
    pub received_bytes: usize,
    /// The bytes that the leader could return now. Only bytes that count towards the fetch's `min_bytes` are included.
    pub bytes_at_leader: usize,
    pub needs_reaction: bool,
    /// Whether the records in `results` were dropped during a wait, to free their memory.
    pub is_released: bool,
    /// The permit for the memory that `results` takes.
    pub permit: BytePermit,
    /// The memory permit for results that the leader has announced, but that have not arrived yet.
    taken: BytePermit,
}

impl RemoteLeader {
    /// The number of the fetch's partitions that this remote leader leads, including the session's idle partitions.
    /// Only valid before the request is sent to the leader.
    pub fn partition_count(&self) -> usize {
        self.indexes.len() + self.idle_count
    }

    fn take(&mut self, results: Vec<Result<Fetched, AccessError>>) {
        let fetched = self.parts.iter().zip(&results);
        let fetched = fetched.filter_map(|((_, from), response)| Some((from, response.as_ref().ok()?)));
        self.received_bytes = fetched.map(|(from, fetched)| fetched.available(from.max_bytes)).sum();
        self.bytes_at_leader = self.received_bytes;
        let is_good =
            |response: &Result<Fetched, _>| response.as_ref().is_ok_and(|fetched| fetched.diverging.is_none());
        self.needs_reaction = !results.iter().all(is_good);
        self.results = results;
        self.has_responded = true;
        self.is_released = false;
        self.permit = std::mem::take(&mut self.taken);
    }

    /// Drops the records received from this leader, to free their memory. The fetch must request them again before it
    /// responds.
    pub fn release(&mut self) {
        for fetched in self.results.iter_mut().flatten() {
            self.is_released |= fetched.slice.bytes > 0;
            fetched.slice.pieces = Vec::new();
        }
        self.permit = BytePermit::default();
    }

    /// Gives up on this leader: closes its response stream, and sets the result of each of its partitions to
    /// `NotLeader`.
    pub fn mark_lost(&mut self) {
        let lost = self.indexes.iter().map(|_| Err(AccessError::NotLeader));
        let lost = lost.collect();
        self.taken = BytePermit::default();
        self.take(lost);
        self.is_lost = true;
        self.stream = None;
    }

    /// Sends the fetch request to the leader, and receives the records that the leader already has. Marks the leader as
    /// lost if it does not respond.
    pub async fn request_now(
        mut self,
        call: &KafkaCall,
        mut request: RemoteFetchRequest,
        session: Option<RemoteSession>,
    ) -> Self {
        // This limits the wait for the start of the response. The time that the leader reads from disk does not count.
        let limit = call.broker().timing().response();
        // If there is no memory for the leader's response, ask once more with a small byte limit. That second response
        // is always accepted.
        loop {
            let stream = call
                .broker()
                .remote
                .fetch_in_session(self.node, request.clone(), session.as_ref());
            match timeout(limit, stream).await {
                Ok(Ok(stream)) => self.stream = Some(stream),
                lost => {
                    if let Ok(Err(lost)) = lost {
                        tracing::debug!(node = %self.node, %lost, "fetch");
                    }
                    self.mark_lost();
                    return self;
                }
            }
            let may_exceed_memory = request.max_bytes <= SCARCE_MEMORY_LIMIT;
            if self.first_pass(&call.fetch_memory(), may_exceed_memory, limit).await {
                return self;
            }
            request.max_bytes = SCARCE_MEMORY_LIMIT;
        }
    }

    /// Receives the leader's first results, or the end of the stream. Returns false if there is no memory for the
    /// results and `may_exceed_memory` is not set.
    async fn first_pass(&mut self, memory: &BytePool, may_exceed_memory: bool, limit: Duration) -> bool {
        let first = timeout(limit, next(&mut self.stream)).await;
        let mut message = first.unwrap_or(Err(LeaderLost));
        if let Ok(Some(RemoteFetchPart::Begins(bytes))) = message {
            let taken = memory.try_take(bytes);
            if taken.is_none() && !may_exceed_memory {
                self.stream = None;
                return false;
            }
            self.taken = taken.unwrap_or_default();
            message = next(&mut self.stream).await;
        }
        self.receive(memory, message);
        true
    }

    pub fn receive(&mut self, memory: &BytePool, message: LeaderMessage) {
        match message {
            Ok(Some(RemoteFetchPart::Pass(results))) => {
                let woken = self.stream.as_ref().map(RemoteFetch::woken).unwrap_or_default();
                self.parts.extend(woken.iter().skip(self.woken_count));
                self.woken_count = woken.len();
                self.take(results);
            }
            Ok(Some(RemoteFetchPart::More(bytes))) => self.bytes_at_leader = bytes,
            Ok(Some(RemoteFetchPart::Begins(bytes))) => match memory.try_take(bytes) {
                Some(taken) => self.taken = taken,
                // There is no memory for the new results that the leader announces. Keep its previous results, and
                // close the stream.
                //
                // The leader announces results only when it has enough bytes, so the fetch should stop waiting and
                // request the records again. To trigger that, set `bytes_at_leader` to at least the sum of the
                // partitions' byte limits.
                None => {
                    let woken = self.stream.as_ref().map(RemoteFetch::woken).unwrap_or_default();
                    let most = self.parts.iter().chain(woken).map(|(_, from)| from.max_bytes).sum();
                    self.bytes_at_leader = bytes.max(most);
                    self.stream = None;
                }
            },
            Ok(None) => self.stream = None,
            Err(LeaderLost) => self.mark_lost(),
        }
        if !self.has_responded && self.stream.is_none() {
            self.mark_lost();
        }
    }
}

/// The connection to a leader broke, or the leader does not respond.
pub(super) struct LeaderLost;

/// One part of a leader's response to a fetch. `Ok(None)` marks the end of the response.
pub(super) type LeaderMessage = Result<Option<RemoteFetchPart>, LeaderLost>;

async fn next(stream: &mut Option<RemoteFetch>) -> LeaderMessage {
    let Some(fetch) = stream else { return Ok(None) };
    fetch.next().await.map_err(|lost| {
        tracing::debug!(%lost, "fetch");
        LeaderLost
    })
}

/// The next message of any leader; never resolves if all streams have ended.
pub(super) async fn next_of_any(leaders: &mut [RemoteLeader]) -> (usize, LeaderMessage) {
    let open = leaders.iter_mut().enumerate();
    let open = open.filter(|(_, leader)| leader.stream.is_some());
    let messages = open.map(|(at, leader)| Box::pin(async move { (at, next(&mut leader.stream).await) }));
    let messages: Vec<_> = messages.collect();
    if messages.is_empty() {
        std::future::pending().await
    } else {
        select_all(messages).await.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::PartitionOffsets;
    use partition_log::Offset;
    use partition_log::Slice;
    use storage::ids::TopicId;

    /// The leader of one partition, of which 1,000 bytes are requested.
    fn leader() -> RemoteLeader {
        let partition = PartitionId {
            topic: TopicId(1),
            index: 0,
        };
        let from = FetchFrom {
            offset: Offset(0),
            max_bytes: 1000,
            leader_epoch: -1,
            last_fetched_epoch: -1,
        };
        let mut leader = RemoteLeader::default();
        leader.indexes.push(0);
        leader.parts.push((partition, from));
        leader
    }

    /// A pass with this many bytes of records.
    fn pass(bytes: usize) -> LeaderMessage {
        let fetched = Fetched {
            offsets: PartitionOffsets {
                log_start: Offset(0),
                high_watermark: Offset(0),
                log_end: Offset(0),
                leader_epoch: 1,
                size: 0,
            },
            diverging: None,
            slice: Slice {
                bytes,
                ..Slice::default()
            },
        };
        Ok(Some(RemoteFetchPart::Pass(vec![Ok(fetched)])))
    }

    #[test]
    fn a_wait_holds_no_response_memory() {
        let memory = BytePool::new(1500);
        let mut leader = leader();
        leader.receive(&memory, pass(0));
        for _ in 0..2 {
            leader.receive(&memory, Ok(Some(RemoteFetchPart::Begins(600))));
            leader.receive(&memory, pass(600));
            assert!(!leader.is_released && memory.try_take(1500).is_none());
            leader.release();
            assert!(leader.is_released && memory.try_take(1500).is_some());
            assert_eq!(leader.received_bytes, 600, "they still count");
        }
        leader.receive(&memory, pass(0));
        leader.release();
        assert!(!leader.is_released, "there is nothing to read again");
    }

    #[test]
    fn a_fetch_ends_its_wait_without_response_memory() {
        let memory = BytePool::new(1500);
        let mut leader = leader();
        leader.receive(&memory, pass(0));
        assert_eq!((leader.received_bytes, leader.bytes_at_leader), (0, 0));
        let others = memory.try_take(1500).expect("free");
        leader.receive(&memory, Ok(Some(RemoteFetchPart::Begins(600))));
        assert_eq!(leader.bytes_at_leader, 1000, "all requested bytes are ready there");
        assert_eq!(leader.results.len(), 1, "what came before stands");
        drop(others);
    }
}
