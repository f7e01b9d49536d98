//! The store's side of a migration from Kafka. It works like a restore, but the connector supplies the records.
//! docs/internals/move-in.md has the design.
//!
//! The table shows each request, its steps and its effect. The review tries the migration on a copy of the catalog.
//!
//! ```text
//!   Plan      review                                     changes nothing
//!   Declare   review --> catalog --> log starts          creates topics that clients can't see yet,
//!                                                        and announces the offsets to copy
//!   Write     validate --> ranges                        stores records up to those offsets
//!   Finish    review --> committed offsets --> catalog   grants and topics appear at once
//! ```
//!
//! No member keeps state between two requests.

mod acls;
mod committed_offsets;
mod compare;
mod declare;
mod defaults;
mod read;
mod records;
mod review;
mod write;

use auth::{Auth, Caller};
use backup::Backup;
use broker::Broker;
use bytes::Bytes;
use cluster::catalog::CatalogState;
use cluster::raft::ProposeError;
use futures::FutureExt;
use futures::future::BoxFuture;
use kafka::KafkaConfig;
use migration_api::{MigrationError, MigrationRequest, ReadPart, ReadPosition, decode, encode};
use std::fmt::Display;
use std::sync::Arc;
use tokio::time::timeout;

/// How many partitions, topics or groups one request works on at a time.
const PARALLEL_STEPS: usize = 256;

type Result<T> = std::result::Result<T, MigrationError>;

/// Serves the requests of migrators, the programs that copy topics from Kafka into the store. Cheap to clone.
#[derive(Clone)]
pub struct MigrationService {
    /// Stores records and committed offsets.
    pub broker: Arc<Broker>,
    /// Used only to check that the store has capacity for the migrated records. That check works even if no backup
    /// bucket is configured.
    pub backup: Arc<Backup>,
    /// Provides the audit log and the caller's permissions.
    pub auth: Arc<Auth>,
    /// The topic naming and the default topic settings that Kafka clients get on this member.
    pub kafka: Arc<KafkaConfig>,
}

impl MigrationService {
    /// Executes the request in `body`, and returns the body of the response. The caller must be an owner of the store.
    pub fn handle(&self, caller: Caller, body: Bytes) -> BoxFuture<'static, Result<Vec<u8>>> {
        let service = self.clone();
        Box::pin(async move {
            // A retry of the request skips the work that is already done.
            let limit = service.broker.timing().request();
            let response = timeout(limit, service.dispatch(&caller, body)).await;
            response.map_err(|_| unavailable(format!("the store has not responded within {limit:?}")))?
        })
    }

    async fn dispatch(&self, caller: &Caller, body: Bytes) -> Result<Vec<u8>> {
        let malformed =
            |error| MigrationError::Invalid(format!("malformed request: {error}; use the store's own connector"));
        let (request, batches) = blocking(move || decode::<MigrationRequest>(body).map_err(malformed)).await?;
        let state = self.current_catalog().await?;
        match request {
            MigrationRequest::Status(scope) => return Ok(encode(&self.status(&state, &scope).boxed().await?)),
            MigrationRequest::Plan(source) => return Ok(encode(&self.plan(state, source).boxed().await?)),
            MigrationRequest::Declare(source) => {
                return Ok(encode(&self.declare(caller, state, source).boxed().await?));
            }
            MigrationRequest::Write(parts) => return Ok(encode(&self.write(state, parts, batches).boxed().await?)),
            MigrationRequest::Finish(source) => return Ok(encode(&self.finish(caller, state, source).boxed().await?)),
            MigrationRequest::Compare(source) => return Ok(encode(&self.compare(state, source).boxed().await?)),
            MigrationRequest::Read { topic, partition, from } => {
                let position = from.map_or(ReadPosition::Last, ReadPosition::From);
                let part = ReadPart {
                    topic,
                    partition,
                    position,
                };
                return self.read_one(&state, part).boxed().await;
            }
            MigrationRequest::ReadMany(parts) => return self.read_many(&state, &parts).boxed().await,
            MigrationRequest::NoteRound { topics, started_ms } => {
                self.note_round(caller, &state, &topics, started_ms).boxed().await?;
            }
            MigrationRequest::Discard(topics) => self.discard(caller, &state, &topics).boxed().await?,
        }
        Ok(encode(&()))
    }

    /// Returns the catalog after a read barrier. The migrator may have sent its previous request to another member, and
    /// this member must see that request's changes.
    async fn current_catalog(&self) -> Result<Arc<CatalogState>> {
        let catalog = self.broker.catalog();
        catalog.read_barrier().boxed().await.map_err(unavailable)?;
        Ok(catalog.view())
    }
}

fn unavailable(why: impl Display) -> MigrationError {
    MigrationError::Unavailable(why.to_string())
}

/// The error for a topic that is no longer migrating, because its migration was finished or discarded.
fn ended() -> MigrationError {
    MigrationError::Stale("a topic's migration was cancelled, or another migrator finished or restarted it".to_owned())
}

fn not_stored(error: ProposeError) -> MigrationError {
    match error {
        ProposeError::NoSpace => {
            MigrationError::Invalid("a disk of the store is full; free some space, and repeat the command".to_owned())
        }
        ProposeError::TooLarge(_) => MigrationError::Invalid(error.to_string()),
        error => unavailable(error),
    }
}

/// Runs CPU-heavy work on a blocking thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    storage::threads::blocking(work).await.map_err(unavailable)?
}
