//! Leases between members. They detect a silent member, and keep late requests from being executed.
//!
//! A client that gets no response repeats its request at another member, and continues. The first request may still be
//! in a frozen process or on a stuck connection. If that request were executed later, it would undo or reorder newer
//! changes.
//!
//! ```text
//!   client --connection of one Tenure--> member --change with a Ticket--> leader
//!                                          '---- renewal, with the open tickets ---->'
//! ```
//!
//! Each member holds a lease from every other member, and renews each lease several times within its duration.
//!
//! * A member's [`Tenure`] lasts while a majority confirms its renewals. Once a tenure has ended, the client
//!   connections that were accepted during it may change nothing.
//! * A forwarded change has a ticket. Each renewal lists the tickets that the sender still waits for. The receiver
//!   refuses a ticket once a renewal has left it out, or the lease has expired.
//! * An [`Origin`] connects a task to its tenure or ticket. It is checked right before a change is proposed.
//!
//! The monotonic clocks of members must run at about the same rate. They need not show the same time, and may stop
//! while their machine is suspended. Raft's safety does not depend on these leases.

mod acquired;
mod granted;
mod origin;
mod rhythm;
mod tenure;
#[cfg(test)]
pub(crate) mod tests;

pub use acquired::renew_tickets_until;
pub(crate) use acquired::{Ticket, TicketRefusal};
pub(crate) use granted::TicketState;
pub use origin::Origin;
pub(crate) use rhythm::PROMPT;
pub use tenure::{Tenure, Tenures};

use crate::liveness::{Evidence, ExpiredLeases, Liveness};
use crate::peer::{Class, PeerError, Peers};
use crate::timing::Timing;
use acquired::AcquiredLease;
use granted::GrantedLeases;
use parking_lot::{Mutex, RwLock};
use proto::forward_client::ForwardClient;
use proto::{RenewRequest, RenewResponse};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::next_tick;
use storage::ids::NodeId;
use storage::planted::{self, Bug};
use tenure::TenureKeeper;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// A stream of lease renewals is reopened once this many renewals have got no response.
const MAX_IN_FLIGHT: usize = 12;

/// The leases of this node. It holds a lease from every other member, and grants a lease to every other member.
pub struct Leases {
    me: NodeId,
    /// A random number that distinguishes this process from earlier processes of the same node.
    run: u64,
    timing: Timing,
    by_grantor: RwLock<BTreeMap<NodeId, Arc<AcquiredLease>>>,
    granted: Arc<GrantedLeases>,
    keeper: Mutex<TenureKeeper>,
    /// Signals that this node has acquired a lease that was missing or had expired.
    acquired: watch::Sender<()>,
    liveness: Liveness,
}

impl Leases {
    pub(crate) fn new(me: NodeId, timing: Timing, tenures: Tenures, liveness: Liveness) -> Self {
        Self {
            me,
            run: rand::random(),
            timing,
            by_grantor: RwLock::default(),
            granted: Arc::new(GrantedLeases::new()),
            keeper: Mutex::new(TenureKeeper::new(tenures, timing.lease())),
            acquired: watch::Sender::default(),
            liveness,
        }
    }

    pub(crate) fn duration(&self) -> Duration {
        self.timing.lease()
    }

    /// Whether this node or another member is pausing within its lease, or has only just resumed. Requests that clients
    /// sent in time may then still be on their way. One member's pause counts for a lease at most.
    pub fn shows_pause(&self) -> bool {
        self.by_grantor.read().values().any(|lease| lease.shows_pause())
    }

    /// How many tenures of this node have ended.
    pub fn ended_tenures(&self) -> u64 {
        self.keeper.lock().ended_tenures
    }

    /// A channel that signals when this node has acquired a lease. A caller that got [`TicketRefusal::NoLease`]
    /// should then try again.
    pub(crate) fn acquired(&self) -> watch::Receiver<()> {
        self.acquired.subscribe()
    }

