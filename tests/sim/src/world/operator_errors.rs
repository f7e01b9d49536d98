//! Carries out the mistakes of an operator.

use super::World;
use crate::node::{DATA, Launch};
use crate::plan::OperatorError;
use std::io;
use std::path::Path;
use storage::fs::{self, FileSystem, MemoryFs};

/// A running member reports the end of its log within this many milliseconds. Only these reports let the other members
/// notice an outdated data directory.
const REPORTED_AFTER: u64 = 2_000;

impl World {
    pub fn begin_operator_error(&mut self, node: usize, operator_error: OperatorError) {
        if self.open(node).is_none() {
            return;
        }
        let copy = MemoryFs::new(self.now);
        copy_data_dir(&self.machines[node].files, &copy, Path::new(DATA)).expect("files in memory can be copied");
        match operator_error {
            OperatorError::Drill | OperatorError::OldDataDir => self.aside = Some(copy),
            OperatorError::Copy => self.launch_spare(copy, Launch::Usual),
            OperatorError::ForeignDataDir => {
                self.aside = Some(self.swap_data_dir(node, copy, Launch::RecoveredAndDamaged(node)))
            }
            OperatorError::NoFlags => {
                self.kill(node, false, false);
                self.launch(node, Launch::WithoutClusterFlags);
            }
        }
    }

    pub fn end_operator_error(&mut self, node: usize, operator_error: OperatorError) {
        let machine = &self.machines[node];
        let has_reported = machine
            .life
            .as_ref()
            .is_some_and(|life| life.since + REPORTED_AFTER < self.now);
        // The old data directory of a replaced node is refused, and an operator would have to empty it.
        let is_same_node = self.open(node).is_some_and(|open| open.id == crate::node::id_of(node));
        match (operator_error, self.aside.take()) {
            (OperatorError::Drill, Some(copy)) => self.launch_spare(copy, Launch::Recovered(node)),
            (OperatorError::OldDataDir, Some(old)) if has_reported && is_same_node => {
                self.machines[node].may_be_damaged = true;
                self.swap_data_dir(node, old, Launch::Usual);
            }
            (OperatorError::ForeignDataDir, Some(own)) => drop(self.swap_data_dir(node, own, Launch::Usual)),
            (OperatorError::NoFlags, _) => self.start(node),
            _ => {}
        }
    }

    /// The spare machine runs until the simulation ends.
    fn launch_spare(&mut self, data_dir: MemoryFs, launch: Launch) {
        self.machines[self.plan.nodes].configured_id = None;
        self.swap_data_dir(self.plan.nodes, data_dir, launch);
    }

    /// Restarts a node on another data directory, and returns its previous data directory.
    fn swap_data_dir(&mut self, node: usize, data_dir: MemoryFs, launch: Launch) -> MemoryFs {
        self.kill(node, false, false);
        let before = std::mem::replace(&mut self.machines[node].files, data_dir);
        self.launch(node, launch);
        before
    }
}

/// Copies all files at one moment, like a snapshot of a file system.
pub(super) fn copy_data_dir(from: &MemoryFs, to: &MemoryFs, dir: &Path) -> io::Result<()> {
    to.create_dir(dir)?;
    for entry in from.list(dir)? {
        let path = dir.join(entry.name);
        if entry.is_dir {
            copy_data_dir(from, to, &path)?;
        } else {
            fs::replace(to, &path, &fs::read(from, &path, u64::MAX)?)?;
        }
    }
    Ok(())
}
