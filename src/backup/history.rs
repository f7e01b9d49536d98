//! Finds restore points in the bucket. This module never writes.

use crate::blocking;
use crate::bucket::Bucket;
use crate::error::{BackupError, Result};
use crate::listing::{last_manifest, newest_manifest};
use crate::manifest::{Header, Manifest, ManifestId, manifest_name};
use crate::restore_point::RestorePoint;
use futures::{StreamExt, stream};
use std::ops::RangeInclusive;

/// How many manifests are read in parallel.
const PARALLEL_READS: usize = 16;

/// The largest difference between two clocks that is tolerated as normal skew, in milliseconds.
pub(crate) const MAX_SKEW_MS: i64 = 120_000;

/// The upper time limit of a search for a restore point.
#[derive(Clone, Copy)]
struct Until {
    time_ms: i64,
    /// The current time plus a margin for clock skew, in milliseconds. A restore point with a later time was made by a
    /// member whose clock was ahead.
    future_ms: i64,
}

impl Until {
    /// Whether a restore point was made at or before this limit. `time_ms` is the restore point's timestamp, and
    /// `clock_ms` is what the wall clock showed when it was made.
    ///
    /// Normally `time_ms` decides. But timestamps never decrease, so they stay in the future for a while after a fast
    /// clock was set back. For such a future timestamp, `clock_ms` decides, unless the limit is in the future too.
    fn includes(self, time_ms: i64, clock_ms: i64) -> bool {
        if self.time_ms < self.future_ms && self.future_ms < time_ms {
            clock_ms <= self.time_ms
        } else {
            time_ms <= self.time_ms
        }
    }
}

/// A restore point that was read from the bucket.
#[derive(Default)]
pub(crate) struct LoadedRestorePoint {
    pub point: RestorePoint,
    pub id: ManifestId,
    /// Set if loading stopped at a damaged manifest. The result may then be older than the requested restore point.
    pub damage: Option<BackupError>,
}

impl LoadedRestorePoint {
    pub fn undamaged(self) -> Result<RestorePoint> {
        self.check()?;
        Ok(self.point)
    }

    /// The time up to which this restore point is complete: it contains every change that the store made before then.
    pub fn complete_ms(&self) -> Result<i64> {
        let none = || {
            BackupError::Invalid("no backup round was complete by then; SKIP DAMAGED restores what it has".to_owned())
        };
        self.point
            .header
            .complete_ms
            .ok_or_else(|| self.damage.clone().unwrap_or_else(none))
    }

    pub fn check(&self) -> Result<()> {
        match &self.damage {
            None => Ok(()),
            Some(damage) if self.point.header.complete_ms.is_none() => Err(damage.clone()),
            Some(damage) => Err(BackupError::Invalid(format!(
                "{damage}; the last restore point before it is AT {}",
                datetime(self.point.header.time_ms)
            ))),
        }
    }
}

/// The restore points of a bucket.
pub(crate) struct History {
    bucket: Bucket,
    /// The highest manifest number in the bucket.
    pub last_number: u64,
    /// The header of the last manifest that is not damaged.
    pub last_header: Header,
    /// The last restore point that can be read, or an empty restore point if none can be read.
    pub newest: LoadedRestorePoint,
}

impl History {
    pub async fn read(bucket: &Bucket) -> Result<Self> {
        let none = "the bucket has no backup at this prefix: check --bucket, or start one with ALTER STORE BACKUP";
        Self::find(bucket)
            .await?
            .ok_or_else(|| BackupError::Invalid(none.to_owned()))
    }

    /// Reads the history. Returns `None` if the bucket has no manifest.
    pub async fn find(bucket: &Bucket) -> Result<Option<Self>> {
        let Some(last_number) = newest_manifest(bucket).await? else {
            return Ok(None);
        };
        let mut last_header = None;
        let mut newest = LoadedRestorePoint::default();
        let mut next = Some(last_number);
        while let Some(number) = next {
            let mut base = number;
            let attempt = async {
                let header = Manifest::read(bucket, number).await?.1.header;
                base = header.base.min(number);
                last_header.get_or_insert(header);
                replay(bucket, base, number, None).await
            };
            match attempt.await {
                Ok(read) => {
                    newest = LoadedRestorePoint {
                        damage: read.damage.or(newest.damage),
                        ..read
                    };
                    break;
                }
                Err(damage @ BackupError::Damaged { .. }) => newest.damage = Some(damage),
                Err(error) => return Err(error),
            }
            next = last_manifest(bucket, Some(base)).await?;
        }
        let unreadable = || {
            BackupError::Invalid(format!(
                "{} and all earlier manifests are damaged",
                manifest_name(last_number)
            ))
        };
        Ok(Some(Self {
            bucket: bucket.clone(),
            last_number,
            last_header: last_header.ok_or_else(unreadable)?,
            newest,
        }))
    }

