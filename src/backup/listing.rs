//! Finds the last manifest without listing all manifests.
//!
//! A bucket lists names only in ascending order, but can begin at any name. So a binary search finds the last of
//! 500,000 manifests in about a dozen requests, where a whole listing takes 500.

use crate::bucket::Bucket;
use crate::error::{BackupError, Result, separate_damage};
use crate::manifest::{MANIFESTS, MIRRORS, manifest_name, number_in};
use futures::future::try_join;

/// Until the search has an upper bound, each request begins at this multiple of the highest number so far.
const GROWTH: u64 = 8;
/// The highest number that fits in a name.
const MAX_NUMBER: u64 = 999_999_999_999;
/// A search with a limit begins this far below the limit, so that one page normally has the result.
const LOOK_BACK: u64 = 100;

/// Like [`last_manifest`] without a limit, but fails if the listing has left out the next manifest. A restore would
/// otherwise take an outdated or truncated listing for the end of the backup.
pub(crate) async fn newest_manifest(bucket: &Bucket) -> Result<Option<u64>> {
    let listed = last_manifest(bucket, None).await?;
    let next = manifest_name(listed.unwrap_or(0) + 1);
    if separate_damage(bucket.get(&next, None).await)?.is_err() {
        return Ok(listed);
    }
    // The backup may have written the manifest after the listing.
    match last_manifest(bucket, None).await? {
        last if last > listed => Ok(last),
        _ => Err(BackupError::Unavailable(format!(
            "the bucket has {next}, but does not list it"
        ))),
    }
}

/// Whether the bucket lists a copy of any manifest.
pub(crate) async fn has_manifests(bucket: &Bucket) -> Result<bool> {
    let (manifests, mirrors) = try_join(bucket.list_page(MANIFESTS, 0), bucket.list_page(MIRRORS, 0)).await?;
    Ok(!manifests.names.is_empty() || !mirrors.names.is_empty())
}

/// The highest number of a manifest of which the bucket has a copy. With a `limit`, only lower numbers count.
pub(crate) async fn last_manifest(bucket: &Bucket, limit: Option<u64>) -> Result<Option<u64>> {
    let (manifest, mirror) = try_join(last_in(bucket, MANIFESTS, limit), last_in(bucket, MIRRORS, limit)).await?;
    Ok(manifest.max(mirror))
}

async fn last_in(bucket: &Bucket, directory: &'static str, limit: Option<u64>) -> Result<Option<u64>> {
    // The result is in `low..=high`, where 0 means that there is no manifest.
    let mut low = 0;
    let mut high = limit.map_or(MAX_NUMBER, |limit| limit.saturating_sub(1));
    let mut after = limit.map_or(0, |limit| limit.saturating_sub(LOOK_BACK));
    while low < high {
        let page = bucket.list_page(directory, after).await?;
        let numbers = page
            .names
            .iter()
            .filter_map(|name| number_in(name).filter(|number| *name == format!("{directory}/{number:012}")));
        let wanted = after + 1..limit.unwrap_or(u64::MAX);
        match numbers.filter(|number| wanted.contains(number)).max() {
            Some(last) if !page.has_more => return Ok(Some(last)),
            Some(last) => low = last,
            None => high = after,
        }
        after = low.midpoint(high).min(GROWTH * low);
    }
    Ok((low > 0).then_some(low))
}
