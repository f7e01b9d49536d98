//! Writes the chain of manifests. If two backup leaders run at once, as after a failover, at most one can extend it.
//!
//! Fencing has two steps. First, manifest n+1 is written with a conditional put, which fails if it already exists.
//! Second, the write counts (is *confirmed*) only if manifest n still exists afterwards.
//!
//! The second step stops a former backup leader that was frozen for long. Its put may succeed because the real manifest
//! n+1 has expired and was deleted. But manifests are deleted oldest first, so manifest n is then gone too.

use crate::bucket::{Bucket, WriteMode};
use crate::error::{BackupError, Result, separate_damage};
use crate::generated::{Keep, UploadContext};
use crate::history::History;
use crate::manifest::{DATA, Header, MANIFESTS, Manifest, ManifestId, PartitionUpdate, manifest_name, mirror_name};
use crate::restore_point::RestorePoint;
use crate::{blocking, mirror};
use bytes::Bytes;
use cluster::catalog::{CatalogState, Topic};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;
use storage::planted::{self, Bug};
use storage::version::FIRST_STORE_VERSION;
use tokio::time::Instant;

/// The end of a store's chain of manifests, to which the backup leader appends.
pub(crate) struct Chain {
    pub bucket: Bucket,
    /// The restore point of the last manifest known to be in the bucket, plus the changes that are waiting to be
    /// written.
    pub point: RestorePoint,
    pub confirmed: ManifestId,
    /// Set if the next manifest must be full, so that it does not depend on earlier manifests.
    pub needs_full: bool,
    /// The saved partitions whose logs were not compared with the backup since the chain was opened. The store may have
    /// been restored from a snapshot of its volumes before that, and have other records at the same offsets.
    pub uncompared: BTreeSet<PartitionId>,
    /// The partition updates that wait to be added to the next manifest.
    staged: Vec<PartitionUpdate>,
    /// The encoded next manifest, while it is unknown whether its write has reached the bucket. A retry writes the same
    /// bytes.
    pending: Option<Bytes>,
    /// Set if the manifest that this backup leader last wrote or read is damaged, or is no longer the newest one in the
    /// bucket. The chain must then be opened again.
    pub is_broken: bool,
    /// The reference point of the backup's clock, which counts the total running time of all backup leaders. Holds the
    /// instant at which this chain was opened, and the clock's reading in milliseconds at that instant.
    opened: (Instant, i64),
    /// The timestamp of the bucket's last manifest when the chain was opened. New manifests must have later timestamps.
    /// `self.point` can't supply this bound, because it is an older restore point if a manifest is damaged.
    last_time_ms: i64,
}

impl Chain {
    pub async fn open(bucket: &Bucket, catalog: &CatalogState) -> Result<Self> {
        let history = loop {
            let history = History::read(bucket).await?;
            check_owner(&history.last_header, catalog)?;
            // Each manifest is stored twice, and the previous backup leader may have stopped between the two writes. So
            // repair the copies of the last manifest. If a repair was needed, read the history again, because newer
            // manifests may have been written meanwhile.
            if separate_damage(mirror::repair(bucket, history.last_number).await)? != Ok(true) {
                break history;
            }
        };
        let mut read = history.newest;
        let last = history.last_header;
        if let Some(damage) = &read.damage {
            tracing::warn!(%damage, "the backup continues from the last restore point that can be read");
            let name = manifest_name(history.last_number);
            // The next manifest can be written only if its predecessor exists in the bucket; this rule fences off
            // former backup leaders. If the last manifest is missing and only its damaged second copy remains, write a
            // placeholder under its name.
            if separate_damage(bucket.get(&name, None).await)?.is_err() {
                bucket
                    .put(&name, vec![Bytes::from_static(b"lost")], WriteMode::Create)
                    .await?;
                return Err(BackupError::unavailable(damage));
            }
            read.id = ManifestId::of(history.last_number, &bucket.get(&name, None).await?);
            read.point.header.incarnation = last.incarnation;
            read.point.header.term = last.term;
            read.point.header.keep = last.keep;
            read.point.header.store_version = last.store_version;
        }
        Ok(Self {
            is_broken: false,
            opened: (Instant::now(), last.elapsed_ms),
            last_time_ms: last.time_ms,
            bucket: bucket.clone(),
            uncompared: read.point.partitions.keys().copied().collect(),
            point: read.point,
            confirmed: read.id,
            needs_full: read.damage.is_some(),
            staged: Vec::new(),
            pending: None,
        })
    }

    /// The total time for which backup leaders have run, in milliseconds. Time without a backup leader does not count.
    pub fn elapsed_ms(&self) -> i64 {
        let (at, elapsed_ms) = self.opened;
        elapsed_ms + at.elapsed().as_millis() as i64
    }

