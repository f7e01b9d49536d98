//! Waits until a fetch has enough bytes. A partition is read from this member's replica if that replica is current, and
//! otherwise from its leader. All leaders get their requests in parallel.
//!
//! ```text
//!   read local partitions      --+
//!   ask leader A for its own     +--> enough bytes together, or an error? --> respond
//!   ask leader B for its own     +      no: wait for a local commit, a notice of A or B, or the deadline
//! ```
//!
//! `max_bytes` is divided among the leaders, so that their responses together stay within it. A leader still sends its
//! first batch whole, even if the batch exceeds the leader's share. If that batch does not fit into the client's
//! response, a later fetch returns it.
//!
//! Response memory is reserved before a leader's data is read. If too little memory is free, fewer bytes are requested.
//! No records are kept during a wait: they are read again when the wait ends.

use super::fetcher::{Fetcher, failed, partition_response, refusal};
use super::gaps::find_gaps;
use super::leader::{RemoteLeader, next_of_any};
use super::{FetchLimits, FetchPass};
use crate::fetch_sessions::ReadSource;
use broker::{AccessError, EarlierReads, Fetched, FollowerWatch, RemoteFetchRequest, Subscription};
use connections::BytePermit;
use futures::future::{OptionFuture, join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{NodeId, PartitionId, RangeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How long after its deadline a fetch still waits for the final results from partition leaders on other members.
const DEADLINE_GRACE: Duration = Duration::from_millis(100);

/// Reads until there are enough bytes, an error occurs, or the deadline passes. Also returns the permit for the
/// response's memory.
pub(super) async fn read(fetcher: &mut Fetcher<'_>, mut bounds: FetchLimits) -> (FetchPass, BytePermit) {
    loop {
        let mut round = Round::begin(fetcher, bounds).await;
        match round.wait(fetcher).await {
            WaitEnd::Respond => return round.merge(fetcher, &bounds).await,
            WaitEnd::ReadAgain => bounds.deadline = Instant::now(),
            WaitEnd::Reroute => {}
        }
    }
}

/// One attempt to collect a fetch's records: a request to each remote leader, and the read of the local partitions.
struct Round {
    leaders: Vec<RemoteLeader>,
    local: FetchPass,
    /// The limits for reading the local partitions. `max_bytes` is a share of the fetch's byte limit, in proportion to
    /// how many of its partitions are local.
    bounds: FetchLimits,
    /// Signals appends to the local partitions. `None` if this attempt to collect records does not wait for new ones.
    appends: Option<Subscription>,
    idle_changes: Option<watch::Receiver<()>>,
    /// The ranges that this fetch reads from this member's follower replicas.
    followed: BTreeSet<RangeId>,
    /// While this guard exists, the leaders of the ranges in `followed` are asked to report each commit to this member
    /// at once.
    _commits: Option<FollowerWatch>,
    /// Whether the fetch must start over, and choose again which replica serves each partition. Set if a replica has
    /// failed, or if a formerly idle partition needs a replica that the fetch is not reading from.
    must_reroute: bool,
    routes: watch::Receiver<u64>,
    permissions: watch::Receiver<()>,
}

enum WaitEnd {
    Respond,
    /// Read all partitions again, and respond without further waiting. This member lacks the records for the response:
    /// remote leaders have only reported that they have enough, or their records were dropped to free memory.
    ReadAgain,
    /// Choose again which replica serves each partition, and send new requests. Either a replica has failed, or an idle
    /// partition of the fetch session has changed and needs a replica that the fetch is not reading from. Each replica
    /// or partition causes this at most once in a fetch.
    Reroute,
}

impl Round {
    /// Begins a round of the fetch by reading what the local replicas and the remote leaders have now. Subscribes to
    /// changes before reading, so that none is missed.
    async fn begin(fetcher: &mut Fetcher<'_>, mut bounds: FetchLimits) -> Self {
        let call = fetcher.call;
        let max_bytes = bounds.max_bytes;
        let routes = call.broker().routes().changed();
        let permissions = call.shared.watch.changes();
        let idle_changes = fetcher.idle.subscribe();
        fetcher.routes.clear();
        fetcher.plan();
        let leaders = group(fetcher);
        let count = fetcher.routes.len() + fetcher.idle.routes().map(|(_, count)| count).sum::<usize>();
        let remote_count: usize = leaders.iter().map(RemoteLeader::partition_count).sum();
        bounds.max_bytes = share(max_bytes, count - remote_count, count);

        let may_wait = Instant::now() < bounds.deadline;
        let appends = may_wait.then(|| fetcher.subscribe());
        let followed = fetcher.followed_ranges();
        let commits = (may_wait && !followed.is_empty()).then(|| call.broker().follower_reads.watch(&followed));
        let behind = &followed - &fetcher.caught_up;
        // If a local follower replica is behind, postpone reading the local partitions until it has caught up. But if
        // the fetch also reads from remote leaders, read the local partitions now: the byte limits for those leaders
        // depend on how much the local read returns.
        let local = if behind.is_empty() || !leaders.is_empty() {
            fetcher.read(&bounds).await
        } else {
            FetchPass::default()
        };
        let missing = bounds.min_bytes.saturating_sub(local.available);
        let wait = if local.needs_reaction || missing == 0 {
            Duration::ZERO
        } else {
            bounds.deadline.saturating_duration_since(Instant::now())
        };
        // The local partitions have used part of the response's byte limit. Divide the rest among the remote leaders.
        let left = max_bytes.saturating_sub(local.bytes);
        let fetches = leaders.into_iter().map(|leader| {
            let request = RemoteFetchRequest {
                wait,
                min_bytes: missing,
                max_bytes: share(left, leader.partition_count(), remote_count),
                first_whole: bounds.first_whole,
                parts: leader.parts.clone(),
            };
            let session = match leader.idle_count {
                0 => None,
                _ => fetcher.idle.take_remote_changes(leader.node),
            };
            leader.request_now(call, request, session)
        });
        let catch_up = OptionFuture::from((!behind.is_empty()).then(|| call.broker().follower_reads.catch_up(&behind)));
        let (leaders, caught_up) = join(join_all(fetches), catch_up).await;
        let mut round = Self {
            leaders,
            appends: appends.filter(|_| !wait.is_zero()),
            idle_changes,
            followed,
            _commits: commits,
            must_reroute: !local.failed_replicas.is_empty(),
            local,
            bounds,
            routes,
            permissions,
        };
        round.wake_remote(fetcher);
        if let Some(caught_up) = caught_up {
            fetcher.failed_replicas.extend(behind.difference(&caught_up));
            fetcher.caught_up.extend(caught_up);
            round.read_local(fetcher).await;
        }
        round
    }

    /// Reads the fetch's partitions from this member's replicas again. The read also includes the fetch session's idle
    /// partitions that have changed meanwhile.
    async fn read_local(&mut self, fetcher: &mut Fetcher<'_>) {
        let known = fetcher.routes.len();
        fetcher.plan();
        let woken = &fetcher.routes[known..];
        self.must_reroute |= woken.iter().flatten().any(|route| match route.source {
            ReadSource::Leader => false,
            ReadSource::Follower => !self.followed.contains(&route.range),
            ReadSource::Remote(_) => true,
        });
        if self.must_reroute {
            return;
        }
        if !woken.is_empty() && self.appends.is_some() {
            self.appends = Some(fetcher.subscribe());
        }
        self.local = fetcher.read(&self.bounds).await;
        self.must_reroute = !self.local.failed_replicas.is_empty();
    }

    /// Makes idle partitions of the session active again: those for which a remote leader has returned results, and all
    /// those of a leader that has failed or changed.
    fn wake_remote(&mut self, fetcher: &mut Fetcher<'_>) {
        for leader in &mut self.leaders {
            if leader.is_lost && leader.idle_count > 0 {
                let untracked = fetcher.idle.end_remote_session(leader.node);
                fetcher.wake(untracked);
                self.must_reroute = true;
            } else if leader.parts.len() > leader.indexes.len() {
                let woken = leader.parts[leader.indexes.len()..].iter().map(|(id, _)| *id);
                for route in fetcher.wake(woken.collect()) {
                    leader.indexes.push(fetcher.routes.len());
                    fetcher.routes.push(Some(route));
                    self.local.responses.push(Default::default());
                }
                // The leader may have returned results for a partition that is no longer idle here. Such results can't
                // be matched to an entry of the response, so start over with new requests to the leaders.
                self.must_reroute |= leader.parts.len() != leader.indexes.len();
            }
        }
    }

    async fn wait(&mut self, fetcher: &mut Fetcher<'_>) -> WaitEnd {
        let shared = &fetcher.call.shared;
        let mut is_over = self.appends.is_none();
        while !is_over
            && !self.must_reroute
            && !self.needs_reaction()
            && !self.has_enough(|leader| leader.received_bytes)
        {
            if self.has_enough(|leader| leader.bytes_at_leader) {
                return WaitEnd::ReadAgain;
            }
            let mut until = self.bounds.deadline;
            if self.leaders.iter().any(|leader| leader.stream.is_some()) {
                until += DEADLINE_GRACE;
            }
            self.release_records(fetcher);
            let mut must_reread = self.local.bytes > 0;
            let has_other_leaders = !self.leaders.is_empty() || !self.followed.is_empty();
            let idle_changes = self.idle_changes.as_mut();
            tokio::select! {
                Some(Ok(())) = OptionFuture::from(idle_changes.map(|changes| changes.changed())) => must_reread = true,
                _ = OptionFuture::from(self.appends.as_mut().map(|appends| appends.changed())) => must_reread = true,
                (at, message) = next_of_any(&mut self.leaders) => {
                    self.leaders[at].receive(&fetcher.call.fetch_memory(), message);
                }
                _ = self.routes.changed(), if has_other_leaders => {
                    self.mark_moved(fetcher);
                    must_reread = true;
                }
                // The catalog has changed, so check the topics again: one may have been dropped, or the permission to
                // read it revoked.
                Ok(()) = self.permissions.changed() => {
                    fetcher.look_up();
                    is_over = fetcher.topics.iter().any(Result::is_err);
                    must_reread = true;
                }
                () = sleep_until(until) => (must_reread, is_over) = (true, true),
                () = shared.stopping.cancelled() => is_over = true,
            }
            self.wake_remote(fetcher);
            if must_reread {
                self.read_local(fetcher).await;
            }
        }
        if self.must_reroute {
            return WaitEnd::Reroute;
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

    /// Drops the records that were read so far, so that they take no memory while the fetch waits.
    fn release_records(&mut self, fetcher: &mut Fetcher<'_>) {
        fetcher.earlier = EarlierReads::default();
        for response in &mut self.local.responses {
            response.pieces = Vec::new();
        }
        // After the fetch's deadline, keep the records from remote leaders, because they go into the response.
        if Instant::now() < self.bounds.deadline {
            self.leaders.iter_mut().for_each(RemoteLeader::release);
        }
    }

    /// Marks a remote leader as lost if any partition that this fetch reads from it now has another leader.
    fn mark_moved(&mut self, fetcher: &Fetcher<'_>) {
        let led_by = |at: usize| {
            let (topic, index) = fetcher.find(&fetcher.wants.partitions[at]).ok()?;
            fetcher.call.remote_leader(topic, index)
        };
        for leader in &mut self.leaders {
            let has_moved = |at: &usize| led_by(*at).is_some_and(|node| node != leader.node);
            if leader.indexes.iter().any(has_moved) {
                leader.mark_lost();
            }
        }
    }

    /// Merges the local results and those of the remote leaders, in the order of the fetch's partitions. Leaves out
    /// records that would exceed `bounds.max_bytes`, but always keeps those of the first partition that has records.
    async fn merge(self, fetcher: &mut Fetcher<'_>, bounds: &FetchLimits) -> (FetchPass, BytePermit) {
        // Check the permissions again. If one was revoked during the wait, even results that have already arrived must
        // be refused.
        fetcher.look_up();
        let mut permit = BytePermit::default();
        let mut remote: BTreeMap<usize, Result<Fetched, AccessError>> = BTreeMap::new();
        for leader in self.leaders {
            permit = permit.absorb(leader.permit);
            remote.extend(leader.indexes.into_iter().zip(leader.results));
        }
        let (local, own) = fetcher.reserve_memory(bounds, self.local).await;
        permit = permit.absorb(own);
        let mut pass = FetchPass::default();
        for ((at, wanted), own) in fetcher.wants.partitions.iter().enumerate().zip(local.responses) {
            let mut response = match (remote.remove(&at), fetcher.find(wanted)) {
                (_, Err(error)) => refusal(wanted, error),
                (None, Ok(_)) => own,
                (Some(Ok(mut fetched)), Ok(_)) => {
                    find_gaps(&mut fetched.slice);
                    partition_response(wanted, fetched)
                }
                (Some(Err(error)), Ok((topic, index))) => refusal(wanted, failed(topic, index, &error)),
            };
            if pass.bytes > 0 && pass.bytes + response.bytes > bounds.max_bytes {
                response.pieces = Vec::new();
                response.bytes = 0;
            }
            pass.add(response);
        }
        (pass, permit)
    }
}

/// Divides `bytes` evenly among `all` partitions, and returns the total for `some` of them.
fn share(bytes: usize, some: usize, all: usize) -> usize {
    (bytes as u128 * some as u128 / all.max(1) as u128) as usize
}

/// Groups the partitions that the fetch must read from other members. Returns one `RemoteLeader` for each member that
/// leads any of them.
fn group(fetcher: &Fetcher<'_>) -> Vec<RemoteLeader> {
    let mut leaders: BTreeMap<NodeId, RemoteLeader> = BTreeMap::new();
    for (at, wanted) in fetcher.wants.partitions.iter().enumerate() {
        if let Some(ReadSource::Remote(node)) = fetcher.routes[at].map(|route| route.source)
            && let Ok((topic, index)) = fetcher.find(wanted)
        {
            let leader = leaders.entry(node).or_default();
            leader.node = node;
            leader.indexes.push(at);
            leader.parts.push((PartitionId { topic: topic.id, index }, wanted.from));
        }
    }
    for (route, count) in fetcher.idle.routes() {
        if let ReadSource::Remote(node) = route.source {
            let leader = leaders.entry(node).or_default();
            leader.node = node;
            leader.idle_count += count;
        }
    }
    leaders.into_values().collect()
}
