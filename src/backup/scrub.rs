//! The scrub: slowly reads all that the retained restore points need, to find damage while the members still have the
//! records.
//!
//! A *pass* reads the manifests from the oldest on, each with the data objects that it adds. The scrub never writes.
//! The clean-up repairs what the scrub finds, so that a repair can't bring back a manifest that is being deleted.

use crate::bucket::Bucket;
use crate::chain::Chain;
use crate::check::check_object;
use crate::error::{Result, separate_damage};
use crate::generated::{Header, Manifest, ObjectId, ScrubProgress, Status, UnrepairedObject};
use crate::mirror::Copies;
use crate::restore_point::RestorePoint;
use cluster::catalog::BackupSchedule;
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::tasks;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The store version from which manifests record the scrub's progress.
const SCRUB_PROGRESS_VERSION: u32 = 2;
/// After each read, a pass pauses for this multiple of the read's duration. Uploads thus keep most of a narrow link.
const PAUSE_FACTOR: u32 = 7;
/// Two passes are at least this many rounds apart, unless `KEEP` is shorter.
const MIN_INTERVAL_ROUNDS: u64 = 60;
const MAX_INTERVAL_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Reads cost money, so the interval between two passes grows by a millisecond for this many bytes of records.
const BYTES_PER_INTERVAL_MS: u64 = 128;
/// The interval also grows by this many milliseconds for each manifest.
const INTERVAL_MS_PER_MANIFEST: u64 = 250;
/// The pause after a failed read. It is multiplied by the number of failures in a row, up to `STUCK_FAILURES`.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Health warns after this many failed reads in a row.
const STUCK_FAILURES: u32 = 20;

/// Lost or damaged manifests and data objects.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    pub manifests: BTreeSet<u64>,
    pub objects: BTreeSet<ObjectId>,
}

impl Findings {
    pub fn is_empty(&self) -> bool {
        self.manifests.is_empty() && self.objects.is_empty()
    }

    pub fn extend(&mut self, other: Self) {
        self.manifests.extend(other.manifests);
        self.objects.extend(other.objects);
    }
}

/// The backup leader's side of the scrub. Dropping it cancels the running pass.
#[derive(Default)]
pub(crate) struct Scrub {
    /// The progress as of the last call of [`Self::collect`].
    progress: ScrubProgress,
    /// Whether this backup leader has begun the running pass, and the pass has found nothing so far.
    is_clean: bool,
    state: Arc<Mutex<PassState>>,
    pass: JoinSet<()>,
}

/// The state that a pass shares with the backup leader.
#[derive(Default)]
struct PassState {
    /// The manifest to verify next.
    manifest: u64,
    /// The data objects up to this one are skipped.
    after: ObjectId,
    /// The oldest manifest that has not expired.
    oldest: u64,
    failures: u32,
    findings: Findings,
}

