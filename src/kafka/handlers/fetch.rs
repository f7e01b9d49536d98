//! Fetch (1): returns stored batches from an offset on. Waits if there are too few bytes.
//!
//! ```text
//!   read all partitions here -> enough bytes, or an error? -> respond
//!                                 no, or a leader must be asked: wait.rs
//! ```

mod fetcher;
mod gaps;
mod leader;
mod racks;
mod session;
#[cfg(test)]
mod tests;
mod wait;

use crate::call::KafkaCall;
use crate::fetch_response::{FetchHead, FetchPartitionResponse, write};
use crate::fetch_sessions::{FetchContext, RequestedPartition, RequestedPartitions};
use crate::partitions::LeaderLookup;
use crate::response::{KafkaResponse, RequestError};
use crate::throttle;
use connections::BytePermit;
use fetcher::Fetcher;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use partition_log::Piece;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::RangeId;
use tokio::time::Instant;

/// Maximum bytes of records in a fetch response when the memory for fetch responses is used up. Fetches then still make
/// progress, in smaller steps.
const SCARCE_MEMORY_LIMIT: usize = 64 << 10;

#[derive(Clone, Copy)]
struct FetchLimits {
    min_bytes: usize,
    max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the size limits, so that the client always makes
    /// progress.
    first_whole: bool,
    deadline: Instant,
}

/// The result of reading all partitions once.
#[derive(Default)]
struct FetchPass {
    responses: Vec<FetchPartitionResponse>,
    bytes: usize,
    /// The bytes that count towards the fetch's `min_bytes`. If a partition has more records than were read, it counts
    /// as having filled its byte limit, because waiting would not add more (see `Fetched::available`).
    available: usize,
    /// Whether a partition has an error, a redirect to another replica, or a diverging epoch. The response is then sent
    /// without waiting for more records.
    needs_reaction: bool,
    /// Whether a partition's leader must be asked, either to serve the partition or to confirm that this member's
    /// replica is current.
    needs_leader: bool,
    /// The ranges whose follower replica on this member failed to serve a partition.
    failed_replicas: BTreeSet<RangeId>,
}

impl FetchPass {
    fn add(&mut self, response: FetchPartitionResponse) {
        self.bytes += response.bytes;
        self.needs_reaction |= response.needs_reaction();
        self.responses.push(response);
    }

    /// Whether these results can be sent as the response, without waiting for more records and without asking another
    /// member.
    fn is_final(&self, bounds: &FetchLimits) -> bool {
        let has_enough = self.available >= bounds.min_bytes;
        !self.needs_leader && (has_enough || self.needs_reaction || Instant::now() >= bounds.deadline)
    }

    /// Bytes held in memory until the response is written.
    fn in_memory(&self) -> usize {
        self.responses.iter().flat_map(|a| &a.pieces).map(Piece::memory).sum()
    }
}

