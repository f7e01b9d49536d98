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

use super::leader::{RemoteLeader, next_of_any};
use super::{FetchLimits, FetchPass, Fetcher, answer, failed, in_turn, refusal};
use broker::{AccessError, Fetched, RemoteFetchRequest, Subscription};
use connections::BytePermit;
use futures::future::{OptionFuture, join_all};
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Time after the deadline for the leaders' final results.
const DEADLINE_GRACE: Duration = Duration::from_millis(100);

/// Reads until there are enough bytes, an error, or the deadline. Also returns the memory of the response.
pub(super) async fn read(fetcher: &mut Fetcher<'_>, mut bounds: FetchLimits) -> (FetchPass, BytePermit) {
    let mut round = Round::begin(fetcher, bounds).await;
    if round.wait(fetcher).await == WaitEnd::ReadAgain {
        drop(round);
        bounds.deadline = Instant::now();
        round = Round::begin(fetcher, bounds).await;
    }
    round.merge(fetcher, &bounds).await
}

/// One request to each leader, and the read of the other partitions.
struct Round {
    /// The leader of each partition; `None` for those answered locally, with or without a leader.
    led_by: Vec<Option<NodeId>>,
    leaders: Vec<RemoteLeader>,
    local: FetchPass,
    /// With the share of the local partitions.
    bounds: FetchLimits,
    /// `None` if there is nothing to wait for.
    appends: Option<Subscription>,
    routes: watch::Receiver<u64>,
    rights: watch::Receiver<()>,
}

#[derive(PartialEq)]
enum WaitEnd {
    Respond,
    /// The leaders have enough bytes together, or their records were released during the wait.
    ReadAgain,
}

impl Round {
    /// Reads what all leaders have now. Subscribes first, so that no change is missed.
    async fn begin(fetcher: &mut Fetcher<'_>, mut bounds: FetchLimits) -> Self {
        let (call, max_bytes) = (fetcher.call, bounds.max_bytes);
        let (routes, rights) = (call.broker().routes().changed(), call.shared.watch.changes());
        fetcher.look_up();
        let led_by = led_by(fetcher);
        let leaders = group(&led_by, fetcher);
        let here = |place: usize| led_by[place].is_none();
        let remote_count = led_by.iter().flatten().count();
        bounds.max_bytes = share(max_bytes, led_by.len() - remote_count, led_by.len());

        let may_wait = Instant::now() < bounds.deadline;
        let appends = may_wait.then(|| call.broker().local.subscribe(&fetcher.partitions(here)));
        let local = fetcher.read(&bounds, here).await;
        let missing = bounds.min_bytes.saturating_sub(local.available);
        let wait = if local.needs_reaction || missing == 0 {
            Duration::ZERO
        } else {
            bounds.deadline.saturating_duration_since(Instant::now())
        };
        // The other members may use what the local partitions leave.
        let left = max_bytes.saturating_sub(local.bytes);
        let fetches = leaders.into_iter().map(|leader| {
            let request = RemoteFetchRequest {
                wait,
                min_bytes: missing,
                max_bytes: share(left, leader.indexes.len(), remote_count),
                first_whole: bounds.first_whole,
                parts: leader.parts.clone(),
            };
            leader.request_now(call, request)
        });
        Self {
            leaders: join_all(fetches).await,
            appends: appends.filter(|_| !wait.is_zero()),
            led_by,
            local,
            bounds,
            routes,
            rights,
        }
    }

    async fn wait(&mut self, fetcher: &mut Fetcher<'_>) -> WaitEnd {
        let shared = &fetcher.call.shared;
        let mut is_over = self.appends.is_none();
        while !is_over && !self.needs_reaction() && !self.has_enough(|leader| leader.received_bytes) {
            if self.has_enough(|leader| leader.bytes_at_leader) {
                return WaitEnd::ReadAgain;
            }
            let mut until = self.bounds.deadline;
            if self.leaders.iter().any(|leader| leader.responses.is_some()) {
                until += DEADLINE_GRACE;
            }
            self.release_records();
            let mut must_reread = self.local.bytes > 0;
            tokio::select! {
                _ = OptionFuture::from(self.appends.as_mut().map(|appends| appends.changed())) => must_reread = true,
                (at, message) = next_of_any(&mut self.leaders) => {
                    self.leaders[at].receive(&fetcher.call.fetch_memory(), message);
                }
                _ = self.routes.changed(), if !self.leaders.is_empty() => self.mark_moved(&led_by(fetcher)),
                // A topic may be gone, or the right to read it.
                Ok(()) = self.rights.changed() => {
                    fetcher.look_up();
                    is_over = fetcher.topics.iter().any(Result::is_err);
                    must_reread = true;
                }
                () = sleep_until(until) => (must_reread, is_over) = (true, true),
                () = shared.stopping.cancelled() => is_over = true,
            }
            if must_reread {
                let led_by = &self.led_by;
                self.local = fetcher.read(&self.bounds, |place| led_by[place].is_none()).await;
            }
        }
        if self.leaders.iter().any(|leader| leader.is_released) {
            return WaitEnd::ReadAgain;
        }
        WaitEnd::Respond
    }

