//! Applies quotas to a connection. A request is answered at once, with the time that the client should wait. The
//! connection waits as long, in case the client does not (KIP-219).
//!
//! Only the member with the client's connection counts the bytes: not the leader that it forwards to.

use super::call::KafkaCall;
use auth::{QuotaClient, Subject};
use cluster::catalog::QuotaKind;
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// When a connection may go on after a fetch above its quota.
#[derive(Debug, Default)]
pub(crate) struct FetchThrottle(Mutex<Option<Instant>>);

/// The value of `throttle_time_ms`.
pub(crate) fn millis(delay: Duration) -> i32 {
    i32::try_from(delay.as_millis()).unwrap_or(i32::MAX)
}

impl KafkaCall {
    fn quota_client<'a>(&'a self, subject: &'a Subject) -> QuotaClient<'a> {
        let id = Some(self.client_id.as_deref().unwrap_or_default());
        QuotaClient { subject, id }
    }

    /// Counts a request of this size when it arrives, if it is a produce. The connection must then read nothing for
    /// [`Self::throttle`], so that the client's next requests take no memory here.
    pub fn charge_arrival(&mut self, bytes: usize) {
        if self.api.key == ApiKey::Produce && self.shared.is_authenticated(&self.peer) {
            let subject = self.peer.sign_in.subject();
            let quotas = &self.shared.auth.quotas;
            self.throttle = quotas.charge(self.quota_client(&subject), QuotaKind::Write, bytes);
        }
    }

    /// Most bytes of records in a fetch response: those of one second. So the delays stay short.
    pub fn fetch_quota(&self) -> usize {
        let quotas = &self.shared.auth.quotas;
        let rate = quotas.rate(self.quota_client(&self.subject), QuotaKind::Read);
        rate.and_then(|rate| rate.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Counts the records of a fetch response. Returns how long the next request will wait.
    pub fn charge_fetch(&self, bytes: usize) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        let quotas = &self.shared.auth.quotas;
        let delay = quotas.charge(self.quota_client(&self.subject), QuotaKind::Read, bytes);
        *self.peer.fetch_throttle.0.lock() = (!delay.is_zero()).then(|| Instant::now() + delay);
        delay
    }

    /// Waits for the delay of the connection's last fetch, unless the node stops.
    pub async fn wait_for_quota(&self) {
        let until = self.peer.fetch_throttle.0.lock().take();
        if let Some(until) = until {
            Box::pin(self.shared.stopping.run_until_cancelled(sleep_until(until))).await;
        }
    }
}
