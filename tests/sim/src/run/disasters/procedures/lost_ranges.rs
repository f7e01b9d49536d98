//! The procedure for ranges of which no replica is left.

use super::{NOTICE_MS, problems};
use crate::node::Node;
use crate::run::disasters::operator::{Done, Operator, PATIENCE_MS};
use crate::run::disasters::witness::witness;
use crate::workload::disasters::{GROUP, group_ids};
use crate::workload::statements::execute;
use cluster::catalog::RangeRow;
use std::mem::take;
use std::sync::Arc;
use storage::ids::RangeId;

impl Operator<'_> {
    /// "Give up a lost range". A real operator could give up any range without a leader. This one keeps those of which
    /// a member has a replica, so that the loss of these can't hide a failed recovery.
    pub fn give_up_lost_ranges(&mut self) -> Done {
        let catalog = self.catalog();
        let (confirmed, unborn) = (take(&mut self.confirmed_ranges), take(&mut self.unborn_ranges));
        for row in catalog.ranges() {
            let parent = row.ancestors.last().filter(|_| unborn.contains(&row.id));
            if confirmed.contains(&row.id) || parent.is_some_and(|parent| confirmed.contains(parent)) {
                self.accept_loss_of(row);
            }
        }
        let deadline = self.world.now + 2 * PATIENCE_MS;
        while !self.lost_ranges().is_empty() {
            if self.world.now > deadline {
                return self.give_up_waiting("ranges keep getting lost");
            }
            let earlier = self.lost_ranges();
            self.pass(NOTICE_MS)?;
            let mut lost = self.lost_ranges();
            lost.retain(|row| earlier.iter().any(|earlier| earlier.id == row.id));
            lost.iter().try_for_each(|row| self.wait_for_advice(row.id))?;
            lost.retain(|row| self.is_in_use(row.id));
            if !lost.is_empty() {
                lost.iter().for_each(|row| self.accept_loss_of(row));
                let ids = Vec::from_iter(lost.iter().map(|row| row.id));
                self.watch_veterans(&ids);
                let statement = give_up(&ids);
                if self.one_in(2) {
                    self.interrupt(&statement)?;
                }
                self.must(&statement)?;
            }
        }
        Ok(())
    }

    /// Begins to give up the ranges of a member that is only away, and thinks better of it. Nothing may be lost.
    pub fn cancel_give_ups(&mut self) -> Done {
        let ids = Vec::from_iter(self.lost_ranges().iter().map(|row| row.id));
        if !ids.is_empty() {
            let _ = self.run_at(
                self.clients.endpoints.some(),
                &format!("BEGIN; {}; CANCEL", give_up(&ids)),
            )?;
        }
        Ok(())
    }

    /// Types a statement, and loses its member at some point.
    fn interrupt(&mut self, statement: &str) -> Done {
        let (node, statement) = (self.clients.endpoints.pick(&self.serving()), statement.to_owned());
        self.world.operate(move |endpoints| async move {
            let _ = execute(&endpoints, node, &statement).await;
        });
        self.pass(self.clients.endpoints.any(6_000))?;
        self.world.kill(node, false, false);
        self.start(&[node])
    }

    fn is_in_use(&self, range: RangeId) -> bool {
        self.catalog().range(range).is_some_and(|row| !row.is_empty())
    }

    /// Health must report the range as lost, which is its advice to give it up.
    fn wait_for_advice(&mut self, range: RangeId) -> Done {
        self.wait(|operator| {
            let health = operator.must("INFO FOR HEALTH")?;
            let is_advised =
                problems(&health, "range_lost").any(|lost| lost.field("ranges").items() == [range.0.into()]);
            let is_missing = !is_advised && operator.is_in_use(range);
            Ok(is_missing.then(|| format!("health does not advise to give up range {range}")))
        })
    }

    /// The ranges in use of which no member has a replica. One that has moved away from a member does not count.
    fn lost_ranges(&self) -> Vec<Arc<RangeRow>> {
        let catalog = self.catalog();
        let is_lost = |row: &&Arc<RangeRow>| {
            let holds = |node: &Node| row.may_have_replica(node.id) && has_log(node, row.id);
            // The successor of a given-up range starts only when its member has deleted the retired ancestors, which
            // takes ten seconds.
            let is_successor = row.ancestors.last().is_some_and(|last| catalog.was_given_up(*last));
            let will_create = |node: &Node| {
                let is_leaving = |id: &RangeId| catalog.was_removed(*id) && node.host.ranges_in_log().contains(id);
                is_successor && row.founders.contains(&node.id) && row.ancestors.iter().any(is_leaving)
            };
            !row.is_empty() && !self.serving_nodes().any(|node| holds(node) || will_create(node))
        };
        catalog.ranges().filter(is_lost).cloned().collect()
    }

    /// The records and committed offsets of a range need not survive, unless a parent that has missed its split still
    /// has the records.
    fn accept_loss_of(&mut self, row: &RangeRow) {
        let catalog = self.catalog();
        let runs_parent = |node: &Node| row.ancestors.iter().any(|parent| node.host.range(*parent).is_some());
        let others = self
            .serving_nodes()
            .filter(|node| !has_log(node, row.id) && runs_parent(node));
        let others = Vec::from_iter(others.map(|node| witness(node, &self.world.history)));
        for topic in catalog.topics() {
            let name = topic.full_name();
            let is_lost = |serial| {
                others
                    .iter()
                    .all(|other| !other.records.contains(&(name.clone(), serial)))
            };
            let [store_group, own_group] = group_ids(GROUP, topic);
            let namespace = catalog
                .namespace_by_id(topic.namespace)
                .expect("a topic has a namespace");
            self.clients.survival(|survival| {
                survival.give_up_records(&name, |partition, _, serial| {
                    topic.partitions[partition as usize] == row.id && is_lost(serial)
                });
                if row.coordinates_store {
                    survival.give_up_commit(topic, &store_group);
                }
                if namespace.coordinator == row.id {
                    survival.give_up_commit(topic, &own_group);
                }
            });
        }
        self.may_have_lost = true;
    }
}

fn give_up(ranges: &[RangeId]) -> String {
    let ids = Vec::from_iter(ranges.iter().map(RangeId::to_string));
    format!("ALTER STORE GIVE UP RANGE {}", ids.join(", "))
}

/// The entry at index 0, which each founder writes by itself, does not count.
fn has_log(node: &Node, range: RangeId) -> bool {
    // `last` alone would create an empty log, and the node would then not found the range.
    node.host.ranges_in_log().contains(&range) && node.host.last(range) > Some((0, 0))
}
