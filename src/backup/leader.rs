//! The backup leader: the task on the catalog's leader that runs the backup rounds.

mod maintenance;

use crate::chain::Chain;
use crate::drops::{DropVerifier, Drops};
use crate::error::{BackupError, Result};
use crate::generated::{Header, RepairRequest, SaveRequest};
use crate::history::MAX_SKEW_MS;
use crate::round::{Baseline, Round, current_catalog, topics_to_save};
use crate::status::Status;
use crate::{Backup, RETRY_DELAY, expiry};
use cluster::catalog::BackupSchedule;
use futures::FutureExt;
use maintenance::Maintenance;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::planted::{self, Bug};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::Instrument;

/// The minimum time between the starts of two rounds, however many rounds are requested.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after an incomplete round grows up to this limit, or up to the schedule's interval if that is shorter.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// A full manifest is written after this many milliseconds, or after a quarter of the backup's retention if that is
/// shorter.
const FULL_AFTER_MS: u64 = 20 * 60 * 1000;
/// A full manifest is written after at most this many incremental manifests.
const FULL_AFTER_MANIFESTS: u64 = 1000;

/// Requests to save or to repair the backup. They wait here until the backup leader's next round.
#[derive(Default)]
pub(crate) struct Inbox {
    saves: Mutex<Vec<(SaveRequest, oneshot::Sender<Result<i64>>)>>,
    repair: Mutex<Option<RepairRequest>>,
    changed: Notify,
}

impl Inbox {
    pub fn request_repair(&self, request: RepairRequest) {
        *self.repair.lock() = Some(request);
        self.changed.notify_one();
    }
}

impl Backup {
    /// Requests a backup round, and waits for the result of the next round that begins on this member.
    pub(crate) async fn request_round(&self, request: SaveRequest) -> Result<i64> {
        if self.own_schedule().is_none() && current_catalog(self).await?.backup_schedule().is_none() {
            return Err(BackupError::Invalid(
                "the backup is off: start it with ALTER STORE BACKUP".to_owned(),
            ));
        }
        let (sender, result) = oneshot::channel();
        self.inbox.saves.lock().retain(|(_, sender)| !sender.is_closed());
        self.inbox.saves.lock().push((request, sender));
        self.inbox.changed.notify_one();
        tokio::select! {
            Ok(result) = result => result,
            () = self.wait_for(|| self.own_schedule().is_none().then_some(())) => {
                Err(BackupError::unavailable("the catalog's leader has changed"))
            }
        }
    }

    /// The backup schedule, if this member is the backup leader.
    fn own_schedule(&self) -> Option<BackupSchedule> {
        if self.leads_catalog() {
            self.broker.catalog().view().backup_schedule()
        } else {
            None
        }
    }
}

/// Runs backup rounds whenever this member is the backup leader, until the future is dropped. If the member loses the
/// leadership during a round, the round continues. The fencing in `chain.rs` then decides whether the round's manifest
/// counts.
pub(crate) async fn run(backup: Arc<Backup>) {
    loop {
        backup.wait_for(|| backup.own_schedule()).await;
        backup.status.lock().since_ms = Some(backup.broker.now_ms());
        make_rounds(&backup).await;
        let mut status = backup.status.lock();
        *status = Status {
            restore: status.restore.clone(),
            ..Status::default()
        };
    }
}

async fn make_rounds(backup: &Arc<Backup>) {
    let mut leader = None;
    let mut retry_delay = RETRY_DELAY;
    while let Some(schedule) = backup.own_schedule() {
        let begun = Instant::now();
        let catalog = backup.broker.catalog().view();
        let (requests, senders): (Vec<_>, Vec<_>) = backup
            .inbox
            .saves
            .lock()
            .drain(..)
            .filter(|(_, sender)| !sender.is_closed())
            .unzip();
        let span = tracing::error_span!("backup_round", started_ms = backup.broker.now_ms());
        let round = make_round(backup, &mut leader, schedule, &requests).boxed();
        let result = round.instrument(span.clone()).await;
        span.in_scope(|| report(backup, &result));
        for sender in senders {
            // Ignore a send error: it means that the requester of the backup round no longer waits for the result.
            let _ = sender.send(result.clone());
        }
        backup.note_restore_point().boxed().await;
        let mut interval = Duration::from_millis(schedule.every_ms);
        if result.is_ok() {
            retry_delay = RETRY_DELAY;
        } else {
            interval = interval.min(retry_delay);
            retry_delay = MAX_RETRY_DELAY.min(2 * retry_delay);
        }
        sleep_until(begun + MIN_INTERVAL).await;
        tokio::select! {
            () = sleep(interval.saturating_sub(begun.elapsed())) => {}
            () = backup.inbox.changed.notified() => {}
            () = backup.until_dropped(&catalog) => {}
            () = backup.wait_for(|| (backup.own_schedule() != Some(schedule)).then_some(())) => {}
        }
    }
}

