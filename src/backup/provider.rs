//! Access to real buckets, through the crate `object_store`.
//!
//! Requests run on dedicated threads, for two reasons. The CPU time for signing and encryption must not delay clients.
//! And a bucket in a local directory (a `file://` URL) may hang, which must not block the node's other threads.

use crate::bucket::{NamePage, ObjectStorage, StoredObject, WriteMode};
use crate::error::{BackupError, Result};
use crate::proxy::{ProxyBypass, log_proxies};
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    BackoffConfig, ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig, RetryError,
};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fmt, fs, io};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, oneshot};
use url::Url;

/// Maximum number of concurrent writes, including writes that the caller has abandoned. Each holds up to one object in
/// memory.
const MAX_WRITES: usize = 6;
/// Maximum number of concurrent reads, listings and deletions.
const MAX_OTHERS: usize = 64;
/// The number of names that S3 returns for one request.
const PAGE_NAMES: usize = 1000;

/// The HTTP client's time limit for a transfer. It is generous, because the caller applies its own, shorter limit,
/// based on the size of the transfer.
const TRANSFER_TIMEOUT: &str = "1h";
/// The HTTP client's time limit for one page of a listing.
const PAGE_TIMEOUT: &str = "30s";

/// The Tokio runtime for requests to buckets. It is never dropped: dropping waits for its threads, and one may hang in
/// a file operation on a `file://` bucket.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("bucket")
        .enable_all()
        .build()
});

/// Prepares the access to `s3://name/prefix`, `gs://..`, `az://..` or `file:///directory`. Sends no request.
/// Credentials come from the provider's environment variables.
///
/// # Errors
/// The URL or a variable is invalid. The message does not repeat the URL, which may hold credentials.
pub fn open_bucket(url: &str) -> Result<Arc<dyn ObjectStorage>> {
    let invalid = |why: &str| BackupError::Invalid(format!("--bucket: {why}"));
    let malformed = || invalid("expected s3://NAME/PREFIX, gs://NAME/PREFIX, az://NAME/PREFIX or file:///DIRECTORY");
    let url = Url::parse(url).map_err(|_| malformed())?;
    if !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.port().is_some() {
        return Err(invalid(
            "credentials and endpoints belong in environment variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT",
        ));
    }
    let directory = match url.scheme() {
        "file" => Some(url.to_file_path().map_err(|()| malformed())?),
        "s3" | "gs" | "az" if url.has_host() => None,
        _ => return Err(malformed()),
    };
    let prefix = Path::from_url_path(url.path()).map_err(|_| malformed())?;
    if directory.is_none() {
        log_proxies();
    }
    let open = |timeout| connect(&url, timeout).map_err(|error| invalid(&describe(&error)));
    Ok(Arc::new(Provider {
        store: Arc::new(PrefixStore::new(open(TRANSFER_TIMEOUT)?, prefix.clone())),
        lists: Box::new(PrefixStore::new(open(PAGE_TIMEOUT)?, prefix)),
        directory,
        writes: Arc::new(Semaphore::new(MAX_WRITES)),
        others: Arc::new(Semaphore::new(MAX_OTHERS)),
    }))
}

fn connect(url: &Url, timeout: &str) -> object_store::Result<Box<dyn ObjectStore>> {
    // An error means that a crypto provider is already installed.
    let _ = Arc::unwrap_or_clone(cluster::peer::crypto_provider()).install_default();
    let retry = RetryConfig {
        max_retries: 4,
        retry_timeout: Duration::from_secs(10),
        // The retries must span more than a second, because R2 accepts only one write a second for each name.
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(300),
            ..BackoffConfig::default()
        },
    };
    // Objects are deleted one at a time, and not every compatible server has the endpoint for bulk deletions.
    Ok(match url.scheme() {
        "s3" => Box::new(
            AmazonS3Builder::from_env()
                .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), timeout)
                .with_disable_bulk_delete(true)
                .with_url(url.as_str())
                .with_http_connector(ProxyBypass)
                .with_retry(retry)
                .build()?,
        ),
        "gs" => Box::new(
            GoogleCloudStorageBuilder::from_env()
                .with_config(GoogleConfigKey::Client(ClientConfigKey::Timeout), timeout)
                .with_disable_bulk_delete(true)
                .with_url(url.as_str())
                .with_http_connector(ProxyBypass)
                .with_retry(retry)
                .build()?,
        ),
        "az" => Box::new(
            MicrosoftAzureBuilder::from_env()
                .with_config(AzureConfigKey::Client(ClientConfigKey::Timeout), timeout)
                .with_url(url.as_str())
                .with_http_connector(ProxyBypass)
                .with_retry(retry)
                .build()?,
        ),
        _ => Box::new(LocalFileSystem::new().with_fsync(true)),
    })
}

