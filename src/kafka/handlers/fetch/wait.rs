//! Waits until a fetch has enough bytes. Each of its partitions is read by the member that leads it: here, or at
//! another member. All leaders get their requests in parallel.
//!
//! ```text
//!   read local partitions      --+
//!   ask leader A for its own     +--> enough bytes together, or an error? --> respond
//!   ask leader B for its own     +      no: wait for a local commit, a notice of A or B, or the deadline
//! ```
//!
//! Each leader gets a share of `max_bytes`, so that the sum stays within it. A first batch that exceeds the share is
//! sent whole. If it does not fit into the response, a later fetch returns it. Response memory is reserved before a
//! leader's data is read. If too little is free, less is requested. No records are kept during a wait: they are read
//! again at its end.

use super::{FetchLimits, FetchPass, SCARCE_MEMORY_LIMIT, Topics, answer, failed, in_turn, refusal};
use crate::call::KafkaCall;
use crate::fetch_sessions::RequestedPartitions;
use broker::{AccessError, FetchFrom, Fetched, RemoteFetch, RemoteFetchPart, RemoteFetchRequest};
use cluster::ids::{NodeId, PartitionId};
use connections::{BytePermit, ResponseMemory};
use futures::future::{OptionFuture, join_all, select_all};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A leader that does not answer within this time counts as lost. Reading from disk does not count.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after the deadline for the leaders' final results.
const DEADLINE_GRACE: Duration = Duration::from_millis(100);

/// A member that leads some of the partitions.
#[derive(Default)]
struct RemoteLeader {
    node: NodeId,
    /// Indexes of these partitions in pass order.
    indexes: Vec<usize>,
    /// The request for each partition.
    parts: Vec<(PartitionId, FetchFrom)>,
    /// The response stream, while more may follow.
    responses: Option<RemoteFetch>,
    answers: Vec<Result<Fetched, AccessError>>,
    /// Bytes of the answers that count towards `min_bytes`.
    available: usize,
    /// The same for the bytes that could be read there now.
    ready: usize,
    failed: bool,
    /// The records in `answers` were released during a wait.
    is_released: bool,
    /// Memory for the bytes in `answers`.
    held: BytePermit,
    /// Memory for the pass that is arriving.
    taken: BytePermit,
}

impl RemoteLeader {
    fn take(&mut self, answers: Vec<Result<Fetched, AccessError>>) {
        let fetched = self.parts.iter().zip(&answers);
        let fetched = fetched.filter_map(|((_, from), answer)| Some((from, answer.as_ref().ok()?)));
        self.available = fetched.map(|(from, fetched)| fetched.available(from.max_bytes)).sum();
        self.ready = self.available;
        let is_good = |answer: &Result<Fetched, _>| answer.as_ref().is_ok_and(|fetched| fetched.diverging.is_none());
        self.failed = !answers.iter().all(is_good);
        self.answers = answers;
        self.is_released = false;
        self.held = std::mem::take(&mut self.taken);
    }

    /// Releases the records and their memory. They must be requested again.
    fn release(&mut self) {
        for fetched in self.answers.iter_mut().flatten() {
            self.is_released |= fetched.slice.bytes > 0;
            fetched.slice.pieces = Vec::new();
        }
        self.held = BytePermit::default();
    }

    /// Marks the leader as lost: all its partitions fail.
    fn mark_lost(&mut self) {
        let lost = self.indexes.iter().map(|_| Err(AccessError::NotLeader));
        let lost = lost.collect();
        self.taken = BytePermit::default();
        self.take(lost);
        self.responses = None;
    }

    /// Requests what the leader has now. Marks it as lost if it does not answer.
    async fn request_now(mut self, call: &KafkaCall, mut fetch_request: RemoteFetchRequest) -> Self {
        // At most twice: if there is no memory for the response, a small one is requested.
        loop {
            let responses = call.shared.broker.remote.fetch(self.node, fetch_request.clone());
            match timeout(FIRST_RESPONSE_TIMEOUT, responses).await {
                Ok(Ok(responses)) => self.responses = Some(responses),
                lost => {
                    if let Ok(Err(lost)) = lost {
                        tracing::debug!(node = %self.node, %lost, "fetch");
                    }
                    self.mark_lost();
                    return self;
                }
            }
            let anyway = fetch_request.max_bytes <= SCARCE_MEMORY_LIMIT;
            if self.first_pass(&call.shared.answers, anyway).await {
                return self;
            }
            fetch_request.max_bytes = SCARCE_MEMORY_LIMIT;
        }
    }

