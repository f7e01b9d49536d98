//! Decides when a client is redirected to another member. Usually there is no need, because any member forwards any
//! request. There are three exceptions:
//!
//! - This member is leaving the store. It returns "not leader" for partitions and groups that other members lead. The
//!   client then connects to those members before this one disappears.
//! - This member has lost a leadership. It returns "not leader" for a moment, or names the new leader in a successful
//!   response. If it only forwarded requests, the client would not learn of the new leader.
//! - This member has no majority. It responds and then closes the connection (`barrier.rs`). Otherwise the client would
//!   keep asking this member for leaders.

use crate::call::KafkaCall;
use broker::Broker;
use cluster::catalog::{Member, MemberPhase};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::{NodeId, TopicId};
use tokio::time::Instant;

/// After this node loses a range's leadership, it redirects clients to the new leader only within this time window.
/// Earlier, some members may not know the new leader yet. Later, clients have refreshed their metadata anyway.
const NOTICE_PERIOD: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10 * 60);
/// A client is redirected to a new leader by refusing one of its requests. For this long afterwards, the connection
/// also refuses requests of the same kind, so that a pipelined request can't overtake the refused one. If the client
/// stays connected, it is then served again.
const NOTICE_TIME: Duration = Duration::from_secs(1);
/// Maximum number of redirects that a connection remembers. At this limit, the client is not redirected again until
/// some of them have expired.
const MAX_NOTICES: usize = 256;

/// How long a stopping member should keep serving after it has transferred its leaderships, so that its clients are
/// redirected before the port closes. Zero if they have no other address to go to.
///
/// librdkafka tries to reconnect to a broker that it still takes for a leader. Each refusal quadruples its backoff, up
/// to 10 s, which it must wait out when the leaderships return.
pub fn redirect_time(broker: &Broker) -> Duration {
    let state = broker.catalog().view();
    let status = broker.routes().members();
    let Some(me) = state.member(broker.node()).filter(|_| status.no_majority.is_none()) else {
        return Duration::ZERO;
    };
    let has_other_address = |member: &Member| {
        let named = me.reported.listeners.keys().map(|name| Some(name.as_str()));
        named.chain([None]).any(|listener| {
            let addresses = me.kafka_address(listener).zip(member.kafka_address(listener));
            addresses.is_some_and(|(own, other)| own != other)
        })
    };
    if state.members().any(|member| has_other_address(member)) {
        NOTICE_PERIOD.start + NOTICE_TIME
    } else {
        Duration::ZERO
    }
}

/// A kind of request that is safe to refuse: the client repeats it at the leader, and its application sees no error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Repeatable {
    /// A produce or a fetch for this topic. Each topic is redirected separately, because some clients refresh their
    /// metadata topic by topic.
    Records(TopicId),
    /// A heartbeat from a member of a group.
    Heartbeat,
}

/// Tracks which requests of one connection were redirected to a new leader.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    /// For each kind of request and each new leader: when this member began to redirect such requests to that leader.
    notices: Mutex<HashMap<(Repeatable, NodeId), Instant>>,
    /// The correlation id of the last request that has arrived.
    last_request: AtomicI32,
}

impl Redirects {
    /// Notes that a request has arrived.
    pub fn note_request(&self, correlation: i32) {
        self.last_request.store(correlation, Relaxed);
    }

    /// Whether to refuse this request in order to redirect the client to `leader`. `lost` is the time at which `leader`
    /// took over a leadership from this member. After each takeover, requests are refused for at most one period of
    /// `NOTICE_TIME`.
    fn should_redirect(&self, request: Repeatable, leader: NodeId, lost: Instant) -> bool {
        let mut notices = self.notices.lock();
        match notices.get(&(request, leader)) {
            Some(began) if began.elapsed() < NOTICE_TIME => return true,
            Some(began) if *began > lost => return false,
            _ if !NOTICE_PERIOD.contains(&lost.elapsed()) => return false,
            _ => {}
        }
        notices.retain(|_, began| began.elapsed() < NOTICE_PERIOD.end);
        let has_capacity = notices.len() < MAX_NOTICES;
        if has_capacity {
            notices.insert((request, leader), Instant::now());
        }
        has_capacity
    }
}

impl KafkaCall {
    /// Whether to refuse a request instead of forwarding it, so that the client sends it to `leader` directly.
    /// `request` is the kind of request. It is `None` for a request that is not safe to refuse. Such a request is
    /// refused only if this member is leaving the store.
    pub(crate) fn must_redirect(&self, leader: NodeId, request: Option<Repeatable>) -> bool {
        if !self.can_reach(leader) {
            return false;
        }
        if self
            .view()
            .member(self.shared.node)
            .is_some_and(|member| member.phase == MemberPhase::Leaving)
        {
            return true;
        }
        // Do not redirect a client that skipped ApiVersions. Such a simple client may be unable to look up the new
        // leader.
        let Some(request) = request.filter(|_| self.peer.library.get().is_some()) else {
            return false;
        };
        let lost = self.broker().routes().table().lost_leadership_to(leader);
        lost.is_some_and(|lost| self.peer.redirects.should_redirect(request, leader, lost))
    }

    /// Whether a successful produce response should name `leader` as the partition's new leader (KIP-951). This hint
    /// redirects producers without idempotence. Redirecting them with an error could reorder their batches. librdkafka
    /// follows the hint even in a successful response, although Kafka sends it only with errors.
    ///
    /// Only the response to the connection's latest request has the hint. Otherwise the producer's next batch would go
    /// to the leader, and overtake batches that still wait on this node.
    pub(crate) fn hints_at(&self, leader: NodeId) -> bool {
        let lost = self.broker().routes().table().lost_leadership_to(leader);
        let is_last = self.peer.redirects.last_request.load(Relaxed) == self.correlation;
        is_last && lost.is_some_and(|lost| NOTICE_PERIOD.contains(&lost.elapsed())) && self.can_reach(leader)
    }

    /// Whether this client can connect to `leader` specifically: `leader` has an address on the client's listener, and
    /// does not share that address with this member.
    fn can_reach(&self, leader: NodeId) -> bool {
        let state = self.view();
        let address = |node| state.member(node)?.kafka_address(self.peer.listener.name.as_deref());
        address(leader).is_some_and(|at| Some(at) != address(self.shared.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_one_notice_for_each_lost_leadership() {
        let redirects = Redirects::default();
        for _ in 0..2 {
            let lost = Instant::now();
            let is_refused = || redirects.should_redirect(Repeatable::Heartbeat, NodeId(2), lost);
            assert!(!is_refused());
            advance(NOTICE_PERIOD.start).await;
            assert!(is_refused());
            advance(NOTICE_TIME / 2).await;
            assert!(is_refused());
            advance(NOTICE_TIME).await;
            assert!(!is_refused());
        }
    }
}
