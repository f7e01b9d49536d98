//! An operator who replaces a member.

use crate::endpoints::{Endpoints, Life};
use crate::node::address_of;
use cluster::catalog::{CatalogCommand, CatalogFailure, DropMode, MemberCommand, MemberSpec};
use cluster::membership::drop_command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use storage::ids::NodeId;

/// How long the operator waits for a successor that never starts.
const PATIENCE: Duration = Duration::from_secs(3);

/// What an operator sees of a drop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DropProgress {
    Unknown,
    Refused,
    Leaving,
    Left,
}

/// Drops the member, waits until nothing is left on it, says so by `left`, and declares a member at the same address.
/// The drop is forced if it is refused, or if the operator first waits in vain for a successor. It is also forced if
/// the member was dropped while it was unreachable and has returned, because it then waits for a successor too.
pub async fn replace(endpoints: Endpoints, node: usize, id: NodeId, left: Arc<AtomicBool>) {
    let mut is_forced = endpoints.any(2) == 0;
    if is_forced {
        wait_for_successor(&endpoints, node, id).await;
    }
    loop {
        match try_drop(&endpoints, node, id, is_forced).await {
            DropProgress::Left => break,
            DropProgress::Refused => is_forced = true,
            DropProgress::Unknown | DropProgress::Leaving => endpoints.pause(200).await,
        }
    }
    endpoints.history.note(format_args!("node {node} has left"));
    left.store(true, Ordering::Relaxed);
    define(&endpoints, format!("again{node}"), address_of(node)).await;
}

/// Drops the member in favour of a successor that never starts, and then withdraws that successor.
async fn wait_for_successor(endpoints: &Endpoints, node: usize, id: NodeId) {
    let name = "successor".to_owned();
    define(endpoints, name.clone(), "successor.invalid:9180".to_owned()).await;
    while try_drop(endpoints, node, id, false).await == DropProgress::Unknown {
        endpoints.pause(200).await;
    }
    tokio::time::sleep(PATIENCE).await;
    // A refusal means that an earlier attempt has succeeded.
    let withdraw = move |life: Life| async move {
        let catalog = life.node().broker.catalog().clone();
        let outcome = catalog
            .propose(CatalogCommand::Member(MemberCommand::Drop { name }))
            .await;
        matches!(outcome, Ok(_) | Err(CatalogFailure::Refused(_)))
    };
    while endpoints.ask(endpoints.some(), withdraw.clone()).await != Ok(true) {
        endpoints.pause(200).await;
    }
}

/// Runs `DROP REPLICA` on some member.
async fn try_drop(endpoints: &Endpoints, node: usize, id: NodeId, is_forced: bool) -> DropProgress {
    let history = endpoints.history.clone();
    let drop = move |life: Life| async move {
        let broker = life.node().broker.clone();
        let view = broker.catalog().view();
        if view.is_banned(id) && view.member(id).is_none() {
            return DropProgress::Left;
        }
        let members = broker.routes().members();
        let lacks_successor = view.member(id).is_some_and(|member| view.lacks_successor(member));
        if !is_forced && lacks_successor && !members.unreachable.contains(&id) {
            history.note(format_args!("node {node} runs, and waits for a successor"));
            return DropProgress::Refused;
        }
        let Ok(command) = drop_command(&view, &members, format!("member{node}"), is_forced) else {
            return DropProgress::Refused;
        };
        let is_running = matches!(
            command,
            MemberCommand::Decommission {
                mode: DropMode::Running,
                ..
            }
        );
        history.record(|i| i.factor.drops(id, is_running));
        match broker.catalog().propose(CatalogCommand::Member(command)).await {
            Ok(_) => DropProgress::Leaving,
            Err(CatalogFailure::Refused(_)) if !is_forced => DropProgress::Refused,
            Err(_) => DropProgress::Unknown,
        }
    };
    let progress = endpoints.ask(endpoints.some(), drop).await;
    progress.unwrap_or(DropProgress::Unknown)
}

async fn define(endpoints: &Endpoints, name: String, at: String) {
    let spec = MemberSpec {
        name,
        at,
        ..MemberSpec::default()
    };
    let define = MemberCommand::Define {
        spec,
        if_not_exists: true,
    };
    let declare = move |life: Life| async move {
        let catalog = life.node().broker.catalog().clone();
        catalog.propose(CatalogCommand::Member(define)).await.is_ok()
    };
    while endpoints.ask(endpoints.some(), declare.clone()).await != Ok(true) {
        endpoints.pause(200).await;
    }
}