    /// Receives the first pass, or the end of the stream. False if there is no memory for it.
    async fn first_pass(&mut self, memory: &ResponseMemory, anyway: bool) -> bool {
        let first = timeout(FIRST_RESPONSE_TIMEOUT, next(&mut self.responses)).await;
        let mut message = first.unwrap_or(Err(LeaderLost));
        if let Ok(Some(RemoteFetchPart::Begins(bytes))) = message {
            let taken = memory.try_take(bytes);
            if taken.is_none() && !anyway {
                self.responses = None;
                return false;
            }
            self.taken = taken.unwrap_or_default();
            message = next(&mut self.responses).await;
        }
        self.receive(memory, message);
        true
    }

    fn receive(&mut self, memory: &ResponseMemory, message: LeaderMessage) {
        match message {
            Ok(Some(RemoteFetchPart::Pass(answers))) => self.take(answers),
            Ok(Some(RemoteFetchPart::More(bytes))) => self.ready = bytes,
            Ok(Some(RemoteFetchPart::Begins(bytes))) => match memory.try_take(bytes) {
                Some(taken) => self.taken = taken,
                // No memory for the new pass: keep the previous one and count the new bytes as ready. A leader ends its
                // wait only with enough bytes, so the next round requests them again.
                None => {
                    let most = self.parts.iter().map(|(_, from)| from.max_bytes).sum();
                    self.ready = bytes.max(most);
                    self.responses = None;
                }
            },
            Ok(None) => self.responses = None,
            Err(LeaderLost) => self.mark_lost(),
        }
        if self.answers.is_empty() && self.responses.is_none() {
            self.mark_lost();
        }
    }
}

/// The connection to a leader broke, or it does not answer.
struct LeaderLost;

/// A part of a leader's response; `None` at its end.
type LeaderMessage = Result<Option<RemoteFetchPart>, LeaderLost>;

async fn next(responses: &mut Option<RemoteFetch>) -> LeaderMessage {
    let Some(fetch) = responses else { return Ok(None) };
    fetch.next().await.map_err(|lost| {
        tracing::debug!(%lost, "fetch");
        LeaderLost
    })
}

/// The next message of any leader; never resolves if all streams have ended.
async fn any(leaders: &mut [RemoteLeader]) -> (usize, LeaderMessage) {
    let open = leaders.iter_mut().enumerate();
    let open = open.filter(|(_, leader)| leader.responses.is_some());
    let messages = open.map(|(at, leader)| Box::pin(async move { (at, next(&mut leader.responses).await) }));
    let messages: Vec<_> = messages.collect();
    if messages.is_empty() {
        std::future::pending().await
    } else {
        select_all(messages).await.0
    }
}

/// Reads until there are enough bytes, an error, or the deadline. Also returns the memory of the response.
pub(super) async fn read(
    call: &KafkaCall,
    topics: &mut Topics,
    wants: &RequestedPartitions,
    bounds: &FetchLimits,
) -> (FetchPass, BytePermit) {
    let mut bounds = *bounds;
    loop {
        match round(call, topics, wants, &bounds).await {
            Some(done) => return done,
            None => bounds.deadline = Instant::now(),
        }
    }
}

