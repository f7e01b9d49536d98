//! Fetch (1): returns stored batches from an offset on. Waits if there are too few bytes.
//!
//! ```text
//!   read all partitions here -> enough bytes, or an error? -> respond
//!                                 no, or other members lead some: wait.rs
//! ```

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
use broker::{AccessError, ColdRead, DiskAccess, Fetched, MAX_WARM_PASSES, ReadLimit};
use cluster::catalog::Topic;
use cluster::ids::PartitionId;
use connections::BytePermit;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use partition_log::{Piece, ReadError};
use racks::ClientRack;
use std::sync::Arc;
use std::time::Duration;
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
    failed: bool,
    /// Other members lead some of the partitions, so these were not read.
    has_remote: bool,
    /// Reads that were skipped because they would wait for the disk.
    disk_reads: Vec<ColdRead>,
}

impl FetchPass {
    /// Bytes held in memory until the response is written.
    fn in_memory(&self) -> usize {
        self.answers.iter().flat_map(|a| &a.pieces).map(Piece::memory).sum()
    }
}

/// Answers a fetch, or returns why the connection must close.
pub(crate) async fn fetch(call: &KafkaCall, request: FetchRequest) -> Result<KafkaResponse, RequestError> {
    let by_id = call.version >= 13;
    let quota = call.fetch_quota().await;
    let mut bounds = FetchLimits {
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0),
        max_bytes: usize::try_from(request.max_bytes)
            .unwrap_or(0)
            .min(call.shared.config.max_fetch)
            .min(quota.unwrap_or(0)),
        first_whole: request.max_bytes >= 0 && quota.is_some(),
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
        &call.subject,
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
    // Never wait for more than fits into the response. Kafka waits if the partition limits are the reason.
    let fits: usize = wants.partitions.iter().map(|wanted| wanted.from.max_bytes).sum();
    bounds.min_bytes = bounds.min_bytes.min(bounds.max_bytes).min(fits);
    let mut topics = Topics {
        rack: ClientRack::new(call, &request.rack_id),
        ..Topics::default()
    };
    let mut first = topics.read(call, &wants, &bounds, |_| true).await;
    if first.answers.iter().any(|answer| answer.preferred_replica.is_some()) {
        drop(first);
        topics.rack = ClientRack::confirmed(call, &request.rack_id, bounds.deadline).await;
        first = topics.read(call, &wants, &bounds, |_| true).await;
    }
    let is_done = first.failed
        || first.available >= bounds.min_bytes
        || first.answers.is_empty()
        || Instant::now() >= bounds.deadline;
    let (pass, held) = if is_done && !first.has_remote {
        topics.reserve_memory(call, &wants, &bounds, |_| true, first).await
    } else {
        drop(first);
        Box::pin(wait::read(call, &mut topics, &wants, &bounds)).await
    };
    call.check_user()?;
    let mut answers = record_sent(&mut wants, pass.answers, changed_only, session.is_some());
    let endpoints = if call.version >= 12 && pass.failed {
        name_leaders(call, &mut topics, &wants, &mut answers)
    } else {
        Vec::new()
    };
    head.endpoints = &endpoints;
    head.throttle_ms = throttle::millis(call.charge_fetch(answers.iter().map(|answer| answer.bytes).sum()));
    head.session = session.as_ref().map_or(0, |s| s.number);
    let pieces = write(&head, &wants.topics, answers)?;
    if let Some(session) = session {
        session.put_back(wants);
    }
    Ok(KafkaResponse::Pieces(pieces, held))
}

/// The topics of a fetch. They are resolved and authorized again after each change of the catalog, so that a revoked
/// right takes effect during a wait and between the fetches of a session.
#[derive(Default)]
struct Topics {
    rack: ClientRack,
    version: Option<u64>,
    found: Vec<Result<Arc<Topic>, ResponseError>>,
}

impl Topics {
    fn look_up(&mut self, call: &KafkaCall, topics: &[TopicKey]) {
        let state = call.view();
        if self.version.replace(state.version()) == Some(state.version()) {
            return;
        }
        let access = Access::new(call, &state);
        self.found = topics
            .iter()
            .map(|key| access.topic_of(Action::Read, &key.name, key.id).cloned())
            .collect();
    }

    /// The topic and index of a partition, if it exists.
    fn find(&self, wanted: &RequestedPartition) -> Result<(&Arc<Topic>, u32), ResponseError> {
        let topic = self.found[wanted.topic].as_ref().map_err(|e| *e)?;
        Ok((topic, partitions::index(topic, wanted.partition)?))
    }

    /// The existing partitions at the places selected by `which`, in pass order.
    fn partitions(&self, wants: &RequestedPartitions, which: impl Fn(usize) -> bool) -> Vec<PartitionId> {
        let wanted = in_turn(wants).enumerate().filter(|(place, _)| which(*place));
        let id = |(_, wanted)| {
            let (topic, index) = self.find(wanted).ok()?;
            Some(PartitionId { topic: topic.id, index })
        };
        wanted.filter_map(id).collect()
    }

