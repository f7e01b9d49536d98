//! The sender's side: the lease that this node holds from one member, and the tickets of the changes that this node
//! forwards to that member.

use super::Origin;
use crate::timing::Timing;
use parking_lot::Mutex;
use proto::{RenewRequest, RenewResponse};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::planted::{self, Bug};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    static RENEWED_UNTIL: Instant;
}

/// Runs `work`, and lets its tickets be renewed only until `deadline`. A change that `work` forwards is
/// proposed within [`Timing::ticket_validity`] after `deadline`, or never. The caller can keep waiting for the outcome.
pub fn renew_tickets_until<F: Future>(deadline: Instant, work: F) -> impl Future<Output = F::Output> {
    RENEWED_UNTIL.scope(deadline, work)
}

pub(super) struct AcquiredLease {
    timing: Timing,
    created: Instant,
    state: Mutex<AcquiredLeaseState>,
    /// The sequence number of the last renewal that the grantor has confirmed.
    confirmed: watch::Sender<u64>,
    hurry: Notify,
}

#[derive(Default)]
struct AcquiredLeaseState {
    last: Option<Renewal>,
    /// When the grantor last responded after a pause.
    resumed: Option<Instant>,
    /// True from a confirmed renewal until `check_expiry` notices that the lease has expired.
    is_valid: bool,
    expiry: CancellationToken,
    /// The sequence number of the last renewal that was sent.
    sequence: u64,
    next_ticket: u64,
    /// The forwarded changes that have no outcome yet, by ticket number. The limits on requests in flight bound the
    /// size of this map.
    open: BTreeMap<u64, OpenTicket>,
}

/// Why a change gets no ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TicketRefusal {
    /// Rejected: this node has no valid lease from the receiver. It may get one later.
    NoLease,
    /// Rejected: the client may give up before the ticket could be revoked.
    Late,
}

impl AcquiredLeaseState {
    /// Passes each missed deadline on to the later tickets of the same origin, whose changes could otherwise overtake.
    fn spread_missed_deadlines(&mut self) {
        let Some(last) = self.last else { return };
        let mut missed: BTreeMap<usize, Instant> = BTreeMap::new();
        for open in self.open.values_mut() {
            let Some(origin) = open.origin.id() else { continue };
            if let Some(&deadline) = missed.get(&origin) {
                open.renewed_until = Some(deadline);
            } else if let Some(deadline) = open.renewed_until.filter(|deadline| *deadline < last.received) {
                missed.insert(origin, deadline);
            }
        }
    }
}

struct OpenTicket {
    origin: Origin,
    renewed_until: Option<Instant>,
}

impl OpenTicket {
    /// Whether the renewal after `last` lists this ticket. The grantor counts the validity from its last response. So
    /// the time of that response decides, and a pause of the grantor revokes nothing.
    fn is_renewed_after(&self, last: Option<Renewal>) -> bool {
        let times = self.renewed_until.zip(last);
        times.is_none_or(|(deadline, last)| last.received <= deadline) && !self.origin.is_late()
    }
}

/// A renewal that the grantor has confirmed.
#[derive(Clone, Copy)]
struct Renewal {
    sent: Instant,
    received: Instant,
    reply: RenewResponse,
}

/// The permission to execute one forwarded change. Dropping it revokes that permission.
pub(crate) struct Ticket {
    id: proto::Ticket,
    lease: Arc<AcquiredLease>,
}

/// The moment from which the grantor is certain to refuse the tickets that were revoked so far.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fence {
    /// The sequence number of the last lease renewal sent before the tickets were revoked. The fence has passed once
    /// the member that granted the lease confirms a later renewal, because that renewal no longer lists those tickets.
    sequence: u64,
    /// When the lease expires at the member that granted it, unless that member receives a later renewal.
    expires: Instant,
}

