//! Fetch (1): returns stored batches from an offset on. Waits if there are too few bytes.
//!
//! ```text
//!   read all partitions here -> enough bytes, or an error? -> respond
//!                                 no, or other members lead some: wait.rs
//! ```

mod leader;
mod racks;
#[cfg(test)]
mod tests;
mod wait;

use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors;
use crate::fetch_response::{FetchHead, PartitionAnswer, write};
use crate::fetch_sessions::{FetchContext, RequestedPartition, RequestedPartitions, TopicKey};
use crate::partitions::{self, LeaderLookup};
use crate::response::{KafkaResponse, RequestError};
use crate::throttle;
use auth::Action;
use broker::{AccessError, Fetched, ReadLimit, ReadPass};
use cluster::catalog::Topic;
use connections::BytePermit;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use partition_log::{Piece, ReadError};
use racks::ClientRack;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::PartitionId;
use tokio::time::Instant;

/// Maximum memory for records in a response when the shared budget is used up: slow clients then get less at a time.
const SCARCE_MEMORY_LIMIT: usize = 64 << 10;

#[derive(Clone, Copy)]
struct FetchLimits {
    min_bytes: usize,
    max_bytes: usize,
    /// Return the first batch whatever its size, so that the client always makes progress.
    first_whole: bool,
    deadline: Instant,
}

/// The result of reading all partitions once.
#[derive(Default)]
struct FetchPass {
    answers: Vec<PartitionAnswer>,
    bytes: usize,
    /// Bytes that count towards `min_bytes` (`Fetched::available`).
    available: usize,
    /// A partition has an error, a redirect or a diverging epoch, so the client must not wait.
    needs_reaction: bool,
    /// Other members lead some of the partitions, so these were not read.
    has_remote: bool,
}

impl FetchPass {
    fn add(&mut self, answer: PartitionAnswer) {
        self.bytes += answer.bytes;
        self.needs_reaction |= answer.needs_reaction();
        self.answers.push(answer);
    }

    /// Whether the fetch needs neither a wait nor another member.
    fn is_final(&self, bounds: &FetchLimits) -> bool {
        let has_enough = self.available >= bounds.min_bytes || self.answers.is_empty();
        !self.has_remote && (has_enough || self.needs_reaction || Instant::now() >= bounds.deadline)
    }

    /// Bytes held in memory until the response is written.
    fn in_memory(&self) -> usize {
        self.answers.iter().flat_map(|a| &a.pieces).map(Piece::memory).sum()
    }
}

