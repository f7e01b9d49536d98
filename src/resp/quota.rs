//! Charges the bytes that the broker loads and stores for a connection to its user's quotas.

use super::call::RespPeer;
use super::errors::RespError;
use auth::QuotaClient;
use cluster::catalog::QuotaKind;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// What a connection has been charged.
#[derive(Default)]
pub(crate) struct Usage {
    /// The bytes that the running command has loaded. A transaction counts as one command.
    pub loaded: usize,
    /// For each quota, when the connection's last throttle ends.
    throttled_until: BTreeMap<QuotaKind, Instant>,
}

impl RespPeer {
    /// Fails if the user is far above one of these quotas.
    pub fn check_quotas(&self, kinds: &[QuotaKind]) -> Result<(), RespError> {
        if self.is_authenticated() {
            let subject = &self.subject();
            for kind in kinds {
                let admitted = self.shared.auth.quotas.admit(QuotaClient { subject, id: None }, *kind);
                admitted.map_err(RespError::try_again)?;
            }
        }
        Ok(())
    }

    /// Charges the work that was done since the last call.
    pub fn charge(&self) {
        let work = self.work.take();
        let mut usage = self.usage.lock();
        usage.loaded += work.loaded;
        for (kind, bytes) in [(QuotaKind::Read, work.loaded), (QuotaKind::Write, work.stored)] {
            if bytes > 0 {
                let subject = &self.subject();
                let quotas = &self.shared.auth.quotas;
                let delay = quotas.charge(QuotaClient { subject, id: None }, kind, bytes);
                usage.throttled_until.insert(kind, Instant::now() + delay);
                self.meter.count_throttle(delay);
            }
        }
    }

    /// How long a command that uses these quotas must wait.
    pub fn throttle(&self, kinds: &[QuotaKind]) -> Duration {
        let usage = self.usage.lock();
        let ends = kinds.iter().filter_map(|kind| usage.throttled_until.get(kind));
        ends.max().map_or(Duration::ZERO, |end| *end - Instant::now())
    }

    /// Call this before each load of stored batches. A small reply can take many large batches, so the limit on replies
    /// does not bound the work.
    ///
    /// # Errors
    /// The command has loaded more than a reply may hold, and its client is throttled or has ended its input. Up to
    /// that size a command always runs. It thus works with a low quota, and for a client that closes only its sending
    /// side.
    pub fn check_load(&self) -> Result<(), RespError> {
        self.charge();
        let max_bytes = self.shared.config.reply_bytes;
        let is_large = self.usage.lock().loaded > max_bytes;
        if is_large && (self.has_ended.load(Relaxed) || !self.throttle(&[QuotaKind::Read]).is_zero()) {
            return Err(RespError::invalid(format!(
                "a client that is above its quota, or has closed its connection, may load {max_bytes} bytes at a \
                 time; read fewer with COUNT"
            )));
        }
        Ok(())
    }
}
