//! Applies quotas to a connection (KIP-219).
//!
//! A produce gets its response at once, with the time that the client should wait. The connection then reads nothing
//! for that time, in case the client does not wait. A fetch gets no records while its quota is in debt.
//!
//! Only the member with the client's connection counts the bytes. The leader to which it forwards does not.

use super::call::KafkaCall;
use auth::{AboveQuota, QuotaClient, Subject};
use cluster::catalog::QuotaKind;
use kafka_protocol::messages::ApiKey;
use std::time::Duration;

/// The longest time for which a quota delays a fetch, or makes the client wait before its next fetch. It is short, so
/// that no fetch times out, and each consumer that shares the quota soon gets another turn.
const MAX_FETCH_DELAY: Duration = Duration::from_millis(500);

/// Converts a delay to the value of `throttle_time_ms`.
pub(crate) fn millis(delay: Duration) -> i32 {
    i32::try_from(delay.as_millis()).unwrap_or(i32::MAX)
}

impl KafkaCall {
    fn quota_client<'a>(&'a self, subject: &'a Subject) -> QuotaClient<'a> {
        let id = Some(self.client_id.as_deref().unwrap_or_default());
        QuotaClient { subject, id }
    }

    /// If this request is a produce, charges its `bytes` to the write quota. The connection must then read nothing for
    /// the duration in [`Self::throttle`], so that the client's next requests take no memory on this node.
    ///
    /// # Errors
    /// The client is too far above its quota, and the connection must close. The client then resends its in-flight
    /// requests in order.
    pub fn charge_arrival(&mut self, bytes: usize) -> Result<(), AboveQuota> {
        if self.api.key == ApiKey::Produce && self.shared.is_authenticated(&self.peer) {
            let quotas = &self.shared.auth.quotas;
            let subject = self.peer.authentication.subject();
            let client = self.quota_client(&subject);
            quotas.admit(client, QuotaKind::Write)?;
            self.throttle = quotas.charge(client, QuotaKind::Write, bytes);
            self.peer.meter.count_throttle(self.throttle);
        }
        Ok(())
    }

    /// Charges the `bytes` by which recompression has enlarged a produce to the write quota. Returns how long the
    /// client should wait. The connection pauses for these bytes when its next produce arrives.
    pub fn charge_growth(&self, bytes: usize) -> Duration {
        if bytes == 0 {
            return self.throttle;
        }
        let quotas = &self.shared.auth.quotas;
        quotas.charge(self.quota_client(&self.subject), QuotaKind::Write, bytes)
    }

    /// Applies the read quota before a fetch, and returns how many bytes of records the fetch may return: one second's
    /// worth of the quota. If the client has exceeded its quota, first sleeps until the client may read again.
    ///
    /// If that would take longer than `MAX_FETCH_DELAY`, returns `None` after `MAX_FETCH_DELAY`. The fetch then gets no
    /// records.
    pub async fn fetch_quota(&self) -> Option<usize> {
        let quotas = &self.shared.auth.quotas;
        let client = self.quota_client(&self.subject);
        let Some(rate) = quotas.rate(client, QuotaKind::Read) else {
            return Some(usize::MAX);
        };
        let debt = || quotas.admit(client, QuotaKind::Read).unwrap_or(Duration::MAX);
        let delay = debt();
        if !delay.is_zero() {
            self.peer.meter.count_throttle(delay.min(MAX_FETCH_DELAY));
            tokio::time::sleep(delay.min(MAX_FETCH_DELAY)).await;
        }
        // A fetch that has slept for its whole delay may read, even if other consumers have used up the shared quota
        // meanwhile. If the quota were checked again here, the fastest consumer would always get all of it.
        (delay <= MAX_FETCH_DELAY).then(|| rate.try_into().unwrap_or(usize::MAX))
    }

    /// Charges the records of a fetch response to the read quota. Returns how long the client should wait.
    pub fn charge_fetch(&self, bytes: usize) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        let quotas = &self.shared.auth.quotas;
        let delay = quotas.charge(self.quota_client(&self.subject), QuotaKind::Read, bytes);
        self.peer.meter.count_throttle(delay.min(MAX_FETCH_DELAY));
        delay.min(MAX_FETCH_DELAY)
    }
}
