//! The procedure for records that are damaged in all replicas.

use super::word_after;
use crate::node::DATA;
use crate::run::disasters::operator::{Done, Operator, fail};
use node::config::GiveUp;
use std::collections::BTreeSet;

impl Operator<'_> {
    /// "The last replica". Each gap is made on one member, and the others must copy it.
    pub fn give_up_damaged_records(&mut self) -> Done {
        let mut given_up = BTreeSet::new();
        for node in 0..self.clients.plan.nodes {
            self.stop(&[node])?;
            let faults = self.world.check_files(node);
            for fault in faults.or_else(|why| fail(format!("check fails: {why}")))? {
                let Some(request) = request_for(&fault) else {
                    return fail(format!("check names no offsets: {fault}"));
                };
                let GiveUp {
                    partition, from, to, ..
                } = request;
                if given_up.insert((request.topic.clone(), partition)) {
                    let is_named = |index, offset, _| index == partition && (from..=to).contains(&offset);
                    self.clients
                        .survival(|survival| survival.give_up_records(&request.topic, is_named));
                    let output = self.world.give_up(node, request);
                    output.or_else(|why| fail(format!("give-up fails: {why}")))?;
                }
            }
            self.start(&[node])?;
        }
        Ok(())
    }
}

/// The arguments of `give-up` for a line that `check` has printed.
fn request_for(fault: &str) -> Option<GiveUp> {
    Some(GiveUp {
        path: DATA.into(),
        topic: fault.split_once(',')?.0.to_owned(),
        partition: word_after(fault, "partition ")?.parse().ok()?,
        from: word_after(fault, "offsets ")?.parse().ok()?,
        to: word_after(fault, " to ")?.parse().ok()?,
        bucket: None,
    })
}
