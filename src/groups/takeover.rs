//! Takes over the groups of a group scope, and makes sure that this node still coordinates them.
//!
//! A node that is cut off does not learn that it was replaced as coordinator. It would keep serving members that the
//! new coordinator has removed. So before it responds, it confirms its leadership with a majority. A recent
//! confirmation is enough only for a request that goes on to write, because Raft refuses a former leader's writes.

use super::coordinator::Coordinator;
use super::coordinator::LiveGroups;
use super::member::Millis;
use super::placement::group_of_reader;
use super::results::GroupError;
use cluster::catalog::Scope;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

/// How long the coordinator trusts a confirmation that it still leads its range, in milliseconds. This is far below any
/// session timeout.
const CONFIRMATION_LIFETIME: Millis = 1_000;
/// If this node can't confirm for this many milliseconds that it leads a coordinator range, it removes the range's
/// groups from memory. This stops their session timers. Otherwise healthy consumers would time out, because the node
/// refuses their heartbeats while its leadership is unconfirmed.
const MAX_UNCONFIRMED_MS: Millis = 2_000;
/// The pause before a new coordinator retries loading its groups.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// When this node last confirmed that it leads a coordinator range, and in which term.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmation {
    pub(super) term: u64,
    at: Millis,
}

/// Loads all groups of each group scope that this node begins to coordinate. Loading a group at its first request is
/// not enough: a group whose members have all died gets no requests, so their sessions would never expire.
pub(super) async fn run(coordinator: Weak<Coordinator>) {
    let Some(groups) = coordinator.upgrade() else { return };
    let mut routes = groups.broker.routes().changed();
    let mut catalog = groups.broker.catalog().changed();
    let unloaded = groups.unloaded.clone();
    drop(groups);
    let mut loaded = BTreeMap::new();
    while let Some(groups) = coordinator.upgrade() {
        groups.note_nodes();
        let coordinated = groups.placement.coordinated_scopes();
        loaded.retain(|group_scope, term| coordinated.get(group_scope) == Some(term));
        for (&group_scope, &term) in &coordinated {
            if !loaded.contains_key(&group_scope) && groups.load_all(group_scope).await.is_ok() {
                loaded.insert(group_scope, term);
            }
        }
        drop(groups);
        tokio::select! {
            Ok(()) = routes.changed() => {}
            Ok(()) = catalog.changed() => {}
            () = tokio::time::sleep(RETRY_PAUSE), if loaded != coordinated => {}
            () = unloaded.notified() => loaded.clear(),
        }
    }
}

impl Coordinator {
    /// Loads all groups of the group scope that have members and are not in memory.
    async fn load_all(&self, group_scope: Scope) -> Result<(), GroupError> {
        self.coordinated(group_scope).await?;
        for reader in self
            .broker
            .committed_offsets
            .local_readers(group_scope.key(), |reader| !reader.members.is_empty())
        {
            if let Some(group) = group_of_reader(&reader) {
                self.load(&mut self.groups.lock(), &(group_scope, group.into()))?;
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// When, and in which Raft term, a majority last confirmed that this node leads the coordinator range of
    /// `group_scope`.
    pub(super) fn confirmation(&self, groups: &LiveGroups, group_scope: Scope) -> Option<Confirmation> {
        groups
            .confirmed
            .get(&self.placement.coordinator_range(group_scope)?)
            .copied()
    }

    /// The Raft term in which this node coordinates the group scope. Confirms the leadership with a majority, unless
    /// that was done within `CONFIRMATION_LIFETIME`. Waits briefly if the coordinator range is still starting.
    pub(super) async fn coordinated(&self, group_scope: Scope) -> Result<u64, GroupError> {
        let term = self.placement.term(group_scope);
        if term == Err(GroupError::NotCoordinator) || self.placement.storage(group_scope).is_none() {
            return term;
        }
        let confirmed = self.confirmation(&self.groups.lock(), group_scope);
        match confirmed {
            Some(last) if term == Ok(last.term) && self.clock.now() < last.at + CONFIRMATION_LIFETIME => term,
            _ => self.confirm(group_scope).await,
        }
    }

    /// Confirms with a majority that this node leads the coordinator range. This node's replica then has all stored
    /// groups. Returns the term.
    pub(super) async fn confirm(&self, group_scope: Scope) -> Result<u64, GroupError> {
        let at = self.clock.now();
        let range = self
            .placement
            .coordinator_range(group_scope)
            .ok_or(GroupError::NotCoordinator)?;
        // The future is boxed, because it would otherwise enlarge the future of every request.
        if let Err(error) = Box::pin(self.broker.committed_offsets.read_barrier(group_scope.key())).await {
            let last = self.confirmation(&self.groups.lock(), group_scope);
            if last.is_some_and(|last| self.clock.now() > last.at + MAX_UNCONFIRMED_MS) {
                self.groups.lock().confirmed.remove(&range);
                self.remove_where(|of, _| self.placement.coordinator_range(of) == Some(range));
                self.unloaded.notify_one();
            }
            return Err(error.into());
        }
        let term = self.placement.term(group_scope)?;
        self.groups.lock().confirmed.insert(range, Confirmation { term, at });
        Ok(term)
    }

    /// Like [`Self::coordinated`], but always confirms the leadership with a majority, even if that was done recently.
    /// Use it for responses that a client treats as final.
    pub(super) async fn coordinated_now(&self, group_scope: Scope) -> Result<u64, GroupError> {
        match (self.placement.term(group_scope), self.placement.storage(group_scope)) {
            (term @ Err(GroupError::NotCoordinator), _) | (term, None) => term,
            (_, Some(_)) => self.confirm(group_scope).await,
        }
    }

    /// If `refusal` would make a group member lose its partitions, confirms with a majority that this node is still the
    /// coordinator. Call this before sending the refusal: a newer coordinator might accept the member id and generation
    /// that this node refuses.
    pub(super) async fn confirm_refusal(
        &self,
        group_scope: Scope,
        refusal: Option<GroupError>,
    ) -> Result<(), GroupError> {
        if refusal.is_some_and(GroupError::ends_membership) && self.placement.storage(group_scope).is_some() {
            self.confirm(group_scope).await?;
        }
        Ok(())
    }
}