/// Sends each leader one request. `None`: the wait is over, and the next round must read everything again, without a
/// wait. Enough bytes are ready at several members, or records were released during the wait. Never `None` after the
/// deadline.
async fn round(
    call: &KafkaCall,
    topics: &mut Topics,
    wants: &RequestedPartitions,
    bounds: &FetchLimits,
) -> Option<(FetchPass, BytePermit)> {
    let mut changed = call.broker().routes().changed();
    let mut rights = call.shared.watch.changes();
    topics.look_up(call, &wants.topics);
    let led_by = led_by(call, topics, wants);
    let leaders = group(&led_by, topics, wants);
    let here = |place: usize| led_by[place].is_none();
    let count = led_by.len().max(1);
    let own = led_by.iter().filter(|node| node.is_none()).count();
    let own_share = FetchLimits {
        max_bytes: share(bounds.max_bytes, own, count),
        ..*bounds
    };

    let may_wait = Instant::now() < bounds.deadline;
    let mut subscription = may_wait.then(|| call.broker().local.subscribe(&topics.partitions(wants, here)));
    let mut local = topics.read(call, wants, &own_share, here).await;
    let missing = bounds.min_bytes.saturating_sub(local.available);
    let wait = if local.failed || missing == 0 {
        Duration::ZERO
    } else {
        bounds.deadline.saturating_duration_since(Instant::now())
    };
    // The other members may use what the local partitions leave.
    let left = bounds.max_bytes.saturating_sub(local.bytes);
    let others = count - own;
    let fetches = leaders.into_iter().map(|leader| {
        let fetch_request = RemoteFetchRequest {
            wait,
            min_bytes: missing,
            max_bytes: share(left, leader.indexes.len(), others),
            first_whole: bounds.first_whole,
            parts: leader.parts.clone(),
        };
        leader.request_now(call, fetch_request)
    });
    let mut leaders = join_all(fetches).await;

    let mut over = wait.is_zero();
    while !over {
        let have = local.available + leaders.iter().map(|leader| leader.available).sum::<usize>();
        let failed = local.failed || leaders.iter().any(|leader| leader.failed);
        if failed || have >= bounds.min_bytes {
            break;
        }
        let ready = local.available + leaders.iter().map(|leader| leader.ready).sum::<usize>();
        if ready >= bounds.min_bytes {
            return None;
        }
        let all_said = leaders.iter().all(|leader| leader.responses.is_none());
        let until = if all_said {
            bounds.deadline
        } else {
            bounds.deadline + DEADLINE_GRACE
        };
        // A wait may be long, so it keeps no records in memory. They are read again.
        let mut reads = local.bytes > 0;
        local.answers.iter_mut().for_each(|answer| answer.pieces = Vec::new());
        // After the deadline, the leaders' final results arrive.
        if Instant::now() < bounds.deadline {
            leaders.iter_mut().for_each(RemoteLeader::release);
        }
        tokio::select! {
            Some(()) = OptionFuture::from(subscription.as_mut().map(|appends| appends.changed())) => reads = true,
            (at, message) = any(&mut leaders) => leaders[at].receive(&call.shared.answers, message),
            _ = changed.changed(), if !leaders.is_empty() => mark_moved(call, topics, wants, &mut leaders),
            // A topic may be gone, or the right to read it.
            Ok(()) = rights.changed() => {
                topics.look_up(call, &wants.topics);
                over = topics.found.iter().any(Result::is_err);
                reads = true;
            }
            () = tokio::time::sleep_until(until) => {
                reads = true;
                over = true;
            }
            () = call.shared.stopping.cancelled() => over = true,
        }
        if reads {
            local = topics.read(call, wants, &own_share, here).await;
        }
    }
    if leaders.iter().any(|leader| leader.is_released) {
        return None;
    }
    Some(merge(call, topics, wants, bounds, local, leaders).await)
}

/// The share of `bytes` for `some` of `all` partitions.
fn share(bytes: usize, some: usize, all: usize) -> usize {
    (bytes as u128 * some as u128 / all.max(1) as u128) as usize
}

/// The leader of each partition; `None` for those answered locally, with or without a leader.
fn led_by(call: &KafkaCall, topics: &Topics, wants: &RequestedPartitions) -> Vec<Option<NodeId>> {
    in_turn(wants)
        .map(|wanted| {
            let (topic, index) = topics.find(wanted).ok()?;
            let id = PartitionId { topic: topic.id, index };
            let leader = call.remote_leader(topic, index);
            leader.filter(|_| !topics.rack.is_served_by_follower(call, id, &wanted.from))
        })
        .collect()
}

