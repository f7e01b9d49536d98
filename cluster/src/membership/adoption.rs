//! Contacts the nodes at members' addresses and adopts them into the store.
//!
//! ```text
//!   a member is declared, or silent --> dial AT, Hello. The node there
//!     belongs to this store:                 bind the row to it, or mark it as met --> system range
//!     belongs to another with declarations:  a join error
//!     has no store, or an empty one:         Adopt; it restarts as a member of this store
//!       and the row's node was a member:     that node lost its disk: Unbind first
//! ```
//!
//! A node that lost its disk has forgotten its votes, so it must never return under its old id.

use super::gossip::ClusterView;
use super::run::StoreHandles;
use crate::catalog::{CatalogCommand, CatalogState, Member, MemberCommand, MemberPhase};
use crate::ids::{BrokerId, NodeId, SYSTEM_RANGE};
use crate::peer::Greeting;
use crate::planted::{self, Bug};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// Pause before a node is contacted again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Nodes that were contacted, and the problems with others. Cheap to clone; all clones share their state.
#[derive(Clone, Default)]
pub(super) struct Adoptions {
    known: Arc<Mutex<AdoptionState>>,
}

#[derive(Default)]
struct AdoptionState {
    met: BTreeSet<NodeId>,
    join_errors: BTreeMap<BrokerId, String>,
    /// Rows being checked, or checked a moment ago.
    busy: BTreeSet<BrokerId>,
}

/// The action for the node found at a row's address.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// It belongs to this store and is the row's node.
    Met(NodeId),
    /// It belongs to this store, and the row does not name a node yet.
    Bind(NodeId),
    /// It has no declarations of its own.
    Adopt(NodeId),
    /// It has no declarations of its own, and it replaces the row's node, which was a member.
    Unbind(NodeId),
}

