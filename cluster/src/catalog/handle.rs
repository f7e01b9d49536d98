//! The handle through which the node reads and changes the catalog.

use super::CatalogError;
use super::CatalogState;
use super::barrier::NextRound;
use super::machine::{CatalogMachine, PublishedCatalog};
use super::{CatalogCommand, CatalogReply, decode_result};
use crate::forward::{Forward, WeakForward};
use crate::raft::{Applied, ProposeError, Range};
use crate::timing::Timing;
use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use std::sync::Arc;
use storage::ids::SYSTEM_RANGE;
use storage::machine::LogIndex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Why a proposal to the catalog failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogFailure {
    /// The command was committed, but the state machine refused it.
    #[error(transparent)]
    Refused(#[from] CatalogError),
    /// The command was not applied, or its outcome is unknown.
    #[error(transparent)]
    Range(#[from] ProposeError),
}

/// A handle to the catalog. Cheap to clone.
#[derive(Clone)]
pub struct Catalog {
    pub(super) shared: Arc<PublishedCatalog>,
    pub(super) range: Range,
    pub(super) forward: Arc<ArcSwap<WeakForward>>,
    pub(super) next_round: Arc<NextRound>,
}

/// The handle through which a [`Catalog`] reads the state that a [`CatalogMachine`] publishes. Get it before the state
/// machine is moved into its range.
pub struct CatalogSource(Arc<PublishedCatalog>);

impl CatalogMachine {
    /// Returns the handle through which a [`Catalog`] reads the state that this machine publishes.
    pub fn source(&self) -> CatalogSource {
        CatalogSource(self.shared.clone())
    }
}

impl Catalog {
    /// Creates a handle to the catalog. `range` is the running system range, and `source` must come from that range's
    /// state machine.
    pub fn new(source: CatalogSource, range: Range) -> Self {
        Self {
            shared: source.0,
            range,
            forward: Arc::default(),
            next_round: Arc::default(),
        }
    }

    /// Called when the node stops: a checkpoint of the catalog then no longer waits for space on a full disk.
    pub fn close(&self) {
        self.shared.stop.cancel();
    }

    /// The time limits on other members.
    pub fn timing(&self) -> Timing {
        self.range.timing()
    }

    /// The free space of this node's disk.
    pub fn disk_space(&self) -> storage::wal::Space {
        self.range.space()
    }

    /// The current state. Never blocks; the returned view does not change.
    pub fn view(&self) -> Arc<CatalogState> {
        self.shared.view.load_full()
    }

    /// Watches the catalog for the changes that affect client connections. A change of users or permissions calls
    /// `on_users` and then `on_any`. A change of topics calls only `on_any`. Returns when the catalog is closed.
    pub async fn watch_access(&self, on_users: impl Fn(&CatalogState), on_any: impl Fn()) {
        let mut versions = self.changed();
        let mut before = self.view();
        while versions.changed().await.is_ok() {
            let now = self.view();
            let has_new_users = !now.has_users_of(&before);
            if has_new_users {
                on_users(&now);
            }
            if has_new_users || !now.has_topics_of(&before) {
                on_any();
            }
            before = now;
        }
    }

    /// Subscribes to changes of the catalog. The channel's value is the current catalog version.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.shared.version.subscribe()
    }

    /// Makes the catalog forward commands to its leader through `forward`. Until this call, commands succeed only if
    /// this node is the leader.
    pub fn forward_through(&self, forward: &Forward) {
        self.forward.store(Arc::new(forward.downgrade()));
    }

    /// Proposes a command. When this returns, [`Catalog::view`] contains its effect, unless this node lags far behind
    /// the leader.
    pub async fn propose(&self, command: CatalogCommand) -> Result<CatalogReply, CatalogFailure> {
        self.propose_at(command).await.map(|(_, reply)| reply)
    }

    /// Like [`Self::propose`], but also returns the command's index in the catalog's log.
    pub fn propose_at(
        &self,
        command: CatalogCommand,
    ) -> BoxFuture<'_, Result<(LogIndex, CatalogReply), CatalogFailure>> {
        Box::pin(async move {
            let command = command.encode()?;
            let Applied { index, response } = match self.forward.load().upgrade() {
                Some(forward) => {
                    let deadline = Instant::now() + self.timing().failover();
                    forward.propose(SYSTEM_RANGE, command, deadline).await?
                }
                None => self.range.submit(command).await?.await?,
            };
            let applied = timeout(self.timing().synced_response(), self.wait_applied(index));
            if applied.await.is_err() {
                tracing::warn!(?index, "this node's catalog lags behind the leader's");
            }
            let unreadable = ProposeError::Unknown("the catalog's response cannot be read");
            Ok((index, decode_result(&response).ok_or(unreadable)??))
        })
    }

    /// Like [`Self::read_barrier`], but only for the catalog's leader.
    ///
    /// # Errors
    /// This node does not lead the catalog.
    pub async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        self.range.read_barrier().await
    }

    /// Resolves once [`Catalog::view`] contains the entry at `index` of the catalog's log.
    pub async fn wait_applied(&self, index: LogIndex) {
        let mut applied = self.shared.applied.subscribe();
        // Ignore the result: the wait fails only if the channel's sender is dropped, and `self` keeps it alive.
        let _ = applied.wait_for(|applied| *applied >= index.0).await;
    }

    /// Waits until `find` returns something for [`Catalog::view`].
    pub async fn wait_for<T>(&self, find: impl Fn(&CatalogState) -> Option<T>) -> T {
        let mut changed = self.changed();
        loop {
            if let Some(found) = find(&self.view()) {
                return found;
            }
            // Ignore the result: the wait fails only if the channel's sender is dropped, and `self` keeps it alive.
            let _ = changed.changed().await;
        }
    }
}
