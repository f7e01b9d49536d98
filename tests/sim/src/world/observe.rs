//! Looks at all nodes after each step: reports to the invariants, and ends the processes that would end.

use super::{Alive, World};
use crate::history::Violation;
use crate::invariants::LIVENESS;
use crate::invariants::factor::CATALOG_FACTOR;
use crate::node::{Launch, Node, ProcessPhase};
use node::StopReason;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use storage::ids::SYSTEM_RANGE;

/// Milliseconds between two looks at the progress of followers.
const PROGRESS: u64 = 100;

impl World {
    pub(super) fn look(&mut self) {
        if self.now.is_multiple_of(PROGRESS) {
            let open = (0..self.plan.nodes).filter_map(|node| self.open(node));
            let writable: Vec<_> = open
                .filter(|node| node.host.wal().admits_records())
                .map(|node| node.id)
                .collect();
            self.history
                .record(|i| i.majority.writable(self.now, writable.into_iter()));
            self.look_at_spare();
        }
        for number in 0..self.plan.nodes {
            self.note_new_id(number);
            let Some(alive) = &self.machines[number].life else {
                continue;
            };
            let failure = alive.failed.lock().take();
            if let Some(error) = failure {
                self.start_failed(number, alive.launch, &format!("{error:#}"));
                continue;
            }
            let Some(node) = alive.node.get() else { continue };
            let fatal = node.host.fatal().borrow().clone();
            if node.phase() == ProcessPhase::Exited {
                self.history.note(format_args!("node {number} has stopped"));
                self.kill(number, false, false);
            } else if let Some(why) = fatal {
                self.history.note(format_args!("node {number} writes no more: {why}"));
                // No plan makes a majority forget, and the restart below would hide the divergence.
                if why.contains("contradicts the committed entries") {
                    self.history.violate(Violation {
                        invariant: "offsets",
                        what: format!("the log of node {number} differs from its leader's: {why}"),
                    });
                }
                // A power cut would make damage to the last writes look like an interrupted write.
                self.kill(number, !self.plan.is_pair, false);
            } else if let Some(Ok(StopReason::Damaged)) = node.stop_reason.get() {
                self.gives_up_data_dir(number);
                self.kill(number, false, false);
                self.start(number);
            } else if let Some(Err(_)) = node.stop_reason.get()
                && self.may_exit_as_dropped(number)
            {
                self.wipe(number);
            } else if node.phase() < ProcessPhase::Closing {
                self.look_at(number, alive, node);
            }
        }
    }

    fn may_exit_as_dropped(&self, number: usize) -> bool {
        self.machines[number].may_be_dropped || self.may_have_lost_its_damage(number)
    }

    /// Whether a power cut may have undone the node's damage, which happens to bytes that were not synced. If the store
    /// has replaced the node by then, the node exits and asks for an empty data directory, which the simulated operator
    /// provides. Plans with a pair of faults have no power cuts.
    fn may_have_lost_its_damage(&self, number: usize) -> bool {
        self.machines[number].may_be_damaged && !self.plan.is_pair
    }

    /// A node that opens under a new id has emptied its data directory.
    fn note_new_id(&mut self, number: usize) {
        if let Some(id) = self.open(number).map(|node| node.id)
            && id != self.machines[number].id
        {
            self.gives_up_data_dir(number);
            self.machines[number].id = id;
        }
    }

    fn gives_up_data_dir(&self, number: usize) {
        let machine = &self.machines[number];
        self.history
            .note(format_args!("node {number} gives up its data directory"));
        if !machine.may_be_damaged {
            self.history.violate(Violation {
                invariant: LIVENESS,
                what: format!("node {number} gives up an intact data directory"),
            });
        }
        // On a bad network, a decision may take effect much later.
        if self.plan.is_pair {
            self.history.report(|i| i.majority.gives_up_data_dir(machine.id));
        }
    }

    fn start_failed(&mut self, number: usize, launch: Launch, why: &str) {
        self.history.note(format_args!("node {number} does not open: {why}"));
        let is_disk = why.contains("os error 5") || why.contains("os error 28");
        let is_dropped = why.contains("was dropped") && self.leaving.iter().any(|(node, _)| *node == number);
        if why.contains("was dropped") && self.may_exit_as_dropped(number) {
            return self.wipe(number);
        }
        if !is_disk && !is_dropped && !must_refuse(launch) {
            self.history.violate(Violation {
                invariant: LIVENESS,
                what: format!("node {number} does not open: {why}"),
            });
        }
        self.kill(number, !self.plan.is_pair, false);
    }

    fn look_at(&self, number: usize, alive: &Alive, node: &Node) {
        let view = node.broker.catalog().view();
        if self.plan.disasters.is_none() {
            self.history.report(|i| {
                i.identity
                    .is_open(number, view.incarnation(), must_refuse(alive.launch))
            });
        } else if node.phase() == ProcessPhase::Serving {
            self.history.report(|i| i.ids.show(&view));
        }
        if !self.plan.reassigns_ranges() && !alive.is_checked.swap(true, Ordering::Relaxed) {
            self.history.report(|i| i.promises.restarted(node.id, &node.host));
        }
        let diverged = &node.broker.routes().members().diverged;
        self.history.report(|i| i.replicas.agree(diverged));
        // A node that starts after a forced recovery may still show the catalog of the old store.
        if self.plan.disasters.is_none() || node.phase() == ProcessPhase::Serving {
            self.history.report(|i| i.catalog.show(node.id.0, &view));
        }
        let ranges = view.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
        for range in ranges.filter_map(|id| node.host.range(id)) {
            let now = *range.leadership().borrow();
            if now.serves_here
                && self.now.is_multiple_of(PROGRESS)
                && let Some(progress) = node.host.progress(range.id())
            {
                self.history.report(|i| i.promises.note(node.id, range.id(), &progress));
                if view.range(range.id()).is_none_or(|row| !row.is_empty()) {
                    let voters = progress.members.iter().filter(|(_, member)| member.voter);
                    let voters: BTreeSet<_> = voters.map(|(node, _)| *node).collect();
                    if self.plan.is_pair {
                        self.history.report(|i| i.majority.voters(range.id(), voters.clone()));
                    }
                    let factor = || view.replication_factors().remove(&range.id()).unwrap_or(CATALOG_FACTOR);
                    self.history
                        .report(|i| i.factor.voters(range.id(), now.term, voters, factor));
                }
            }
            if let Some(leader) = now.leader {
                self.history
                    .report(|i| i.leaders.report(node.id, range.id(), now.term, leader));
            }
        }
    }

    fn look_at_spare(&self) {
        let Some(copy) = self.open(self.plan.nodes) else { return };
        for progress in copy
            .host
            .ranges_in_log()
            .into_iter()
            .filter_map(|range| copy.host.progress(range))
        {
            let followers = progress
                .members
                .iter()
                .filter(|(node, member)| **node != copy.id && member.matched.is_some());
            self.history.report(|i| i.identity.copy_leads(followers.count()));
        }
    }
}

fn must_refuse(launch: Launch) -> bool {
    matches!(launch, Launch::WithoutClusterFlags | Launch::RecoveredAndDamaged(_))
}
