//! Access control for peers, and the metadata with which callers identify themselves.

use super::NodeStatus;
use storage::ids::NodeId;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Request, Status};
use uuid::Uuid;

const NODE_KEY: &str = "tessaridb-node";
pub(super) const TO_KEY: &str = "tessaridb-to";
const STORE_KEY: &str = "tessaridb-store";
const PROCESS_KEY: &str = "tessaridb-process";

/// Decides from a call's metadata whether the calling node may call this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CallerCheck {
    pub(super) node: NodeId,
    pub(super) node_status: watch::Receiver<NodeStatus>,
    /// Whether to also accept calls from nodes that belong to no store or to another store.
    pub(super) allow_other_stores: bool,
    /// The id of another store whose members have called this node's address, because they expect one of their own
    /// members there.
    pub(super) claimed: watch::Sender<Option<Uuid>>,
    /// Whether a call from this node's store has arrived. Such a call proves that the node's address in the catalog
    /// leads to this process.
    pub(super) reached: watch::Sender<bool>,
}

/// The node that made a call. The interceptor adds this value to the request's extensions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallingNode(pub NodeId);

impl CallerCheck {
    pub fn new(node: NodeId, node_status: watch::Receiver<NodeStatus>) -> Self {
        Self {
            node,
            node_status,
            allow_other_stores: false,
            claimed: watch::Sender::new(None),
            reached: watch::Sender::new(false),
        }
    }

    pub(super) fn check(&self, metadata: &MetadataMap) -> Result<CallingNode, Status> {
        let caller: NodeId =
            field(metadata, NODE_KEY)?.ok_or_else(|| Status::failed_precondition("the call states no node id"))?;
        let to: Option<NodeId> = field(metadata, TO_KEY)?;
        let store: Option<Uuid> = field(metadata, STORE_KEY)?;
        let node_status = self.node_status.borrow();
        let for_another = to.map_or(!self.allow_other_stores, |to| to != self.node);
        if store.is_some() && store != node_status.store && (for_another || !self.allow_other_stores) {
            self.claimed.send_replace(store);
        }
        if for_another {
            return Err(Status::failed_precondition(format!("this is node {}", self.node)));
        }
        if !self.allow_other_stores && (store.is_none() || store != node_status.store) {
            return Err(Status::failed_precondition(match node_status.store {
                Some(store) => format!("this node belongs to store {store}"),
                None => "this node belongs to no store yet".into(),
            }));
        }
        // The list of dropped nodes does not apply to a caller from another store. A node that this store has dropped
        // may since have joined another store or incarnation, and may call as one of its members.
        if store.is_none() || store == node_status.store {
            node_status.admits(caller)?;
        }
        if !self.allow_other_stores {
            node_status.admits_process(caller, field(metadata, PROCESS_KEY)?)?;
        }
        // An incoming call from this store normally proves that this node's address in the catalog leads to this
        // process. The exception is a call that the node makes to itself while it searches its seed addresses for
        // members, because a seed address may differ from the address in the catalog.
        let is_own_search = caller == self.node && to.is_none();
        if store == node_status.store && !is_own_search && !*self.reached.borrow() {
            self.reached.send_replace(true);
        }
        Ok(CallingNode(caller))
    }
}

impl Interceptor for CallerCheck {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let caller = self.check(request.metadata())?;
        request.extensions_mut().insert(caller);
        Ok(request)
    }
}

fn field<T: std::str::FromStr>(metadata: &MetadataMap, key: &'static str) -> Result<Option<T>, Status> {
    let Some(value) = metadata.get(key) else {
        return Ok(None);
    };
    let value = value.to_str().ok().and_then(|text| text.parse().ok());
    value
        .map(Some)
        .ok_or_else(|| Status::invalid_argument(format!("{key} can't be read")))
}

/// Adds the caller's identity to every call of a channel.
#[derive(Clone)]
pub(crate) struct AddIdentity {
    pub(super) node: NodeId,
    pub(super) to: Option<NodeId>,
    pub(super) node_status: watch::Receiver<NodeStatus>,
}

impl Interceptor for AddIdentity {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        let mut add = |key: &'static str, value: String| {
            let value = value
                .parse()
                .map_err(|_| Status::internal("an identity must be ASCII"))?;
            metadata.insert(key, value);
            Ok::<_, Status>(())
        };
        add(NODE_KEY, self.node.to_string())?;
        add(PROCESS_KEY, self.node_status.borrow().process.to_string())?;
        if let Some(to) = self.to {
            add(TO_KEY, to.to_string())?;
        }
        if let Some(store) = self.node_status.borrow().store {
            add(STORE_KEY, store.to_string())?;
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The metadata of a call from node 2 of `store` to node `to`.
    fn call(store: u128, to: Option<u128>) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        let mut add = |key: &'static str, value: String| drop(metadata.insert(key, value.parse().unwrap()));
        add(NODE_KEY, NodeId(2).to_string());
        add(STORE_KEY, Uuid::from_u128(store).to_string());
        if let Some(to) = to {
            add(TO_KEY, NodeId(to).to_string());
        }
        metadata
    }

    #[test]
    fn a_node_learns_that_members_of_another_store_expect_one_of_them_here() {
        let (_, node_status) = watch::channel(NodeStatus {
            store: Some(Uuid::from_u128(7)),
            ..NodeStatus::default()
        });
        let claims = |strangers: bool, store, to| {
            let caller_check = CallerCheck {
                allow_other_stores: strangers,
                ..CallerCheck::new(NodeId(1), node_status.clone())
            };
            let _ = caller_check.check(&call(store, to));
            caller_check.claimed.borrow().is_some()
        };
        assert!(claims(false, 8, Some(3)), "the member that was here before");
        assert!(claims(true, 8, Some(3)));
        assert!(claims(false, 8, Some(1)), "this node's id, of its former life");
        assert!(!claims(true, 8, Some(1)), "a store that asks for this node");
        assert!(!claims(true, 8, None), "a call that names no node");
        assert!(!claims(false, 7, Some(3)), "its own store");
    }
}