struct Provider {
    store: Arc<dyn ObjectStore>,
    lists: Box<dyn ObjectStore>,
    /// The directory of a `file` URL. It is accessed directly, because `object_store` neither lists nor deletes the
    /// files that interrupted writes leave there.
    directory: Option<PathBuf>,
    writes: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

/// Omits all fields, because the debug output of `object_store` may contain credentials.
impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").finish_non_exhaustive()
    }
}

impl ObjectStorage for Provider {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: WriteMode) -> BoxFuture<'static, io::Result<bool>> {
        let store = self.store.clone();
        let put_mode = match mode {
            WriteMode::Create => PutMode::Create,
            WriteMode::Overwrite => PutMode::Overwrite,
        };
        let directory = self.directory.clone();
        self.run(&self.writes, async move {
            if let Some(root) = directory {
                on_files(move || storage::fs::create_private_dir(&root)).await?;
            }
            match store
                .put_opts(&name.into(), parts.into_iter().collect(), put_mode.into())
                .await
            {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) if mode == WriteMode::Create => Ok(false),
                Err(error) if response(&error).is_some_and(demands_checksum) => Err(io::Error::other(format!(
                    "it needs a checksum with each write, as with Object Lock. \
                     Start all members with AWS_CHECKSUM_ALGORITHM=sha256. {error}"
                ))),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> BoxFuture<'static, io::Result<Option<Bytes>>> {
        let store = self.store.clone();
        self.run(&self.others, async move {
            match read(&*store, &name.into(), range).await {
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) if is_missing(&error) => Ok(None),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn list(&self, directory: &'static str) -> BoxFuture<'static, io::Result<Vec<StoredObject>>> {
        if let Some(root) = self.directory.clone() {
            return self.run(&self.others, on_files(move || list_files(&root, directory)));
        }
        let objects = self.lists.list(Some(&directory.into())).map_ok(|meta| StoredObject {
            name: meta.location.into(),
            bytes: meta.size,
        });
        self.run(&self.others, objects.err_into().try_collect())
    }

    fn list_page(&self, directory: &'static str, after: String) -> BoxFuture<'static, io::Result<NamePage>> {
        if let Some(root) = self.directory.clone() {
            return self.run(
                &self.others,
                on_files(move || list_file_names(&root, directory, &after)),
            );
        }
        let objects = self
            .lists
            .list_with_offset(Some(&directory.into()), &after.as_str().into());
        let names = objects
            .map_ok(|meta| String::from(meta.location))
            // Some servers ignore the offset, and begin with the first name.
            .try_filter(move |name| ready(*name > after))
            .take(PAGE_NAMES)
            .boxed();
        self.run(&self.others, async move {
            let names: Vec<_> = names.try_collect().await?;
            let has_more = names.len() == PAGE_NAMES;
            Ok(NamePage { names, has_more })
        })
    }

    fn delete(&self, name: String) -> BoxFuture<'static, io::Result<()>> {
        if let Some(root) = self.directory.clone() {
            return self.run(
                &self.others,
                on_files(move || if_found(fs::remove_file(root.join(name))).map(drop)),
            );
        }
        let store = self.store.clone();
        self.run(&self.others, async move {
            match store.delete(&name.into()).await {
                Err(error) if !is_missing(&error) => Err(error.into()),
                _ => Ok(()),
            }
        })
    }
}

async fn read(store: &dyn ObjectStore, path: &Path, range: Option<Range<u64>>) -> object_store::Result<Bytes> {
    let Some(range) = range else {
        return store.get(path).await?.bytes().await;
    };
    match store.get_range(path, range.clone()).await {
        // Providers report a read beyond the end of an object with different errors. Detect that case from the object's
        // size instead, and return no bytes. The error of a HEAD request is of no use, because it has no body.
        Err(_) if store.head(path).await.is_ok_and(|meta| meta.size <= range.start) => Ok(Bytes::new()),
        result => result,
    }
}

/// The HTTP response that has caused `error`, if there is one.
fn response(error: &Error) -> Option<&RetryError> {
    let error: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(error), |cause| cause.source()).find_map(|cause| cause.downcast_ref())
}

/// Whether the service itself says that the object does not exist. Status 404 alone may come from a gateway, or mean
/// that the whole bucket is unknown.
fn is_missing(error: &Error) -> bool {
    let has_code = |response: &RetryError| {
        let body = response.body().unwrap_or_default();
        body.contains("<Code>NoSuchKey</Code>") || body.contains("<Code>BlobNotFound</Code>")
    };
    matches!(error, Error::NotFound { .. }) && response(error).is_none_or(has_code)
}

/// S3 has no error code of its own for this, but its message names the header that is missing.
fn demands_checksum(response: &RetryError) -> bool {
    response.status().is_some_and(|status| status.as_u16() == 400)
        && response.body().is_some_and(|body| body.contains("Content-MD5"))
}

fn list_files(root: &std::path::Path, directory: &str) -> io::Result<Vec<StoredObject>> {
    let mut objects = Vec::new();
    for entry in if_found(fs::read_dir(root.join(directory)))?.into_iter().flatten() {
        let entry = entry?;
        if let Some(metadata) = if_found(entry.metadata())? {
            objects.push(StoredObject {
                name: format!("{directory}/{}", entry.file_name().display()),
                bytes: metadata.len(),
            });
        }
    }
    Ok(objects)
}

/// Returns all names after `after` as one page, because a file system can't begin a listing at a name.
fn list_file_names(root: &std::path::Path, directory: &str, after: &str) -> io::Result<NamePage> {
    let mut names = Vec::new();
    for entry in if_found(fs::read_dir(root.join(directory)))?.into_iter().flatten() {
        let name = format!("{directory}/{}", entry?.file_name().display());
        if name.as_str() > after {
            names.push(name);
        }
    }
    Ok(NamePage { names, has_more: false })
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

async fn on_files<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    storage::threads::blocking(work).await?
}

impl Provider {
    /// Runs a request, and holds a permit of `slots` until the request ends. If the caller drops the future, a request
    /// to a server is cancelled, so that it uses no more bandwidth. A request to a local directory can't be
    /// interrupted.
    fn run<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        request: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let slots = slots.clone();
        let is_remote = self.directory.is_none();
        Box::pin(async move {
            let slot = slots.acquire_owned().await;
            let (_waiting, given_up) = oneshot::channel::<()>();
            let task = RUNTIME.as_ref().map_err(io::Error::other)?.spawn(async move {
                let _slot = slot;
                tokio::select! {
                    result = request => result,
                    _ = given_up, if is_remote => Err(io::ErrorKind::TimedOut.into()),
                }
            });
            task.await?.map_err(|error| io::Error::other(describe(&error)))
        })
    }
}

/// Formats an error with its root cause, in one line. Credentials are removed, because servers' messages and URLs may
/// repeat them.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    if let Some(cause) = std::iter::successors(error.source(), |cause| cause.source()).last()
        && !text.contains(&cause.to_string())
    {
        text = format!("{text}: {cause}");
    }
    let keys = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let is_providers = ["AWS_", "AZURE_", "GOOGLE_"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        let is_key = ["KEY", "SECRET", "TOKEN"].iter().any(|word| name.contains(word));
        if is_providers && is_key {
            value.into_string().ok()
        } else {
            None
        }
    });
    redact(&text, keys.collect())
}