    /// Issues a ticket for a change that the current task forwards to `to`.
    pub(crate) fn ticket(&self, to: NodeId) -> Result<Ticket, TicketRefusal> {
        let lease = self.lease_from(to).ok_or(TicketRefusal::NoLease)?;
        lease.ticket(Origin::current())
    }

    /// Returns a token that is cancelled the next time that this node's lease at the member `node` expires.
    pub fn expiry(&self, node: NodeId) -> CancellationToken {
        // If `node` has only just joined, this node may not track a lease for it yet. Start tracking one in that case.
        self.lease_from(node).unwrap_or_else(|| self.add_member(node)).expiry()
    }

    /// Reports that the process of the member `node` has ended. This has two effects:
    ///
    /// - This node stops waiting for the fences of revoked tickets that it sent to `node`, which can't execute them any
    ///   more.
    /// - The tickets that `node` has issued become invalid, because its clients continue at other members.
    pub fn member_ended(&self, node: NodeId) {
        self.granted.end_tickets(node);
        if let Some(lease) = self.lease_from(node) {
            lease.grantor_ended();
        }
    }

    /// The `Origin` for a change that `from` has forwarded. Work with this origin may be proposed only while `ticket`
    /// is valid.
    pub(crate) fn origin(&self, from: NodeId, ticket: proto::Ticket) -> Origin {
        Origin::member(self.granted.clone(), from, ticket)
    }

    pub(crate) fn ticket_state(&self, from: NodeId, ticket: proto::Ticket) -> TicketState {
        self.granted.state_of(from, ticket)
    }

    /// Renews the lease that the member `to` holds at this node, or grants a new one. Returns the response to
    /// `request`.
    pub(crate) fn grant(&self, to: NodeId, request: RenewRequest) -> RenewResponse {
        let known = request.lease;
        let (lease, clock_ms) = self.granted.renew(to, request);
        if lease != known {
            self.report_expiries();
            // `to` has just been granted a new lease, so it has started or reconnected. The lease that this node holds
            // at `to` has then probably expired too, so renew it at once.
            if let Some(lease) = self.lease_from(to) {
                lease.hurry();
            }
        }
        let run = self.run;
        RenewResponse { run, lease, clock_ms }
    }

    fn lease_from(&self, node: NodeId) -> Option<Arc<AcquiredLease>> {
        self.by_grantor.read().get(&node).cloned()
    }

    /// Keeps renewing this node's lease at each other member, and watches for leases that expire. Runs until the future
    /// is dropped. `voters` returns the voters of the catalog.
    pub(crate) async fn run(self: Arc<Self>, peers: Peers, voters: impl Fn() -> Vec<NodeId>) {
        let renew = |node| self.clone().renew(peers.clone(), node, self.add_member(node));
        let renewals = peers.for_each_member("lease-renewal", renew, |_| {});
        let expiries = async {
            let mut addresses = peers.addresses();
            loop {
                let members = addresses.borrow_and_update().clone();
                self.by_grantor.write().retain(|node, _| members.contains_key(node));
                self.granted.forget_expired_unless(|node| members.contains_key(&node));
                self.liveness.retain(|node| members.contains_key(&node));
                self.keeper.lock().voters = voters();
                let next = self.check_expiries();
                tokio::select! {
                    () = sleep_until(next), if !members.is_empty() => {}
                    changed = addresses.changed() => if changed.is_err() { return },
                }
            }
        };
        futures::future::join(renewals, expiries).await;
    }

    fn add_member(&self, node: NodeId) -> Arc<AcquiredLease> {
        let new = || Arc::new(AcquiredLease::new(self.timing));
        self.by_grantor.write().entry(node).or_insert_with(new).clone()
    }

    /// Checks whether any lease or this node's tenure has expired, and handles the expiry. Returns the time of the next
    /// check.
    fn check_expiries(&self) -> Instant {
        self.update_tenure();
        self.report_expiries();
        let leases = self.by_grantor.read();
        let expiries = leases.values().filter_map(|lease| lease.check_expiry());
        let expiries = expiries.chain(self.granted.next_expiry());
        expiries.fold(next_tick(self.timing.renewal_interval()), Instant::min)
    }

