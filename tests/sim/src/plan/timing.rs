//! The leases of a plan, and the times that follow from them.
//!
//! The fixed times of the simulation suit [`SHORT_LEASE`]. A longer lease needs longer faults and more patient clients.
//! That costs simulated time, so few plans with the full workload have a very long lease.

use super::{Access, Plan};
use cluster::timing::Timing;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

pub const MIN_LEASE: u64 = Timing::MIN_LEASE.as_millis() as u64;
pub const SHORT_LEASE: u64 = Timing::SHORT_LEASE.as_millis() as u64;
pub const DEFAULT_LEASE: u64 = Timing::DEFAULT_LEASE.as_millis() as u64;
pub const MAX_LEASE: u64 = Timing::MAX_LEASE.as_millis() as u64;
pub const SLOWEST_SYNC: u64 = Timing::SLOWEST_SYNC.as_millis() as u64;

/// A lease for each member. In one plan of five, they are drawn separately.
pub fn leases(r: &mut StdRng, nodes: usize, draw: impl Fn(&mut StdRng) -> u64) -> Vec<u64> {
    if r.random_bool(0.2) {
        (0..nodes).map(|_| draw(r)).collect()
    } else {
        vec![draw(r); nodes]
    }
}

/// A lease for a plan with the full workload.
pub fn lease(r: &mut StdRng, access: Access) -> u64 {
    match r.random_range(0..100) {
        0..25 => r.random_range(MIN_LEASE..SHORT_LEASE),
        // The balancer must not give up on a member before its lease has expired.
        _ if access == Access::Balanced => SHORT_LEASE,
        25..60 => SHORT_LEASE,
        60..70 => r.random_range(SHORT_LEASE..DEFAULT_LEASE),
        70..97 => DEFAULT_LEASE,
        _ => r.random_range(DEFAULT_LEASE..=MAX_LEASE),
    }
}

impl Plan {
    /// The time limits on a machine. Spare machines repeat those of the members.
    pub fn timing(&self, machine: usize) -> Timing {
        Timing::new(Duration::from_millis(self.leases[machine % self.nodes]))
    }

    pub fn shortest_lease(&self) -> u64 {
        self.leases.iter().copied().fold(MAX_LEASE, u64::min)
    }

    pub fn longest_lease(&self) -> u64 {
        self.leases.iter().copied().fold(MIN_LEASE, u64::max)
    }

    /// The time after which all members have noticed a silent one, and have fenced what they forwarded to it.
    pub fn longest_fence(&self) -> u64 {
        let timing = Timing::new(Duration::from_millis(self.longest_lease()));
        timing.ticket_validity().as_millis() as u64
    }

    /// By how much the longest lease exceeds the short one.
    pub fn extra_lease(&self) -> u64 {
        self.longest_lease().saturating_sub(SHORT_LEASE)
    }

    /// Adapts a time that suits the short lease. A client's timeout of 2 s keeps its ratio to the lease.
    pub fn extend(&self, ms: u64) -> u64 {
        ms + self.extra_lease() * 2_000 / SHORT_LEASE
    }
}
