//! Decides whether each other member is alive. Elections, routes, placement and health all read this one table.
//!
//! ```text
//!   leases                  --+
//!   a refused connection    --+--> Liveness::observe --> Starting | Up | Silent | Ended
//!   status reports          --+
//! ```
//!
//! Only an expired [lease](crate::lease) or an ended process makes a member down. The table has no clock and no task.
//! It has one entry for each member with a known address.

mod log;

use log::{LivenessEvent, LivenessLog};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::NodeId;
use tokio::sync::watch;

/// The state of another member, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LivenessState {
    /// The member has not reported yet that it serves clients.
    Starting,
    Up,
    /// A lease between the member and this node has expired. The member is frozen or cut off, or its machine is off.
    Silent,
    /// Nothing listens at the member's address.
    Ended,
}

impl LivenessState {
    /// Whether the store should continue without the member.
    pub fn is_down(self) -> bool {
        matches!(self, Self::Silent | Self::Ended)
    }
}

/// Something that this node has learned about a member.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Evidence {
    Leases(ExpiredLeases),
    /// A stream from the member broke, and its machine then refused a connection.
    ProcessEnded,
    /// The member has accepted a new stream.
    Connected,
    /// The member has announced a clean stop. This changes only how its end is logged.
    Stopping,
    StatusReport {
        serves_clients: bool,
    },
}

/// Which of the two leases between this node and a member have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiredLeases {
    /// This node's lease from the member: the member does not respond to this node.
    pub acquired: bool,
    /// The member's lease from this node: the member does not call this node.
    pub granted: bool,
}

/// The latest evidence of each kind about one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Observations {
    expired: ExpiredLeases,
    has_ended: bool,
    is_stopping: bool,
    last_event: Option<LivenessEvent>,
    serves_clients: bool,
}

impl Observations {
    fn add(&mut self, evidence: Evidence) {
        match evidence {
            Evidence::Leases(expired) => self.expired = expired,
            Evidence::ProcessEnded => {
                self.has_ended = true;
                self.serves_clients = false;
            }
            Evidence::Connected => {
                self.has_ended = false;
                self.is_stopping = false;
            }
            Evidence::Stopping => self.is_stopping = true,
            Evidence::StatusReport { serves_clients } => self.serves_clients = serves_clients && !self.has_ended,
        }
    }

    fn state(self) -> LivenessState {
        if self.has_ended {
            LivenessState::Ended
        } else if self.expired.acquired || self.expired.granted {
            LivenessState::Silent
        } else if self.serves_clients {
            LivenessState::Up
        } else {
            LivenessState::Starting
        }
    }
}

/// The states of the other members. Cheap to clone; all clones share the table.
#[derive(Clone, Default)]
pub struct Liveness {
    members: watch::Sender<BTreeMap<NodeId, Observations>>,
    log: Arc<LivenessLog>,
}

/// A subscription to the changes of a [`Liveness`].
pub struct LivenessChanges(watch::Receiver<BTreeMap<NodeId, Observations>>);

impl LivenessChanges {
    /// Waits for a change since the subscription or the last call. Cancel safe.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

impl Liveness {
    pub(crate) fn observe(&self, node: NodeId, evidence: Evidence) {
        let mut event = None;
        self.members.send_if_modified(|members| {
            let member = members.entry(node).or_default();
            let before = *member;
            member.add(evidence);
            event = member.take_event();
            *member != before
        });
        if let Some(event) = event {
            self.log_event(node, event);
        }
    }

    /// Forgets former members.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.members.send_if_modified(|members| {
            let before = members.len();
            members.retain(|node, _| is_member(*node));
            members.len() != before
        });
    }

    /// The state of a member. A member of which nothing is known yet is starting.
    pub fn state(&self, node: NodeId) -> LivenessState {
        self.members.borrow().get(&node).copied().unwrap_or_default().state()
    }

    /// Whether a member has announced a clean stop, and has not started again.
    pub(crate) fn is_stopping(&self, node: NodeId) -> bool {
        self.members
            .borrow()
            .get(&node)
            .is_some_and(|member| member.is_stopping)
    }

    /// The members that are silent or have ended.
    pub fn down(&self) -> BTreeSet<NodeId> {
        self.matching(|member| member.state().is_down())
    }

    /// The members that are down, except for those that still respond to this node and only fail to call it. This node
    /// can replicate to the latter, and receives their reports.
    pub(crate) fn unresponsive(&self) -> BTreeSet<NodeId> {
        self.matching(|member| member.has_ended || member.expired.acquired)
    }

    fn matching(&self, wanted: impl Fn(&Observations) -> bool) -> BTreeSet<NodeId> {
        let members = self.members.borrow();
        members
            .iter()
            .filter(|(_, member)| wanted(member))
            .map(|(node, _)| *node)
            .collect()
    }

    pub fn changes(&self) -> LivenessChanges {
        LivenessChanges(self.members.subscribe())
    }

    /// Waits until `condition` holds. It is tested at once, and after each change of the table.
    pub(crate) async fn until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.changes();
        while !condition() {
            changes.next().await;
        }
    }

    /// Waits until `node` is down. Resolves at once if it is down already.
    pub async fn until_down(&self, node: NodeId) {
        self.until(|| self.state(node).is_down()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);
    const SERVES: Evidence = Evidence::StatusReport { serves_clients: true };

    fn after(history: &[Evidence]) -> Liveness {
        let liveness = Liveness::default();
        history.iter().for_each(|evidence| liveness.observe(NODE, *evidence));
        liveness
    }

    #[test]
    fn late_messages_of_an_ended_process_do_not_revive_its_member() {
        let renewal = Evidence::Leases(ExpiredLeases::default());
        let liveness = after(&[SERVES, Evidence::ProcessEnded, renewal, SERVES]);
        assert_eq!(liveness.state(NODE), LivenessState::Ended);
        liveness.observe(NODE, Evidence::Connected);
        assert_eq!(liveness.state(NODE), LivenessState::Starting);
        liveness.observe(NODE, SERVES);
        assert_eq!(liveness.state(NODE), LivenessState::Up);
    }

    #[test]
    fn a_member_that_only_fails_to_call_is_silent_but_responsive() {
        let liveness = after(&[
            Evidence::Leases(ExpiredLeases {
                acquired: false,
                granted: true,
            }),
            SERVES,
        ]);
        assert_eq!(liveness.state(NODE), LivenessState::Silent);
        assert!(liveness.unresponsive().is_empty());
    }
}
