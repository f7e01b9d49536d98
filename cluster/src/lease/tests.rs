//! Tests of leases between members. The tests deliver each message by hand.

use super::*;
use futures::FutureExt;
use tokio::time::advance;

const LEASE: Duration = Duration::from_secs(1);
const TIMING: Timing = Timing::new(LEASE);
const SENDER: NodeId = NodeId(1);
const RECEIVER: NodeId = NodeId(2);

/// Two members of a store that has three voters.
struct Pair {
    sender: Leases,
    receiver: Leases,
    lease: Arc<AcquiredLease>,
    tenures: Tenures,
}

/// A client of a member of a cluster. Its requests become late if it disconnects after a long wait.
pub(crate) fn abandonable_client() -> Origin {
    let tenures = Tenures::default();
    let mut keeper = tenure::TenureKeeper::new(tenures.clone(), 3600 * LEASE);
    keeper.voters = vec![SENDER];
    keeper.update(|_| Some(Instant::now()));
    Origin::client(tenures.current())
}

impl Pair {
    fn new() -> Self {
        let tenures = Tenures::default();
        let sender = Leases::new(SENDER, TIMING, tenures.clone(), Liveness::default());
        sender.keeper.lock().voters = [1, 2, 3].map(NodeId).into();
        let pair = Self {
            lease: sender.add_member(RECEIVER),
            sender,
            receiver: Leases::new(RECEIVER, TIMING, Tenures::default(), Liveness::default()),
            tenures,
        };
        pair.renew();
        pair
    }

    fn renew(&self) {
        self.renew_with_clock_ahead(0);
    }

    fn renew_with_clock_ahead(&self, ms: u64) {
        let request = self.lease.next_request(self.sender.run);
        let sequence = request.sequence;
        let mut reply = self.receiver.grant(SENDER, request);
        reply.clock_ms += ms;
        self.sender.accept(&self.lease, sequence, Instant::now(), reply);
    }

    fn connect(&self) -> Origin {
        Origin::client(self.tenures.current())
    }

    fn ticket(&self, client: &Origin) -> Option<Ticket> {
        self.lease.clone().ticket(client.clone()).ok()
    }

