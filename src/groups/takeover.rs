//! Takes over the groups of a namespace, and makes sure that this node still coordinates them.
//!
//! A node that is cut off does not learn that it was replaced. It would keep members in a group that the new
//! coordinator has removed them from. So it confirms its lead with a majority before it answers, once in a while.

use super::answer::GroupError;
use super::coordinator::Coordinator;
use super::member::Millis;
use super::placement::group_of_reader;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;
use storage::ids::NamespaceId;

/// How long a confirmation of the lead is trusted, in milliseconds. Far below any session timeout.
const CONFIRMATION_LIFETIME: Millis = 1_000;
/// If the lead can't be confirmed for so many milliseconds, the groups leave memory. Their members must not expire
/// while their heartbeats are refused.
const MAX_UNCONFIRMED_MS: Millis = 2_000;
/// The pause before a takeover is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The last time that this node was sure to coordinate a namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmation {
    pub(super) term: u64,
    at: Millis,
}

/// Loads the groups of each namespace that this node begins to coordinate. Requests load their own group, but members
/// that have died must expire, too.
pub(super) async fn run(coordinator: Weak<Coordinator>) {
    let Some(groups) = coordinator.upgrade() else { return };
    let (mut routes, mut catalog) = (groups.broker.routes().changed(), groups.broker.catalog().changed());
    let unloaded = groups.unloaded.clone();
    drop(groups);
    let mut loaded = BTreeSet::new();
    while let Some(groups) = coordinator.upgrade() {
        let coordinated = groups.placement.coordinated_namespaces();
        loaded.retain(|key| coordinated.contains(key));
        for &(namespace, term) in &coordinated {
            if !loaded.contains(&(namespace, term)) && groups.load_all(namespace).await.is_ok() {
                loaded.insert((namespace, term));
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
    /// Loads all groups of the namespace that have members and are not in memory.
    pub(super) async fn load_all(&self, namespace: NamespaceId) -> Result<(), GroupError> {
        self.coordinated(Some(namespace)).await?;
        let positions = &self.broker.positions;
        for reader in positions.local_readers(namespace, |reader| !reader.members.is_empty()) {
            if let Some(group) = group_of_reader(&reader) {
                let mut groups = self.groups.lock();
                self.load(&mut groups, &(Some(namespace), group.into()))?;
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// The term in which this node coordinates the namespace, as confirmed a moment ago. Waits briefly for a range that
    /// is starting.
    pub(super) async fn coordinated(&self, namespace: Option<NamespaceId>) -> Result<u64, GroupError> {
        let term = self.placement.term(namespace);
        let Some(namespace) = namespace.filter(|_| term != Err(GroupError::NotCoordinator)) else {
            return term;
        };
        let confirmed = self.groups.lock().confirmed.get(&namespace).copied();
        match confirmed {
            Some(last) if term == Ok(last.term) && self.clock.now() < last.at + CONFIRMATION_LIFETIME => term,
            _ => self.confirm(namespace).await,
        }
    }

    /// Confirms with a majority that this node leads the coordinator range. Its copy then has all stored groups.
    /// Returns the term.
    pub(super) async fn confirm(&self, namespace: NamespaceId) -> Result<u64, GroupError> {
        let at = self.clock.now();
        // Boxed, because it is rare, and every request would have its size.
        if let Err(error) = Box::pin(self.broker.positions.read_barrier(namespace)).await {
            let last = self.groups.lock().confirmed.get(&namespace).copied();
            if last.is_some_and(|last| self.clock.now() > last.at + MAX_UNCONFIRMED_MS) {
                self.remove_where(|of, _| of == Some(namespace));
                self.unloaded.notify_one();
            }
            return Err(error.into());
        }
        let term = self.placement.term(Some(namespace))?;
        self.groups
            .lock()
            .confirmed
            .insert(namespace, Confirmation { term, at });
        Ok(term)
    }

    /// Confirms the lead before a refusal that costs a member its partitions: the member may know a newer coordinator.
    pub(super) async fn confirm_refusal(
        &self,
        namespace: Option<NamespaceId>,
        refusal: Option<GroupError>,
    ) -> Result<(), GroupError> {
        match namespace.filter(|_| refusal.is_some_and(GroupError::ends_membership)) {
            Some(namespace) => self.confirm(namespace).await.map(drop),
            None => Ok(()),
        }
    }
}