    /// The numbers of the manifests that have not expired.
    pub fn kept(&self) -> RangeInclusive<u64> {
        let oldest = self.newest.point.kept.first();
        oldest.map_or(self.last_header.base, |oldest| oldest.number)..=self.last_number
    }

    /// The last restore point up to `time_ms`, or the newest restore point if no time is given.
    pub async fn at(mut self, time_ms: Option<i64>) -> Result<LoadedRestorePoint> {
        let newest = &self.newest.point;
        let future_ms = storage::clock::own_ms() + MAX_SKEW_MS;
        let until = time_ms.map(|time_ms| Until { time_ms, future_ms });
        let Some(until) = until.filter(|until| !until.includes(newest.header.time_ms, newest.header.clock_ms)) else {
            if time_ms == Some(newest.header.time_ms) {
                self.newest.damage = None;
            }
            return Ok(self.newest);
        };
        let Some(base) = newest
            .kept
            .iter()
            .rposition(|full| until.includes(full.time_ms, full.clock_ms))
        else {
            let oldest = datetime(newest.kept.first().map_or(0, |oldest| oldest.time_ms));
            return Err(BackupError::Invalid(format!("the backup only goes back to {oldest}")));
        };
        let last = newest
            .kept
            .get(base + 1)
            .map_or(newest.header.number, |next| next.number - 1);
        replay(&self.bucket, newest.kept[base].number, last, Some(until)).await
    }
}

/// Loads the restore point that the manifest with this `number` describes.
pub(crate) async fn read_restore_point(bucket: &Bucket, number: u64) -> Result<LoadedRestorePoint> {
    let base = Manifest::read(bucket, number).await?.1.header.base;
    replay(bucket, base, number, None).await
}

/// Builds a restore point by applying manifests in order. Starts with the full manifest `base`, and stops after
/// manifest `last` or at the time `until`, whichever comes first. If a manifest after `base` is damaged, stops early
/// and notes the damage in the result.
async fn replay(bucket: &Bucket, base: u64, last: u64, until: Option<Until>) -> Result<LoadedRestorePoint> {
    let mut manifests = stream::iter(base..=last)
        .map(|number| Manifest::read(bucket, number))
        .buffered(PARALLEL_READS);
    let mut read = LoadedRestorePoint::default();
    while let Some(next) = manifests.next().await {
        let (id, manifest) =
            match next.and_then(|(id, manifest)| check_link(read.id, &manifest.header).map(|()| (id, manifest))) {
                Err(damage @ BackupError::Damaged { .. }) if read.id.number > 0 => {
                    if until.is_none_or(|until| until.time_ms != read.point.header.time_ms) {
                        read.damage = Some(damage);
                    }
                    break;
                }
                next => next?,
            };
        if until.is_some_and(|until| !until.includes(manifest.header.time_ms, manifest.header.clock_ms)) {
            break;
        }
        read.id = id;
        read = blocking(move || read.point.apply(&manifest).map(|()| read)).await?;
    }
    Ok(read)
}

fn check_link(previous: ManifestId, header: &Header) -> Result<()> {
    let follows = previous.number + 1 == header.number && previous.checksum == header.previous_checksum;
    if !follows && header.base != header.number {
        return Err(BackupError::damaged(
            &manifest_name(header.number),
            "does not continue its predecessor",
        ));
    }
    Ok(())
}

/// Formats `ms`, in milliseconds since the epoch, as a TessariQL date and time.
pub(crate) fn datetime(ms: i64) -> String {
    format!(
        "datetime '{:.3}'",
        jiff::Timestamp::from_millisecond(ms).unwrap_or_default()
    )
}