    /// Checks that the bucket has all manifests on which the next restore point would depend. If one is missing, marks
    /// that the next manifest must be a full one.
    pub async fn check_links(&mut self) -> Result<()> {
        // One page is enough: a full manifest is due anyway after as many manifests as a page has.
        let page = self
            .bucket
            .list_page(MANIFESTS, self.point.header.base.saturating_sub(1))
            .await?;
        let names = BTreeSet::from_iter(page.names);
        let mut needed = self.point.header.base..=self.confirmed.number;
        self.needs_full |= needed.any(|number| !names.contains(&manifest_name(number)));
        Ok(())
    }

    /// Checks that the bucket still has the last manifest that this backup leader wrote or read.
    pub async fn check_confirmed(&mut self) -> Result<()> {
        let result = self.confirmed.expect_in(&self.bucket).await;
        self.break_on_damage(result)
    }

    fn break_on_damage(&mut self, result: Result<()>) -> Result<()> {
        let result = separate_damage(result)?;
        self.is_broken |= result.is_err();
        result.map_err(BackupError::unavailable)
    }

    pub fn upload_context<'t>(&self, topics: impl Iterator<Item = &'t Arc<Topic>>) -> UploadContext {
        UploadContext {
            confirmed: self.confirmed,
            elapsed_ms: self.elapsed_ms(),
            names: topics.map(|topic| (topic.id.0, topic.full_name())).collect(),
        }
    }

    /// Notes the partitions that a backup round has compared: those that it has saved completely or in part.
    pub fn note_compared(&mut self, changes: &Manifest) {
        let lags = changes.lags.partitions.iter();
        let lagging: BTreeSet<_> = lags.map(|lag| PartitionId::new(lag.topic, lag.index)).collect();
        self.uncompared.retain(|id| lagging.contains(id));
        for (id, _) in changes.runs() {
            self.uncompared.remove(&id);
        }
    }

    pub fn stage(&mut self, update: PartitionUpdate) {
        if update.is_whole() {
            self.uncompared.remove(&update.partition());
        }
        self.point.update(&update);
        self.staged.push(update);
    }

    pub fn has_unwritten(&self) -> bool {
        self.needs_full || !self.staged.is_empty()
    }

    /// The header of the next manifest. It copies `complete_ms` and `complete_clock_ms`, the time up to which the
    /// backup is complete, from the previous manifest. The caller advances that time if the backup round saves
    /// everything.
    pub fn next_header(&self, catalog: &CatalogState, clock_ms: i64) -> Header {
        Header {
            number: self.confirmed.number + 1,
            open_since: self.confirmed.number + 1,
            previous_checksum: self.confirmed.checksum,
            base: self.point.header.base,
            complete_ms: self.point.header.complete_ms,
            term: self.point.header.term,
            complete_clock_ms: self.point.header.complete_clock_ms,
            time_ms: clock_ms.max(self.point.header.time_ms.max(self.last_time_ms) + 1),
            elapsed_ms: self.elapsed_ms(),
            keep: self.keep(catalog),
            scrub: self.point.header.scrub.clone(),
            ..first_header(catalog, clock_ms)
        }
    }

    /// The retention of restore points that results from the backup schedule in `catalog`.
    pub fn keep(&self, catalog: &CatalogState) -> Keep {
        let oldest_ms = self.point.kept.first().map_or(0, |oldest| oldest.elapsed_ms);
        let scheduled_ms = catalog.last_backup_schedule().keep_ms;
        self.point
            .header
            .keep
            .changed_to(scheduled_ms, oldest_ms, self.elapsed_ms())
    }

    /// Writes a manifest with the changes of a backup round, or with the whole restore point if a full manifest is
    /// needed. The previous manifest's write must have been completed by [`Self::settle`].
    pub async fn append(&mut self, mut changes: Manifest) -> Result<()> {
        self.assert_continued_by(&changes);
        let mut point = std::mem::take(&mut self.point);
        let staged = std::mem::take(&mut self.staged);
        let is_full = std::mem::take(&mut self.needs_full);
        let encoded = blocking(move || {
            point.apply(&changes)?;
            changes.partitions.splice(..0, staged);
            let manifest = if is_full { point.make_full() } else { changes };
            Ok((point, manifest.to_object()?))
        });
        let (point, object) = encoded.await.inspect_err(|_| self.is_broken = true)?;
        self.point = point;
        self.pending = Some(object);
        self.settle().await
    }

    /// Panics unless `changes` is a valid next manifest. Writing an invalid one would break the chain, or allow the
    /// deletion of objects that are still being uploaded. The checks use only values from memory, so a damaged bucket
    /// can't cause the panic.
    fn assert_continued_by(&self, changes: &Manifest) {
        let header = &changes.header;
        assert!(self.pending.is_none(), "the last manifest is settled");
        assert_eq!(
            (header.number, header.previous_checksum),
            (self.confirmed.number + 1, self.confirmed.checksum),
            "a manifest follows the confirmed one"
        );
        assert!(header.open_since <= header.number, "{header:?}");
        // Check the backup runs only in builds that enable invariant checks. The runs were reported by other members,
        // and bad data from another member must not crash a release build.
        if storage::CHECKS_INVARIANTS {
            for update in self.staged.iter().chain(&changes.partitions) {
                let is_ordered = update.runs.is_sorted_by_key(|run| run.to);
                assert!(
                    is_ordered && update.runs.iter().all(|run| run.from < run.to),
                    "{update:?}"
                );
            }
        }
    }

    /// Writes the manifest that is waiting to be written, if any, and then its second copy. Fails if the previous
    /// manifest is missing before either write. That means that an operator has emptied the bucket's prefix, or that a
    /// newer backup leader has deleted the manifest as expired.
    pub async fn settle(&mut self) -> Result<()> {
        let Some(object) = self.pending.clone() else {
            return Ok(());
        };
        // Check before writing that the previous manifest still exists. An operator may have emptied the bucket's
        // prefix, and another store may be using it now.
        self.check_confirmed().await?;
        let id = ManifestId::of(self.confirmed.number + 1, &object);
        self.create(&manifest_name(id.number), &object).await?;
        if !planted::has(Bug::SkipsFence) {
            self.check_confirmed().await?;
        }
        self.create(&mirror_name(id.number), &object).await?;
        self.bucket.metrics.backup_manifest.set(id.number as i64);
        self.confirmed = id;
        self.pending = None;
        Ok(())
    }

    /// Creates a manifest, or its second copy (its mirror). Also succeeds if the object already exists with the same
    /// bytes, because an earlier attempt may have written it.
    async fn create(&mut self, name: &str, object: &Bytes) -> Result<()> {
        if self.bucket.put(name, vec![object.clone()], WriteMode::Create).await? {
            return Ok(());
        }
        let result = match self.bucket.get(name, None).await {
            Ok(found) if found != *object => Err(BackupError::damaged(name, "is not the expected one")),
            found => found.map(drop),
        };
        self.break_on_damage(result)
    }
}

