//! Requests to the bucket, each with a time limit.

use crate::error::{BackupError, Result, within};
use bytes::Bytes;
use futures::future::BoxFuture;
use metrics::BackupMetrics;
use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The transfer rate that time limits assume. A request to the bucket gets one more second per this many bytes.
const BYTES_PER_SECOND: u64 = 128 << 10;
/// Listing takes one request for each thousand objects, so it gets a longer time limit.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);

/// An object in the listing of a bucket.
#[derive(Clone, Debug)]
pub struct StoredObject {
    /// The object's name below the prefix, such as `manifest/000000000007`.
    pub name: String,
    pub bytes: u64,
}

/// One page of the listing of a directory.
#[derive(Clone, Debug)]
pub struct NamePage {
    /// The objects' names below the prefix, in any order.
    pub names: Vec<String>,
    /// Whether the directory may have later names.
    pub has_more: bool,
}

/// What a write does if the object exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// The write only creates new objects. An existing object stays unchanged.
    Create,
    /// The write replaces the existing object.
    Overwrite,
}

/// Access to the objects under one prefix of a bucket. A request that fails or is dropped may still take effect, at any
/// later time.
pub trait ObjectStorage: Debug + Send + Sync {
    /// Writes an object atomically and durably. Returns `false` if the mode is [`WriteMode::Create`] and the object
    /// exists.
    fn put(&self, name: String, parts: Vec<Bytes>, mode: WriteMode) -> BoxFuture<'static, io::Result<bool>>;
    /// Reads a whole object, or the part of `range` that lies within the object. Returns `None` if the object does not
    /// exist.
    fn get(&self, name: String, range: Option<Range<u64>>) -> BoxFuture<'static, io::Result<Option<Bytes>>>;
    /// The objects in a directory, in any order.
    fn list(&self, directory: &'static str) -> BoxFuture<'static, io::Result<Vec<StoredObject>>>;
    /// The first names in a directory that sort after the name `after`: as many as one request returns.
    fn list_page(&self, directory: &'static str, after: String) -> BoxFuture<'static, io::Result<NamePage>>;
    /// Deletes an object, if it exists.
    fn delete(&self, name: String) -> BoxFuture<'static, io::Result<()>>;
}

/// A client of the bucket that counts requests and limits their time. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Bucket {
    storage: Arc<dyn ObjectStorage>,
    pub metrics: BackupMetrics,
}

impl Bucket {
    pub fn new(storage: Arc<dyn ObjectStorage>, metrics: BackupMetrics) -> Self {
        Self { storage, metrics }
    }

    pub async fn put(&self, name: &str, parts: Vec<Bytes>, mode: WriteMode) -> Result<bool> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        let is_written = self
            .request("put", time_limit(bytes), self.storage.put(name.to_owned(), parts, mode))
            .await?;
        self.metrics.bucket_written_bytes.inc_by(bytes);
        Ok(is_written)
    }

    /// Reads an object, or a range of its bytes. A missing object counts as damaged.
    pub async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let bytes = range.as_ref().map_or(0, |range| range.end - range.start);
        self.get_within(time_limit(bytes), name, range).await
    }

    /// Like [`Self::get`], but reads the whole object. `bytes` is its approximate size, which sets the time limit.
    pub async fn get_whole(&self, name: &str, bytes: u64) -> Result<Bytes> {
        self.get_within(time_limit(bytes), name, None).await
    }

    async fn get_within(&self, limit: Duration, name: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let found = self
            .request("get", limit, self.storage.get(name.to_owned(), range))
            .await?;
        let bytes = found.ok_or_else(|| BackupError::damaged(name, "is missing"))?;
        self.metrics.bucket_read_bytes.inc_by(bytes.len() as u64);
        Ok(bytes)
    }

    /// Lists the first objects in a directory whose numbers are above `number`.
    pub async fn list_page(&self, directory: &'static str, number: u64) -> Result<NamePage> {
        let page = self.storage.list_page(directory, format!("{directory}/{number:012}"));
        self.request("list", REQUEST_TIMEOUT, page).await
    }

    /// Lists a whole directory. This can take minutes, so no round and no statement may wait for it.
    pub async fn list(&self, directory: &'static str) -> Result<Vec<StoredObject>> {
        self.request("list", LIST_TIMEOUT, self.storage.list(directory)).await
    }

    pub async fn delete(&self, name: String) -> Result<()> {
        self.request("delete", REQUEST_TIMEOUT, self.storage.delete(name)).await
    }

    async fn request<T>(
        &self,
        method: &'static str,
        limit: Duration,
        call: BoxFuture<'static, io::Result<T>>,
    ) -> Result<T> {
        self.metrics.bucket_requests.get_or_create(&[("method", method)]).inc();
        let result = within(limit, "the bucket", call).await;
        self.metrics.bucket_failures.inc_by(result.is_err().into());
        result
    }
}

fn time_limit(bytes: u64) -> Duration {
    REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND)
}