    /// Reads the places selected by `which` and leaves the others empty. The first batch is returned whatever its size;
    /// the rest stays within the limits. Waits for the disk on another thread.
    async fn read(
        &mut self,
        call: &KafkaCall,
        wants: &RequestedPartitions,
        bounds: &FetchLimits,
        which: impl Fn(usize) -> bool,
    ) -> FetchPass {
        for _ in 0..MAX_WARM_PASSES {
            let pass = self.pass(call, wants, bounds, &which, DiskAccess::Avoid);
            if pass.disk_reads.is_empty() {
                return pass;
            }
            call.broker().local.warm(pass.disk_reads).await;
        }
        self.pass(call, wants, bounds, &which, DiskAccess::Wait)
    }

    /// Reserves response memory for a pass that [`Self::read`] returned for the same arguments. If too little is free,
    /// reads a small pass instead, which may exceed the memory.
    async fn reserve_memory(
        &mut self,
        call: &KafkaCall,
        wants: &RequestedPartitions,
        bounds: &FetchLimits,
        which: impl Fn(usize) -> bool,
        pass: FetchPass,
    ) -> (FetchPass, BytePermit) {
        let memory = &call.shared.answers;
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
        let pass = self.read(call, wants, &scarce, which).await;
        let held = memory.try_take(pass.in_memory()).unwrap_or_default();
        (pass, held)
    }

    fn pass(
        &mut self,
        call: &KafkaCall,
        wants: &RequestedPartitions,
        bounds: &FetchLimits,
        which: &impl Fn(usize) -> bool,
        disk: DiskAccess,
    ) -> FetchPass {
        self.look_up(call, &wants.topics);
        let mut pass = FetchPass {
            answers: Vec::with_capacity(wants.partitions.len()),
            ..FetchPass::default()
        };
        for (place, wanted) in in_turn(wants).enumerate() {
            if !which(place) {
                pass.answers.push(PartitionAnswer::default());
                continue;
            }
            let left = bounds.max_bytes.saturating_sub(pass.bytes);
            let answer = match self.find(wanted) {
                Ok((topic, index)) => {
                    let limit = ReadLimit {
                        max_bytes: left,
                        first_whole: bounds.first_whole && pass.bytes == 0,
                    };
                    let from = wanted.from;
                    match self.rack.fetch(call, (topic, index), &from, limit, disk) {
                        Ok(Some(fetched)) => {
                            pass.available += fetched.available(from.max_bytes);
                            let preferred_replica = self
                                .rack
                                .preferred_replica(topic, index)
                                .filter(|_| fetched.diverging.is_none());
                            PartitionAnswer {
                                preferred_replica,
                                ..answer(wanted, fetched)
                            }
                        }
                        Ok(None) => {
                            let max_bytes = from.max_bytes.min(left);
                            pass.disk_reads.push(ColdRead {
                                partition: PartitionId { topic: topic.id, index },
                                offset: from.offset,
                                max_bytes,
                            });
                            // Reserve the size of the skipped read, so that no more is loaded from
                            // disk than fits into the response.
                            PartitionAnswer {
                                bytes: max_bytes,
                                ..PartitionAnswer::default()
                            }
                        }
                        Err(error) => {
                            pass.has_remote |=
                                matches!(error, AccessError::NotLeader) && call.remote_leader(topic, index).is_some();
                            refusal(wanted, failed(topic, index, &error))
                        }
                    }
                }
                Err(error) => refusal(wanted, error),
            };
            pass.add(answer);
        }
        pass
    }
}

impl FetchPass {
    fn add(&mut self, answer: PartitionAnswer) {
        self.bytes += answer.bytes;
        self.failed |= answer.needs_reaction();
        self.answers.push(answer);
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
        high_watermark: fetched.marks.high_watermark.0,
        log_start: fetched.marks.log_start.0,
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

/// Records what the client receives. In a session, only changed partitions are returned, and the next
/// fetch begins after the last partition served.
fn record_sent(
    wants: &mut RequestedPartitions,
    mut answers: Vec<PartitionAnswer>,
    changed_only: bool,
    session: bool,
) -> Vec<PartitionAnswer> {
    if !session {
        return answers;
    }
    let count = wants.partitions.len();
    let first = wants.next_to_serve.min(count);
    let mut place = first;
    let mut last_served = None;
    answers.retain(|answer| {
        let at = place % count;
        place += 1;
        let wanted = &mut wants.partitions[at];
        let changed = answer.bytes > 0
            || answer.needs_reaction()
            || answer.high_watermark != wanted.sent_high_watermark
            || answer.log_start != wanted.sent_log_start;
        if answer.bytes > 0 {
            last_served = Some(at);
        }
        // Recorded as -1, so that the end of the error counts as a change.
        wanted.sent_high_watermark = answer.high_watermark;
        wanted.sent_log_start = answer.log_start;
        changed || !changed_only
    });
    if let Some(at) = last_served {
        wants.next_to_serve = (at + 1) % count;
    }
    answers
}

/// KIP-951: adds the current leader to partitions that another member leads, and from version 16 on its address.
fn name_leaders(
    call: &KafkaCall,
    topics: &mut Topics,
    wants: &RequestedPartitions,
    answers: &mut [PartitionAnswer],
) -> Vec<crate::endpoints::Endpoint> {
    let state = call.view();
    topics.look_up(call, &wants.topics);
    let mut leaders = LeaderLookup::new(call, &state);
    let mut named = false;
    for answer in answers {
        let not_leader = matches!(
            answer.error,
            Some(ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch)
        );
        if not_leader
            && let Ok(topic) = &topics.found[answer.topic]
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
