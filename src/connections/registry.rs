//! The open connections of a port: limits by number and address, and which connections to close.

use super::activity::ConnectionActivity;
use super::limits::{GRACE_PERIOD, PortLimits};
use crate::rate_limited_log::RateLimitedLog;
use metrics::{CloseReason, PortMetrics};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio_util::sync::CancellationToken;

pub struct ConnectionRegistry {
    open: Mutex<OpenConnections>,
    pub(super) limits: PortLimits,
    metrics: PortMetrics,
    pub(super) log: RateLimitedLog,
}

/// What a connection does, and the token that closes it.
type OpenConnection = (Arc<ConnectionActivity>, CancellationToken);

#[derive(Default)]
struct OpenConnections {
    next: u64,
    by_number: HashMap<u64, OpenConnection>,
    by_address: HashMap<IpAddr, BTreeSet<u64>>,
    /// Evicted connections that have not ended yet. They count against neither the port nor their address.
    evicted: usize,
    /// Connections that began unauthenticated, oldest first. Some may have signed in since.
    newcomers: BTreeMap<u64, OpenConnection>,
    /// Bytes received and sent by closed connections.
    bytes: (u64, u64),
}

/// A place among the open connections. Dropping it frees the place.
pub struct ConnectionSlot {
    registry: Arc<ConnectionRegistry>,
    number: u64,
    address: IpAddr,
}

impl ConnectionRegistry {
    pub fn new(limits: PortLimits) -> Self {
        Self {
            open: Mutex::default(),
            limits,
            metrics: PortMetrics::default(),
            log: RateLimitedLog::default(),
        }
    }

    /// Registers a connection, unless it exceeds a limit and can evict no other.
    ///
    /// If too many are unauthenticated, the oldest idle one of these
    /// is closed: a flood of connections that never sign in must not keep out clients that do.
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
            if !self.limits.evicts || !open.evict(is_address_full.then_some(address)) {
                return refused(why);
            }
            self.closed(why);
            self.log
                .log_limited(|more| tracing::warn!(?why, more, "idle connection closed: too many are open"));
        }
        let number = open.next;
        if !activity.is_admitted() {
            if open.newcomers.len() >= self.limits.unauthenticated {
                open.forget_admitted();
            }
            if open.newcomers.len() >= self.limits.unauthenticated {
                // Spare connections whose sign-in is in progress.
                let silent = open.newcomers.iter().find(|(_, (activity, _))| activity.open() == 0);
                let Some((&silent, (_, close))) = silent else {
                    return refused(CloseReason::Unauthenticated);
                };
                close.cancel();
                open.newcomers.remove(&silent);
                self.closed(CloseReason::Unauthenticated);
                self.log
                    .log_limited(|more| tracing::warn!(more, "idle connection closed: too many sign in"));
            }
            open.newcomers.insert(number, (activity.clone(), close.clone()));
        }
        open.by_address.entry(address).or_default().insert(number);
        open.next += 1;
        open.by_number.insert(number, (activity, close));
        self.metrics.connections_accepted.inc();
        Ok(ConnectionSlot {
            registry: self.clone(),
            number,
            address,
        })
    }

    /// Counts a closed or refused connection.
    pub fn closed(&self, why: CloseReason) {
        why.count(&self.metrics.connections_closed);
    }

    /// The port's metrics, with the open connections and all bytes until now.
    pub fn metrics(&self) -> &PortMetrics {
        let mut open = self.open.lock();
        open.forget_admitted();
        let (received, sent) = open.traffic();
        let metrics = &self.metrics;
        metrics.connections.set(open.by_number.len() as i64);
        metrics.connections_unauthenticated.set(open.newcomers.len() as i64);
        metrics.received_bytes.inner().store(received, Relaxed);
        metrics.sent_bytes.inner().store(sent, Relaxed);
        metrics
    }

    /// Bytes received and sent by all connections until now.
    pub fn traffic(&self) -> (u64, u64) {
        self.open.lock().traffic()
    }

    /// Closes idle and stalled connections, and some with large requests if these only wait for each other.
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
    }

    /// If requests wait for memory, closes the connections that withhold most of it, until the others withhold at most a
    /// quarter. Otherwise a few long polls with large requests would stop all other requests.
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
                        "connection closed: others wait for the memory of its requests"
                    )
                });
            }
        }
    }

    /// Closes a quarter of the connections with an incomplete request, first those whose clients are silent, then
    /// the largest. These requests hold parts of each other's memory, so none makes progress. Requests younger than the
    /// grace period are spared.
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
            self.log
                .log_limited(|more| tracing::warn!(bytes, more, "connection closed: others wait for its memory"));
        }
    }
}

