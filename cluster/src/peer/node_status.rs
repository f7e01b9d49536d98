//! What a node tells its peers about itself, and what it knows of their identities.

use super::proto::{self, hello_response, node_bytes, node_id};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::NodeId;
use tonic::Status;
use uuid::Uuid;

/// The node's status in its store. Derived from the catalog and the status reports, and watched by the peer code.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The incarnation of the store that the node belongs to. Without one, it answers no call for members.
    pub store: Option<Uuid>,
    /// The committed store version in the node's catalog; 0 if it has none yet.
    pub store_version: u32,
    /// Nodes that were dropped from the store, or declared lost. All their calls are refused.
    pub banned: Arc<BTreeSet<NodeId>>,
    /// What its data directory holds.
    pub data_dir: DataDirState,
    /// A random number for this run of the node. A node on a copy of its data directory has the same id, but another
    /// number.
    pub process: u64,
    /// Its declared address, until a call from its store reaches this process. A node on a copy of a member's data
    /// directory gets no such call, so a node asks for no votes while this is set.
    pub unconfirmed_address: Option<String>,
    /// One entry for each other member that has reported since this node's start.
    pub observed: BTreeMap<NodeId, ObservedPeer>,
}

/// What a node's data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataDirState {
    /// Nothing that the node would lose in another store.
    #[default]
    Empty,
    /// Declarations.
    Occupied,
    /// The node has not yet checked whether the data directory is outdated.
    Unchecked,
    /// A member's files, damaged or outdated. The node waits under a new id.
    Damaged(FormerIds),
}

/// The owner of a damaged data directory. `None`: the id can't be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FormerIds {
    /// The incarnation of its store.
    pub store: Option<Uuid>,
    /// Its node.
    pub node: Option<NodeId>,
}

/// What the status reports from a member's address have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedPeer {
    /// The process that sends them. `None` while none arrive.
    pub process: Option<u64>,
    /// The highest end of its write-ahead log.
    pub log_end: u64,
}

impl NodeStatus {
    /// Refuses nodes that were dropped from the store.
    pub(crate) fn admits(&self, caller: NodeId) -> Result<(), Status> {
        if self.banned.contains(&caller) {
            return Err(Status::permission_denied(format!("node {caller} was dropped")));
        }
        Ok(())
    }

    /// Refuses a second process with the id of a running member.
    pub(super) fn admits_process(&self, caller: NodeId, process: Option<u64>) -> Result<(), Status> {
        let running = self.observed.get(&caller).and_then(|peer| peer.process);
        if running.is_some() && running != process {
            return Err(Status::failed_precondition(format!(
                "node {caller} runs in another process; the caller's data directory may be a copy"
            )));
        }
        Ok(())
    }
}

impl DataDirState {
    /// The ids of a damaged data directory.
    pub fn former_ids(self) -> Option<FormerIds> {
        match self {
            Self::Damaged(ids) => Some(ids),
            Self::Empty | Self::Occupied | Self::Unchecked => None,
        }
    }

    pub(super) fn encode(self) -> Option<hello_response::DataDir> {
        match self {
            Self::Empty => None,
            Self::Occupied => Some(hello_response::DataDir::Occupied(true)),
            Self::Unchecked => Some(hello_response::DataDir::Unchecked(true)),
            Self::Damaged(ids) => Some(hello_response::DataDir::Damaged(ids.encode())),
        }
    }

    pub(super) fn decode(data_dir: Option<hello_response::DataDir>) -> Result<Self, Status> {
        Ok(match data_dir {
            None => Self::Empty,
            Some(hello_response::DataDir::Occupied(_)) => Self::Occupied,
            Some(hello_response::DataDir::Unchecked(_)) => Self::Unchecked,
            Some(hello_response::DataDir::Damaged(ids)) => Self::Damaged(FormerIds {
                store: store_id(&ids.store)?,
                node: (!ids.node.is_empty()).then(|| node_id(&ids.node)).transpose()?,
            }),
        })
    }
}

impl FormerIds {
    pub(crate) fn encode(self) -> proto::FormerIds {
        proto::FormerIds {
            store: store_bytes(self.store),
            node: self.node.map(node_bytes).unwrap_or_default(),
        }
    }
}

pub(super) fn store_bytes(store: Option<Uuid>) -> Bytes {
    store.map_or_else(Bytes::new, |store| Bytes::copy_from_slice(store.as_bytes()))
}

pub(super) fn store_id(bytes: &[u8]) -> Result<Option<Uuid>, Status> {
    let store = (!bytes.is_empty()).then(|| Uuid::from_slice(bytes)).transpose();
    store.map_err(|_| Status::invalid_argument("a store id must have 16 bytes"))
}