/// Answers a fetch, or returns why the connection must close.
pub(crate) async fn fetch(call: &KafkaCall, request: FetchRequest) -> Result<KafkaResponse, RequestError> {
    let by_id = call.version >= 13;
    // `None` if the client is above its quota. It then gets no records.
    let allowed_bytes = call.fetch_quota().await;
    let mut bounds = FetchLimits {
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0),
        max_bytes: usize::try_from(request.max_bytes)
            .unwrap_or(0)
            .min(call.shared.config.max_fetch)
            .min(allowed_bytes.unwrap_or(0)),
        first_whole: request.max_bytes >= 0 && allowed_bytes.is_some(),
        deadline: Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64),
    };
    let mut head = FetchHead {
        api: call.api,
        version: call.version,
        correlation: call.correlation,
        committed: request.isolation_level == 1,
        error: None,
        session: 0,
        throttle_ms: 0,
        endpoints: &[],
    };
    let context = call.shared.sessions.begin(
        call.shared.auth.account(&call.subject),
        request.session_id,
        request.session_epoch,
        by_id,
        request.topics,
        request.forgotten_topics_data,
    );
    let FetchContext {
        mut wants,
        session,
        changed_only,
    } = match context {
        Ok(context) => context,
        Err(error) => {
            head.error = Some(error);
            return write(&head, &[], Vec::new()).map(|pieces| KafkaResponse::Pieces(pieces, BytePermit::default()));
        }
    };
    // A client without a session rotates its partitions itself, but it can't know which fetches its quota leaves empty.
    let takes_turns = session.is_none() && allowed_bytes != Some(usize::MAX);
    if takes_turns {
        wants.sort(call.peer.fetch_turn.load(Relaxed));
    }
    // Never wait for more than fits into the response. Kafka waits if the partition limits are the reason.
    let fits: usize = wants.partitions.iter().map(|wanted| wanted.from.max_bytes).sum();
    bounds.min_bytes = bounds.min_bytes.min(bounds.max_bytes).min(fits);
    let mut fetcher = Fetcher {
        call,
        wants,
        rack: ClientRack::new(call, &request.rack_id),
        catalog_version: None,
        topics: Vec::new(),
    };
    let first = fetcher.read_first(&bounds, &request.rack_id).await;
    let (pass, held) = if first.is_final(&bounds) {
        fetcher.reserve_memory(&bounds, all, first).await
    } else {
        drop(first);
        Box::pin(wait::read(&mut fetcher, bounds)).await
    };
    call.check_user()?;
    let mut answers = pass.answers;
    for answer in &answers {
        if let Some(id) = answer.local {
            call.broker().local.count_sent(id, answer.bytes);
        }
    }
    let next_turn = next_turn(&fetcher.wants, &answers);
    if session.is_some() {
        record_sent(&mut fetcher.wants, &mut answers, changed_only);
        fetcher.wants.next_to_serve = next_turn;
    } else if takes_turns {
        call.peer.fetch_turn.store(next_turn, Relaxed);
    }
    let endpoints = if call.version >= 12 && pass.needs_reaction {
        name_leaders(&mut fetcher, &mut answers)
    } else {
        Vec::new()
    };
    head.endpoints = &endpoints;
    head.throttle_ms = throttle::millis(call.charge_fetch(answers.iter().map(|answer| answer.bytes).sum()));
    head.session = session.as_ref().map_or(0, |s| s.number);
    let pieces = write(&head, &fetcher.wants.topics, answers)?;
    if let Some(session) = session {
        session.put_back(fetcher.wants);
    }
    Ok(KafkaResponse::Pieces(pieces, held))
}

/// Reads the partitions of one fetch from this member's copies.
struct Fetcher<'c> {
    call: &'c KafkaCall,
    wants: RequestedPartitions,
    rack: ClientRack,
    /// The version at which `topics` were resolved.
    catalog_version: Option<u64>,
    topics: Vec<Result<Arc<Topic>, ResponseError>>,
}

/// Selects every place of a pass.
fn all(_place: usize) -> bool {
    true
}

