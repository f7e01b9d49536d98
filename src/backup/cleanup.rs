//! Deletes what no kept point needs, and finds objects that are lost.

use crate::bucket::{Bucket, StoredObject};
use crate::error::Result;
use crate::manifest::{DATA, FullManifest, MANIFESTS, Manifest, ObjectId, number_in};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

const PARALLEL_DELETES: usize = 8;

/// How many of the kept full manifests have expired. The last one up to `old_ms` stays, as the base of that time's point.
/// `needed`: the oldest manifest that a restore reads.
pub(crate) fn expired(kept: &[FullManifest], old_ms: i64, now_ms: i64, needed: u64) -> usize {
    // A time in the future comes from a wrong clock, and must not hold up the expiry of later points.
    let is_recent = |full: &FullManifest| old_ms < full.time_ms && full.time_ms <= now_ms;
    let candidates = kept
        .iter()
        .take_while(|full| !is_recent(full) && full.number <= needed)
        .count();
    kept[..candidates]
        .iter()
        .rposition(|full| full.time_ms <= old_ms)
        .unwrap_or(0)
}

/// Deletes what only the points before `oldest` need, which is a full manifest. Returns those of the `needed` objects that
/// are missing or have another size.
pub(crate) async fn clean_up(
    bucket: Bucket,
    oldest: Option<u64>,
    mut needed: BTreeMap<ObjectId, u64>,
) -> Result<BTreeSet<ObjectId>> {
    let objects = bucket.list(DATA).await?;
    let sizes: BTreeMap<&str, u64> = objects
        .iter()
        .map(|object| (object.name.as_str(), object.bytes))
        .collect();
    needed.retain(|id, bytes| sizes.get(id.name().as_str()) != Some(bytes));
    if let Some(oldest) = oldest
        && let Err(error) = delete_before(&bucket, oldest, objects).await
    {
        tracing::warn!(%error, "can't delete old points of the backup, will retry");
    }
    Ok(needed.into_keys().collect())
}

async fn delete_before(bucket: &Bucket, oldest: u64, objects: Vec<StoredObject>) -> Result<()> {
    let (_, manifest) = Manifest::read(bucket, oldest).await?;
    if manifest.header.base != oldest {
        return Ok(());
    }
    // One by one, the oldest first: the fence relies on it.
    for name in names_below(oldest, bucket.list(MANIFESTS).await?) {
        bucket.delete(name).await?;
    }
    let mut unneeded = names_below(manifest.header.open_since, objects);
    let needed: BTreeSet<_> = manifest
        .partitions
        .iter()
        .flat_map(|partition| &partition.runs)
        .map(|run| run.object)
        .collect();
    for object in needed {
        unneeded.remove(&object.name());
    }
    stream::iter(unneeded)
        .map(Ok)
        .try_for_each_concurrent(PARALLEL_DELETES, |name| bucket.delete(name))
        .await
}

fn names_below(limit: u64, objects: Vec<StoredObject>) -> BTreeSet<String> {
    let names = objects.into_iter().map(|object| object.name);
    names
        .filter(|name| number_in(name).is_some_and(|number| number < limit))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At the time 100, with a `KEEP` of 50.
    fn count(times: &[i64], needed: u64) -> usize {
        let kept: Vec<_> = (0..)
            .zip(times)
            .map(|(number, &time_ms)| FullManifest { number, time_ms })
            .collect();
        expired(&kept, 50, 100, needed)
    }

    #[test]
    fn the_base_of_each_point_within_keep_and_of_a_restore_stays() {
        assert_eq!(count(&[10, 20, 40, 60], u64::MAX), 2);
        assert_eq!(count(&[10, 20, 40, 60], 1), 1);
        assert_eq!(count(&[60, 70], u64::MAX), 0);
    }

    #[test]
    fn a_wrong_clock_neither_ends_points_early_nor_keeps_them_for_ever() {
        assert_eq!(count(&[40, 60, 1, 80], u64::MAX), 0);
        assert_eq!(count(&[10, 9_000, 40, 60], u64::MAX), 2);
    }
}
