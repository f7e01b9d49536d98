//! Producer ids: unique in the store, and allocated from the catalog in blocks.

use super::BrokerParts;
use cluster::catalog::{Catalog, CatalogCommand, CatalogFailure, CatalogReply};
use cluster::raft::ProposeError;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::Mutex;

/// Number of producer ids allocated from the catalog at a time.
const PRODUCER_ID_BLOCK: u32 = 1000;

/// Issues the ids of idempotent producers.
pub struct ProducerIds {
    catalog: Catalog,
    /// How long the catalog may take to catch up. `None` without other members.
    catch_up: Option<Duration>,
    /// Allocated from the catalog, and not yet issued.
    block: Mutex<Range<i64>>,
}

impl ProducerIds {
    pub(super) fn new(parts: &BrokerParts) -> Self {
        Self {
            catalog: parts.catalog.clone(),
            catch_up: parts.forward.reaches_others().then_some(parts.config.range_wait),
            block: Mutex::new(0..0),
        }
    }

    /// Issues a unique producer id, from a block that is allocated in the catalog.
    pub async fn issue(&self) -> Result<i64, ProposeError> {
        let mut block = self.block.lock().await;
        if block.is_empty() {
            let command = CatalogCommand::AllocateProducerIds {
                count: PRODUCER_ID_BLOCK,
            };
            let first = match self.catalog.propose(command).await {
                Ok(CatalogReply::ProducerIds(first)) => first,
                Ok(_) => return Err(ProposeError::Unknown("unexpected answer from the catalog")),
                Err(CatalogFailure::Range(error)) => return Err(error),
                Err(CatalogFailure::Refused(why)) => return Err(ProposeError::Fatal(why.to_string())),
            };
            *block = first..first.saturating_add(i64::from(PRODUCER_ID_BLOCK));
        }
        block.next().ok_or(ProposeError::Unknown("no producer ids are left"))
    }

    /// The next producer id to be issued: all issued ids are below it. If the local catalog does not know `wanted` yet,
    /// this waits until it has caught up, for `range_wait` at most.
    pub async fn wait_until_issued(&self, wanted: i64) -> i64 {
        let next = || self.catalog.view().next_producer_id();
        if let Some(catch_up) = self.catch_up {
            let mut changed = self.catalog.changed();
            let caught_up = async { while next() <= wanted && changed.changed().await.is_ok() {} };
            // After a timeout, the local catalog decides.
            let _ = tokio::time::timeout(catch_up, caught_up).await;
        }
        next()
    }
}