    fn state(&self, ticket: proto::Ticket) -> TicketState {
        self.receiver.ticket_state(SENDER, ticket)
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_waits_until_the_receiver_knows_of_a_revoked_ticket() {
    let pair = Pair::new();
    let client = pair.connect();
    let [first, second, third] = [(); 3].map(|()| pair.ticket(&client).unwrap());
    let ids = [&first, &second, &third].map(Ticket::id);
    let delayed = pair.lease.next_request(pair.sender.run);
    drop(second);
    assert_eq!(client.wait_for_fences().now_or_never(), None);
    pair.renew();
    assert_eq!(client.wait_for_fences().now_or_never(), Some(()));
    pair.receiver.grant(SENDER, delayed);
    let expected = [TicketState::Open, TicketState::Revoked, TicketState::Open];
    assert_eq!(ids.map(|id| pair.state(id)), expected);
    first.close();
    assert_eq!(client.wait_for_fences().now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn a_delayed_renewal_does_not_keep_a_ticket_beyond_its_fence() {
    let pair = Pair::new();
    let client = pair.connect();
    let ticket = pair.ticket(&client).unwrap();
    let id = ticket.id();
    let delayed = pair.lease.next_request(pair.sender.run);
    drop(ticket);
    advance(LEASE).await;
    pair.receiver.grant(SENDER, delayed);
    assert_eq!(pair.state(id), TicketState::Open);
    client.wait_for_fences().await;
    assert_eq!(pair.state(id), TicketState::Expired);
}

#[tokio::test(start_paused = true)]
async fn a_tenure_lasts_while_a_majority_responds_and_ends_with_a_freeze() {
    let pair = Pair::new();
    let client = pair.connect();
    let ticket = pair.ticket(&client).unwrap();
    for _ in 0..20 {
        advance(TIMING.renewal_interval()).await;
        pair.renew();
    }
    assert_eq!(pair.state(ticket.id()), TicketState::Open);
    advance(LEASE).await;
    assert!(client.is_late(), "before any timer has fired");
    pair.renew();
    assert_eq!(pair.state(ticket.id()), TicketState::Expired);
    assert!(pair.ticket(&client).is_none());
    assert!(pair.ticket(&pair.connect()).is_some());
}

#[tokio::test(start_paused = true)]
async fn connections_from_a_time_without_a_majority_end_with_it() {
    let pair = Pair::new();
    advance(LEASE).await;
    pair.sender.check_expiries();
    let client = pair.connect();
    for _ in 0..20 {
        advance(TIMING.renewal_interval()).await;
        pair.sender.check_expiries();
    }
    assert!(!client.is_late());
    pair.renew();
    assert!(client.is_late());
}

#[tokio::test(start_paused = true)]
async fn a_tenure_ends_if_the_own_clock_had_stopped() {
    let pair = Pair::new();
    let client = pair.connect();
    pair.renew_with_clock_ahead(2_000);
    assert!(client.is_late());
}

#[tokio::test(start_paused = true)]
async fn at_a_ready_member_only_a_disconnect_after_a_long_wait_revokes_tickets() {
    let pair = Pair::new();
    for (waited, expected) in [(Duration::ZERO, TicketState::Open), (LEASE, TicketState::Revoked)] {
        let client = pair.connect();
        let ticket = pair.ticket(&client).unwrap();
        client.note_disconnect(waited);
        pair.renew();
        assert_eq!(pair.state(ticket.id()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_after_a_failed_health_check_makes_requests_late() {
    let pair = Pair::new();
    let first = pair.connect();
    let second = pair.connect();
    pair.tenures.note_not_ready();
    first.note_disconnect(Duration::ZERO);
    assert!(first.is_late());
    for _ in 0..2 {
        advance(LEASE / 2).await;
        pair.renew();
    }
    second.note_disconnect(Duration::ZERO);
    assert!(!second.is_late());
}

#[tokio::test(start_paused = true)]
async fn an_unacknowledged_change_outlives_its_client_but_not_its_tenure() {
    let pair = Pair::new();
    let client = pair.connect();
    let unacknowledged = client.clone().unacknowledged();
    let tickets = [&client, &unacknowledged].map(|origin| pair.ticket(origin).unwrap());
    client.note_disconnect(LEASE);
    pair.renew();
    let states = tickets.each_ref().map(|ticket| pair.state(ticket.id()));
    assert_eq!(states, [TicketState::Revoked, TicketState::Open]);
    advance(2 * LEASE).await;
    assert!(unacknowledged.is_late());
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_from_a_member_with_closed_ports_makes_requests_late() {
    let pair = Pair::new();
    let client = pair.connect();
    pair.tenures.note_closed_ports();
    assert!(!client.is_late());
    client.note_disconnect(Duration::ZERO);
    assert!(client.is_late());
}

#[tokio::test(start_paused = true)]
async fn a_call_from_before_the_first_renewal_ends_with_the_lease() {
    let leases = Leases::new(SENDER, TIMING, Tenures::default(), Liveness::default());
    let expiry = leases.expiry(RECEIVER);
    leases.accept(
        &leases.add_member(RECEIVER),
        1,
        Instant::now(),
        RenewResponse::default(),
    );
    advance(LEASE).await;
    leases.check_expiries();
    assert!(expiry.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn a_pause_counts_until_shortly_after_its_end_or_until_the_lease_expires() {
    let pair = Pair::new();
    advance(LEASE * 3 / 5).await;
    assert!(pair.sender.shows_pause());
    pair.renew();
    assert!(pair.sender.shows_pause());
    advance(TIMING.renewal_interval()).await;
    assert!(!pair.sender.shows_pause());
    advance(LEASE).await;
    assert!(!pair.sender.shows_pause());
}

#[tokio::test(start_paused = true)]
async fn a_ticket_with_a_deadline_is_fenced_whenever_the_renewals_stop() {
    for renewals in 0..12 {
        let pair = Pair::new();
        let deadline = Instant::now() + LEASE;
        let issue = async { pair.ticket(&pair.connect()).unwrap() };
        let ticket = renew_tickets_until(deadline, issue).await;
        for _ in 0..renewals {
            advance(TIMING.renewal_interval()).await;
            pair.renew();
            assert!(Instant::now() > deadline || pair.state(ticket.id()) == TicketState::Open);
        }
        sleep_until(deadline + TIMING.ticket_validity()).await;
        assert_ne!(pair.state(ticket.id()), TicketState::Open, "{renewals}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_missed_deadline_revokes_the_later_tickets_of_its_connection() {
    let pair = Pair::new();
    let client = pair.connect();
    let earlier = pair.ticket(&client).unwrap();
    let missed = renew_tickets_until(Instant::now(), async { pair.ticket(&client).unwrap() }).await;
    let later = pair.ticket(&client).unwrap();
    let other = pair.ticket(&pair.connect()).unwrap();
    advance(TIMING.renewal_interval()).await;
    pair.renew();
    pair.renew();
    let states = || [&earlier, &later, &other].map(|ticket| pair.state(ticket.id()));
    let expected = [TicketState::Open, TicketState::Revoked, TicketState::Open];
    assert_eq!(states(), expected);
    missed.close();
    pair.renew();
    assert_eq!(states(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_renewed_at_once_after_a_pause() {
    let pair = Pair::new();
    assert!(pair.lease.until_hurried().now_or_never().is_none());
    advance(LEASE * 3 / 5).await;
    pair.renew();
    assert!(pair.lease.until_hurried().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_change_gets_no_ticket_that_could_outlast_its_fence() {
    let pair = Pair::new();
    let deadline = Instant::now();
    let issue = || renew_tickets_until(deadline, async { pair.ticket(&pair.connect()) });
    advance(TIMING.renewal_interval()).await;
    assert!(issue().await.is_some(), "the lease itself ends in time");
    pair.renew();
    assert!(issue().await.is_none());
}
