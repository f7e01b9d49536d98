//! The read barrier: proves that this member's replica of the catalog is current.
//!
//! ```text
//!   callers --> next round --> read index from the catalog's leader --> applied here --> all callers of the round
//! ```
//!
//! The barrier writes nothing. A member runs one round at a time. A caller never joins the running round, because that
//! round's read index may be older than the call.

use super::CatalogFailure;
use super::CatalogState;
use super::handle::Catalog;
use crate::raft::ProposeError;
use parking_lot::Mutex;
use std::sync::Arc;
use storage::ids::SYSTEM_RANGE;
use storage::planted::{self, Bug};
use storage::tasks;
use tokio::sync::watch;
use tokio::time::timeout;

/// The channel on which callers wait for the next read barrier. That barrier starts when the running one ends. If it
/// succeeds, a value is sent, and if it fails, the sender is dropped. `None` while no barrier is running.
pub(super) type NextRound = Mutex<Option<watch::Sender<()>>>;

/// Rejected: this member's catalog may be outdated. Another member may be able to serve the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this member can't confirm with a majority that its catalog is current")]
pub struct Unconfirmed;

impl Catalog {
    /// Waits until [`Catalog::view`] contains every change that was committed before this call. Call this before
    /// deleting data because of a topic's settings: this member's catalog may be far behind, and show settings that
    /// have since changed.
    ///
    /// # Errors
    /// The catalog has no leader, or this node does not catch up in time.
    pub async fn read_barrier(&self) -> Result<(), CatalogFailure> {
        if self.range.leads_alone() {
            return Ok(());
        }
        let limit = self.timing().failover();
        if !self.lags() && matches!(timeout(limit, self.join_round().changed()).await, Ok(Ok(()))) {
            return Ok(());
        }
        let range = SYSTEM_RANGE;
        let leader = None;
        Err(ProposeError::NotLeader { range, leader }.into())
    }

    /// Waits for a read barrier, and returns the up-to-date state of the catalog. Use this state for a response that
    /// the client will not retry, so that an outdated catalog can't cause such a response.
    ///
    /// # Errors
    /// See [`Self::read_barrier`].
    pub async fn confirm(&self) -> Result<Arc<CatalogState>, Unconfirmed> {
        if !planted::has(Bug::UnconfirmedCatalog) {
            self.read_barrier().await.map_err(|_| Unconfirmed)?;
        }
        Ok(self.view())
    }

    /// Checks that a denied request was not denied because of outdated permissions. Waits for a read barrier, and
    /// returns whether users and permissions are still at `permissions_version`. If true, the denial is final. If
    /// false, the client must be told to retry.
    pub async fn confirms_denial(&self, permissions_version: u64) -> bool {
        self.range.leads_alone()
            || self
                .confirm()
                .await
                .is_ok_and(|view| view.progress().permissions_version == permissions_version)
    }

    fn join_round(&self) -> watch::Receiver<()> {
        let mut next = self.next_round.lock();
        if next.is_none() {
            // Read barriers run in their own task, because callers share them. A caller that is dropped or not polled
            // must not delay the others.
            tasks::spawn("catalog-barrier", self.clone().run_rounds());
        }
        next.get_or_insert_default().subscribe()
    }

    /// Runs one read barrier after another, each for all callers that were waiting when it began, until no caller is
    /// left.
    async fn run_rounds(self) {
        while let Some(callers) = self.begin_round() {
            tokio::select! {
                biased;
                () = callers.closed() => {}
                passed = timeout(self.timing().failover(), self.catch_up()) => if passed == Ok(true) {
                    callers.send_replace(());
                }
            }
        }
    }

    fn begin_round(&self) -> Option<watch::Sender<()>> {
        let mut next = self.next_round.lock();
        let callers = next.take().filter(|callers| !callers.is_closed())?;
        *next = Some(watch::Sender::default());
        Some(callers)
    }

    async fn catch_up(&self) -> bool {
        let Some(forward) = self.forward.load().upgrade() else {
            return self.range.read_barrier().await.is_ok();
        };
        match forward.read_index(SYSTEM_RANGE).await {
            Some(index) => self.range.wait_applied(index).await,
            None => false,
        }
    }
}
