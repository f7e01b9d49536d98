//! What a node tells its peers about itself, and what it knows of their identities.

use bytes::Bytes;
use proto::{hello_response, node_bytes, node_id};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::NodeId;
use tonic::Status;
use uuid::Uuid;

/// The node's status in its store. Derived from the catalog and the status reports, and watched by the peer code.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The incarnation of the store that the node belongs to. While this is `None`, the node refuses all calls that are
    /// meant for members.
    pub store: Option<Uuid>,
    /// The committed store version in the node's catalog; 0 if it has none yet.
    pub store_version: u32,
    /// Nodes that were dropped from the store, or declared lost. All their calls are refused.
    pub banned: Arc<BTreeSet<NodeId>>,
    pub data_dir: DataDirState,
    /// A random number that identifies this process. If a second process is started on a copy of the data directory, it
    /// has the same node id, but a different number.
    pub process: u64,
    /// The node's address in the catalog. It is set until a call from the node's store arrives, which proves that the
    /// address leads to this process. While it is set, the node requests no votes.
    ///
    /// This guards against a second process that is started on a copy of a member's data directory. Calls to the
    /// address reach only the original, so the copy never requests votes.
    pub unconfirmed_address: Option<String>,
    /// What this node has learned about each other member from its status reports. A member is missing if it has not
    /// reported since this node started.
    pub observed: BTreeMap<NodeId, ObservedPeer>,
}

/// What a node's data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataDirState {
    /// The directory holds nothing that the node would lose by joining another store.
    #[default]
    Empty,
    /// The directory holds declarations, so another store must not adopt the node.
    Occupied,
    /// The node has not yet checked whether the data directory is outdated.
    Unchecked,
    /// The directory holds a member's files, which are damaged or outdated. The node runs under a new node id, and
    /// waits for a store to adopt it.
    Damaged(FormerIds),
}

/// The ids of the store and the node that a damaged data directory belonged to. A field is `None` if that id can't be
/// read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FormerIds {
    /// The incarnation of the store that the directory belonged to.
    pub store: Option<Uuid>,
    /// The id of the node that the directory belonged to.
    pub node: Option<NodeId>,
}

/// What this node has learned about another member from that member's status reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedPeer {
    /// The random number that identifies the process that sends the member's status reports. `None` while no reports
    /// arrive.
    pub process: Option<u64>,
    /// The highest durable end position of its write-ahead log that the member has reported.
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

    /// Refuses a call from `process` if the node `caller` is known to be running in a different process.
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
    /// If the data directory is damaged, the ids of the store and the node that it belonged to.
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