impl AcquiredLease {
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            created: Instant::now(),
            state: Mutex::default(),
            confirmed: watch::Sender::default(),
            hurry: Notify::new(),
        }
    }

    pub fn ticket(self: Arc<Self>, origin: Origin) -> Result<Ticket, TicketRefusal> {
        origin.note_receiver(&self, None);
        let renewed_until = RENEWED_UNTIL.try_with(|deadline| *deadline).ok();
        let open = OpenTicket { origin, renewed_until };
        let mut state = self.state.lock();
        // Issue no ticket if the client may have given up. Hold the lease's lock during this check. Otherwise the
        // thread could stall after the check, and later issue a valid ticket for a client that has given up meanwhile.
        if !open.is_renewed_after(state.last) {
            return Err(TicketRefusal::Late);
        }
        let last = state.last.filter(|last| last.sent.elapsed() < self.timing.lease());
        let id = proto::Ticket {
            lease: last.ok_or(TicketRefusal::NoLease)?.reply.lease,
            number: state.next_ticket,
        };
        state.next_ticket += 1;
        state.open.insert(id.number, open);
        drop(state);
        Ok(Ticket { id, lease: self })
    }

    pub fn next_request(&self, run: u64) -> RenewRequest {
        let mut state = self.state.lock();
        state.sequence += 1;
        state.spread_missed_deadlines();
        let mut open_tickets = Vec::new();
        for (&number, _) in state.open.iter().filter(|(_, open)| open.is_renewed_after(state.last)) {
            match open_tickets.last_mut() {
                Some(end) if *end == number => *end += 1,
                _ => open_tickets.extend([number, number + 1]),
            }
        }
        open_tickets.push(state.next_ticket);
        let reply = state.last.map(|last| last.reply).unwrap_or_default();
        RenewRequest {
            run,
            sequence: state.sequence,
            lease: reply.lease,
            clock_ms: reply.clock_ms,
            validity_ms: self.timing.ticket_validity().as_millis().try_into().unwrap_or(u32::MAX),
            open_tickets,
        }
    }

    /// Whether `reply` shows that this node's clock has stood still: since the last renewal, the granting member's
    /// clock has advanced much more than this node's. This is the only way to notice that this node's virtual machine
    /// was suspended.
    pub fn shows_stopped_clock(&self, reply: RenewResponse) -> bool {
        let last = self.state.lock().last.filter(|last| last.reply.run == reply.run);
        last.is_some_and(|last| {
            let there = Duration::from_millis(reply.clock_ms.saturating_sub(last.reply.clock_ms));
            let here = last.sent.elapsed();
            let drift = here / 100;
            // A stall of 60 % of the lease must cost nothing. The last third allows for the delay of the messages.
            there > here + drift + self.timing.lease() * 2 / 3
        })
    }

    pub fn renewed(&self, sequence: u64, sent: Instant, reply: RenewResponse) {
        let mut state = self.state.lock();
        let received = Instant::now();
        if self.is_delayed(&state) {
            state.resumed = Some(received);
            // The grantor still counts from its response before the pause, so a second pause would add to the first.
            self.hurry();
        }
        state.last = Some(Renewal { sent, received, reply });
        state.is_valid = true;
        self.confirmed.send_modify(|last| *last = sequence.max(*last));
    }

    /// Whether a renewal is missing. This lasts slightly beyond the lease, so that its expiry takes effect first.
    fn is_delayed(&self, state: &AcquiredLeaseState) -> bool {
        state.last.is_some_and(|last| {
            (2 * self.timing.renewal_interval()..self.timing.ticket_validity()).contains(&last.received.elapsed())
        })
    }

    /// Whether the grantor or this node is pausing, or has resumed within the last renewal interval.
    pub fn shows_pause(&self) -> bool {
        let state = self.state.lock();
        let interval = self.timing.renewal_interval();
        self.is_delayed(&state) || state.resumed.is_some_and(|at| at.elapsed() < interval)
    }

    /// When this node sent the last renewal that the grantor has confirmed.
    pub fn renewed_at(&self) -> Option<Instant> {
        self.state.lock().last.map(|last| last.sent)
    }

    /// Whether the lease has expired, or has not been granted within its duration in the first place.
    pub fn is_overdue(&self) -> bool {
        self.renewed_at().unwrap_or(self.created).elapsed() >= self.timing.lease()
    }

    /// Returns the time at which the lease expires. If it has expired already, returns `None` and cancels the token
    /// that [`Self::expiry`] has handed out.
    pub fn check_expiry(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let expires = state.last.map(|last| last.sent + self.timing.lease());
        let expires = expires.filter(|at| *at > Instant::now());
        if expires.is_none() && std::mem::take(&mut state.is_valid) && !planted::has(Bug::WaitsForSilentLeader) {
            std::mem::take(&mut state.expiry).cancel();
        }
        expires
    }

    pub fn expiry(&self) -> CancellationToken {
        self.state.lock().expiry.clone()
    }

    /// Reports that the process of the granting member has ended. It can't execute revoked tickets any more, so all
    /// fences count as passed. No tickets are issued until the restarted member grants a new lease.
    pub fn grantor_ended(&self) {
        let mut state = self.state.lock();
        state.last = None;
        state.sequence += 1;
        self.confirmed.send_replace(state.sequence);
    }

    /// Starts the next renewal as soon as no earlier renewal is in flight.
    pub fn hurry(&self) {
        self.hurry.notify_one();
    }

    pub async fn until_hurried(&self) {
        self.hurry.notified().await;
    }

    /// Waits until `fence` has passed. This takes one round trip if the grantor responds, and otherwise at most a
    /// little more than the lease's duration.
    pub async fn wait_for(&self, fence: Fence) {
        let mut confirmed = self.confirmed.subscribe();
        // Ignore a timeout. By then the lease has expired at the granting member, which therefore refuses all tickets
        // of that lease.
        let _ = timeout_at(fence.expires, confirmed.wait_for(|last| *last > fence.sequence)).await;
    }
}

impl Ticket {
    /// The id that is sent with the forwarded change.
    pub fn id(&self) -> proto::Ticket {
        self.id
    }

    /// Closes the ticket, because the receiver has handled the change or the change was never sent. Unlike dropping the
    /// ticket, this causes no wait for a fence: the change can't be executed late.
    pub fn close(self) {
        self.lease.state.lock().open.remove(&self.id.number);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.lease.state.lock();
        let Some(OpenTicket { origin, .. }) = state.open.remove(&self.id.number) else {
            return;
        };
        let fence = state.last.map(|last| Fence {
            sequence: state.sequence,
            expires: last.received + self.lease.timing.ticket_validity(),
        });
        drop(state);
        origin.note_receiver(&self.lease, fence);
        self.lease.hurry();
    }
}
