//! Producer ids: unique in the store, and allocated from the catalog in blocks.
//!
//! A store that returns to an earlier state, as from a snapshot of its volumes, forgets the ids that it has issued
//! since. Their producers keep running. If a new producer got the same id, the batches of one would count as retries of
//! the other's, and be acknowledged without being stored. A process can't tell whether its files were restored, so its
//! first block always skips ahead: to the current time in microseconds, or else by a random distance.

use super::BrokerParts;
use cluster::catalog::{Catalog, CatalogCommand, CatalogFailure, CatalogReply, CatalogState};
use cluster::raft::ProposeError;
use std::ops::Range;
use std::sync::Arc;
use storage::clock::Clock;
use tokio::sync::Mutex;

/// How many producer ids are allocated from the catalog at a time.
const PRODUCER_ID_BLOCK: u32 = 1000;
/// The store version from which the catalog can skip to a given id.
const MIN_ID_VERSION: u32 = 2;
/// If the next id is further ahead of the time than this, a clock is or was wrong.
const MAX_SKEW_MICROS: i64 = 60_000_000;
/// A later time than this, in the year 2112, is not believed. Ids must stay below 2^53 for JavaScript clients.
const MAX_TIME_MICROS: i64 = 1 << 52;
/// How many ids a store may have issued after its last backup, apart from those that it skipped.
const UNSAVED_IDS: i64 = 1 << 24;
/// How many random skips of the largest size a store may have made after its last backup.
const UNSAVED_SKIPS: i64 = 16;

/// Whether a store whose next id is `next_id` skips to the time `now_micros`, and not by a random distance.
fn skips_to_time(store_version: u32, next_id: i64, now_micros: i64) -> bool {
    store_version >= MIN_ID_VERSION && (next_id - MAX_SKEW_MICROS..MAX_TIME_MICROS).contains(&now_micros)
}

/// Issues the ids of idempotent producers.
pub struct ProducerIds {
    catalog: Catalog,
    clock: Arc<Clock>,
    /// The ids that were allocated from the catalog, and are not issued yet. `None` before the first allocation.
    block: Mutex<Option<Range<i64>>>,
}

impl ProducerIds {
    pub(super) fn new(parts: &BrokerParts) -> Self {
        Self {
            catalog: parts.catalog.clone(),
            clock: parts.clock.clone(),
            block: Mutex::new(None),
        }
    }

    /// Issues a unique producer id, from a block that is allocated in the catalog.
    pub async fn issue(&self) -> Result<i64, ProposeError> {
        let mut block = self.block.lock().await;
        let first_id = self.catalog.view().first_producer_id();
        let ids = match block.clone() {
            // A restore from another store's backup raises the first id, and so ends the block.
            Some(ids) if !ids.is_empty() && ids.start >= first_id => ids,
            Some(_) => self.allocate(None, PRODUCER_ID_BLOCK).await?,
            None => self.allocate_first().await?,
        };
        *block = Some(ids.start + 1..ids.end);
        Ok(ids.start)
    }

    /// Makes the catalog skip the ids that a restore may have made it forget, so that their producers are accepted
    /// again. Does nothing if this process has allocated ids before, or is doing so now.
    pub async fn skip_forgotten(&self) {
        if let Ok(mut block) = self.block.try_lock()
            && block.is_none()
        {
            // After an error, the producer's next batch causes another attempt.
            *block = self.allocate_first().await.ok();
        }
    }

    /// The lowest id that may be issued after a restore from a backup. `saved` is the backup's last catalog, which was
    /// written at `saved_ms` with `store_version`. Its store may have restarted since, and so skipped ahead.
    pub fn min_after_restore(&self, saved: &CatalogState, store_version: u32, saved_ms: i64) -> i64 {
        let mut next_id = saved.next_producer_id();
        if saved.store() == self.catalog.view().store() {
            // A margin would put the ids ahead of the time, and a later return to an earlier state would repeat them.
            return next_id;
        }
        if !skips_to_time(store_version, next_id, saved_ms.saturating_mul(1000)) {
            next_id += UNSAVED_SKIPS * i64::from(u32::MAX);
        }
        next_id.max(self.clock.now_ms().saturating_mul(1000).min(MAX_TIME_MICROS)) + UNSAVED_IDS
    }

    async fn allocate_first(&self) -> Result<Range<i64>, ProposeError> {
        self.clock.confirmed().await;
        let now_micros = self.clock.now_ms().saturating_mul(1000);
        let catalog = self.catalog.view();
        if skips_to_time(catalog.store_version(), catalog.next_producer_id(), now_micros) {
            self.allocate(Some(now_micros), PRODUCER_ID_BLOCK).await
        } else {
            let count = rand::random_range(PRODUCER_ID_BLOCK..=u32::MAX);
            self.allocate(None, count).await
        }
    }

    /// Allocates `count` ids, none of them below `min_id`, and returns the last [`PRODUCER_ID_BLOCK`] of them.
    async fn allocate(&self, min_id: Option<i64>, count: u32) -> Result<Range<i64>, ProposeError> {
        let command = match min_id {
            Some(min_id) => CatalogCommand::AllocateProducerIdsFrom { min_id, count },
            None => CatalogCommand::AllocateProducerIds { count },
        };
        let end = match self.catalog.propose(command).await {
            Ok(CatalogReply::ProducerIds(first)) => first + i64::from(count),
            Ok(_) => return Err(ProposeError::Unknown("unexpected response from the catalog")),
            Err(CatalogFailure::Range(error)) => return Err(error),
            Err(CatalogFailure::Refused(why)) => return Err(ProposeError::Fatal(why.to_string())),
        };
        Ok(end - i64::from(PRODUCER_ID_BLOCK)..end)
    }
}
