//! Contacts the nodes at members' addresses and adopts them into the store.
//!
//! When a member is newly declared or has gone silent, the catalog's leader calls `Hello` at the member's address. What
//! follows depends on the node that responds:
//!
//! - The node belongs to this store: the catalog records it as the member's node, or notes that it was contacted. The
//!   node then gets a replica of the catalog.
//! - The node belongs to another store that has declarations: a join error is reported.
//! - The node has no store, or an empty one: it is adopted, and restarts as a member of this store. If the member had a
//!   node before, that previous node has lost its disk, and is first removed from the member's catalog row.
//! - The node has a damaged data directory: it is adopted if the directory is this member's, and the store can do
//!   without the directory's data.
//!
//! A node that lost its disk has forgotten its votes, so it must never return under its old id.

use super::gossip::{ClusterView, Gossip};
use super::own_address;
use super::redundancy::{self, Loss};
use super::run::StoreHandles;
use crate::catalog::{CatalogCommand, CatalogState, Member, MemberCommand, MemberPhase};
use crate::failures::{Failures, Work};
use crate::peer::{DataDirState, FormerIds, Greeting};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{BrokerId, NodeId, SYSTEM_RANGE};
use storage::planted::{self, Bug};
use storage::tasks;
use uuid::Uuid;

/// The pause after contacting a member's address, before that address is contacted again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The same pause after a successful step of a new member's join.
const JOIN_DELAY: Duration = Duration::from_millis(200);

/// Tracks which declared members were contacted at their addresses, and why some of them can't join. Cheap to clone;
/// all clones share their state.
#[derive(Clone)]
pub(super) struct Adoptions {
    gossip: Gossip,
    /// The addresses that may be this node's own, best first.
    own_addresses: Arc<[String]>,
    known: Arc<Mutex<AdoptionState>>,
    /// Separate from the node's other failures, because health already reports the `join_errors`.
    failures: Failures,
}

#[derive(Default)]
struct AdoptionState {
    met: BTreeSet<NodeId>,
    join_errors: BTreeMap<BrokerId, String>,
    /// The members whose address is being contacted, or was contacted a moment ago. They are not contacted again
    /// meanwhile.
    busy: BTreeSet<BrokerId>,
}

/// What to do with the node that was found at a member's address.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// The node belongs to this store, and the member's entry in the catalog already names it.
    Met(NodeId),
    /// The node belongs to this store, and the member's entry in the catalog names no node yet.
    Bind(NodeId),
    /// The node has no declarations of its own, so the store can adopt it.
    Adopt(NodeId),
    /// A new node is at the member's address, and will replace the member's previous node. The value is the previous
    /// node, which must first be removed from the member's catalog row.
    Unbind(NodeId),
}

/// Decides what to do with the node that sent `greeting` from `member`'s address, or returns why it can't be adopted.
/// `was_member` is true if `member.node` has already joined the store, or was found at that address before.
/// `may_replace` checks whether the store can do without the replicas of the member's previous node.
fn judge(
    member: &Member,
    was_member: bool,
    greeting: &Greeting,
    state: &CatalogState,
    may_replace: impl Fn(NodeId, Loss) -> Result<(), String>,
) -> Result<Finding, String> {
    let node = greeting.node;
    // The error for a banned node advises the operator to empty its data directory. Don't give that advice for a node
    // that is in use by another store. Such a node can be banned here if this store is a copy of that store, on which
    // an operator has rehearsed a forced recovery.
    let is_in_other_store = greeting.data_dir == DataDirState::Occupied && greeting.store != state.incarnation();
    if state.is_banned(node) && !is_in_other_store {
        return Err(format!(
            "node {node} at this address was dropped from the store or lost its disk; start it with an empty data \
             directory and a new id"
        ));
    }
    if greeting.supported_store_version < state.store_version() {
        return Err(format!(
            "the store has version {}, but node {node} (tessaridb {}) supports only up to {}; upgrade that node",
            state.store_version(),
            greeting.build,
            greeting.supported_store_version
        ));
    }
    let stranger = || format!("another node, {node}, is at its address");
    if greeting.store == state.incarnation() {
        return match member.node {
            None => Ok(Finding::Bind(node)),
            Some(wanted) if wanted == node => Ok(Finding::Met(node)),
            Some(_) => Err(stranger()),
        };
    }
    let loss = match greeting.data_dir {
        DataDirState::Empty => Loss::Id,
        DataDirState::Unchecked => return Err(format!("node {node} is starting")),
        DataDirState::Occupied => {
            return Err(format!(
                "node {node} has declarations of its own (such as topics or users): it belongs to another store or \
                 incarnation"
            ));
        }
        DataDirState::Damaged(ids) => {
            check_owner(member, ids, state)?;
            Loss::DataDir {
                is_serving: false,
                can_replicate: !state.reassignments().is_paused,
            }
        }
    };
    let is_other_member = state.member(node).is_some_and(|known| known.broker != member.broker);
    let forgot = is_other_member || was_member && member.node == Some(node);
    if forgot && !planted::has(Bug::OldIdReturns) {
        return Err(format!(
            "node {node} lost its disk and its votes; start it without --node-id, or with a new id"
        ));
    }
    let may_replace = |old| may_replace(old, loss).map_err(|why| format!("{} and can't replace it: {why}", stranger()));
    match (member.node, greeting.data_dir.former_ids()) {
        // The member's catalog row names no node, and the new node has a damaged data directory. Take the id of the
        // previous node from that directory, and check that the store can do without the previous node's data.
        (None, Some(ids)) => may_replace(ids.node.unwrap_or(node)).map(|()| Finding::Adopt(node)),
        (None, None) => Ok(Finding::Adopt(node)),
        (Some(wanted), _) if wanted == node => Ok(Finding::Adopt(node)),
        (Some(old), ids) if was_member || ids.is_some() => may_replace(old).map(|()| Finding::Unbind(old)),
        (Some(_), _) => Err(stranger()),
    }
}

