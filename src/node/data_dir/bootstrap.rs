//! Decides whether a node with an empty data directory creates a store or waits to join one. The node may be a member
//! that lost its disk. Such a node must not create a store: what clients wrote to it would be lost when the node
//! rejoins its real store.
//!
//! ```text
//!   members of an existing store treat this node as one of them       --> wait to join that store
//!   --cluster-members: a listed node has declarations or damaged data --> wait to join its store
//!                      a listed node does not respond                 --> ask again
//!                      all listed nodes are empty, too                --> create a store, as they do
//!   without the flag                                                  --> refuse to start
//! ```

use crate::data_dir::adoption;
use crate::data_dir::{DataDir, identify};
use crate::peering::{PeerPort, wait_for_store};
use cluster::peer::{DataDirState, Greeting, PeerError, Peers};
use futures::future::join_all;
use http_api::NotReadyReason;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::time::sleep;

/// How often a node with an empty data directory repeats its requests to the other members, while it decides whether to
/// create a store.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Ends the reason why a node without its data is not ready. Only the members that have the catalog know more.
pub(super) const WHERE_TO_ASK: &str = "`tessaridb status` at a member that has its data says what prevents it. If most \
                                       members have lost their data, that needs `tessaridb unsafe-recover`";

/// Decides whether a node with an empty data directory creates a store or joins an existing one. Returns once the
/// directory may be opened. By then, the directory is either still empty (to create a store), or prepared for joining
/// the existing store.
pub(crate) async fn settle(
    data_dir: &DataDir,
    node_id: Option<NodeId>,
    port: &PeerPort,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let files = &*data_dir.files;
    let dir = &*data_dir.dir;
    if adoption::adopted(files, dir)?.is_some() || (port.claimed.is_none() && adoption::has_begun(files, dir)?) {
        return Ok(());
    }
    anyhow::ensure!(
        port.claimed.is_some() || !port.seeds.is_empty(),
        "{} is empty, so this node must ask the other members whether it belongs to their store: add \
         --cluster-members with the cluster addresses of all members, including this one",
        dir.display()
    );
    let id = identify(files, dir, node_id)?;
    let waiting = port.serve_unjoined(id, DataDirState::Empty, |server| server)?;
    let claim = async {
        match port.claimed {
            Some(store) => store,
            None => wait_for_store(waiting.claimed.clone()).await,
        }
    };
    let empty = async {
        match &port.seeds[..] {
            [] => std::future::pending().await,
            members => contact(&waiting.peers, members, reason).await,
        }
    };
    let store = tokio::select! {
        biased;
        store = wait_for_store(waiting.membership.wanted()) => Some(store),
        store = claim => {
            reason.set(format!(
                "store {store} has this node as a member, but the node's data directory is empty. It waits to join \
                 the store; {WHERE_TO_ASK}"
            ));
            Some(wait_for_store(waiting.membership.wanted()).await)
        }
        () = empty => None,
    };
    reason.clear();
    match store {
        Some(store) => {
            tracing::info!(%store, "joining a store");
            adoption::adopt(files, dir, store)?;
        }
        None => tracing::info!("creating a store"),
    }
    waiting.serving.stop().await;
    Ok(())
}

/// Waits until all `members` have responded, and all have an empty data directory. Meanwhile, sets `reason` to what it
/// is waiting for.
async fn contact(peers: &Peers, members: &[String], reason: &NotReadyReason) {
    loop {
        let responses = members
            .iter()
            .map(|at| async move { (&**at, peers.hello(at, None).await) });
        match obstacle(&join_all(responses).await) {
            Some(why) => reason.set(why),
            None => return,
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the reason why this node, whose data directory is empty, must not create a store, or `None` if it may.
/// `responses` has each member address that was contacted, with its response.
fn obstacle(responses: &[(&str, Result<Greeting, PeerError>)]) -> Option<String> {
    let mut silent = Vec::new();
    for (at, response) in responses {
        match response {
            Ok(greeting) if greeting.data_dir == DataDirState::Empty => {}
            Ok(greeting) if greeting.data_dir == DataDirState::Unchecked => {
                silent.push(format!("{at} (it is starting)"))
            }
            Ok(greeting) => {
                let former = greeting.data_dir.former_ids().and_then(|ids| ids.store);
                let store = greeting.store.or(former).unwrap_or_default();
                return Some(format!(
                    "{at} is a member of store {store}. This node has an empty data directory and waits to join the \
                     store; {WHERE_TO_ASK}"
                ));
            }
            Err(PeerError::Dropped(why)) => {
                return Some(format!(
                    "{at} refuses this node ({why}): start it with an empty data directory, which gives it a new id"
                ));
            }
            Err(error) => silent.push(format!("{at} ({error})")),
        }
    }
    (!silent.is_empty()).then(|| {
        format!(
            "this node has an empty data directory. It waits for all members, to find out whether it belongs to a \
             store: no response from {}",
            silent.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn greeting(store: Option<u128>, occupied: bool) -> Result<Greeting, PeerError> {
        Ok(Greeting {
            store_version: 1,
            node: NodeId(1),
            store: store.map(Uuid::from_u128),
            build: "test".into(),
            data_dir: if occupied {
                DataDirState::Occupied
            } else {
                DataDirState::Empty
            },
            caller_log_end: 0,
            supported_store_version: 1,
        })
    }

    #[test]
    fn an_empty_node_creates_a_store_only_if_all_members_are_empty() {
        let silent = || Err(PeerError::Unreachable("refused".into()));
        let empty = [("a:1", greeting(None, false)), ("b:1", greeting(Some(7), false))];
        assert_eq!(obstacle(&empty), None);
        for (response, why) in [
            (greeting(Some(7), true), "c:1 is a member of store"),
            (silent(), "no response from c:1"),
            (Err(PeerError::Dropped("dropped".into())), "gives it a new id"),
        ] {
            let [a, b] = [("a:1", greeting(None, false)), ("b:1", greeting(Some(7), false))];
            let message = obstacle(&[a, b, ("c:1", response)]).unwrap();
            assert!(message.contains(why), "{message}");
        }
        // A response that names a store takes priority over a missing response.
        let message = obstacle(&[("a:1", silent()), ("b:1", greeting(Some(7), true))]).unwrap();
        assert!(message.contains("b:1 is a member"), "{message}");
    }
}