/// What to do with the node that sent `greeting`, or why it can't be adopted. `former`: set if the row's node was a
/// member and is silent. An error says why it can't be replaced now.
fn judge(
    member: &Member,
    former: Option<&Result<(), String>>,
    greeting: &Greeting,
    store: Uuid,
    state: &CatalogState,
) -> Result<Finding, String> {
    let node = greeting.node;
    if state.is_banned(node) {
        return Err(format!(
            "node {node} at this address was dropped from the store or lost its disk; start it with an empty folder and a new id"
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
    let another = state.member(node).is_some_and(|known| known.broker != member.broker);
    let forgot = (another || (former.is_some() && member.node == Some(node))) && !planted::has(Bug::OldIdReturns);
    match (greeting.store == Some(store), member.node) {
        (true, None) => Ok(Finding::Bind(node)),
        (true, Some(wanted)) if wanted == node => Ok(Finding::Met(node)),
        (false, _) if greeting.occupied => Err(format!("node {node} has declarations of its own")),
        (false, _) if forgot => Err(format!(
            "node {node} lost its disk and its votes; start it without --node-id, or with a new id"
        )),
        (false, None) => Ok(Finding::Adopt(node)),
        (false, Some(wanted)) if wanted == node => Ok(Finding::Adopt(node)),
        (false, Some(lost)) if former.is_some_and(Result::is_ok) => Ok(Finding::Unbind(lost)),
        (_, Some(_)) => Err(match former {
            Some(Err(why)) => format!("another node, {node}, is at its address and can't replace it: {why}"),
            _ => format!("another node, {node}, is at its address"),
        }),
    }
}

/// Whether the other members have all data of a node: a majority of every range that it should hold. A range that
/// was moved may still have its only copy there.
pub(super) fn is_replaceable(state: &CatalogState, seen: &ClusterView, node: NodeId) -> Result<(), String> {
    let others = seen.live.iter().filter(|other| **other != node);
    let damaged = others.filter(|other| seen.load(**other).is_some_and(|load| load.damaged_segments > 0));
    if damaged.count() > 1 {
        return Err(format!(
            "other members have damaged records, and node {node} may have the last sound copy. It waits for their repair"
        ));
    }
    let mut given = state
        .ranges()
        .filter(|row| !row.lost && !row.is_empty() && (row.moved || row.voters.contains(&node)));
    match given.find(|row| !seen.has_majority_without(row.id, node)) {
        None => Ok(()),
        Some(row) => {
            let otherwise = match row.voters.len() {
                1 => "drop the member and give up what only it had",
                _ => "run `tessaridb unsafe-recover` on the members that have a copy",
            };
            Err(format!(
                "range {} has no majority without node {node}. If that lasts, start that node on its old folder, or {otherwise}",
                row.id
            ))
        }
    }
}

impl Adoptions {
    /// Contacted nodes that belong to this store.
    pub fn met(&self) -> BTreeSet<NodeId> {
        self.known.lock().met.clone()
    }

    /// Why declared members can't join, by row.
    pub fn join_errors(&self) -> BTreeMap<BrokerId, String> {
        self.known.lock().join_errors.clone()
    }

    /// Checks rows that have not joined and members that are silent. Returns at once; the checks run in the background.
    pub fn check_members(&self, store: &StoreHandles, me: NodeId, state: &CatalogState, seen: &ClusterView) {
        let Some(id) = state.store() else { return };
        for member in state.members().filter(|member| member.phase != MemberPhase::Leaving) {
            let Some(at) = member.at.clone() else { continue };
            let known = &mut *self.known.lock();
            let joined = |node| member.phase == MemberPhase::Joined || seen.replica(SYSTEM_RANGE, node).is_some();
            // A node that was found may lose its disk before it has joined.
            let former = member.node.filter(|node| joined(*node) || member.was_found);
            let is_there =
                |node| (former.is_none() || seen.live.contains(&node)) && (joined(node) || known.met.contains(&node));
            if member.node.is_some_and(|node| node == me || is_there(node)) || !known.busy.insert(member.broker) {
                continue;
            }
            let former = former.map(|node| is_replaceable(state, seen, node));
            let (this, member, store) = (self.clone(), member.clone(), store.clone());
            tokio::spawn(async move {
                let join_error = this.meet(&member, former, &at, id, &store).await.err();
                this.note(member.broker, &at, join_error);
                tokio::time::sleep(RETRY_DELAY).await;
                this.known.lock().busy.remove(&member.broker);
            });
        }
    }

    fn note(&self, broker: BrokerId, at: &str, join_error: Option<String>) {
        let join_errors = &mut self.known.lock().join_errors;
        let before = join_errors.remove(&broker);
        if let Some(why) = join_error {
            if before.as_ref() != Some(&why) {
                tracing::warn!(%broker, at, why, "a member cannot join");
            }
            join_errors.insert(broker, why);
        }
    }

    async fn meet(
        &self,
        member: &Member,
        former: Option<Result<(), String>>,
        at: &str,
        id: Uuid,
        store: &StoreHandles,
    ) -> Result<(), String> {
        let greeting = match store.peers.hello(at, None).await {
            Ok(greeting) => greeting,
            Err(_) if former.is_some() => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        let broker = member.broker;
        let change = match judge(member, former.as_ref(), &greeting, id, &store.catalog.view())? {
            Finding::Met(node) => {
                if self.known.lock().met.insert(node) {
                    tracing::info!(%node, at, "contacted a member");
                }
                return Ok(());
            }
            Finding::Adopt(node) => {
                tracing::info!(%node, at, "adopting a node into the store");
                let adopted = store.peers.adopt(at, node, id).await;
                return adopted.map_err(|error| error.to_string());
            }
            Finding::Bind(node) => MemberCommand::Bind { broker, node },
            Finding::Unbind(node) => {
                tracing::warn!(%node, at, "a member lost its disk: the node at its address replaces it");
                MemberCommand::Unbind { broker, node }
            }
        };
        let made = store.catalog.propose(CatalogCommand::Member(change)).await;
        made.map(drop).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
    use super::*;
    use crate::catalog::{Acknowledge, ReplicaSpec};

    const STORE: Uuid = Uuid::from_u128(1);

    fn state(node: Option<u128>) -> CatalogState {
        let mut state = CatalogState::default();
        let spec = ReplicaSpec {
            name: "two".into(),
            at: "two:1".into(),
            node: node.map(NodeId),
            ..ReplicaSpec::default()
        };
        let define = MemberCommand::Define {
            spec,
            if_not_exists: false,
        };
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        state.apply(CatalogCommand::Member(define)).unwrap();
        state
    }

    fn greeting(node: u128, store: Option<u128>, occupied: bool) -> Greeting {
        Greeting {
            version: 1,
            node: NodeId(node),
            store: store.map(Uuid::from_u128),
            build: "test".into(),
            occupied,
            supported_store_version: 1,
        }
    }

    /// The finding for node 2 at the address of a row that names `row`.
    fn finding(row: Option<u128>, store: Option<u128>, occupied: bool) -> Result<Finding, String> {
        let state = state(row);
        let greeting = greeting(2, store, occupied);
        judge(state.replica("two").unwrap(), None, &greeting, STORE, &state)
    }

    #[test]
    fn a_node_is_met_bound_adopted_or_left_alone() {
        assert_eq!(finding(Some(2), Some(1), true), Ok(Finding::Met(NodeId(2))));
        assert_eq!(finding(None, Some(1), true), Ok(Finding::Bind(NodeId(2))));
        for store in [None, Some(5)] {
            assert_eq!(finding(Some(2), store, false), Ok(Finding::Adopt(NodeId(2))));
            assert_eq!(finding(None, store, false), Ok(Finding::Adopt(NodeId(2))));
        }
        assert!(finding(Some(2), Some(5), true).is_err());
        assert!(finding(Some(3), None, false).is_err());
    }

    #[test]
    fn a_node_that_is_too_old_for_the_store_is_not_adopted() {
        let mut state = state(Some(2));
        let mut judge_at = |to| {
            let members = vec![NodeId(1), NodeId(2)];
            let raise = MemberCommand::RaiseVersion { to, members };
            state.apply(CatalogCommand::Member(raise)).unwrap();
            judge(
                state.replica("two").unwrap(),
                None,
                &greeting(2, None, false),
                STORE,
                &state,
            )
        };
        assert_eq!(judge_at(1), Ok(Finding::Adopt(NodeId(2))));
        let why = judge_at(2).unwrap_err();
        assert!(why.contains("version 2") && why.contains("upgrade that node"), "{why}");
    }

    /// The finding for another node at the address of member `two`, which is node 2 and silent.
    fn in_its_place(may: Result<(), String>, greeting: &Greeting) -> Result<Finding, String> {
        let mut state = state(Some(2));
        let joined = MemberCommand::Joined { node: NodeId(2) };
        state.apply(CatalogCommand::Member(joined)).unwrap();
        judge(state.replica("two").unwrap(), Some(&may), greeting, STORE, &state)
    }

    #[test]
    fn a_silent_member_is_replaced_by_an_empty_node_with_another_id_only() {
        for store in [None, Some(5)] {
            let blank = greeting(3, store, false);
            assert_eq!(in_its_place(Ok(()), &blank), Ok(Finding::Unbind(NodeId(2))));
            let refused = in_its_place(Err("range 1 has no leader".into()), &blank);
            assert!(matches!(refused, Err(why) if why.contains("range 1")));
        }
        // Silent for this member, but alive.
        assert_eq!(
            in_its_place(Ok(()), &greeting(2, Some(1), true)),
            Ok(Finding::Met(NodeId(2)))
        );
        for other in [
            // With its old id, or that of another member.
            greeting(2, None, false),
            greeting(1, None, false),
            greeting(3, Some(5), true),
            greeting(3, Some(1), true),
        ] {
            assert!(in_its_place(Ok(()), &other).is_err(), "{other:?}");
        }
    }

    #[test]
    fn a_member_with_the_only_copy_of_data_is_not_replaced() {
        let mut state = state(Some(2));
        let joined = MemberCommand::Joined { node: NodeId(2) };
        state.apply(CatalogCommand::Member(joined)).unwrap();
        let define = CatalogCommand::DefineNamespace {
            name: "n".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        };
        state.apply(define).unwrap();
        let mut status_report = StatusReport::default();
        let mut seen = ClusterView::default();
        let votes = ReplicaReport {
            voter: true,
            heard: true,
            ..ReplicaReport::default()
        };
        let report = RangeReport {
            usage: Default::default(),
            term: 1,
            members: [(NodeId(1), votes)].into(),
        };
        for range in state.ranges().filter(|row| !row.is_empty()).map(|row| row.id) {
            assert!(
                is_replaceable(&state, &seen, NodeId(2)).is_err(),
                "range {range} has no leader"
            );
            status_report.led.insert(range, report.clone());
            seen = ClusterView::new(
                [(NodeId(1), Arc::new(status_report.clone()))].into(),
                [NodeId(1)].into(),
            );
        }
        assert_eq!(is_replaceable(&state, &seen, NodeId(2)), Ok(()));
    }

    #[test]
    fn a_dropped_node_is_not_taken_back() {
        let mut state = state(Some(2));
        state
            .apply(CatalogCommand::Member(MemberCommand::Drop { name: "two".into() }))
            .unwrap();
        let other = self::state(None);
        let found = judge(
            other.replica("two").unwrap(),
            None,
            &greeting(2, None, false),
            STORE,
            &state,
        );
        assert!(found.is_err());
    }
}