/// Refuses a damaged data directory whose ids show that it belongs to another store or to another member.
fn check_owner(member: &Member, ids: FormerIds, state: &CatalogState) -> Result<(), String> {
    if planted::has(Bug::AdoptsAnyDataDir) {
        return Ok(());
    }
    let is_own = |node: NodeId| match state.member(node) {
        Some(owner) => owner.broker == member.broker,
        // No member has the directory's node id. Accept the directory only if this member has no node now, and the
        // directory is known to be from this store: by its store id, or because this store has banned its node.
        None => member.node.is_none() && (ids.store.is_some() || state.is_banned(node)),
    };
    let owner = match (ids.store, ids.node) {
        (Some(store), _) if ids.store != state.incarnation() => format!("another store or incarnation, {store}"),
        (_, Some(node)) if !is_own(node) => format!("another node, {}", state.member_name(node)),
        _ => return Ok(()),
    };
    Err(format!(
        "the damaged data directory at its address belongs to {owner}; start the member on its own data directory, \
         or on an empty one"
    ))
}

/// Keeps a store from taking over another store's node after a forced recovery.
///
/// An operator may rehearse the recovery on a copy of the data, while the original store still runs at the addresses in
/// the catalog. This store is assumed to be such a copy if the recovered member no longer runs at its old address. The
/// check then fails until the operator declares `member`'s address again.
async fn check_inherited_address(store: &StoreHandles, state: &CatalogState, member: &Member) -> Result<(), String> {
    if member.inherited_at != member.at {
        return Ok(());
    }
    let has_moved = state
        .members()
        .any(|other| !other.is_lost && other.inherited_at.is_some() && other.inherited_at != other.at);
    if !has_moved
        && let Some(at) = state.member(store.peers.node()).and_then(|own| own.at.as_ref())
        && let Ok(greeting) = store.peers.hello(at, None).await
        && greeting.store == state.incarnation()
    {
        return Ok(());
    }
    Err(
        "this recovered store runs at a different address than the original, which may still use this address. \
         Declare the address of each member with ALTER REPLICA .. AT, even if it stays the same"
            .to_owned(),
    )
}

impl Adoptions {
    pub fn new(gossip: Gossip, own_addresses: Arc<[String]>) -> Self {
        let known = Arc::default();
        Self {
            gossip,
            own_addresses,
            known,
            failures: Failures::default(),
        }
    }

    /// The nodes that were contacted at a member's address, and were found to belong to this store.
    pub fn met(&self) -> BTreeSet<NodeId> {
        self.known.lock().met.clone()
    }

    /// Why declared members can't join, by broker id.
    pub fn join_errors(&self) -> BTreeMap<BrokerId, String> {
        self.known.lock().join_errors.clone()
    }

