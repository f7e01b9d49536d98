//! Converts new batches to the codec of their topic (`compression.type`), before they are appended.
//!
//! The member that receives a batch converts it, so all replicas store the same bytes. Restores and migrations do not
//! come through here.
//!
//! One batch can take a minute at zstd's level 22. There is therefore no queue for the whole node: a job waits only for
//! a thread of its topic's database and namespace, and for their share of the response memory. The operating system
//! divides the cores among the running jobs.

use super::AppendBatch;
use arc_swap::ArcSwap;
use cluster::catalog::{Catalog, CatalogState, Tenant, Topic};
use connections::{BytePermit, BytePool, MemoryBudget, QuotaHolder, ResponsePool};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use record::{Compression, Encoding, Recompression, RecordBatchError};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use storage::threads;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The store version from which `compression.type` has an effect. Before it, the members of an older release would
/// store other codecs in the same topic.
const RECOMPRESSION_VERSION: u32 = 3;

/// Whether the store's version allows `compression.type` to have an effect.
pub fn can_recompress(state: &CatalogState) -> bool {
    state.store_version() >= RECOMPRESSION_VERSION
}

/// The codec and level in which `topic` stores new batches. `None` if it stores them as they are sent.
pub fn topic_encoding(state: &CatalogState, topic: &Topic) -> Option<Encoding> {
    let level = |key: &str| topic.kafka_configs.get(key)?.parse().ok();
    let (codec, level) = match topic.kafka_configs.get("compression.type")?.as_str() {
        "uncompressed" => (Compression::None, None),
        "gzip" => (Compression::Gzip, level("compression.gzip.level")),
        "snappy" => (Compression::Snappy, None),
        "lz4" => (Compression::Lz4, None),
        "zstd" => (Compression::Zstd, level("compression.zstd.level")),
        _ => return None,
    };
    can_recompress(state).then_some(Encoding { codec, level })
}

/// Runs recompressions on blocking threads, within each tenant's limits.
pub struct Recompressor {
    catalog: Catalog,
    memory: ArcSwap<BytePool>,
    /// The jobs that one database may run at a time. A namespace may run one more, so that a single database can't
    /// block the others.
    threads_per_database: usize,
    /// The free threads of each database and namespace. An entry lives as long as a job uses it.
    threads: Mutex<HashMap<QuotaHolder, Weak<Semaphore>>>,
}

impl Recompressor {
    pub(super) fn new(catalog: Catalog) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            catalog,
            memory: ArcSwap::from_pointee(BytePool::new(MemoryBudget::DEFAULT_BYTES as usize)),
            threads_per_database: threads::parallelism(cores.div_ceil(2)),
            threads: Mutex::default(),
        }
    }

    /// Makes later jobs take their memory from `responses`. The request memory does not fit: a request that waits for
    /// it could wait for the requests that are pipelined behind it.
    pub fn use_memory_of(&self, responses: &ResponsePool) {
        self.memory.store(Arc::new(responses.for_recompression()));
    }

    /// Converts `batch` of `topic` as `job` says. Returns the memory of the new bytes, which the caller holds until the
    /// batch is submitted. While that permit [has an overdraft](BytePermit::has_overdraft), the caller must not start
    /// another job, because that could wait for the permit.
    ///
    /// # Errors
    /// See [`Recompression::run`]. `batch` is then unchanged.
    pub fn recompress<'a>(
        &'a self,
        topic: &'a Topic,
        batch: &'a mut AppendBatch,
        job: Recompression,
    ) -> BoxFuture<'a, Result<BytePermit, RecordBatchError>> {
        Box::pin(async move {
            let tenant = Tenant::Namespace(topic.namespace);
            let database = QuotaHolder::Database(tenant, topic.database);
            // Wait for the threads first, so that a queued job holds no memory.
            let of_database = self.threads(database, self.threads_per_database).acquire_owned().await;
            let of_tenant = self.threads(QuotaHolder::Tenant(tenant), self.threads_per_database + 1);
            let of_tenant = of_tenant.acquire_owned().await;
            let memory = self.memory.load().for_holder(database);
            let mut permit = BytePermit::default();
            memory.grow(&mut permit, job.memory_bytes()).await;
            let sent = batch.bytes.clone();
            let cancelled = CancellationToken::new();
            let _cancels_on_drop = cancelled.clone().drop_guard();
            // The job owns the permits, because it may outlive this future for a moment.
            let running = threads::blocking(move || {
                let _threads = (of_database, of_tenant);
                let (header, bytes) = job.run(&sent, || !cancelled.is_cancelled())?;
                permit.shrink_to(bytes.len());
                if permit.has_overdraft() {
                    permit = memory.try_take(bytes.len()).unwrap_or(permit);
                }
                Ok((header, bytes, permit))
            });
            let (header, bytes, permit) = threads::finished(running).await?;
            batch.header = header;
            batch.bytes = bytes;
            Ok(permit)
        })
    }

    /// Compresses the uncompressed batches that the store has built for TessariQL or Redis, if their topics have a
    /// codec. No batch is refused: their writers have applied the size limit and reserved memory before compression.
    pub async fn compress_built(&self, batches: &mut [AppendBatch]) {
        let state = self.catalog.view();
        for batch in batches {
            if let Some(topic) = state.topic_by_id(batch.partition.topic)
                && let Some(target) = topic_encoding(&state, topic)
                && target.codec != Compression::None
            {
                let job = Recompression::of_uncompressed(batch.header, target);
                // A batch that is too large to decompress stays uncompressed, which every consumer can read.
                let _ = self.recompress(topic, batch, job).await;
            }
        }
    }

    fn threads(&self, holder: QuotaHolder, count: usize) -> Arc<Semaphore> {
        let mut threads = self.threads.lock();
        threads.get(&holder).and_then(Weak::upgrade).unwrap_or_else(|| {
            threads.retain(|_, free| free.strong_count() > 0);
            let free = Arc::new(Semaphore::new(count));
            threads.insert(holder, Arc::downgrade(&free));
            free
        })
    }
}