fn group(led_by: &[Option<NodeId>], topics: &Topics, wants: &RequestedPartitions) -> Vec<RemoteLeader> {
    let mut leaders: BTreeMap<NodeId, RemoteLeader> = BTreeMap::new();
    for ((place, wanted), node) in in_turn(wants).enumerate().zip(led_by) {
        if let Some(node) = *node
            && let Ok((topic, index)) = topics.find(wanted)
        {
            let partition = PartitionId { topic: topic.id, index };
            let leader = leaders.entry(node).or_default();
            leader.node = node;
            leader.indexes.push(place);
            leader.parts.push((partition, wanted.from));
        }
    }
    leaders.into_values().collect()
}

/// Marks leaders as lost that no longer lead their partitions.
fn mark_moved(call: &KafkaCall, topics: &Topics, wants: &RequestedPartitions, fetch_request: &mut [RemoteLeader]) {
    let now = led_by(call, topics, wants);
    for leader in fetch_request {
        let lost = |place: &usize| now[*place].is_some_and(|node| node != leader.node);
        if leader.indexes.iter().any(lost) {
            leader.mark_lost();
        }
    }
}

/// Merges all answers in pass order, within the limits.
async fn merge(
    call: &KafkaCall,
    topics: &mut Topics,
    wants: &RequestedPartitions,
    bounds: &FetchLimits,
    local: FetchPass,
    leaders: Vec<RemoteLeader>,
) -> (FetchPass, BytePermit) {
    // Rights that were lost during the wait apply to the received answers, too.
    topics.look_up(call, &wants.topics);
    let mut held = BytePermit::default();
    let mut remote: BTreeMap<usize, Result<Fetched, AccessError>> = BTreeMap::new();
    for leader in leaders {
        held = held.absorb(leader.held);
        remote.extend(leader.indexes.into_iter().zip(leader.answers));
    }
    let here = |place: usize| !remote.contains_key(&place);
    let (local, own) = topics.reserve_memory(call, wants, bounds, here, local).await;
    held = held.absorb(own);
    let mut pass = FetchPass::default();
    for ((place, wanted), own) in in_turn(wants).enumerate().zip(local.answers) {
        let mut response = match (remote.remove(&place), topics.find(wanted)) {
            (_, Err(error)) => refusal(wanted, error),
            (None, Ok(_)) => own,
            (Some(Ok(fetched)), Ok(_)) => answer(wanted, fetched),
            (Some(Err(error)), Ok((topic, index))) => refusal(wanted, failed(topic, index, &error)),
        };
        if pass.bytes > 0 && pass.bytes + response.bytes > bounds.max_bytes {
            response.pieces = Vec::new();
            response.bytes = 0;
        }
        pass.add(response);
    }
    (pass, held)
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::PartitionOffsets;
    use cluster::ids::TopicId;
    use partition_log::Offset;
    use partition_log::Slice;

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
            marks: PartitionOffsets {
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
        let memory = ResponseMemory::new(1600);
        let mut leader = leader();
        leader.receive(&memory, pass(0));
        for _ in 0..2 {
            leader.receive(&memory, Ok(Some(RemoteFetchPart::Begins(600))));
            leader.receive(&memory, pass(600));
            assert!(!leader.is_released && memory.try_take(1500).is_none());
            leader.release();
            assert!(leader.is_released && memory.try_take(1500).is_some());
            assert_eq!(leader.available, 600, "they still count");
        }
        leader.receive(&memory, pass(0));
        leader.release();
        assert!(!leader.is_released, "there is nothing to read again");
    }

    #[test]
    fn a_fetch_ends_its_wait_without_response_memory() {
        let memory = ResponseMemory::new(1600);
        let mut leader = leader();
        leader.receive(&memory, pass(0));
        assert_eq!((leader.available, leader.ready), (0, 0));
        let others = memory.try_take(1500).expect("free");
        leader.receive(&memory, Ok(Some(RemoteFetchPart::Begins(600))));
        assert_eq!(leader.ready, 1000, "all requested bytes are ready there");
        assert_eq!(leader.answers.len(), 1, "what came before stands");
        drop(others);
    }
}
