//! Measures the databases and namespaces that have a storage quota.
//!
//! Each member asks the leaders for the sizes of the partitions, in the background. An append only looks at the last
//! result, so a database can exceed its quota by what it writes between two measurements.

use super::retention::MIN_SEGMENTS;
use crate::{OffsetQuery, PartitionQuery, Queries};
use arc_swap::ArcSwap;
use cluster::catalog::{Catalog, CatalogState, QuotaKind, Scope, Topic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::clock::next_tick;
use storage::ids::PartitionId;
use tokio::time::{sleep, sleep_until};

/// The time between two measurements of the partitions' sizes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of partitions whose sizes are queried at once.
const MAX_QUERIES: usize = 1000;
/// The pause after each query for the sizes of `MAX_QUERIES` partitions. It keeps the CPU load low when there are many
/// partitions to measure.
const PAUSE: Duration = Duration::from_millis(50);
/// Under a storage quota, segments are closed early so that their space can be freed sooner. A segment is closed early
/// only if it has at least this many bytes.
const MIN_SEGMENT_BYTES: u64 = 256 << 10;

/// The last measurement of the databases and namespaces that have a storage quota.
#[derive(Debug, Default)]
pub struct StorageUse {
    bytes: BTreeMap<Scope, u64>,
    /// The scopes that have reached their quota.
    full: BTreeSet<Scope>,
}

impl StorageUse {
    /// The size of a scope's records, counting one replica of each partition; `None` if the scope was not measured.
    pub fn bytes(&self, scope: Scope) -> Option<u64> {
        self.bytes.get(&scope).copied()
    }

    /// Each measured scope, with the percentage that it uses of its storage quota.
    pub fn percentages(&self, catalog: &CatalogState) -> impl Iterator<Item = (Scope, u64)> {
        self.bytes.iter().filter_map(|(scope, bytes)| {
            let quota = catalog.scope_quota(QuotaKind::Storage, *scope)?;
            Some((*scope, bytes.saturating_mul(100).checked_div(quota)?))
        })
    }

    /// Whether a storage quota refuses further records for the topic. A quota that was raised since the measurement
    /// takes effect at once.
    pub(crate) fn refuses(&self, topic: &Topic, catalog: &CatalogState) -> bool {
        scopes_of(topic).into_iter().any(|scope| {
            self.full.contains(&scope)
                && catalog
                    .scope_quota(QuotaKind::Storage, scope)
                    .is_some_and(|quota| self.bytes[&scope] >= quota)
        })
    }
}

fn scopes_of(topic: &Topic) -> [Scope; 2] {
    [Scope::Database(topic.database), Scope::Namespace(topic.namespace)]
}

/// Keeps a [`StorageUse`] current.
pub(crate) struct StorageMeter {
    pub catalog: Catalog,
    pub queries: Queries,
    pub measured: Arc<ArcSwap<StorageUse>>,
    /// The last known size of each partition. It is used while the partition has no leader.
    pub sizes: BTreeMap<PartitionId, u64>,
}

impl StorageMeter {
    /// Measures the stored bytes of each scope with a storage quota, once per `INTERVAL`, until the future is dropped.
    pub async fn run(mut self) {
        loop {
            sleep_until(next_tick(INTERVAL)).await;
            let catalog = self.catalog.view();
            let quotas = storage_quotas(&catalog);
            let bytes = self.measure(&catalog, &quotas).await;
            let full: BTreeSet<Scope> = quotas
                .keys()
                .copied()
                .filter(|scope| bytes[scope] >= quotas[scope])
                .collect();
            for scope in full.difference(&self.measured.load().full) {
                let topics = catalog.name_prefix(*scope);
                tracing::warn!(
                    quota = quotas[scope],
                    "storage quota reached: writes to {topics}* are refused"
                );
            }
            self.measured.store(Arc::new(StorageUse { bytes, full }));
        }
    }

    /// Closes the active segments that have grown large relative to the storage quota that applies to their topic.
    /// Space is freed only in whole segments, so deleted records in large active segments could otherwise use up the
    /// quota.
    fn roll_segments(&self, partitions: &[PartitionQuery], quotas: &BTreeMap<Scope, u64>) {
        let mut counts = BTreeMap::<Scope, u64>::new();
        for scope in partitions.iter().flat_map(|partition| scopes_of(&partition.topic)) {
            *counts.entry(scope).or_default() += 1;
        }
        let share = |scope| Some(quotas.get(&scope)? / counts[&scope] / MIN_SEGMENTS);
        for partition in partitions {
            let bytes = scopes_of(&partition.topic).into_iter().filter_map(share).min();
            if let Some(log) = self.queries.local.logs.get(partition.id()) {
                log.roll_if(0, None, bytes.max(Some(MIN_SEGMENT_BYTES)));
            }
        }
    }

    /// Measures the stored bytes of each scope that has an entry in `quotas`.
    async fn measure(&mut self, catalog: &CatalogState, quotas: &BTreeMap<Scope, u64>) -> BTreeMap<Scope, u64> {
        let known = std::mem::take(&mut self.sizes);
        let mut bytes: BTreeMap<Scope, u64> = quotas.keys().map(|scope| (*scope, 0)).collect();
        let all = size_queries(catalog, quotas);
        self.roll_segments(&all, quotas);
        for queries in all.chunks(MAX_QUERIES) {
            let responses = self.queries.query_offsets(queries.to_vec()).await;
            for (query, response) in queries.iter().zip(responses) {
                let size = match response {
                    Ok(response) => response.offsets.size,
                    Err(_) => known.get(&query.id()).copied().unwrap_or(0),
                };
                self.sizes.insert(query.id(), size);
                for scope in scopes_of(&query.topic) {
                    bytes.entry(scope).and_modify(|sum| *sum += size);
                }
            }
            if queries.len() == MAX_QUERIES {
                sleep(PAUSE).await;
            }
        }
        bytes
    }
}

fn storage_quotas(catalog: &CatalogState) -> BTreeMap<Scope, u64> {
    catalog
        .quotas()
        .filter_map(|(entity, values)| Some((catalog.quota_scope(entity)?, *values.get(&QuotaKind::Storage)?)))
        .collect()
}

/// A query for each partition that counts towards one of the quotas.
fn size_queries(catalog: &CatalogState, quotas: &BTreeMap<Scope, u64>) -> Vec<PartitionQuery> {
    if quotas.is_empty() {
        return Vec::new();
    }
    catalog
        .topics()
        .filter(|topic| scopes_of(topic).iter().any(|scope| quotas.contains_key(scope)))
        .flat_map(|topic| {
            (0..topic.partitions.len() as u32)
                .map(move |index| PartitionQuery::new(topic, index, OffsetQuery::Unconfirmed))
        })
        .collect()
}
