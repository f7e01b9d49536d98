//! Tracks the members whose process has ended or whose lease has expired, so that tasks that wait for such a member can
//! stop early.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use storage::ids::NodeId;
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct DownMembers {
    members: Mutex<BTreeSet<NodeId>>,
    added: Notify,
}

impl DownMembers {
    pub fn insert(&self, node: NodeId) {
        self.members.lock().insert(node);
        self.added.notify_waiters();
    }

    pub fn remove(&self, node: NodeId) {
        self.members.lock().remove(&node);
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.members.lock().contains(&node)
    }

    /// Waits until `node` is down. Resolves at once if it is down already.
    pub async fn until_down(&self, node: NodeId) {
        loop {
            let added = self.added.notified();
            if self.contains(node) {
                return;
            }
            added.await;
        }
    }
}
