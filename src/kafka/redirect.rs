//! Decides when a client must turn to another member. Usually any member forwards any request.
//!
//! | this member | the client gets |
//! |---|---|
//! | is leaving the store | "not leader" for all that others lead. It might know no other member once this one is gone |
//! | has lost a leadership | "not leader" for a moment, or a hint. Forwarding would hide the new leader from the client |
//! | has no majority | its response, and then the connection closes (`barrier.rs`). Clients ask for leaders on the connections they have |

use crate::call::KafkaCall;
use cluster::catalog::MemberPhase;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::{NodeId, TopicId};
use tokio::time::Instant;

/// When clients are told of a lost leadership, counted from the loss. All members know the new leader by its start. By
/// its end, clients have refreshed their metadata anyway.
const NOTICE_PERIOD: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10 * 60);
/// How long requests are refused, so that none overtakes the first. A client that stays is served again afterwards.
const NOTICE_TIME: Duration = Duration::from_secs(1);
/// Most notices that a connection remembers. It gets no further ones until these are outdated.
const MAX_NOTICES: usize = 256;

/// A request that a client repeats at the leader, without an error for its application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Repeatable {
    /// A produce or a fetch. Some clients refresh their metadata topic by topic.
    Records(TopicId),
    /// The heartbeat of a group's member.
    Heartbeat,
}

/// The redirects of one connection.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    /// When each notice of a new leader began.
    notices: Mutex<HashMap<(Repeatable, NodeId), Instant>>,
    /// The correlation id of the last request that has arrived.
    last_request: AtomicI32,
}

impl Redirects {
    /// Notes that a request has arrived.
    pub fn note_request(&self, correlation: i32) {
        self.last_request.store(correlation, Relaxed);
    }

    /// Whether a request falls into the one notice of a leadership that was lost at `lost`.
    fn gives_notice(&self, request: Repeatable, leader: NodeId, lost: Instant) -> bool {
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
    /// Whether the client must send a request to `leader` itself. `request`: `None` if a refusal could harm the client.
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
        // A program that skips ApiVersions may not look for leaders either.
        let Some(request) = request.filter(|_| self.peer.library.get().is_some()) else {
            return false;
        };
        let lost = self.broker().routes().table().lost_leadership_to(leader);
        lost.is_some_and(|lost| self.peer.redirects.gives_notice(request, leader, lost))
    }

    /// Whether the response for a stored batch names `leader` (KIP-951). A producer without idempotence would reorder
    /// refused batches. librdkafka follows this hint, although Kafka sends it only with errors.
    ///
    /// Its next batch then goes to the leader, and would overtake those that wait here. So only the last response has a
    /// hint.
    pub(crate) fn hints_at(&self, leader: NodeId) -> bool {
        let lost = self.broker().routes().table().lost_leadership_to(leader);
        let is_last = self.peer.redirects.last_request.load(Relaxed) == self.correlation;
        is_last && lost.is_some_and(|lost| NOTICE_PERIOD.contains(&lost.elapsed())) && self.can_reach(leader)
    }

    /// Whether the client has another address for `leader` than for this member.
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
            let is_refused = || redirects.gives_notice(Repeatable::Heartbeat, NodeId(2), lost);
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
