//! Reads records from a member that can't open its data directory. That member may have the last intact copy of a
//! batch.
//!
//! Such a member has abandoned its node id, and waits under a new id to rejoin the store. Callers know only the old id,
//! so they reach the member by its address.

use super::{Forward, ForwardError, MAX_MESSAGE};
use crate::peer::{PeerError, PeerServer};
use bytes::Bytes;
use proto::salvage_client::SalvageClient;
use proto::salvage_server::{Salvage, SalvageServer};
use proto::{ChunkQuery, SalvageRequest, SalvageResponse};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use storage::threads;
use tonic::{Request, Response, Status};
use uuid::Uuid;

/// A function that reads a chunk of a log from this node's damaged data directory. The `Uuid` is the id of the caller's
/// store. The function may block.
pub type SalvageSource = Arc<dyn Fn(Uuid, ChunkQuery) -> io::Result<Bytes> + Send + Sync>;

/// Registers the service through which other members read records from this node's damaged data directory. They call it
/// with [`Forward::salvage`].
pub fn serve_salvage(server: PeerServer, source: SalvageSource) -> PeerServer {
    let service = SalvageServer::new(Service(source)).max_encoding_message_size(MAX_MESSAGE);
    server.for_other_stores(|server| server.with(service))
}

struct Service(SalvageSource);

#[tonic::async_trait]
impl Salvage for Service {
    async fn read(&self, request: Request<SalvageRequest>) -> Result<Response<SalvageResponse>, Status> {
        let SalvageRequest { store, query } = request.into_inner();
        let (Ok(store), Some(query)) = (Uuid::from_slice(&store), query) else {
            return Err(Status::invalid_argument("the request needs a store and a query"));
        };
        let source = self.0.clone();
        let read = threads::blocking(move || source(store, query)).await;
        let chunk = read.map_err(io::Error::other).flatten();
        let chunk = chunk.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(SalvageResponse { chunk }))
    }
}

impl Forward {
    /// Reads a chunk of a partition's batches from the damaged data directory of the node that runs at `node`'s
    /// address.
    ///
    /// # Errors
    /// No node at that address has a damaged data directory of `store`, or the chunk can't be read from that directory.
    pub async fn salvage(
        &self,
        store: Uuid,
        node: NodeId,
        query: ChunkQuery,
        within: Duration,
    ) -> Result<Bytes, ForwardError> {
        let peers = self.peers()?;
        let connection = peers.connection(&peers.address(node)?, None)?;
        let mut client = SalvageClient::new(connection).max_decoding_message_size(MAX_MESSAGE);
        let request = SalvageRequest {
            store: Bytes::copy_from_slice(store.as_bytes()),
            query: Some(query),
        };
        let reply = tokio::time::timeout(within, client.read(request)).await;
        let reply = reply.map_err(|_| ForwardError::late())?;
        Ok(reply.map_err(PeerError::from)?.into_inner().chunk)
    }
}