impl Fetcher<'_> {
    /// Resolves and authorizes the topics, if the catalog has changed. So a revoked right takes effect during a wait.
    fn look_up(&mut self) {
        let state = self.call.view();
        if self.catalog_version.replace(state.version()) != Some(state.version()) {
            let access = Access::new(self.call, &state);
            let resolve = |key: &TopicKey| access.topic_of(Action::Read, &key.name, key.id).cloned();
            self.topics = self.wants.topics.iter().map(resolve).collect();
        }
    }

    /// Reads all partitions. A redirect to the client's rack counts only if it still holds after a pause.
    async fn read_first(&mut self, bounds: &FetchLimits, rack: &str) -> FetchPass {
        let pass = self.read(bounds, all).await;
        if pass.answers.iter().all(|answer| answer.preferred_replica.is_none()) {
            return pass;
        }
        drop(pass);
        self.rack = ClientRack::after_pause(self.call, rack, bounds.deadline).await;
        self.read(bounds, all).await
    }

    /// The topic and index of a partition, if it exists.
    fn find(&self, wanted: &RequestedPartition) -> Result<(&Arc<Topic>, u32), ResponseError> {
        let topic = self.topics[wanted.topic].as_ref().map_err(|e| *e)?;
        Ok((topic, partitions::index(topic, wanted.partition)?))
    }

    /// The existing partitions at the places selected by `which`, in pass order.
    fn partitions(&self, which: impl Fn(usize) -> bool) -> Vec<PartitionId> {
        let wanted = in_turn(&self.wants).enumerate().filter(|(place, _)| which(*place));
        let id = |(_, wanted)| {
            let (topic, index) = self.find(wanted).ok()?;
            Some(PartitionId { topic: topic.id, index })
        };
        wanted.filter_map(id).collect()
    }

    /// Reads the places selected by `which` and leaves the others empty. The first batch is returned whatever its size;
    /// the rest stays within the limits. Waits for the disk on another thread.
    async fn read(&mut self, bounds: &FetchLimits, which: impl Fn(usize) -> bool) -> FetchPass {
        let limit = ReadLimit {
            max_bytes: bounds.max_bytes,
            first_whole: bounds.first_whole,
        };
        let local = &self.call.broker().local;
        local.read_pass(limit, |reads| self.pass(&which, reads)).await
    }

    /// Reserves response memory for a pass that [`Self::read`] returned for the same arguments. If too little is free,
    /// reads a small pass instead, which may exceed the memory.
    async fn reserve_memory(
        &mut self,
        bounds: &FetchLimits,
        which: impl Fn(usize) -> bool,
        pass: FetchPass,
    ) -> (FetchPass, BytePermit) {
        let memory = self.call.fetch_memory();
        if let Some(held) = memory.try_take(pass.in_memory()) {
            return (pass, held);
        }
        drop(pass);
        let scarce = FetchLimits {
            max_bytes: SCARCE_MEMORY_LIMIT.min(bounds.max_bytes),
            ..*bounds
        };
        // If the next batch of a partition does not fit, partitions that were not read before get their turn. They may
        // be cold.
        let pass = self.read(&scarce, which).await;
        let held = memory.try_take(pass.in_memory()).unwrap_or_default();
        (pass, held)
    }

    fn pass(&mut self, which: &impl Fn(usize) -> bool, reads: &mut ReadPass) -> FetchPass {
        self.look_up();
        let mut pass = FetchPass::default();
        pass.answers.reserve_exact(self.wants.partitions.len());
        for (place, wanted) in in_turn(&self.wants).enumerate() {
            let answer = which(place).then(|| self.read_partition(wanted, reads, &mut pass));
            pass.add(answer.unwrap_or_default());
        }
        pass
    }

    fn read_partition(
        &self,
        wanted: &RequestedPartition,
        reads: &mut ReadPass,
        pass: &mut FetchPass,
    ) -> PartitionAnswer {
        let (topic, index) = match self.find(wanted) {
            Ok(found) => found,
            Err(error) => return refusal(wanted, error),
        };
        let partition = PartitionId { topic: topic.id, index };
        let fetch = |limit, disk| self.rack.fetch(self.call, (topic, index), &wanted.from, limit, disk);
        match reads.read(partition, &wanted.from, fetch) {
            Ok(Some(fetched)) => {
                pass.available += fetched.available(wanted.from.max_bytes);
                let preferred_replica = self.rack.preferred_replica(topic, index);
                PartitionAnswer {
                    preferred_replica: preferred_replica.filter(|_| fetched.diverging.is_none()),
                    local: Some(partition),
                    ..answer(wanted, fetched)
                }
            }
            Ok(None) => PartitionAnswer::default(),
            Err(error) => {
                let is_not_leader = matches!(error, AccessError::NotLeader);
                pass.has_remote |= is_not_leader && self.call.remote_leader(topic, index).is_some();
                refusal(wanted, failed(topic, index, &error))
            }
        }
    }
}

