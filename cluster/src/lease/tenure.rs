//! Tenures: the periods in which a member was neither frozen nor cut off for as long as a lease.
//!
//! When a member loses contact with a majority of the catalog's voters, its tenure ends. It begins a new tenure without
//! waiting to regain that contact, so that it can keep serving the partitions whose own ranges still have a quorum.

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use storage::ids::NodeId;
use storage::planted::{self, Bug};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A shared handle from which the client listeners get the node's current tenure for each new connection. In a store
/// with one member, the tenure never ends.
#[derive(Clone, Default)]
pub struct Tenures(Arc<ArcSwap<TenureState>>);

/// A period in which this node was neither frozen nor cut off for as long as a lease. Cheap to clone.
#[derive(Clone)]
pub struct Tenure(Arc<TenureState>);

#[derive(Default)]
struct TenureState {
    /// When the tenure expires unless it is extended. `None` while the node is starting, or is the only member.
    limit: RwLock<Option<TenureLimit>>,
    ended: CancellationToken,
    /// When the node last responded to a health check with "not ready".
    not_ready_at: RwLock<Option<Instant>>,
    /// Whether the node has stopped listening, so that all health checks fail.
    has_closed_ports: AtomicBool,
}

#[derive(Clone, Copy)]
struct TenureLimit {
    expires: Instant,
    lease: Duration,
}

impl Tenures {
    /// The latest tenure.
    pub fn current(&self) -> Tenure {
        Tenure(self.0.load_full())
    }

    /// Reports that the node has failed a health check. A load balancer may now close the node's client connections at
    /// once, and the clients then continue at other members.
    pub fn note_not_ready(&self) {
        *self.0.load().not_ready_at.write() = Some(Instant::now());
    }

    /// Reports that the node stops listening. From now on, health checks fail without its knowledge.
    pub fn note_closed_ports(&self) {
        self.0.load().has_closed_ports.store(true, Relaxed);
    }
}

impl Tenure {
    /// Whether the tenure has expired. This reads the clock, so the result is correct even right after a freeze, before
    /// any timer has fired.
    pub(super) fn has_ended(&self) -> bool {
        self.0.limit.read().is_some_and(|limit| limit.expires <= Instant::now())
    }

    /// Resolves once the next tenure has begun.
    pub async fn ended(&self) {
        self.0.ended.cancelled().await;
    }

    /// Whether a client that has disconnected has probably given up on this member, and will retry at another one.
    /// `waited` is how long the client had waited for a response.
    pub(super) fn is_failover(&self, waited: Duration) -> bool {
        let not_ready_at = *self.0.not_ready_at.read();
        self.0.limit.read().is_some_and(|TenureLimit { lease, .. }| {
            waited >= lease
                || self.0.has_closed_ports.load(Relaxed)
                || not_ready_at.is_some_and(|at| at.elapsed() < lease)
        })
    }
}

/// Keeps this node's tenure up to date: extends it as leases are renewed, and begins a new tenure when the old one has
/// expired.
pub(super) struct TenureKeeper {
    /// The voters of the catalog.
    pub voters: Vec<NodeId>,
    pub ended_tenures: u64,
    tenures: Tenures,
    lease: Duration,
    /// Whether this member has been without contact to a majority ever since its current tenure began.
    lacks_majority: bool,
}

impl TenureKeeper {
    pub fn new(tenures: Tenures, lease: Duration) -> Self {
        Self {
            voters: Vec::new(),
            ended_tenures: 0,
            tenures,
            lease,
            lacks_majority: false,
        }
    }

    /// Makes the tenure last indefinitely, because this node is the store's only member. Its clients can't fail over to
    /// another member, so their requests never become stale.
    pub fn continue_alone(&mut self) {
        self.replace_expired();
        self.lacks_majority = false;
        *self.tenures.current().0.limit.write() = None;
    }

    /// Extends the tenure if a majority of the voters has confirmed recent lease renewals. For a given voter,
    /// `renewed_at` returns the time at which this node sent the last renewal that the voter has confirmed.
    pub fn update(&mut self, renewed_at: impl Fn(NodeId) -> Option<Instant>) {
        if planted::has(Bug::KeepsTenure) {
            return;
        }
        self.replace_expired();
        let mut renewals: Vec<Instant> = self.voters.iter().copied().filter_map(renewed_at).collect();
        renewals.sort_unstable();
        let of_majority = renewals.into_iter().nth_back(self.voters.len() / 2);
        match of_majority.filter(|at| at.elapsed() < self.lease) {
            Some(at) => {
                self.lacks_majority = false;
                self.extend_from(at);
            }
            // This node has been without a majority since the tenure began. Extend the tenure anyway, so that the node
            // can keep serving the ranges that still have a quorum. The tenure then ends only if this node freezes, or
            // when another member becomes reachable again.
            None if self.lacks_majority => self.extend_from(Instant::now()),
            None => {}
        }
    }

    /// Reports that another member responds again. If this node has had no majority since the current tenure began, the
    /// tenure ends now. The network fault that isolated this node may also have delayed client requests, and those
    /// stale requests must not be executed.
    pub fn note_return(&mut self) {
        if self.lacks_majority {
            self.begin_next("it had lost its majority, and a member is reachable again");
        }
    }

    fn replace_expired(&mut self) {
        if self.tenures.current().has_ended() {
            self.lacks_majority = true;
            self.begin_next("it has stalled, or no majority has responded to it within --lease-ms");
        }
    }

    /// Extends the tenure until one lease duration after `renewed`, which is normally the time of the last lease
    /// renewal that a majority of the catalog's voters confirmed.
    ///
    /// Never shortens the tenure. This matters when a voter is added: until it confirms its first renewal, `renewed`
    /// can be earlier than in the previous call.
    fn extend_from(&self, renewed: Instant) {
        let tenure = self.tenures.current();
        let lease = self.lease;
        let mut limit = tenure.0.limit.write();
        let expires = renewed + lease;
        if limit.is_none_or(|limit| (Instant::now()..expires).contains(&limit.expires)) {
            *limit = Some(TenureLimit { expires, lease });
        }
    }

    pub fn begin_next(&mut self, why: &str) {
        if planted::has(Bug::KeepsTenure) {
            return;
        }
        let last = self.tenures.0.swap(Arc::default());
        let expires = Instant::now();
        let lease = self.lease;
        self.extend_from(expires);
        *last.limit.write() = Some(TenureLimit { expires, lease });
        last.ended.cancel();
        self.ended_tenures += 1;
        tracing::warn!("this member closes its client connections, because their requests may be stale: {why}");
    }
}
