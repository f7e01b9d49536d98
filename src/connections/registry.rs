//! Tracks the open connections of a port. Limits their number, in total and for each client address, and decides which
//! connections to close.

use super::activity::ConnectionActivity;
use super::limits::{GRACE_PERIOD, PortLimits};
use super::shared_limit::SharedLimit;
use crate::rate_limited_log::RateLimitedLog;
use metrics::{CloseReason, PortMetrics};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio_util::sync::CancellationToken;

/// By how many sockets a port may exceed its limit while evicted connections are closing.
const MAX_CLOSING: usize = 16;

pub struct ConnectionRegistry {
    open: Mutex<OpenConnections>,
    pub(super) limits: PortLimits,
    /// Divides the port's limit on connections among tenants. Only authenticated connections count.
    shares: SharedLimit,
    metrics: PortMetrics,
    pub(super) log: RateLimitedLog,
}

/// A connection's activity, and the token that closes the connection.
type OpenConnection = (Arc<ConnectionActivity>, CancellationToken);

#[derive(Default)]
struct OpenConnections {
    next: u64,
    by_number: HashMap<u64, OpenConnection>,
    by_address: HashMap<IpAddr, BTreeSet<u64>>,
    /// For each client address in `by_address`, the tenants' shares of that address's connection limit.
    address_shares: HashMap<IpAddr, SharedLimit>,
    /// Evicted connections that have not ended yet. They count against neither the port nor their address.
    evicted: usize,
    /// Connections that began unauthenticated, oldest first. Some may have authenticated since.
    unauthenticated_connections: BTreeMap<u64, (IpAddr, OpenConnection)>,
    /// Bytes received and sent by closed connections.
    bytes: (u64, u64),
}

/// A connection's entry in the registry. Dropping the slot removes the entry.
pub struct ConnectionSlot {
    registry: Arc<ConnectionRegistry>,
    number: u64,
    address: IpAddr,
}

impl ConnectionRegistry {
    pub fn new(limits: PortLimits) -> Self {
        Self {
            open: Mutex::default(),
            shares: SharedLimit::new(limits.connections),
            limits,
            metrics: PortMetrics::default(),
            log: RateLimitedLog::default(),
        }
    }

    /// Registers a connection, unless it exceeds a limit and no other connection can be evicted.
    ///
    /// The limit on unauthenticated connections does not apply here, because a flood can't yet be told from many
    /// clients that reconnect at once. [`Self::reap`] enforces it.
    pub fn enter(
        self: &Arc<Self>,
        address: IpAddr,
        activity: Arc<ConnectionActivity>,
        close: CancellationToken,
    ) -> Result<ConnectionSlot, CloseReason> {
        let refused = |why| {
            self.closed(why);
            Err(why)
        };
        let mut open = self.open.lock();
        let is_port_full = open.by_number.len() - open.evicted >= self.limits.connections;
        let is_address_full = open.by_address.get(&address).map_or(0, BTreeSet::len) >= self.limits.per_address;
        if is_port_full || is_address_full {
            let why = if is_port_full {
                CloseReason::Connections
            } else {
                CloseReason::Address
            };
            let only = is_address_full.then_some(address);
            let has_capacity = if self.limits.evicts {
                open.evict(only)
            } else {
                open.evict_newcomer(only)
            };
            if !has_capacity {
                return refused(why);
            }
            self.closed(why);
            self.log
                .log_limited(|more| tracing::warn!(?why, more, "idle connection closed: too many are open"));
        }
        let number = open.next;
        if !activity.is_admitted() {
            open.unauthenticated_connections
                .insert(number, (address, (activity.clone(), close.clone())));
        }
        open.by_address.entry(address).or_default().insert(number);
        let of_address = open
            .address_shares
            .entry(address)
            .or_insert_with(|| SharedLimit::new(self.limits.per_address));
        activity
            .share
            .limits
            .get_or_init(|| [self.shares.clone(), of_address.clone()]);
        open.next += 1;
        open.by_number.insert(number, (activity, close));
        self.metrics.connections_accepted.inc();
        Ok(ConnectionSlot {
            registry: self.clone(),
            number,
            address,
        })
    }

    /// Whether the port must let evicted connections close their sockets before it accepts more.
    pub fn is_overfull(&self) -> bool {
        self.open.lock().by_number.len() >= self.limits.connections.saturating_add(MAX_CLOSING)
    }

    /// Counts a closed or refused connection in the metrics.
    pub fn closed(&self, why: CloseReason) {
        why.count(&self.metrics.connections_closed);
    }