/// Runs one backup round, and returns the time of the new restore point. An incomplete round returns an error.
async fn make_round(
    backup: &Arc<Backup>,
    slot: &mut Option<BackupLeader>,
    schedule: BackupSchedule,
    requests: &[SaveRequest],
) -> Result<i64> {
    let leader = match slot {
        Some(leader) => leader,
        None => slot.insert(BackupLeader::open(backup).boxed().await?),
    };
    let result = leader.round(schedule, requests).await;
    slot.take_if(|leader| leader.chain.is_broken);
    result
}

fn report(backup: &Backup, result: &Result<i64>) {
    let mut status = backup.status.lock();
    status.is_stopped = Some(matches!(result, Err(BackupError::Invalid(_))));
    match result {
        Ok(time_ms) => {
            status.contents.newest_ms = Some(*time_ms);
            if status.why.take().is_some() {
                tracing::info!("the backup has a complete restore point again");
            }
        }
        Err(error) => {
            if status.why.replace(error.to_string()).is_none() {
                tracing::warn!(%error, "a backup round is incomplete, will retry");
            }
        }
    }
}

/// The backup leader's state between rounds. It is discarded if another backup leader has written a manifest, or if the
/// last manifest is damaged.
struct BackupLeader {
    backup: Arc<Backup>,
    chain: Chain,
    baseline: Baseline,
    maintenance: Maintenance,
    verifier: DropVerifier,
}

impl BackupLeader {
    async fn open(backup: &Arc<Backup>) -> Result<Self> {
        let chain = Chain::open(backup.bucket()?, &backup.broker.catalog().view()).await?;
        let mut status = backup.status.lock();
        status.contents = chain.point.contents();
        status.saved_ms = chain.point.header.complete_clock_ms;
        Ok(Self {
            backup: backup.clone(),
            maintenance: Maintenance::new(&chain.point.header),
            chain,
            baseline: Baseline::default(),
            verifier: DropVerifier::default(),
        })
    }

