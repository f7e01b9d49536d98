//! Logs the changes of the members' states, and knows the names by which all log lines call the members.

use super::{Liveness, LivenessState, Observations};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use storage::ids::NodeId;

#[derive(Default)]
pub(super) struct LivenessLog {
    names: RwLock<BTreeMap<NodeId, String>>,
    expired_leases: AtomicU64,
}

/// A change of a member's state that an operator should see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LivenessEvent {
    Up,
    /// The member went down after it had announced its stop.
    Stopped,
    Crashed,
    Silent,
}

impl Observations {
    /// The event that the latest evidence has caused, if any. An outage lasts until the member is up, because a
    /// restarted member may be silent again for a moment while it replaces its leases.
    pub(super) fn take_event(&mut self) -> Option<LivenessEvent> {
        let event = match (self.state(), self.last_event) {
            (LivenessState::Starting, _) => return None,
            (LivenessState::Up, _) => LivenessEvent::Up,
            _ if self.is_stopping => LivenessEvent::Stopped,
            (LivenessState::Ended, _) => LivenessEvent::Crashed,
            (LivenessState::Silent, None | Some(LivenessEvent::Up)) => LivenessEvent::Silent,
            (LivenessState::Silent, _) => return None,
        };
        (self.last_event.replace(event) != Some(event)).then_some(event)
    }
}

impl Liveness {
    pub(super) fn log_event(&self, node: NodeId, event: LivenessEvent) {
        let member = self.name_of(node);
        match event {
            LivenessEvent::Up => tracing::info!(member, "a member is up"),
            LivenessEvent::Stopped => tracing::info!(member, "a member has stopped"),
            LivenessEvent::Crashed => tracing::warn!(member, "a member's process has ended without a clean stop"),
            LivenessEvent::Silent => {
                self.log.expired_leases.fetch_add(1, Relaxed);
                tracing::warn!(member, "a member is silent: its lease has expired");
            }
        }
    }

    /// How often a member has become silent. The leases of a stopped or crashed member do not count.
    pub fn expired_leases(&self) -> u64 {
        self.log.expired_leases.load(Relaxed)
    }

    pub(crate) fn set_names(&self, names: BTreeMap<NodeId, String>) {
        *self.log.names.write() = names;
    }

    /// The name of a member, or its node id if it has no name.
    pub fn name_of(&self, node: NodeId) -> String {
        let name = self.log.names.read().get(&node).cloned();
        name.unwrap_or_else(|| node.to_string())
    }

    /// Replaces the node ids in a text, such as an error message, with the names of their members.
    pub fn with_names(&self, text: impl Display) -> String {
        let mut text = text.to_string();
        for (node, name) in self.log.names.read().iter() {
            text = text.replace(&node.to_string(), name);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::LivenessEvent::{Crashed, Silent, Stopped, Up};
    use super::*;
    use crate::liveness::Evidence::{self, Connected, ProcessEnded, Stopping};
    use crate::liveness::ExpiredLeases;

    const SERVES: Evidence = Evidence::StatusReport { serves_clients: true };
    const EXPIRED: Evidence = Evidence::Leases(ExpiredLeases {
        acquired: true,
        granted: false,
    });
    const RENEWED: Evidence = Evidence::Leases(ExpiredLeases {
        acquired: false,
        granted: false,
    });

    #[test]
    fn each_outage_is_logged_once() {
        let mut member = Observations::default();
        let mut events = |history: &[Evidence]| {
            Vec::from_iter(history.iter().filter_map(|evidence| {
                member.add(*evidence);
                member.take_event()
            }))
        };
        assert_eq!(events(&[SERVES, EXPIRED, EXPIRED, RENEWED]), [Up, Silent, Up]);
        assert_eq!(events(&[Stopping, ProcessEnded, EXPIRED, SERVES]), [Stopped]);
        assert_eq!(events(&[Connected, RENEWED, EXPIRED, RENEWED, SERVES]), [Up]);
        assert_eq!(events(&[ProcessEnded, EXPIRED, Connected]), [Crashed]);
    }
}
