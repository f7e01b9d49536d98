//! Tells the catalog what this node's ranges know and a forced recovery has made it forget. See [`Survey`].

use broker::{Broker, Survey};
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{CatalogCommand, CatalogFailure, MemberCommand};
use cluster::failures::Work;
use cluster::raft::{ProposeError, RangeHost};
use http_api::NotReadyReason;
use std::time::Duration;
use storage::ids::TopicId;
use storage::planted::{self, Bug};
use tokio::time::sleep;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The reconciliation at the first start after `unsafe-recover`, before any data range serves. Also completes the
/// missed `drops` that this command has named. Waits until the catalog has a majority, as any start does.
pub(crate) async fn after_recovery(broker: &Broker, survey: &Survey, drops: &[TopicId], reason: &NotReadyReason) {
    before_start(reason, || propose_all(broker, survey, drops)).await;
}

/// Makes the catalog skip the ids that it has forgotten with the restore of a snapshot. That needs store version 3.
pub(crate) async fn skip_ids(broker: &Broker, reason: &NotReadyReason) {
    let catalog = broker.catalog();
    let skip = || async {
        catalog.read_barrier().await?;
        if catalog.view().has_recovery_commands() {
            catalog.propose(CatalogCommand::Member(MemberCommand::SkipIds)).await?;
        }
        Ok(())
    };
    before_start(reason, skip).await;
}

/// Repeats `change` until the catalog has applied or refused it.
async fn before_start<F: Future<Output = Result<(), CatalogFailure>>>(reason: &NotReadyReason, change: impl Fn() -> F) {
    loop {
        match change().await {
            Ok(()) => return,
            // The node must start, so that the operator can remove the cause. Health reports what is left.
            Err(CatalogFailure::Refused(_) | CatalogFailure::Range(ProposeError::NoSpace)) => return,
            Err(error) => reason.set(format!("a forced recovery waits for the catalog: {error}")),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns once the catalog has the ranges and partitions of `survey`. That needs store version 3, so it may be long
/// after the recovery.
pub(super) async fn claim_partitions(host: &RangeHost, broker: &Broker, survey: &Survey) {
    let catalog = broker.catalog();
    catalog
        .wait_for(|view| view.has_recovery_commands().then_some(()))
        .await;
    while let Err(error) = propose_all(broker, survey, &[]).await {
        let pause = host
            .failures()
            .note(Work::Reconciliation, &error.to_string(), RETRY_DELAY);
        sleep(pause).await;
    }
    host.failures().clear(Work::Reconciliation);
}

/// Reports the missed drops to health, until the operator has repeated them. They are left if an older release has done
/// the recovery, or if it began on another node. Such a topic may have taken records since, so only the operator may
/// drop it.
pub(super) async fn report_missed_drops(host: &RangeHost, broker: &Broker, survey: &Survey) {
    loop {
        let view = broker.catalog().view();
        let Some(topic) = survey.missed_drops(&view).next() else {
            return host.failures().clear(Work::Reconciliation);
        };
        let why = format!(
            "{} was dropped before the recovery, and refuses some writes. Copy the records that you need, then run USE \
             NAMESPACE {}; USE DATABASE {}; DROP TOPIC {}",
            topic.full_name(),
            Identifier(&topic.namespace_name),
            Identifier(&topic.database_name),
            Identifier(&topic.name),
        );
        sleep(host.failures().note(Work::Reconciliation, &why, RETRY_DELAY)).await;
    }
}

async fn propose_all(broker: &Broker, survey: &Survey, drops: &[TopicId]) -> Result<(), CatalogFailure> {
    let catalog = broker.catalog();
    loop {
        catalog.read_barrier().await?;
        let view = catalog.view();
        let drop = survey
            .next_drop(&view, drops)
            .filter(|_| !planted::has(Bug::MissesDrops));
        let claim = || {
            survey
                .next_claim(&view, broker.node())
                .filter(|_| view.has_recovery_commands())
        };
        let Some(command) = drop.or_else(|| claim().map(CatalogCommand::Member)) else {
            return Ok(());
        };
        tracing::warn!("repeating what the catalog has missed: {:.300}", format!("{command:?}"));
        catalog.propose(command).await?;
    }
}