    /// Contacts the address of each member that has not joined or is silent, to look for a node that can join as that
    /// member. Returns at once, and works in the background.
    pub fn check_members(&self, store: &StoreHandles, me: NodeId, state: &CatalogState, seen: &ClusterView) {
        let Some(id) = state.incarnation() else { return };
        for member in state.members().filter(|member| member.phase != MemberPhase::Leaving) {
            let Some(at) = member.at.clone() else { continue };
            let known = &mut *self.known.lock();
            let joined = |node| member.phase == MemberPhase::Joined || seen.replica(SYSTEM_RANGE, node).is_some();
            // The member's current node, which a new node at the same address would replace. This includes a node that
            // was found there but has not finished joining, because it too may lose its disk.
            let former = member.node.filter(|node| joined(*node) || member.was_found);
            let is_there =
                |node| (former.is_none() || seen.live.contains(&node)) && (joined(node) || known.met.contains(&node));
            if member.node.is_some_and(|node| node == me || is_there(node)) || !known.busy.insert(member.broker) {
                continue;
            }
            let this = self.clone();
            let member = member.clone();
            let store = store.clone();
            tasks::spawn("adoption", async move {
                let greeting = store.peers.hello(&at, None).await;
                // A node that does not respond yet, or is starting, must be found as soon as it is ready.
                let is_ready = greeting
                    .as_ref()
                    .is_ok_and(|greeting| greeting.data_dir != DataDirState::Unchecked);
                let join_error = match greeting {
                    Ok(greeting) => this
                        .meet(&member, former.is_some(), greeting, &at, id, &store)
                        .await
                        .err(),
                    Err(error) => former.is_none().then(|| error.to_string()),
                };
                let work = Work::Adoption(member.broker);
                let pause = match &join_error {
                    Some(why) if is_ready => this.failures.note(work, why, RETRY_DELAY),
                    None if former.is_none() => JOIN_DELAY,
                    _ => RETRY_DELAY,
                };
                if join_error.is_none() {
                    this.failures.clear(work);
                }
                this.note(&member, &at, join_error);
                tokio::time::sleep(pause).await;
                this.known.lock().busy.remove(&member.broker);
            });
        }
    }

    fn note(&self, member: &Member, at: &str, join_error: Option<String>) {
        let broker = member.broker;
        let join_errors = &mut self.known.lock().join_errors;
        let before = join_errors.remove(&broker);
        if let Some(why) = join_error {
            if before.as_ref() != Some(&why) {
                tracing::warn!(member = member.name.as_deref(), at, why, "a member cannot join");
            }
            join_errors.insert(broker, why);
        }
    }

    async fn meet(
        &self,
        member: &Member,
        was_member: bool,
        greeting: Greeting,
        at: &str,
        id: Uuid,
        store: &StoreHandles,
    ) -> Result<(), String> {
        // A member that restarts checks its data directory first. It does not need to join.
        if was_member && member.node == Some(greeting.node) && matches!(greeting.data_dir, DataDirState::Unchecked) {
            return Ok(());
        }
        let broker = member.broker;
        let state = store.catalog.view();
        let may_replace = |node, loss| redundancy::check_node(&state, &self.gossip.seen(), node, loss);
        let finding = judge(member, was_member, &greeting, &state, may_replace)?;
        if let Finding::Adopt(_) | Finding::Unbind(_) = finding {
            check_inherited_address(store, &state, member).await?;
        }
        let name = member.name.as_deref();
        let change = match finding {
            Finding::Met(node) => {
                if self.known.lock().met.insert(node) {
                    tracing::info!(member = name, %node, at, "contacted a member");
                }
                return Ok(());
            }
            Finding::Adopt(node) => {
                own_address::record(store, &self.own_addresses, at).await?;
                tracing::info!(member = name, %node, at, "adopting a node into the store");
                let adopted = store.peers.adopt(at, &greeting, id).await;
                return adopted.map_err(|error| error.to_string());
            }
            Finding::Bind(node) => {
                self.known.lock().met.insert(node);
                MemberCommand::Bind { broker, node }
            }
            Finding::Unbind(node) => {
                tracing::warn!(
                    member = name, %node, at,
                    "a member lost its disk: the node at its address replaces it"
                );
                MemberCommand::Unbind { broker, node }
            }
        };
        let proposed = store.catalog.propose(CatalogCommand::Member(change)).await;
        proposed.map(drop).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests;