impl Scrub {
    /// Continues from the progress in the last manifest's header.
    pub fn resume(header: &Header) -> Self {
        Self {
            progress: header.scrub.clone().unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Starts a pass if one is due. Call this before each clean-up, so that the pass knows which objects have expired.
    pub fn start(&mut self, chain: &Chain, schedule: BackupSchedule) {
        let oldest = chain.point.oldest_manifest();
        self.state.lock().oldest = oldest;
        self.progress.unrepaired.take_if(|object| object.manifest() < oldest);
        let is_new = self.progress.manifest.is_none();
        if !self.pass.is_empty() || (is_new && self.age_ms(chain) < interval_ms(&chain.point, schedule)) {
            return;
        }
        self.is_clean = is_new;
        *self.state.lock() = PassState {
            manifest: self.progress.manifest(),
            after: self.progress.after.unwrap_or_default(),
            oldest,
            ..PassState::default()
        };
        let pass = Pass {
            bucket: chain.bucket.clone(),
            state: self.state.clone(),
            last: chain.confirmed.number,
            lost: 0,
        };
        tasks::spawn_in(&mut self.pass, "backup-scrub", pass.run().boxed());
    }

    /// Returns the damage that was found since the last call.
    pub fn collect(&mut self, chain: &Chain) -> Findings {
        let has_ended = self.pass.try_join_next().is_some();
        let mut state = self.state.lock();
        self.is_clean &= state.findings.is_empty();
        if has_ended {
            self.progress = ScrubProgress {
                ended_ms: Some(chain.elapsed_ms()),
                unrepaired: self.progress.unrepaired.take().filter(|_| !self.is_clean),
                ..ScrubProgress::default()
            };
        } else if !self.pass.is_empty() {
            self.progress.manifest = Some(state.manifest);
            self.progress.after = Some(state.after);
        }
        std::mem::take(&mut state.findings)
    }

    /// Reports an object as beyond repair, until `manifest` has expired or a whole pass finds no damage.
    pub fn note_unrepaired(&mut self, name: String, manifest: u64) {
        self.is_clean = false;
        self.progress.unrepaired = Some(UnrepairedObject {
            name: Some(name),
            manifest: Some(manifest),
        });
    }

    pub fn save_in(&self, header: &mut Header) {
        header.scrub = (header.store_version >= SCRUB_PROGRESS_VERSION).then(|| self.progress.clone());
    }

    pub fn publish(&self, status: &mut Status, chain: &Chain, now_ms: i64) {
        status.scrubbed_ms = Some(now_ms.saturating_sub_unsigned(self.age_ms(chain)));
        status.is_scrub_stuck = Some(self.state.lock().failures >= STUCK_FAILURES);
        status.unrepaired = self.progress.unrepaired.as_ref().and_then(|object| object.name.clone());
    }

    fn age_ms(&self, chain: &Chain) -> u64 {
        chain.elapsed_ms().abs_diff(self.progress.ended_ms())
    }
}

/// The time from the end of one pass to the start of the next.
fn interval_ms(point: &RestorePoint, schedule: BackupSchedule) -> u64 {
    let bytes: u64 = point.runs().map(|run| run.bytes).sum();
    let manifests = point.header.number.saturating_sub(point.oldest_manifest());
    let by_size = bytes / BYTES_PER_INTERVAL_MS + manifests * INTERVAL_MS_PER_MANIFEST;
    let least = schedule
        .every_ms
        .saturating_mul(MIN_INTERVAL_ROUNDS)
        .min(schedule.keep_ms);
    by_size.max(least).min(MAX_INTERVAL_MS)
}

struct Pass {
    bucket: Bucket,
    state: Arc<Mutex<PassState>>,
    /// The manifest with which the pass ends.
    last: u64,
    /// The last manifest without an intact copy, or 0. Only the next full manifest tells which objects it had added.
    lost: u64,
}

impl Pass {
    async fn run(mut self) {
        while let Some(number) = self.next_manifest() {
            if let Err(error) = self.verify_manifest(number).await {
                self.state.lock().failures += 1;
                let failures = self.state.lock().failures;
                if failures == STUCK_FAILURES {
                    tracing::warn!(%error, "the scrub can't read the backup, will retry");
                }
                sleep(RETRY_DELAY * failures.min(STUCK_FAILURES)).await;
            }
        }
    }

    /// Skips expired manifests. The oldest retained one is full, so it lists their objects that are still needed.
    fn next_manifest(&self) -> Option<u64> {
        let state = self.state.lock();
        (state.manifest <= self.last).then(|| state.manifest.max(state.oldest))
    }

    /// Verifies a manifest and the objects that it adds. Returns early if the clean-up may have deleted one of them.
    async fn verify_manifest(&mut self, number: u64) -> Result<()> {
        let copies = throttled(Copies::read(&self.bucket, number)).await?;
        if let Some(damage) = copies.as_ref().map_or_else(Some, |copies| copies.damage.as_ref()) {
            let mut state = self.state.lock();
            if number < state.oldest {
                return Ok(());
            }
            tracing::warn!(%damage, "the scrub has found damage in the backup");
            state.findings.manifests.insert(number);
        }
        match copies {
            Ok(copies) if copies.manifest.header.base <= self.lost => {}
            Ok(copies) => {
                if !self.verify_objects(&copies.manifest).await? {
                    return Ok(());
                }
            }
            Err(_) => self.lost = number,
        }
        let mut state = self.state.lock();
        state.manifest = number + 1;
        state.failures = 0;
        Ok(())
    }

    /// Returns `false` if it has stopped because the manifest has expired.
    async fn verify_objects(&self, manifest: &Manifest) -> Result<bool> {
        let after = self.state.lock().after;
        let mut sizes: BTreeMap<_, _> = manifest.runs().map(|(_, run)| (run.object, run.object_bytes)).collect();
        sizes.retain(|id, _| *id > after);
        for (id, bytes) in sizes {
            let checked = throttled(check_object(&self.bucket, id, bytes, Vec::new())).await?;
            let mut state = self.state.lock();
            if let Err(damage) = checked {
                if manifest.header.number < state.oldest {
                    return Ok(false);
                }
                tracing::warn!(%damage, "the scrub has found damage in the backup");
                state.findings.objects.insert(id);
            }
            state.after = id;
            state.failures = 0;
        }
        // Later manifests add only objects from this number on.
        let number = manifest.header.open_since;
        self.state.lock().after = ObjectId { number, random: 0 };
        Ok(true)
    }
}

/// Awaits `read`, and then pauses. The inner error is damage.
async fn throttled<T>(read: impl Future<Output = Result<T>>) -> Result<Result<T>> {
    let begun = Instant::now();
    let result = separate_damage(read.await)?;
    sleep(PAUSE_FACTOR * begun.elapsed()).await;
    Ok(result)
}