fn redact(text: &str, mut keys: Vec<String>) -> String {
    // Cut off an S3 error response after its `<Message>` element. The rest quotes the request, and may contain
    // credentials that are not in `keys`.
    let text = text.split("</Message>").next().unwrap_or_default();
    let without_queries = text.split_whitespace().map(|word| match word.split_once('?') {
        Some((url, _)) if url.contains("://") => url,
        _ => word,
    });
    // An endpoint or a proxy may have a user and a password in its URL.
    let without_users = without_queries.map(|word| match word.split_once("://") {
        Some((scheme, rest)) => format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default()),
        None => word.to_owned(),
    });
    let text = without_users.collect::<Vec<_>>().join(" ");
    // Replace the longest credential first, because one may contain another.
    keys.sort_by_key(|key| std::cmp::Reverse(key.len()));
    keys.iter()
        .filter(|key| !key.is_empty())
        .fold(text, |text, key| text.replace(key, "********"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_no_keys() {
        let text = "GET https://id:pw@host/b?sig=abc\n<Message>no key-secret or key</Message><Token>xyz</Token>";
        let keys = ["key", "", "key-secret"].map(String::from);
        assert_eq!(
            redact(text, keys.into()),
            "GET https://host/b <Message>no ******** or ********"
        );
    }

    #[test]
    fn a_wrong_url_is_refused_and_not_repeated() {
        for url in [
            "hunter2",
            "s3://id:hunter2@name",
            "s3://name?key=hunter2",
            "file://hunter2/x",
            "ftp://hunter2",
            "s3:hunter2",
        ] {
            let error = open_bucket(url).expect_err(url).to_string();
            assert!(error.starts_with("--bucket") && !error.contains("hunter2"), "{error}");
        }
    }
}
