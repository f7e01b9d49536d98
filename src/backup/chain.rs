//! Writes manifests, one after another. Of two archivers, at most one continues the chain.
//!
//! The fence: manifest n+1 is created only if it does not exist, and counts only if n is still there afterwards.
//! Manifests are deleted oldest first, so an archiver that was frozen can't take the place of a deleted one.

use crate::blocking;
use crate::bucket::{Bucket, WriteMode};
use crate::error::{BackupError, Result};
use crate::history::History;
use crate::manifest::{DATA, Header, Manifest, ManifestId, PartitionUpdate, manifest_name};
use crate::point::Point;
use bytes::Bytes;
use cluster::catalog::CatalogState;
use storage::planted::{self, Bug};

/// The end of a store's manifests. [`BackupError::Damaged`] from any method means that it must be opened again.
pub(crate) struct Chain {
    pub bucket: Bucket,
    /// The last confirmed point, with the staged updates and the pending manifest.
    pub point: Point,
    pub confirmed: ManifestId,
    /// Set if the next manifest must not depend on earlier ones.
    pub needs_full: bool,
    /// Updates for the next manifest.
    staged: Vec<PartitionUpdate>,
    /// The next manifest, while it is not known whether the bucket has it.
    pending: Option<Bytes>,
}

impl Chain {
    pub async fn open(bucket: &Bucket, catalog: &CatalogState) -> Result<Self> {
        let history = History::read(bucket).await?;
        check_owner(&history.last_header, catalog)?;
        let mut read = history.newest;
        if let Some(damage) = &read.damage {
            tracing::warn!(%damage, "the backup continues from the last point that can be read");
            let number = history.last_number;
            read.id = ManifestId::of(number, &bucket.get(&manifest_name(number), None).await?);
            read.point.header.incarnation = history.last_header.incarnation;
            read.point.header.term = history.last_header.term;
        }
        Ok(Self {
            bucket: bucket.clone(),
            point: read.point,
            confirmed: read.id,
            needs_full: read.damage.is_some(),
            staged: Vec::new(),
            pending: None,
        })
    }

    /// Asks for a full manifest if the last one is lost. Each later point depends on it.
    pub async fn check_base(&mut self) -> Result<()> {
        match self
            .bucket
            .get(&manifest_name(self.point.header.base), Some(0..1))
            .await
        {
            Err(BackupError::Damaged { .. }) => self.needs_full = true,
            result => drop(result?),
        }
        Ok(())
    }

    pub fn stage(&mut self, update: PartitionUpdate) {
        self.point.update(&update);
        self.staged.push(update);
    }

    pub fn has_unwritten(&self) -> bool {
        self.needs_full || !self.staged.is_empty()
    }

    /// The header of the next manifest, for a partial round.
    pub fn next_header(&self, catalog: &CatalogState, time_ms: i64) -> Header {
        Header {
            number: self.confirmed.number + 1,
            open_since: self.confirmed.number + 1,
            previous_checksum: self.confirmed.checksum,
            base: self.point.header.base,
            complete_ms: self.point.header.complete_ms,
            term: self.point.header.term,
            ..first_header(catalog, time_ms)
        }
    }

    /// Writes the changes of a round, or all of the point if a full manifest is needed. [`Self::settle`] must have
    /// succeeded.
    pub async fn append(&mut self, mut changes: Manifest) -> Result<()> {
        self.assert_continued_by(&changes);
        let name = manifest_name(changes.header.number);
        let mut point = std::mem::take(&mut self.point);
        let staged = std::mem::take(&mut self.staged);
        let is_full = std::mem::take(&mut self.needs_full);
        let encoded = blocking(move || {
            point.apply(&changes)?;
            changes.partitions.splice(..0, staged);
            let manifest = if is_full { point.make_full()? } else { changes };
            Ok((point, manifest.to_object()?))
        });
        let (point, object) = encoded
            .await
            .map_err(|error| BackupError::damaged(&name, format!("can't be encoded: {error}")))?;
        self.point = point;
        self.pending = Some(object);
        self.settle().await
    }

    /// Panics before a manifest is written that would break the chain, or let the clean-up delete running uploads.
    /// It compares only values derived from [`Self::confirmed`], so a damaged bucket can't make it fail.
    fn assert_continued_by(&self, changes: &Manifest) {
        let header = &changes.header;
        assert!(self.pending.is_none(), "the last manifest is settled");
        assert_eq!(
            (header.number, header.previous_checksum),
            (self.confirmed.number + 1, self.confirmed.checksum),
            "a manifest follows the confirmed one"
        );
        assert!(header.open_since <= header.number, "{header:?}");
        // The runs come from other members, which must not be able to stop a release build.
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

    /// Writes and confirms the pending manifest, if there is one.
    pub async fn settle(&mut self) -> Result<()> {
        let Some(object) = self.pending.clone() else {
            return Ok(());
        };
        // The prefix may have been emptied, and claimed by another store.
        self.confirmed.expect_in(&self.bucket).await?;
        let id = create(&self.bucket, self.confirmed.number + 1, object).await?;
        if !planted::has(Bug::SkipsFence) {
            self.confirmed.expect_in(&self.bucket).await?;
        }
        self.bucket.metrics.backup_manifest.set(id.number as i64);
        self.confirmed = id;
        self.pending = None;
        Ok(())
    }
}

/// Creates a manifest. If it exists, an earlier attempt may have written it.
async fn create(bucket: &Bucket, number: u64, object: Bytes) -> Result<ManifestId> {
    let id = ManifestId::of(number, &object);
    if !bucket
        .put(&manifest_name(number), vec![object], WriteMode::Create)
        .await?
    {
        id.expect_in(bucket).await?;
    }
    Ok(id)
}

/// Writes the first manifest, which has no point yet, unless the store has begun a backup there.
pub(crate) async fn claim(bucket: &Bucket, catalog: &CatalogState, now_ms: i64) -> Result<()> {
    if History::find(bucket).await?.is_none() {
        // The clean-up would delete them.
        if let Some(object) = bucket.list(DATA).await?.first() {
            return Err(BackupError::Invalid(format!(
                "the prefix is in use: it has {}. Give --bucket an unused one",
                object.name
            )));
        }
        check_conditions(bucket).await?;
        let mut point = Point {
            header: first_header(catalog, now_ms),
            ..Point::default()
        };
        bucket
            .put(
                &manifest_name(1),
                vec![point.make_full()?.to_object()?],
                WriteMode::Create,
            )
            .await?;
    }
    check_owner(&History::read(bucket).await?.last_header, catalog)
}

/// Some servers ignore the condition of a write, and the fence depends on it.
async fn check_conditions(bucket: &Bucket) -> Result<()> {
    // If it stays behind, the clean-up deletes it.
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
        number: 1,
        time_ms,
        ..Header::default()
    }
}

fn check_owner(header: &Header, catalog: &CatalogState) -> Result<()> {
    if header.store != catalog.store().unwrap_or_default().to_string() {
        return Err(BackupError::Invalid(format!(
            "the prefix has the backup of another store, {}. Give --bucket an unused one",
            header.store
        )));
    }
    Ok(())
}
