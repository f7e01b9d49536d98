//! Quotas: how they apply to scripts, and INFO FOR QUOTAS.
//!
//! A statement is charged for the bytes that the broker has loaded and stored for it, also if it fails. A user who
//! exceeds a quota is throttled by a delay. It comes before a script that reads, and after one that writes messages.
//! It never comes between statements, because the script would hold its results in memory, and the locks of its queues.

use super::super::error::ErrorKind;
use super::super::print_statement::quota_entity;
use super::super::value::Value;
use super::Engine;
use auth::{Caller, QuotaClient};
use broker::StorageUse;
use broker::work::Meter;
use cluster::catalog::{CatalogState, QuotaKind};
use std::time::Duration;

/// The rate quotas that a statement waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cost {
    /// The statement is not charged, and never waits. It must stay usable to diagnose and end an overload.
    Free,
    Read,
    /// The statement stores about as much as its text holds, so the limit on a script's size bounds its work.
    Write,
    ReadAndWrite,
}

impl Cost {
    fn quotas(self) -> &'static [QuotaKind] {
        match self {
            Self::Free => &[],
            Self::Read => &[QuotaKind::Read],
            Self::Write => &[QuotaKind::Write],
            Self::ReadAndWrite => &[QuotaKind::Read, QuotaKind::Write],
        }
    }
}

/// What [`Throttle::charge`] has found.
pub(super) struct Charge {
    /// How long the user must wait to be within its write quota again.
    pub(super) write_delay: Duration,
    /// See [`broker::work::Work::has_changed`].
    pub(super) has_changed: bool,
}

/// Applies the quotas of one caller.
#[derive(Clone, Copy)]
pub(super) struct Throttle<'e> {
    pub(super) engine: &'e Engine,
    pub(super) caller: &'e Caller,
}

impl Throttle<'_> {
    fn client(&self) -> QuotaClient<'_> {
        let subject = &self.caller.subject;
        QuotaClient { subject, id: None }
    }

    /// Returns how long the user must wait to have paid for its earlier work. Fails if that would take too long.
    pub(super) fn admit(self, cost: Cost) -> Result<Duration, ErrorKind> {
        let mut delay = Duration::ZERO;
        for kind in cost.quotas() {
            let admitted = self.engine.auth.quotas.admit(self.client(), *kind);
            delay = delay.max(admitted.map_err(|_| ErrorKind::AboveQuota)?);
        }
        Ok(delay)
    }

    /// Sleeps for `delay`. Returns early if the client disconnects or the node stops.
    pub(super) async fn sleep(self, delay: Duration) {
        if !delay.is_zero() {
            self.caller.meter.count_throttle(delay);
            let slept = self.caller.disconnected.run_until_cancelled(tokio::time::sleep(delay));
            self.engine.stopping.run_until_cancelled(slept).await;
        }
    }

    /// Runs `step`, and then charges the broker's work for it.
    pub(super) async fn charge<T>(self, cost: Cost, step: impl Future<Output = T>) -> (T, Charge) {
        let meter = Meter::default();
        let output = meter.scope(step).await;
        let work = meter.take();
        let charge = |kind, bytes| {
            if cost == Cost::Free || bytes == 0 {
                return Duration::ZERO;
            }
            self.engine.auth.quotas.charge(self.client(), kind, bytes)
        };
        charge(QuotaKind::Read, work.loaded);
        let charge = Charge {
            write_delay: charge(QuotaKind::Write, work.stored),
            has_changed: work.has_changed,
        };
        (output, charge)
    }

    /// Lowers `bytes` to what the user may read in one second, as for a Kafka fetch. For statements that may return
    /// less than they could, and whose client then continues.
    pub(super) fn limit_load(self, bytes: usize) -> usize {
        let rate = self.engine.auth.quotas.rate(self.client(), QuotaKind::Read);
        rate.map_or(bytes, |rate| bytes.min(rate.try_into().unwrap_or(usize::MAX)))
    }

    /// Fails if the client has disconnected. A statement that reads in several steps calls this before each.
    pub(super) fn check_connected(self) -> Result<(), ErrorKind> {
        if self.caller.disconnected.is_cancelled() {
            return Err(ErrorKind::Unavailable("the client has disconnected".to_owned()));
        }
        Ok(())
    }
}

pub(super) fn info_quotas(state: &CatalogState, storage: &StorageUse) -> Value {
    let rows = state.quotas().map(|(entity, rates)| {
        let rate = |kind| Value::from(rates.get(&kind).copied());
        let stored = state.quota_scope(entity).and_then(|scope| storage.bytes(scope));
        Value::object([
            ("for", quota_entity(entity).into()),
            ("read", rate(QuotaKind::Read)),
            ("storage", rate(QuotaKind::Storage)),
            ("stored", stored.into()),
            ("write", rate(QuotaKind::Write)),
        ])
    });
    Value::Array(rows.collect())
}
