//! Checks that an intact data directory may still take part in its store. The checks run before any range starts.
//!
//! | the data directory | evidence | result |
//! |---|---|---|
//! | belongs to a member, and the cluster flags are missing | its catalog | the start fails |
//! | belongs to a dropped or lost node | another member | the start fails |
//! | has missed a rise of the store version, and this build is too old | another member | the start fails |
//! | is an old copy | another member has seen a longer write-ahead log | it counts as damaged |

use crate::data_dir::open::{Damaged, Storage};
use crate::join::{CATALOG_WAIT, NO_CATALOG, dropped};
use crate::peering::Peering;
use anyhow::{anyhow, ensure};
use cluster::catalog::{CatalogMachine, MemberPhase};
use cluster::peer::{DataDirState, Greeting, PeerError};
use futures::future::join_all;
use http_api::NotReadyReason;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use storage::ids::{NodeId, SYSTEM_RANGE};
use storage::machine::{Machine, NewerVersion};
use storage::planted::{self, Bug};
use storage::version::check_supported;
use tokio::time::Instant;
use uuid::Uuid;

/// The pause between two attempts to query the other members during the start.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The result of the `Hello` call to each address.
type Greetings = Vec<(String, Result<Greeting, PeerError>)>;

/// Checks that a node with this data directory may still be a member of its store. Also reads the store's id and the
/// members' addresses from the local catalog, and passes them to `peering`. Without `peering`, there must be no other
/// members, except lost ones if `ignores_lost` is set.
pub(crate) async fn run(
    storage: &Storage,
    node: NodeId,
    adopted: Option<Uuid>,
    peering: Option<&Peering>,
    ignores_lost: bool,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let mut catalog = CatalogMachine::open(storage.meta.clone())?;
    let marker = catalog.recovered();
    storage.host.apply_all(SYSTEM_RANGE, &mut catalog)?;
    let state = catalog.state();
    let voters = storage.host.surviving_replica(SYSTEM_RANGE, marker.as_deref())?.voters;
    let has_other_voters = voters.iter().flatten().any(|voter| *voter != node);
    if let Some(peering) = peering {
        peering.identity.expect(state);
        let greetings = ask_members(peering, has_other_voters, reason).await?;
        return check_greetings(peering, greetings, storage.host.wal().durable_end());
    }
    let has_other_members = state
        .members()
        .filter(|member| !(ignores_lost && member.is_lost))
        .any(|member| member.phase == MemberPhase::Joined && member.node != Some(node));
    let is_joining = adopted.is_some() && state.member(node).is_none();
    let advice = if state.members().any(|member| member.is_lost) {
        "To run it without them later, remove the other members with DROP REPLICA"
    } else {
        "To use a copy of it as a separate store, run `tessaridb unsafe-recover` on the copy first"
    };
    ensure!(
        !is_joining && !has_other_members && !has_other_voters,
        "this data directory belongs to {}, a member of a store with several members. Start it with \
         --cluster-address and the other cluster flags. {advice}",
        state.member_name(node)
    );
    Ok(())
}

/// Sends `Hello` to all members, to learn whether this data directory may still take part in the store. A member that
/// does not respond is ignored, and delays the start by at most three seconds.
///
/// `needs_others` is true if this node is not a majority by itself. It then repeats the calls until another node
/// responds or calls. Without these retries, a node that starts while the network is down would skip the check.
async fn ask_members(peering: &Peering, needs_others: bool, reason: &NotReadyReason) -> io::Result<Greetings> {
    let Peering {
        port, peers, identity, ..
    } = peering;
    let declared = identity.addresses().borrow().clone();
    let addresses: BTreeSet<&String> = declared.values().chain(&port.seeds).collect();
    if addresses.is_empty() || identity.node_status().borrow().store.is_none() {
        return Ok(Greetings::new());
    }
    // Answer the `Hello` calls of other members while asking them. Otherwise members that start at the same time would
    // all wait for each other's responses.
    let unchecked = port.serve_unjoined(peers.node(), DataDirState::Unchecked, |server| server)?;
    let started = Instant::now();
    loop {
        let was_called = unchecked.claimed.borrow().is_some();
        let greetings = join_all(addresses.iter().map(|at| peers.hello(at, None))).await;
        let has_response = greetings.iter().any(|response| match response {
            Ok(greeting) => greeting.node != peers.node(),
            Err(error) => matches!(error, PeerError::Dropped(_)),
        });
        if has_response || was_called || !needs_others {
            unchecked.serving.stop().await;
            return Ok(addresses.into_iter().cloned().zip(greetings).collect());
        }
        if started.elapsed() >= CATALOG_WAIT {
            reason.set(format!("{NO_CATALOG} (no other member responds)"));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn check_greetings(peering: &Peering, greetings: Greetings, log_end: u64) -> anyhow::Result<()> {
    let bugs = [
        Bug::StartsOutdated,
        Bug::ForgetsQuietly,
        Bug::OldIdReturns,
        Bug::KeepsIncarnation,
    ];
    if bugs.into_iter().any(planted::has) {
        return Ok(());
    }
    let store = peering.identity.node_status().borrow().store;
    check_store_version(store, &greetings)?;
    for (at, response) in greetings {
        match response {
            Err(PeerError::Dropped(_)) => return Err(dropped(peering.peers.node())),
            Ok(greeting) if greeting.store == store && greeting.caller_log_end > log_end => {
                let outdated = anyhow!("it is an old copy: the member at {at} has seen later writes of this node");
                return Err(outdated.context(Damaged));
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Fails if a member of this store has a store version that this build does not support. This node must then not run
/// its ranges, because it would ignore new fields in the requests of other members.
fn check_store_version(store: Option<Uuid>, greetings: &Greetings) -> Result<(), NewerVersion> {
    for (at, response) in greetings {
        if let Ok(greeting) = response
            && greeting.store == store
        {
            check_supported(format_args!("the member at {at}"), greeting.store_version)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_version_of_its_own_store_stops_a_node() {
        let stops = |store, store_version| {
            let greeting = Greeting {
                store: Some(Uuid::from_u128(store)),
                store_version,
                ..Greeting::default()
            };
            check_store_version(Some(Uuid::from_u128(7)), &vec![("a:1".to_owned(), Ok(greeting))]).is_err()
        };
        let supported = storage::version::SUPPORTED_STORE_VERSION;
        assert!(stops(7, supported + 1));
        assert!(!stops(7, supported) && !stops(8, supported + 1));
    }
}