/// Writes the first manifest, which has no restore point yet. Writes nothing if this store has already begun a backup
/// under the bucket's prefix.
pub(crate) async fn claim(bucket: &Bucket, catalog: &CatalogState, now_ms: i64) -> Result<()> {
    if History::find(bucket).await?.is_none() {
        // Refuse a prefix that already has data objects. No manifest of this store refers to them, so the backup's
        // clean-up would delete them.
        if let Some(name) = bucket.list_page(DATA, 0).await?.names.first() {
            return Err(BackupError::Invalid(format!(
                "the prefix is in use: it has {name}. Give --bucket an unused prefix"
            )));
        }
        check_conditions(bucket).await?;
        let mut point = RestorePoint {
            header: first_header(catalog, now_ms),
            ..RestorePoint::default()
        };
        let parts = vec![point.make_full().to_object()?];
        if bucket.put(&manifest_name(1), parts.clone(), WriteMode::Create).await? {
            bucket.put(&mirror_name(1), parts, WriteMode::Create).await?;
        }
    }
    check_owner(&History::read(bucket).await?.last_header, catalog)
}

/// Checks that the bucket's server supports conditional writes, as some servers ignore the condition. The backup needs
/// them to keep a former backup leader from overwriting a manifest.
async fn check_conditions(bucket: &Bucket) -> Result<()> {
    // Test with a temporary object. If this function fails to delete it, the backup's clean-up of the bucket does.
    let name = format!("{}-{:016x}", manifest_name(0), rand::random::<u64>());
    let create = || bucket.put(&name, vec![Bytes::from_static(b"probe")], WriteMode::Create);
    create().await?;
    let overwrites = create().await?;
    bucket.delete(name).await?;
    if overwrites {
        return Err(BackupError::Invalid(
            "the bucket ignores conditional writes (If-None-Match), which the backup needs".to_owned(),
        ));
    }
    Ok(())
}

fn first_header(catalog: &CatalogState, time_ms: i64) -> Header {
    Header {
        store: catalog.store().unwrap_or_default().to_string(),
        incarnation: catalog.incarnation().unwrap_or_default().to_string(),
        store_version: catalog.store_version().max(FIRST_STORE_VERSION),
        number: 1,
        time_ms,
        clock_ms: time_ms,
        ..Header::default()
    }
}

fn check_owner(header: &Header, catalog: &CatalogState) -> Result<()> {
    if header.store != catalog.store().unwrap_or_default().to_string() {
        return Err(BackupError::Invalid(format!(
            "the prefix has the backup of another store, {}. Give --bucket an unused prefix",
            header.store
        )));
    }
    Ok(())
}