    /// Returns the port's metrics, after updating the number of open connections and the totals of bytes received and
    /// sent.
    pub fn metrics(&self) -> &PortMetrics {
        let mut open = self.open.lock();
        open.forget_admitted();
        let (received, sent) = open.traffic();
        let metrics = &self.metrics;
        metrics.connections.set(open.by_number.len() as i64);
        metrics
            .connections_unauthenticated
            .set(open.unauthenticated_connections.len() as i64);
        metrics.received_bytes.inner().store(received, Relaxed);
        metrics.sent_bytes.inner().store(sent, Relaxed);
        metrics
    }

    /// The percentage that is used of the fullest limit on connections. If that is the limit of one client address,
    /// also returns the address.
    pub fn fullest_limit(&self) -> (u64, Option<IpAddr>) {
        let percent = |used: usize, limit: usize| (used * 100 / limit.max(1)) as u64;
        let open = self.open.lock();
        let of_port = (
            percent(open.by_number.len() - open.evicted, self.limits.connections),
            None,
        );
        open.by_address
            .iter()
            .map(|(address, numbers)| (percent(numbers.len(), self.limits.per_address), Some(*address)))
            .fold(of_port, Ord::max)
    }

    /// Bytes received and sent by all connections until now.
    pub fn traffic(&self) -> (u64, u64) {
        self.open.lock().traffic()
    }

    /// Closes idle and stalled connections, and connections that hold request memory for which others are waiting. If a
    /// tenant has more than its share of connections, also closes some of those.
    pub fn reap(&self) {
        let pressure = self.limits.budget.pressure();
        for (activity, close) in self.open.lock().by_number.values() {
            let expired = activity.expired_timeout(&self.limits, pressure);
            let Some(why) = expired.filter(|_| !close.is_cancelled()) else {
                continue;
            };
            close.cancel();
            self.closed(why);
            if why != CloseReason::Idle {
                self.log
                    .log_limited(|more| tracing::warn!(?why, more, "connection closed: no progress in time"));
            }
        }
        if self.limits.budget.are_requests_deadlocked() {
            self.close_largest_frames();
        }
        self.close_largest_holders();
        self.close_above_share();
        self.close_stalled_handshakes();
    }

    /// While too many connections are unauthenticated, closes those that have stalled, oldest first. Closing one that
    /// makes progress would only make its client start again.
    fn close_stalled_handshakes(&self) {
        let mut open = self.open.lock();
        open.forget_admitted();
        let handshakes = open
            .unauthenticated_connections
            .values()
            .map(|(_, connection)| connection);
        let live = handshakes.filter(|(_, close)| !close.is_cancelled());
        let excess = live.clone().count().saturating_sub(self.limits.unauthenticated);
        let stalled = live.filter(|(activity, _)| activity.is_handshake_stalled(&self.limits));
        for (_, close) in stalled.take(excess) {
            close.cancel();
            self.closed(CloseReason::Unauthenticated);
            self.log.log_limited(|more| {
                tracing::warn!(more, "idle connection closed: too many connections are authenticating")
            });
        }
    }

    /// Closes the least recently used connections of tenants that have more than their share. A share shrinks when
    /// other tenants open connections. Without this, a tenant that leaks connections would keep them forever, and the
    /// other tenants could not get their shares.
    fn close_above_share(&self) {
        if self.shares.used() < self.limits.connections.min(self.limits.per_address) / 2 {
            return;
        }
        let open: Vec<_> = self.open.lock().by_number.values().cloned().collect();
        let mut by_account = BTreeMap::<_, Vec<_>>::new();
        for (activity, close) in open {
            if let Some(account) = activity.share.exceeded_by() {
                by_account.entry(account).or_default().push((activity, close));
            }
        }
        let mut tenants: Vec<_> = by_account.into_values().collect();
        // Close connections first in the database that has the most. If a namespace exceeds its share of connections,
        // all its databases are candidates, and this order spares those that have few.
        tenants.sort_by_key(|connections| Reverse(connections.len()));
        for connections in &mut tenants {
            connections.sort_by_cached_key(|(activity, _)| (activity.open() > 0, activity.evictable_since()));
        }
        for (activity, close) in tenants.into_iter().flatten() {
            if activity.share.exceeded_by().is_some() {
                activity.share.release();
                close.cancel();
                self.closed(CloseReason::Share);
                self.log
                    .log_limited(|more| tracing::warn!(more, "connection closed: its tenant exceeds its share"));
            }
        }
    }

