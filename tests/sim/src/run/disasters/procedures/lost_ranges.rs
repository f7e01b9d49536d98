//! The procedure for ranges of which no replica is left.

use super::{NOTICE_MS, numbers_after};
use crate::node::Node;
use crate::run::disasters::operator::{Done, Operator, fail};
use crate::run::disasters::witness::witness;
use crate::workload::disasters::{GROUP, group_ids};
use cluster::catalog::RangeRow;
use ql::Value;
use std::sync::Arc;

impl Operator<'_> {
    /// "Give up a lost range". A real operator could give up any range without a leader. This one keeps those of which
    /// a member has a replica, so that the loss of these can't hide a failed recovery.
    pub fn give_up_lost_ranges(&mut self) -> Done {
        let catalog = self.catalog();
        for range in std::mem::take(&mut self.confirmed_ranges) {
            if let Some(row) = catalog.range(range) {
                self.accept_loss_of(row);
            }
        }
        while !self.lost_ranges().is_empty() {
            let lost = self.lost_ranges();
            self.pass(NOTICE_MS)?;
            for row in self.lost_ranges() {
                if lost.iter().any(|earlier| earlier.id == row.id) {
                    self.give_up(&row)?;
                }
            }
        }
        Ok(())
    }

    fn give_up(&mut self, row: &RangeRow) -> Done {
        let statement = format!("ALTER STORE GIVE UP RANGE {}", row.id);
        let is_gone = |operator: &Self| operator.catalog().range(row.id).is_none_or(|row| row.is_empty());
        self.wait(|operator| {
            let health = operator.must("INFO FOR HEALTH")?;
            let advice = health
                .field("problems")
                .items()
                .iter()
                .map(|problem| problem.field("advice"));
            let is_advised = advice
                .filter_map(Value::as_str)
                .any(|advice| numbers_after(advice, "GIVE UP RANGE ").any(|id| id == u64::from(row.id.0)));
            Ok((!is_advised && !is_gone(operator)).then(|| format!("health does not advise {statement}")))
        })?;
        self.accept_loss_of(row);
        match self.run(&statement)? {
            Err(error) if !is_gone(self) => fail(format!("{statement} fails: {}", error.message)),
            _ => Ok(()),
        }
    }

    /// The ranges in use of which no member has a replica. One that has moved away from a member does not count.
    fn lost_ranges(&self) -> Vec<Arc<RangeRow>> {
        let is_lost = |row: &&Arc<RangeRow>| {
            let holds = |node: &Node| row.may_have_replica(node.id) && node.host.last(row.id).is_some();
            !row.is_empty() && !self.serving_nodes().any(holds)
        };
        self.catalog().ranges().filter(is_lost).cloned().collect()
    }

    /// The records and committed offsets of a range need not survive, unless another range of a member has the records.
    fn accept_loss_of(&mut self, row: &RangeRow) {
        let catalog = self.catalog();
        let others = self.serving_nodes().filter(|node| node.host.last(row.id).is_none());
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
                // Groups move to the new start of a partition that is given up.
                let has_new_start = topic.partitions[0] == row.id;
                if has_new_start || row.coordinates_store {
                    survival.give_up_commit(topic, &store_group);
                }
                if has_new_start || namespace.coordinator == row.id {
                    survival.give_up_commit(topic, &own_group);
                }
            });
        }
        self.may_have_lost = true;
    }
}
