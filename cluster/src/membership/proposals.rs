//! Proposes the controller's commands. Failed commands are not retried here, because the controller derives its
//! commands anew from the catalog each time it runs.

use super::gossip::REPORT_INTERVAL;
use crate::catalog::{Catalog, CatalogCommand, CatalogFailure, MemberCommand};
use crate::liveness::Liveness;
use crate::raft::ProposeError;
use tokio::time::{sleep, timeout};

/// Proposes membership commands to the catalog, in order. If any has failed, pauses before it returns.
pub(super) async fn propose(catalog: Catalog, members: Liveness, commands: Vec<MemberCommand>) {
    let mut has_failed = false;
    for command in commands {
        let shown = members.with_names(format!("{command:?}"));
        tracing::info!(command = shown, "changing the membership");
        let outcome = timeout(
            catalog.timing().failover(),
            catalog.propose(CatalogCommand::Member(command)),
        )
        .await;
        let outcome = outcome.unwrap_or_else(|_| Err(ProposeError::Unknown("no response in time").into()));
        let Err(error) = outcome else { continue };
        tracing::warn!(%error, "a membership change failed; it will be tried again");
        has_failed = true;
        // If the catalog refused this command, go on with the next: the refusal may recur in every round, and must not
        // block the other commands. Stop on any other failure, which would hit the remaining commands, too.
        if !matches!(error, CatalogFailure::Refused(_)) {
            break;
        }
    }
    if has_failed {
        sleep(REPORT_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{CatalogMachine, ReassignmentChange};
    use crate::raft::{HostConfig, RangeHost, Start};
    use std::path::Path;
    use std::sync::Arc;
    use storage::fs::MemoryFs;
    use storage::ids::{NodeId, SYSTEM_RANGE};
    use storage::meta::MetaStore;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_refused_command_does_not_block_those_behind_it() {
        let files = Arc::new(MemoryFs::new(1));
        let meta = MetaStore::open(files.clone(), Path::new("/meta")).unwrap();
        let machine = CatalogMachine::open(Arc::new(meta)).unwrap();
        let source = machine.source();
        let host = RangeHost::open(files, Path::new("/wal"), NodeId(1), HostConfig::default());
        let host = host.await.unwrap();
        let range = host.start(SYSTEM_RANGE, Box::new(machine), Start::Bootstrap).await;
        let catalog = Catalog::new(source, range.unwrap());

        let refused = MemberCommand::Left { node: NodeId(9) };
        let pause = MemberCommand::AlterReassignments(ReassignmentChange::IsPaused(true));
        propose(catalog.clone(), Liveness::default(), vec![refused, pause]).await;
        assert!(catalog.view().reassignments().is_paused);
        host.shutdown().await;
    }
}