/// The partitions, beginning with the one to serve first.
fn in_turn(wants: &RequestedPartitions) -> impl Iterator<Item = &RequestedPartition> {
    let (before, from) = wants
        .partitions
        .split_at(wants.next_to_serve.min(wants.partitions.len()));
    from.iter().chain(before)
}

fn answer(wanted: &RequestedPartition, fetched: Fetched) -> PartitionAnswer {
    PartitionAnswer {
        topic: wanted.topic,
        partition: wanted.partition,
        high_watermark: fetched.offsets.high_watermark.0,
        log_start: fetched.offsets.log_start.0,
        diverging: fetched.diverging.map(|(epoch, end)| (epoch, end.0)),
        bytes: fetched.slice.bytes,
        pieces: fetched.slice.pieces,
        ..Default::default()
    }
}

fn refusal(wanted: &RequestedPartition, error: ResponseError) -> PartitionAnswer {
    PartitionAnswer {
        topic: wanted.topic,
        partition: wanted.partition,
        error: Some(error),
        high_watermark: -1,
        log_start: -1,
        ..Default::default()
    }
}

fn failed(topic: &Topic, index: u32, error: &AccessError) -> ResponseError {
    if let AccessError::Read(error @ ReadError::Storage { .. }) = error {
        // The log reports each damage once.
        tracing::debug!(topic = topic.full_name(), partition = index, %error, "can't read a partition");
    }
    errors::access(error)
}

/// Where the next fetch begins: at the first partition whose records did not fit, or else after the last one served.
fn next_turn(wants: &RequestedPartitions, answers: &[PartitionAnswer]) -> usize {
    let Some(first) = answers.iter().position(|answer| answer.bytes > 0) else {
        return wants.next_to_serve;
    };
    let is_left_out = |(wanted, answer): (&RequestedPartition, &PartitionAnswer)| {
        answer.bytes == 0 && answer.high_watermark > wanted.from.offset.0
    };
    let left_out = in_turn(wants)
        .zip(answers)
        .skip(first)
        .position(is_left_out)
        .map(|later| first + later);
    let last = answers.iter().rposition(|answer| answer.bytes > 0).unwrap_or(first);
    (wants.next_to_serve.min(answers.len()) + left_out.unwrap_or(last + 1)) % answers.len()
}

/// Records what the client of a session receives. Only changed partitions are returned.
fn record_sent(wants: &mut RequestedPartitions, answers: &mut Vec<PartitionAnswer>, changed_only: bool) {
    let count = wants.partitions.len();
    let first = wants.next_to_serve.min(count);
    let mut place = first;

    answers.retain(|answer| {
        let at = place % count;
        place += 1;
        let wanted = &mut wants.partitions[at];
        let changed = answer.bytes > 0
            || answer.needs_reaction()
            || answer.high_watermark != wanted.sent_high_watermark
            || answer.log_start != wanted.sent_log_start;

        // Recorded as -1, so that the end of the error counts as a change.
        wanted.sent_high_watermark = answer.high_watermark;
        wanted.sent_log_start = answer.log_start;
        changed || !changed_only
    });
}

/// KIP-951: adds the current leader to partitions that another member leads, and from version 16 on its address.
fn name_leaders(fetcher: &mut Fetcher<'_>, answers: &mut [PartitionAnswer]) -> Vec<crate::endpoints::Endpoint> {
    let state = fetcher.call.view();
    fetcher.look_up();
    let mut leaders = LeaderLookup::new(fetcher.call, &state);
    let mut named = false;
    for answer in answers {
        let not_leader = matches!(
            answer.error,
            Some(ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch)
        );
        if not_leader
            && let Ok(topic) = &fetcher.topics[answer.topic]
            && let Some(range) = topic.partitions.get(answer.partition as usize)
        {
            answer.leader = leaders.of(*range);
            named |= answer.leader.is_some();
        }
    }
    if named {
        leaders.brokers().listed().to_vec()
    } else {
        Vec::new()
    }
}