impl OpenConnections {
    /// Closes one connection, of the address `only` if that is given. Returns `false` if all have a guard.
    ///
    /// It takes the least recently used one of the address that has most, so that a flood evicts its own connections.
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
            // It may have got a guard since the search. The next search then skips it.
            if activity.try_evict() {
                close.cancel();
                self.evicted += 1;
                self.leave_address(address, number);
                return true;
            }
        }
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
            }
        }
    }

    fn forget_admitted(&mut self) {
        self.newcomers.retain(|_, (activity, _)| !activity.is_admitted());
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.registry.open.lock();
        if let Some((activity, _)) = open.by_number.remove(&self.number) {
            let (received, sent) = activity.bytes();
            open.bytes.0 += received;
            open.bytes.1 += sent;
            open.evicted -= usize::from(activity.is_evicted());
        }
        open.newcomers.remove(&self.number);
        open.leave_address(self.address, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn registry(connections: usize, per_address: usize, unauthenticated: usize) -> Arc<ConnectionRegistry> {
        Arc::new(ConnectionRegistry::new(PortLimits {
            connections,
            per_address,
            unauthenticated,
            idle: Duration::from_secs(10),
            ..PortLimits::default()
        }))
    }

    fn count_closed(registry: &ConnectionRegistry, reason: &'static str) -> u64 {
        let closed = &registry.metrics.connections_closed;
        closed.get_or_create(&[("reason", reason)]).get()
    }

    fn enter(registry: &Arc<ConnectionRegistry>, address: &str, admitted: bool) -> Result<Entered, CloseReason> {
        let (activity, close) = (Arc::new(ConnectionActivity::new(admitted)), CancellationToken::new());
        let slot = registry.enter(address.parse().unwrap(), activity.clone(), close.clone())?;
        Ok(Entered { slot, activity, close })
    }

    struct Entered {
        slot: ConnectionSlot,
        activity: Arc<ConnectionActivity>,
        close: CancellationToken,
    }

    #[tokio::test]
    async fn a_flood_evicts_its_own_connections_but_none_with_a_guard() {
        let registry = Arc::new(ConnectionRegistry::new(PortLimits {
            connections: 4,
            evicts: true,
            ..PortLimits::default()
        }));
        let enter = |host: u8| enter(&registry, &format!("10.0.0.{host}"), true);
        let open = [1, 2, 2, 2].map(|host| enter(host).unwrap());
        let _guard = open[1].activity.prevent_eviction();
        let new = enter(3).unwrap();
        let closed = open.each_ref().map(|one| one.close.is_cancelled());
        assert_eq!(closed, [false, false, true, false]);
        assert!(open[2].activity.prevent_eviction().is_none());
        let _guards = [&open[0], &open[3], &new].map(|one| one.activity.prevent_eviction());
        assert_eq!(enter(4).err(), Some(CloseReason::Connections));
    }

    #[tokio::test]
    async fn limits_in_all_and_per_address() {
        let registry = registry(3, 2, 1);
        let enter = |address: &str| enter(&registry, address, true);
        let first = enter("10.0.0.1").unwrap();
        let second = enter("10.0.0.1").unwrap();
        assert_eq!(enter("10.0.0.1").err(), Some(CloseReason::Address));
        let third = enter("10.0.0.2").unwrap();
        assert_eq!(enter("10.0.0.3").err(), Some(CloseReason::Connections));
        drop(first);
        assert_eq!(registry.metrics().connections.get(), 2);
        let again = enter("10.0.0.1").unwrap();
        assert_eq!(
            ["connections", "address"].map(|reason| count_closed(&registry, reason)),
            [1, 1]
        );
        drop((second, third, again));
        assert!(
            registry.open.lock().by_address.is_empty(),
            "closed connections leave no entry behind"
        );
    }

    #[tokio::test]
    async fn the_oldest_idle_unauthenticated_connection_is_evicted() {
        let registry = registry(9, 9, 2);
        let enter = || enter(&registry, "10.0.0.1", false);
        let first = enter().unwrap();
        let second = enter().unwrap();
        // Its sign-in is in progress.
        first.activity.request_arrived();
        let third = enter().unwrap();
        assert!(second.close.is_cancelled() && !first.close.is_cancelled());
        third.activity.request_arrived();
        assert_eq!(enter().err(), Some(CloseReason::Unauthenticated));
        // A connection that signs in or closes frees its place without closing another.
        third.activity.admit();
        let fourth = enter().unwrap();
        drop(fourth);
        let fifth = enter().unwrap();
        assert!(!first.close.is_cancelled() && !third.close.is_cancelled() && !fifth.close.is_cancelled());
        assert_eq!(registry.metrics().connections_unauthenticated.get(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_largest_incomplete_frames_are_closed_first() {
        let registry = registry(99, 99, 99);
        let connections: Vec<_> = (0..8usize)
            .map(|n| {
                let entered = enter(&registry, "10.0.0.1", true).unwrap();
                entered.activity.set_frame_length(n * 1000);
                entered
            })
            .collect();
        let closed = || -> Vec<usize> {
            let closed = connections.iter().enumerate().filter(|(_, c)| c.close.is_cancelled());
            closed.map(|(n, _)| n).collect()
        };
        registry.close_largest_frames();
        assert_eq!(closed(), [0usize; 0], "they have just begun");
        tokio::time::advance(GRACE_PERIOD + Duration::from_millis(10)).await;
        connections[7].activity.set_frame_length(0);
        registry.close_largest_frames();
        assert_eq!(closed(), [5, 6]);
        registry.close_largest_frames();
        assert_eq!(closed(), [4, 5, 6]);
        assert_eq!(count_closed(&registry, "half_frame"), 3);
    }

    /// Regression: a request that waited for memory was closed instead of the stalled one that held it.
    #[tokio::test(start_paused = true)]
    async fn a_silent_client_is_closed_before_one_that_waits_for_memory() {
        let registry = registry(99, 99, 99);
        let [waits, silent] = [2000, 1000].map(|bytes| {
            let entered = enter(&registry, "10.0.0.1", true).unwrap();
            entered.activity.set_frame_length(bytes);
            entered
        });
        silent.activity.frame_progress();
        tokio::time::advance(2 * GRACE_PERIOD).await;
        registry.close_largest_frames();
        assert!(silent.close.is_cancelled() && !waits.close.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_closed_and_counted_once() {
        let registry = registry(3, 3, 3);
        let Entered { slot, activity, close } = enter(&registry, "10.0.0.1", true).unwrap();
        registry.reap();
        assert!(!close.is_cancelled());
        tokio::time::advance(Duration::from_secs(11)).await;
        registry.reap();
        registry.reap();
        assert!(close.is_cancelled());
        assert_eq!(count_closed(&registry, "idle"), 1);
        activity.received(5);
        activity.sent(6);
        drop(slot);
        let metrics = registry.metrics();
        assert_eq!(
            (metrics.received_bytes.get(), metrics.sent_bytes.get()),
            (5, 6),
            "they outlive the connection"
        );
    }
}