    /// Frees request memory when requests are waiting for it. A client can hold that memory for long, with a long poll
    /// or by not reading its response, and so stall all other clients. Closes such connections, largest holder first,
    /// until the rest hold at most a quarter of the memory.
    fn close_largest_holders(&self) {
        let open = self.open.lock();
        let live = open.by_number.values().filter(|(_, close)| !close.is_cancelled());
        let mut holders: Vec<_> = live
            .map(|(activity, close)| (activity.withheld_memory(), close))
            .collect();
        if self.limits.budget.memory.longest_wait().is_none() {
            return;
        }
        holders.sort_unstable_by_key(|(bytes, _)| *bytes);
        let mut withheld = 0;
        for (bytes, close) in holders {
            withheld += bytes;
            if withheld > self.limits.budget.memory.budget() / 4 {
                close.cancel();
                self.closed(CloseReason::HeldMemory);
                self.log.log_limited(|more| {
                    tracing::warn!(
                        bytes,
                        more,
                        "connection closed: other connections are waiting for the memory of its requests"
                    )
                });
            }
        }
    }

    /// Breaks a deadlock in which partly received requests each hold memory that the others need. Closes a quarter of
    /// the connections that have such a request: first those that have been silent longest, and among equals those with
    /// the largest requests. Requests younger than `GRACE_PERIOD` are spared.
    fn close_largest_frames(&self) {
        let open = self.open.lock();
        let mut claims: Vec<_> = open
            .by_number
            .values()
            .filter(|(_, close)| !close.is_cancelled())
            .map(|(activity, close)| (activity.frame_length(), activity.silence().as_secs(), close))
            .filter(|((bytes, age), ..)| *bytes > 0 && *age > GRACE_PERIOD)
            .collect();
        claims.sort_unstable_by_key(|((bytes, _), silence, _)| Reverse((*silence, *bytes)));
        for ((bytes, _), _, close) in &claims[..claims.len().div_ceil(4)] {
            close.cancel();
            self.closed(CloseReason::HalfFrame);
            self.log.log_limited(|more| {
                tracing::warn!(
                    bytes,
                    more,
                    "connection closed: other connections are waiting for its memory"
                )
            });
        }
    }
}

impl OpenConnections {
    /// Evicts one connection. If `only` is given, the connection must be from that address. Returns `false` if all
    /// candidates are protected by an eviction guard.
    ///
    /// Chooses the least recently used connection of the address with the most connections. A client that floods the
    /// port thus loses its own connections.
    fn evict(&mut self, only: Option<IpAddr>) -> bool {
        loop {
            let addresses = self.by_address.iter();
            let candidates = addresses
                .filter(|(address, _)| only.is_none_or(|only| only == **address))
                .flat_map(|(address, numbers)| numbers.iter().map(move |number| (numbers.len(), *number, *address)))
                .filter_map(|(count, number, address)| {
                    let (activity, _) = &self.by_number[&number];
                    Some((Reverse(count), activity.evictable_since()?, number, address))
                });
            let Some((.., number, address)) = candidates.min() else {
                return false;
            };
            let (activity, close) = &self.by_number[&number];
            // `try_evict` fails if an eviction guard has begun to protect the connection since the search above. The
            // loop then searches again, and skips that connection.
            if activity.try_evict() {
                close.cancel();
                self.evicted += 1;
                self.leave_address(address, number);
                return true;
            }
        }
    }

    /// Like [`Self::evict`], but evicts the oldest unauthenticated connection without a request in flight. Such
    /// connections count against no tenant's share, so without eviction they could fill the port and keep tenants out.
    fn evict_newcomer(&mut self, only: Option<IpAddr>) -> bool {
        let evicted = self
            .unauthenticated_connections
            .iter()
            .find(|(_, (address, (activity, _)))| {
                only.is_none_or(|only| only == *address)
                    && !activity.is_admitted()
                    && activity.open() == 0
                    && activity.try_evict()
            });
        let Some((&number, &(address, (_, ref close)))) = evicted else {
            return false;
        };
        close.cancel();
        self.evicted += 1;
        self.unauthenticated_connections.remove(&number);
        self.leave_address(address, number);
        true
    }

    fn traffic(&self) -> (u64, u64) {
        let open = self.by_number.values().map(|(activity, _)| activity.bytes());
        open.fold(self.bytes, |sum, bytes| (sum.0 + bytes.0, sum.1 + bytes.1))
    }

    fn leave_address(&mut self, address: IpAddr, number: u64) {
        if let Some(numbers) = self.by_address.get_mut(&address) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_address.remove(&address);
                self.address_shares.remove(&address);
            }
        }
    }

    fn forget_admitted(&mut self) {
        self.unauthenticated_connections
            .retain(|_, (_, (activity, _))| !activity.is_admitted());
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.registry.open.lock();
        if let Some((activity, _)) = open.by_number.remove(&self.number) {
            activity.share.release();
            let (received, sent) = activity.bytes();
            open.bytes.0 += received;
            open.bytes.1 += sent;
            open.evicted -= usize::from(activity.is_evicted());
        }
        open.unauthenticated_connections.remove(&self.number);
        open.leave_address(self.address, self.number);
    }
}

#[cfg(test)]
mod tests;