    #[allow(clippy::readonly_write_lock)]
    fn report_expiries(&self) {
        if planted::has(Bug::WaitsForSilentLeader) {
            return;
        }
        // The write lock keeps an older observation of another thread from replacing a newer one.
        let leases = self.by_grantor.write();
        let granted = self.granted.expired();
        for (node, lease) in leases.iter() {
            let expired = ExpiredLeases {
                acquired: lease.is_overdue(),
                granted: granted.contains(node),
            };
            self.liveness.observe(*node, Evidence::Leases(expired));
        }
    }

    fn update_tenure(&self) {
        let mut keeper = self.keeper.lock();
        let leases = self.by_grantor.read();
        if leases.is_empty() {
            return keeper.continue_alone();
        }
        keeper.update(|voter| match leases.get(&voter) {
            Some(lease) => lease.renewed_at(),
            None => (voter == self.me).then(Instant::now),
        });
    }

    /// Keeps renewing this node's lease at `node`, and reconnects whenever the stream of renewals fails. Never returns.
    async fn renew(self: Arc<Self>, peers: Peers, node: NodeId, lease: Arc<AcquiredLease>) {
        loop {
            let Err(error) = self.renew_on_stream(&peers, node, &lease).await;
            tracing::debug!(%node, %error, "a stream of renewals has ended");
            // Pause before reconnecting, but reconnect at once if the member has just started.
            let _ = timeout(self.timing.renewal_interval(), lease.until_hurried()).await;
        }
    }

    /// Renews a lease over one stream, until the stream fails. Renewals are pipelined: each is sent without waiting for
    /// the previous response. So the lease stays valid even if a round trip takes most of its duration.
    async fn renew_on_stream(
        &self,
        peers: &Peers,
        node: NodeId,
        lease: &AcquiredLease,
    ) -> Result<Infallible, PeerError> {
        let silent = || PeerError::Unreachable("no reply to the renewals".into());
        let (renewals, outgoing) = mpsc::channel(MAX_IN_FLIGHT);
        let mut client = ForwardClient::new(peers.channel(node, Class::Urgent)?);
        let opened = timeout(self.timing.response(), client.renew(ReceiverStream::new(outgoing))).await;
        let mut replies = opened.map_err(|_| silent())??.into_inner();
        let mut in_flight = VecDeque::new();
        let mut due = Instant::now();
        while in_flight.len() < MAX_IN_FLIGHT {
            tokio::select! {
                reply = replies.message() => {
                    let (reply, (sequence, sent)) = reply?.zip(in_flight.pop_front()).ok_or_else(silent)?;
                    self.accept(lease, sequence, sent, reply);
                    continue;
                }
                () = sleep_until(due) => due = next_tick(self.timing.renewal_interval()),
                () = lease.until_hurried(), if in_flight.is_empty() => {}
            }
            let renewal = lease.next_request(self.run);
            in_flight.push_back((renewal.sequence, Instant::now()));
            renewals.try_send(renewal).map_err(|_| silent())?;
        }
        Err(silent())
    }

    /// Handles a member's response to a lease renewal, so that the lease can issue tickets.
    ///
    /// The response may show that this node was suspended, or is regaining contact after it lost its majority. The
    /// node's tenure is then ended first, so that stale client requests get no tickets from the renewed lease.
    fn accept(&self, lease: &AcquiredLease, sequence: u64, sent: Instant, reply: RenewResponse) {
        let was_expired = lease.check_expiry().is_none();
        if lease.shows_stopped_clock(reply) {
            self.keeper.lock().begin_next("its clock had stopped");
        } else if was_expired {
            self.keeper.lock().note_return();
        }
        lease.renewed(sequence, sent, reply);
        self.update_tenure();
        if was_expired {
            self.report_expiries();
            self.acquired.send_replace(());
        }
    }
}
