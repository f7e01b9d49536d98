//! Producer ids: unique in the store, and allocated from the catalog in blocks.

use super::BrokerParts;
use cluster::catalog::{Catalog, CatalogCommand, CatalogFailure, CatalogReply};
use cluster::raft::ProposeError;
use std::ops::Range;
use tokio::sync::Mutex;

/// How many producer ids are allocated from the catalog at a time.
const PRODUCER_ID_BLOCK: u32 = 1000;

/// Issues the ids of idempotent producers.
pub struct ProducerIds {
    catalog: Catalog,
    /// The ids that were allocated from the catalog, and are not issued yet.
    block: Mutex<Range<i64>>,
}

impl ProducerIds {
    pub(super) fn new(parts: &BrokerParts) -> Self {
        Self {
            catalog: parts.catalog.clone(),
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
                Ok(_) => return Err(ProposeError::Unknown("unexpected response from the catalog")),
                Err(CatalogFailure::Range(error)) => return Err(error),
                Err(CatalogFailure::Refused(why)) => return Err(ProposeError::Fatal(why.to_string())),
            };
            *block = first..first.saturating_add(i64::from(PRODUCER_ID_BLOCK));
        }
        block.next().ok_or(ProposeError::Unknown("no producer ids are left"))
    }
}
