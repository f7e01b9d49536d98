//! The types and services that are generated from the `.proto` files in this directory.
//!
//! The root of the crate has the messages between members, from `tessaridb/peer`. The types of the queues and the
//! backup are exported as macros instead: [`define_queues_types`] and [`define_backup_types`]. The crates that use
//! these types expand the macros, because only the crate that defines a type may add methods to it.
#![allow(clippy::large_enum_variant, clippy::doc_markdown)]

use bytes::Bytes;
use storage::ids::NodeId;
use storage::wal;
use tonic::Status;

tonic::include_proto!("tessaridb.peer.v1");
include!(concat!(env!("OUT_DIR"), "/macros.rs"));

/// The catalog's declarations, as the backup stores them.
pub mod declarations {
    tonic::include_proto!("tessaridb.declarations.v1");
}

/// The chunks in which the batches of a partition log are copied between members, or to the backup.
pub mod log {
    tonic::include_proto!("tessaridb.log.v1");
}

pub fn node_bytes(node: NodeId) -> Bytes {
    Bytes::copy_from_slice(&node.0.to_be_bytes())
}

pub fn node_id(bytes: &[u8]) -> Result<NodeId, Status> {
    let bytes: [u8; 16] = bytes
        .try_into()
        .map_err(|_| Status::invalid_argument("a node id must have 16 bytes"))?;
    Ok(NodeId(u128::from_be_bytes(bytes)))
}

impl From<wal::LogId> for LogId {
    fn from(wal::LogId { term, index }: wal::LogId) -> Self {
        Self { term, index }
    }
}

impl From<LogId> for wal::LogId {
    fn from(LogId { term, index }: LogId) -> Self {
        Self { term, index }
    }
}
