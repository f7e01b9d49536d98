//! Finds out whether silent members have moved, or run without their data. Every member searches by itself, because in
//! both cases the catalog may have no quorum.

use super::identity::Identity;
use crate::catalog::{CatalogCommand, CatalogState, Member, MemberChange, MemberCommand};
use crate::peer::{DataDirState, Greeting, Peers};
use crate::routes::{MemberStatus, MissingData};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use uuid::Uuid;

/// How often this node searches for silent members.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically searches for members that have gone silent. Tries the seed addresses and the addresses in the catalog.
/// Follows a member to another address only if seed addresses are configured. Never returns.
pub(super) async fn run(identity: &Identity, peers: &Peers) -> Infallible {
    loop {
        tokio::time::sleep(SEARCH_INTERVAL).await;
        search(identity, peers).await;
    }
}

async fn search(identity: &Identity, peers: &Peers) {
    let used = identity.addresses().borrow().clone();
    let live = identity.gossip.seen().live;
    let (heard, silent): (Vec<_>, Vec<_>) = used.iter().partition(|(node, _)| live.contains(node));
    if silent.is_empty() {
        identity.missing_data.lock().clear();
        return;
    }
    let declared = identity.declared.lock().clone();
    let mut candidates: BTreeSet<&String> = identity.seeds.iter().collect();
    candidates.extend(declared.values().chain(used.values()));
    candidates.retain(|candidate| heard.iter().all(|(_, at)| at != candidate));
    let ask = |at: &'_ String| {
        let at = at.clone();
        async move { peers.hello(&at, None).await.ok().map(|greeting| (at, greeting)) }
    };
    let responses = join_all(candidates.into_iter().map(ask)).await;
    let store = identity.node_status().borrow().store;
    let without_data = silent.iter().filter_map(|(node, used)| {
        let (_, greeting) = responses.iter().flatten().find(|(at, _)| at == *used)?;
        Some((**node, missing_data(greeting, store)?))
    });
    *identity.missing_data.lock() = without_data.collect();
    if identity.seeds.is_empty() {
        return;
    }
    for (node, used) in silent {
        let own = responses
            .iter()
            .flatten()
            .filter(|(_, greeting)| greeting.node == *node && greeting.store == store);
        let found: Vec<&String> = own.map(|(at, _)| at).collect();
        if let Some(at) = found.first().filter(|_| !found.contains(&used)) {
            tracing::warn!(
                member = peers.name_of(*node),
                at,
                before = used,
                "found a member at another address"
            );
            identity
                .moved
                .send_modify(|moved| drop(moved.insert(*node, (*at).clone())));
        }
    }
}

/// The command for `ALTER REPLICA name AT at`. No two members may have one address, so members that have swapped theirs
/// can't be declared one by one. If a member has moved to `at` or away from it, the command therefore also gives its
/// former holder the address where that was found, or else the one that becomes free.
pub fn address_command(state: &CatalogState, members: &MemberStatus, name: String, at: String) -> CatalogCommand {
    let alter = |(name, at)| {
        let change = MemberChange::At(at);
        CatalogCommand::Member(MemberCommand::Alter { name, change })
    };
    let found_at = |member: &Member| members.moved.get(&member.node?);
    let own = state.member_named(&name);
    let mut chain = vec![(name.clone(), at.clone())];
    while let Some((_, taken)) = chain.last()
        && let Some(holder) = state.members().find(|member| member.at.as_ref() == Some(taken))
        && let Some(holder_name) = holder
            .name
            .clone()
            .filter(|name| chain.iter().all(|(other, _)| other != name))
        && let Some(own) = own.filter(|own| chain.len() > 1 || found_at(own) == Some(&at) || found_at(holder).is_some())
        && let Some(next) = found_at(holder).or(own.at.as_ref())
    {
        chain.push((holder_name, next.clone()));
    }
    if chain.len() == 1 {
        return alter((name, at));
    }
    // The last member of the chain may take this member's address, so that is freed first.
    chain.push((name, "moving.invalid:1".to_owned()));
    CatalogCommand::Batch(chain.into_iter().rev().map(alter).collect())
}

/// Whether the node that has sent `greeting` from a member's address waits for the data of `store`.
fn missing_data(greeting: &Greeting, store: Option<Uuid>) -> Option<MissingData> {
    match greeting.data_dir {
        // The members of a store without declarations also call themselves empty.
        DataDirState::Empty => (greeting.store != store).then_some(MissingData::Empty),
        DataDirState::Damaged(_) => Some(MissingData::Damaged),
        DataDirState::Occupied | DataDirState::Unchecked => None,
    }
}
