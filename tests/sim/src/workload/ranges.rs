//! An operator who makes ranges split and retire.

use super::declare::propose;
use crate::endpoints::{Endpoints, Life};
use cluster::catalog::{Acknowledge, CatalogCommand, MemberCommand};

/// Tries for some time to begin the split of a range. Unlike the controller, this function does not wait until all
/// replicas are in sync.
pub async fn split(endpoints: Endpoints, which: usize) {
    let begin = move |life: Life| async move {
        let broker = life.node().broker.clone();
        let view = broker.catalog().view();
        let members = broker.routes().members();
        let rows = view
            .ranges()
            .filter(|row| row.partitions > 1 && !members.reassignments.contains_key(&row.id));
        let rows: Vec<_> = rows.collect();
        let Some(row) = rows.get(which % rows.len().max(1)) else {
            return false;
        };
        let range = row.id;
        let voters = row.voters.clone();
        let partitions = row.partitions / 2;
        let command = MemberCommand::BeginSplit {
            range,
            voters,
            partitions,
        };
        broker.catalog().propose(CatalogCommand::Member(command)).await.is_ok()
    };
    for _ in 0..10 {
        if endpoints.ask(endpoints.some(), begin).await == Ok(true) {
            return endpoints.history.note(format_args!("a split has begun"));
        }
        endpoints.pause(400).await;
    }
}

/// Declares a namespace with a pool of its own, and drops it.
pub async fn scratch(endpoints: Endpoints) {
    let define = CatalogCommand::DefineNamespace {
        name: "scratch".into(),
        if_not_exists: true,
        replication: Some(3),
        acknowledge: Acknowledge::Majority,
    };
    // Together, so that the drop can be repeated.
    let drop = CatalogCommand::Batch(vec![
        define.clone(),
        CatalogCommand::DropNamespace { name: "scratch".into() },
    ]);
    for command in [define, drop] {
        propose(&endpoints, endpoints.some(), command).await;
        endpoints.pause(2_000).await;
    }
}
