//! The leases that this node has granted to other members, and which of their tickets are still valid. This node
//! executes a forwarded change only if its ticket is valid.

use parking_lot::RwLock;
use proto::{RenewRequest, Ticket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::NodeId;
use storage::planted::{self, Bug};
use tokio::time::Instant;

/// Whether a forwarded change may be executed. A ticket that is revoked or expired never becomes open again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TicketState {
    /// The sender still waits for the outcome.
    Open,
    /// The member that forwarded the change no longer waits for it, and has revoked its ticket.
    Revoked,
    /// The lease has expired, with all its tickets.
    Expired,
}

struct GrantedLease {
    id: u64,
    expires: Instant,
    /// The latest renewal request from the member that holds the lease. It lists the tickets that are still open.
    renewal: RenewRequest,
}

/// The latest lease that this node has granted to each other member.
pub(super) struct GrantedLeases {
    /// The start of this node's lease clock. Each response to a renewal reports the milliseconds since this instant.
    started: Instant,
    leases: RwLock<BTreeMap<NodeId, GrantedLease>>,
}

impl GrantedLeases {
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            leases: RwLock::default(),
        }
    }

    /// Extends the holder's lease, or grants a new lease if the old lease has expired. Returns the lease's id, and this
    /// node's clock in milliseconds.
    pub fn renew(&self, holder: NodeId, renewal: RenewRequest) -> (u64, u64) {
        let mut leases = self.leases.write();
        let now = Instant::now();
        let clock = now - self.started;
        let validity = Duration::from_millis(renewal.validity_ms.into());
        match leases.get_mut(&holder) {
            Some(lease) if lease.renewal.run == renewal.run && now < lease.expires => {
                if renewal.lease == lease.id {
                    let replied = self.started + clock.min(Duration::from_millis(renewal.clock_ms));
                    lease.expires = lease.expires.max(replied + validity);
                }
                if renewal.sequence > lease.renewal.sequence {
                    lease.renewal = renewal;
                }
            }
            _ => {
                let id = new_id();
                let expires = now + validity;
                leases.insert(holder, GrantedLease { id, expires, renewal });
            }
        }
        (leases[&holder].id, clock.as_millis() as u64)
    }

    pub fn state_of(&self, holder: NodeId, ticket: Ticket) -> TicketState {
        if planted::has(Bug::IgnoresTickets) {
            return TicketState::Open;
        }
        let leases = self.leases.read();
        let is_current = |lease: &&GrantedLease| lease.id == ticket.lease && Instant::now() < lease.expires;
        let Some(lease) = leases.get(&holder).filter(is_current) else {
            return TicketState::Expired;
        };
        let bounds = &lease.renewal.open_tickets;
        if bounds.partition_point(|bound| *bound <= ticket.number) % 2 == 1 {
            TicketState::Open
        } else {
            TicketState::Revoked
        }
    }

    /// Invalidates all tickets that a member has issued so far.
    pub fn end_tickets(&self, holder: NodeId) {
        self.leases
            .write()
            .entry(holder)
            .and_modify(|lease| lease.id = new_id());
    }

    /// The holders of expired leases.
    pub fn expired(&self) -> BTreeSet<NodeId> {
        let leases = self.leases.read();
        let now = Instant::now();
        let expired = leases.iter().filter(|(_, lease)| lease.expires <= now);
        expired.map(|(holder, _)| *holder).collect()
    }

    pub fn next_expiry(&self) -> Option<Instant> {
        let leases = self.leases.read();
        let now = Instant::now();
        leases.values().map(|lease| lease.expires).filter(|at| *at > now).min()
    }

    /// Forgets the expired leases of nodes that are not members. A valid lease stays, because its holder may be a new
    /// member that this node's catalog does not show yet.
    pub fn forget_expired_unless(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut leases = self.leases.write();
        let now = Instant::now();
        leases.retain(|holder, lease| is_member(*holder) || now < lease.expires);
    }
}

/// A new lease id. It is random, so that a ticket from before this node's restart matches no new lease.
fn new_id() -> u64 {
    rand::random_range(1..=u64::MAX)
}
