//! The types generated from `proto/tessaridb/peer/v1`, and the encoding of node ids in them.
#![allow(clippy::large_enum_variant, clippy::doc_markdown)]

use bytes::Bytes;
use storage::ids::NodeId;
use tonic::Status;

tonic::include_proto!("tessaridb.peer.v1");

pub fn node_bytes(node: NodeId) -> Bytes {
    Bytes::copy_from_slice(&node.0.to_be_bytes())
}

pub fn node_id(bytes: &[u8]) -> Result<NodeId, Status> {
    let bytes: [u8; 16] = bytes
        .try_into()
        .map_err(|_| Status::invalid_argument("a node id must have 16 bytes"))?;
    Ok(NodeId(u128::from_be_bytes(bytes)))
}