    async fn round(&mut self, schedule: BackupSchedule, requests: &[SaveRequest]) -> Result<i64> {
        self.chain.settle().await?;
        if let Some(repair) = self.backup.inbox.repair.lock().take() {
            self.maintenance.damaged.extend(repair.objects);
            self.chain.needs_full = true;
        }
        // Before the logs of a dropped topic are deleted, check that the bucket has all manifests that the restore
        // point builds on. Postpone the check until that topic is fully uploaded.
        let catalog = self.backup.broker.catalog().view();
        let has_drops = catalog
            .kept_topics()
            .any(|kept| !self.chain.point.lags.has_topic(kept.topic.id));
        if !requests.is_empty() || has_drops {
            self.chain.check_links().await?;
        }
        self.maintenance.collect(&mut self.chain);

        let overwrites = requests.iter().any(|request| request.overwrites);
        // Older members don't report the append times that this needs.
        if overwrites && catalog.has_recovery_commands() {
            let drops = Drops::close(&self.backup, &catalog, &BTreeSet::new()).boxed().await;
            let repeated = drops.repeated_in(&self.chain).boxed().await?;
            self.backup.release_topics(repeated).boxed().await?;
        }
        let mut round = Round::collect(&self.backup, &self.chain, &mut self.baseline, overwrites).await?;
        self.chain.note_compared(&round.changes);
        let Header { time_ms, clock_ms, .. } = round.changes.header;
        self.maintenance
            .overtaken
            .extend(round.overtaken.iter().map(|partition| partition.id()));
        self.plan_full(&round.changes.header);
        let is_requested = round.problem.is_none() && !requests.is_empty();
        if is_requested || round.adds_to(&self.chain.point) || self.chain.has_unwritten() {
            if let Some(number) = self.maintenance.open_since() {
                round.changes.header.open_since = number;
            }
            self.maintenance.save_scrub_in(&mut round.changes.header);
            self.chain.append(round.changes).await?;
        } else if round.problem.is_some() {
            // Members refuse to upload if the last manifest is damaged, which may be why this backup round failed.
            // Check that manifest now. If it is damaged, the chain is marked as broken, and the backup leader later
            // reads it from the bucket again.
            self.chain.check_confirmed().await?;
        }
        let mut saved = round.drops.saved_in(&self.chain.point, time_ms);
        let interval = Duration::from_millis(schedule.every_ms);
        let step = self
            .verifier
            .step(&self.chain, &saved, &self.maintenance.damaged, interval);
        let step = step.boxed().await;
        self.maintenance.note_damage(step.findings);
        self.maintenance
            .start(&self.backup, &self.chain, schedule, self.horizon_ms());
        self.publish();
        saved.retain(|topic| {
            self.verifier
                .is_intact(&self.chain.point, *topic, &self.maintenance.damaged)
        });
        self.backup.release_topics(saved).boxed().await?;
        step.error.map_or(Ok(()), Err)?;
        if step.has_more {
            self.backup.inbox.changed.notify_one();
        }
        round.problem.map_or(Ok(()), Err)?;
        if let Some(object) = self.maintenance.damaged.first() {
            return Err(BackupError::Unavailable(format!(
                "the object {} is lost or damaged, and its records have not been uploaded again yet",
                object.name()
            )));
        }
        self.backup.status.lock().saved_ms = Some(clock_ms);
        Ok(time_ms)
    }

    /// Decides whether the next manifest is a full one instead of an incremental one. If so, also removes the expired
    /// full manifests from the list of retained ones, so that the clean-up can delete them.
    fn plan_full(&mut self, next: &Header) {
        let horizon_ms = self.horizon_ms();
        let interval_ms = FULL_AFTER_MS.min(next.keep.duration_ms(next.elapsed_ms) / 4);
        let point = &mut self.chain.point;
        // If the wall clock has jumped back, write a full manifest. The search for a restore point by time assumes that
        // the clock does not go back between two full manifests.
        self.chain.needs_full |= next.clock_ms < point.header.clock_ms - MAX_SKEW_MS;
        self.chain.needs_full |= point.kept.last().is_none_or(|full| {
            next.clock_ms.abs_diff(full.clock_ms) >= interval_ms || next.number - full.number > FULL_AFTER_MANIFESTS
        });
        if self.chain.needs_full && (point.lags.is_empty() || !planted::has(Bug::PartialNeverExpires)) {
            let catalog = self.backup.broker.catalog().view();
            let restoring = catalog.running_bucket_restores().map(|restore| restore.spec.manifest);
            let unsaved = topics_to_save(&catalog)
                .into_values()
                .filter(|topic| !point.has_topic(topic));
            let adopting = unsaved.filter_map(|topic| Some(topic.restored_from?.manifest));
            let needed = restoring.chain(adopting).min().unwrap_or(u64::MAX);
            point.kept.drain(..expiry::expired(&point.kept, horizon_ms, needed));
        }
    }

    /// The time, on the backup's clock, before which restore points have expired. The retention is read from the
    /// current catalog, because an operator may have raised it during a long backup round.
    fn horizon_ms(&self) -> i64 {
        let keep = self.chain.keep(&self.backup.broker.catalog().view());
        keep.horizon_ms(self.chain.elapsed_ms())
    }

    fn publish(&self) {
        let mut status = self.backup.status.lock();
        status.damaged = self.maintenance.damaged.first().map(|object| object.name());
        self.maintenance
            .scrub
            .publish(&mut status, &self.chain, self.backup.broker.now_ms());
        if status.contents.manifest != self.chain.point.header.number {
            // The status reports up to which time the backup is complete, and that time must not go back. It can be
            // ahead of the last manifest, because a backup round that finds no changes advances it without writing a
            // manifest.
            let newest_ms = status.contents.newest_ms.max(self.chain.point.header.complete_ms);
            status.contents = self.chain.point.contents();
            status.contents.newest_ms = newest_ms;
        }
    }
}