    fn needs_reaction(&self) -> bool {
        self.local.needs_reaction || self.leaders.iter().any(|leader| leader.needs_reaction)
    }

    fn has_enough(&self, remote_bytes: fn(&RemoteLeader) -> usize) -> bool {
        self.local.available + self.leaders.iter().map(remote_bytes).sum::<usize>() >= self.bounds.min_bytes
    }

    /// A wait may be long, so it keeps no records in memory.
    fn release_records(&mut self) {
        for answer in &mut self.local.answers {
            answer.pieces = Vec::new();
        }
        // After the deadline, the leaders' final results arrive.
        if Instant::now() < self.bounds.deadline {
            self.leaders.iter_mut().for_each(RemoteLeader::release);
        }
    }

    /// Marks leaders as lost that no longer lead their partitions.
    fn mark_moved(&mut self, led_by: &[Option<NodeId>]) {
        for leader in &mut self.leaders {
            let has_moved = |place: &usize| led_by[*place].is_some_and(|node| node != leader.node);
            if leader.indexes.iter().any(has_moved) {
                leader.mark_lost();
            }
        }
    }

    /// Merges all answers in pass order, within the limits.
    async fn merge(self, fetcher: &mut Fetcher<'_>, bounds: &FetchLimits) -> (FetchPass, BytePermit) {
        // Rights that were lost during the wait apply to the received answers, too.
        fetcher.look_up();
        let mut held = BytePermit::default();
        let mut remote: BTreeMap<usize, Result<Fetched, AccessError>> = BTreeMap::new();
        for leader in self.leaders {
            held = held.absorb(leader.held);
            remote.extend(leader.indexes.into_iter().zip(leader.answers));
        }
        let here = |place: usize| !remote.contains_key(&place);
        let (local, own) = fetcher.reserve_memory(bounds, here, self.local).await;
        held = held.absorb(own);
        let mut pass = FetchPass::default();
        for ((place, wanted), own) in in_turn(&fetcher.wants).enumerate().zip(local.answers) {
            let mut response = match (remote.remove(&place), fetcher.find(wanted)) {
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
}

/// The share of `bytes` for `some` of `all` partitions.
fn share(bytes: usize, some: usize, all: usize) -> usize {
    (bytes as u128 * some as u128 / all.max(1) as u128) as usize
}

fn led_by(fetcher: &Fetcher<'_>) -> Vec<Option<NodeId>> {
    let remote_leader = |wanted| {
        let (topic, index) = fetcher.find(wanted).ok()?;
        let id = PartitionId { topic: topic.id, index };
        let leader = fetcher.call.remote_leader(topic, index);
        leader.filter(|_| !fetcher.rack.is_served_by_follower(fetcher.call, id, &wanted.from))
    };
    in_turn(&fetcher.wants).map(remote_leader).collect()
}

fn group(led_by: &[Option<NodeId>], fetcher: &Fetcher<'_>) -> Vec<RemoteLeader> {
    let mut leaders: BTreeMap<NodeId, RemoteLeader> = BTreeMap::new();
    for ((place, wanted), node) in in_turn(&fetcher.wants).enumerate().zip(led_by) {
        if let Some(node) = *node
            && let Ok((topic, index)) = fetcher.find(wanted)
        {
            let leader = leaders.entry(node).or_default();
            leader.node = node;
            leader.indexes.push(place);
            leader.parts.push((PartitionId { topic: topic.id, index }, wanted.from));
        }
    }
    leaders.into_values().collect()
}
