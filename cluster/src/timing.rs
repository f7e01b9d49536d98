//! All time limits on other members. There are three kinds:
//!
//! | kind | rule | with the default lease |
//! |---|---|---|
//! | on silence | follows the lease | [`Timing::lease`] 5 s, [`Timing::response`] 7 s |
//! | on work that includes a sync | allows several syncs of 2 s, whatever the lease | [`Timing::synced_response`] 8 s |
//! | on the wait for a leader | outlasts a failover | [`Timing::failover`] 18 s |
//!
//! Only the lease decides whether a member is [alive](crate::liveness). The other limits end single waits. Each is
//! longer than the lease, so that a pause which costs no lease costs no request either.

use std::ops::Range;
use std::time::Duration;
use storage::planted::{self, Bug};

/// The time limits that follow from this node's lease duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    lease: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(Self::DEFAULT_LEASE)
    }
}

impl Timing {
    /// The shortest lease that an operator may choose.
    pub const MIN_LEASE: Duration = Duration::from_millis(300);
    /// The lease behind a load balancer. It must expire before the balancer gives up on a member.
    pub const SHORT_LEASE: Duration = Duration::from_millis(1200);
    /// Long enough for the pauses that rented machines have.
    pub const DEFAULT_LEASE: Duration = Duration::from_secs(5);
    /// The longest lease that an operator may choose.
    pub const MAX_LEASE: Duration = Duration::from_secs(20);
    /// The longest sync that must cause neither an election nor a timeout between members.
    pub const SLOWEST_SYNC: Duration = Duration::from_secs(2);
    /// A write may have to wait for the sync in progress, and then for its own.
    const SLOWEST_WRITE: Duration = Self::SLOWEST_SYNC.saturating_mul(2);
    /// How long a stopping member may take to transfer its leaderships. A transfer takes four writes in a row: a test
    /// of the successor's disk, and the election. The rest allows for a successor that fails the test.
    pub const HAND_OVER: Duration = Self::SLOWEST_WRITE.saturating_mul(6);
    /// How long a link may fail before its calls take another path that works. This limit does not follow the lease,
    /// because it judges a link and not a member.
    pub(crate) const BYPASS_AFTER: Duration = Duration::from_secs(2);

    pub const fn new(lease: Duration) -> Self {
        Self { lease }
    }

    /// How long a member may be silent before the others continue without it.
    pub fn lease(self) -> Duration {
        self.lease
    }

    /// The interval between two renewals of a lease. It is a small part of the lease, so that a member can stall
    /// without losing it. It is at most a second, so that a member soon gets a new lease after an outage.
    pub(crate) fn renewal_interval(self) -> Duration {
        if planted::has(Bug::RenewsLate) {
            return self.lease * 3 / 4;
        }
        Duration::from_secs(1).min(self.lease / 5)
    }

    /// The interval of a leader's heartbeats. It stays short even if the lease is long, because heartbeats also
    /// announce commits to followers.
    pub(crate) fn heartbeat_interval(self) -> Duration {
        Duration::from_millis(400).min(self.lease / 3)
    }

    /// How long tickets stay valid after a renewal, and so the longest wait for a fence. The member that grants the
    /// lease measures this time from its response to the previous renewal. If it measured from the arrival of the new
    /// renewal, a network delay could keep tickets valid for longer than the lease's holder expects.
    pub fn ticket_validity(self) -> Duration {
        self.lease + self.renewal_interval()
    }

    /// The limit on a response that needs no sync, and on the age of a status report.
    pub fn response(self) -> Duration {
        self.lease + Duration::from_secs(2)
    }

    /// The limit on the response to an HTTP/2 ping. It has a floor, because a ping may queue behind bulk data.
    pub(crate) fn ping(self) -> Duration {
        self.lease.max(Duration::from_secs(4))
    }

    /// The limit on work for which members must sync: a commit, a vote, or a replica's catching up with a commit.
    pub fn synced_response(self) -> Duration {
        if planted::has(Bug::IgnoresSyncTime) {
            return self.lease;
        }
        self.response().max(2 * Self::SLOWEST_WRITE)
    }

    /// The limit on a request or response with megabytes of records, which may need the disk and a slow link.
    pub fn bulk_response(self) -> Duration {
        self.response().max(5 * Self::SLOWEST_WRITE)
    }

    /// The limit on a wait for a leader. The old leader's lease must expire. The election then takes three writes in a
    /// row: the candidate's vote, the voters' votes, and the first entry of the term.
    pub fn failover(self) -> Duration {
        self.ticket_validity() + 3 * Self::SLOWEST_WRITE
    }

    /// The limit on a whole request of a client, which may wait for a leader and then for a commit. It is no shorter
    /// than the usual request timeout of Kafka's clients.
    pub fn request(self) -> Duration {
        Duration::from_secs(30).max(self.failover() + self.synced_response())
    }

    /// The range from which Raft draws its election timeout. A follower whose leader is alive but sends no heartbeats
    /// waits for the end of this range, and then for the drawn time.
    pub(crate) fn election_timeout(self) -> Range<Duration> {
        self.synced_response()..self.synced_response() + Self::SLOWEST_SYNC
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_keep_their_order_with_every_lease() {
        for lease_ms in Timing::MIN_LEASE.as_millis()..=Timing::MAX_LEASE.as_millis() {
            let timing = Timing::new(Duration::from_millis(lease_ms as u64));
            let limits = [
                timing.heartbeat_interval(),
                timing.lease(),
                timing.ticket_validity(),
                timing.response(),
                timing.synced_response(),
                timing.election_timeout().end,
                timing.failover(),
                timing.request(),
            ];
            assert!(limits.is_sorted(), "{limits:?}");
            assert!(timing.lease() * 3 / 5 + timing.renewal_interval() < timing.lease());
        }
    }
}