/// Runs a fetch and returns its response, or the reason why the connection must close.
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
        idle,
        session,
        changed_only,
    } = match context {
        Ok(context) => context,
        Err(error) => {
            head.error = Some(error);
            call.count_errors(head.error.into_iter().collect());
            return write(&head, &[], Vec::new()).map(|pieces| KafkaResponse::Pieces(pieces, BytePermit::default()));
        }
    };
    // The first partitions of a fetch can fill the whole response, so clients without a fetch session rotate their
    // partitions with each fetch. Under a quota, some fetches return nothing. A partition could come first only in
    // those fetches, and starve. So for a client with a quota, this member does the rotation itself.
    let must_rotate = session.is_none() && allowed_bytes != Some(usize::MAX);
    let first_index = call.peer.next_fetch_index.load(Relaxed).min(wants.partitions.len());
    if must_rotate {
        wants.sort(first_index);
    }
    // Lower `min_bytes` to what the response can hold, given its total and per-partition limits. Kafka ignores the
    // per-partition limits here, and so can wait for more bytes than it may return.
    let fits: usize = wants.partitions.iter().map(|wanted| wanted.from.max_bytes).sum();
    bounds.min_bytes = bounds.min_bytes.min(bounds.max_bytes).min(fits + idle.max_bytes());
    let mut fetcher = Fetcher::new(call, wants, idle, &request.rack_id);
    let (pass, permit) = match read_at_once(&mut fetcher, &bounds, &request.rack_id).await {
        Some(read) => read,
        None => Box::pin(wait::read(&mut fetcher, bounds)).await,
    };
    call.check_user()?;
    let mut responses = pass.responses;
    for response in &responses {
        if let Some(id) = response.local {
            call.broker().local.count_sent(id, response.bytes);
        }
    }
    let next_first_index = next_first_index(&fetcher.wants, &responses);
    let mut active = RequestedPartitions::default();
    if session.is_some() {
        active = fetcher.record_sent(&mut responses, changed_only, next_first_index);
    } else if must_rotate && !responses.is_empty() {
        call.peer
            .next_fetch_index
            .store((first_index + next_first_index) % responses.len(), Relaxed);
    }
    let endpoints = if call.version >= 12 && pass.needs_reaction {
        name_leaders(&mut fetcher, &mut responses)
    } else {
        Vec::new()
    };
    head.endpoints = &endpoints;
    head.throttle_ms = throttle::millis(call.charge_fetch(responses.iter().map(|response| response.bytes).sum()));
    head.session = session.as_ref().map_or(0, |s| s.number);
    call.count_errors(responses.iter().filter_map(|response| response.error).collect());
    let pieces = write(&head, &fetcher.wants.topics, responses)?;
    if let Some(session) = session {
        session.put_back(active, fetcher.idle);
    }
    Ok(KafkaResponse::Pieces(pieces, permit))
}

/// Tries to serve a fetch from this member's replicas without waiting. Returns the results and the permit for their
/// memory, or `None` if the fetch must wait or needs another member.
async fn read_at_once(fetcher: &mut Fetcher<'_>, bounds: &FetchLimits, rack: &str) -> Option<(FetchPass, BytePermit)> {
    let first = fetcher.read_first(bounds, rack).await;
    if !first.is_final(bounds) {
        return None;
    }
    let (pass, permit) = fetcher.reserve_memory(bounds, first).await;
    (!pass.needs_leader).then_some((pass, permit))
}

/// The index of the partition at which the next fetch begins: the first partition whose records did not fit, or else
/// the partition after the last one that returned records.
fn next_first_index(wants: &RequestedPartitions, responses: &[FetchPartitionResponse]) -> usize {
    let Some(first) = responses.iter().position(|response| response.bytes > 0) else {
        return 0;
    };
    let is_left_out = |(wanted, response): (&RequestedPartition, &FetchPartitionResponse)| {
        response.bytes == 0 && response.high_watermark > wanted.from.offset.0
    };
    let left_out = wants
        .partitions
        .iter()
        .zip(responses)
        .skip(first)
        .position(is_left_out)
        .map(|later| first + later);
    let last = responses
        .iter()
        .rposition(|response| response.bytes > 0)
        .unwrap_or(first);
    left_out.unwrap_or(last + 1) % responses.len()
}

/// KIP-951: adds the current leader to each partition that failed with a leadership error. Returns the brokers whose
/// addresses the response lists from version 16 on.
fn name_leaders(
    fetcher: &mut Fetcher<'_>,
    responses: &mut [FetchPartitionResponse],
) -> Vec<crate::endpoints::Endpoint> {
    let state = fetcher.call.view();
    fetcher.look_up();
    let mut leaders = LeaderLookup::new(fetcher.call, &state);
    let mut named = false;
    for response in responses {
        let not_leader = matches!(
            response.error,
            Some(ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch)
        );
        if not_leader
            && let Ok(topic) = &fetcher.topics[response.topic]
            && let Some(range) = topic.partitions.get(response.partition as usize)
        {
            response.leader = leaders.of(*range);
            named |= response.leader.is_some();
        }
    }
    if named {
        leaders.brokers().listed().to_vec()
    } else {
        Vec::new()
    }
}
