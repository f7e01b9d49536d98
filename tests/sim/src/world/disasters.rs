//! What an operator does on the machines themselves: copies of volumes, and commands on a stopped node's files.

use super::operator_errors::copy_data_dir;
use super::{STEP, World, runtime, step};
use crate::node::{DATA, host_config};
use node::config::UnsafeRecover;
use node::recover_in;
use std::path::Path;
use storage::fs::{FileSystem, MemoryFs};
use storage::ids::NodeId;

/// A snapshot of a machine's volume.
pub struct Volume {
    files: MemoryFs,
    id: NodeId,
}

impl World {
    /// Copies all files of a node at one instant.
    pub fn snapshot(&self, node: usize) -> Volume {
        Volume {
            files: self.copy(&self.machines[node].files),
            id: self.machines[node].id,
        }
    }

    /// Puts a snapshot back on a machine whose node is stopped.
    pub fn restore_volume(&mut self, node: usize, volume: &Volume) {
        let files = self.copy(&volume.files);
        let machine = &mut self.machines[node];
        // A node that was replaced since the snapshot may have been dropped before it.
        machine.may_be_dropped |= machine.id != volume.id;
        machine.files = files;
        machine.id = volume.id;
        machine.configured_id = Some(volume.id);
    }

    fn copy(&self, files: &MemoryFs) -> MemoryFs {
        let copy = MemoryFs::new(self.now);
        copy_data_dir(files, &copy, Path::new(DATA)).expect("files in memory can be copied");
        copy
    }

    /// Notes that an operator is about to drop a node. If the node exits for that reason, its disk is emptied.
    pub fn expect_drop(&mut self, node: usize) {
        self.machines[node].may_be_dropped = true;
    }

    /// Deletes a file in the data directory of a stopped node.
    pub fn remove_file(&self, node: usize, name: &str) {
        let path = Path::new(DATA).join(name);
        self.machines[node].files.remove(&path).expect("the file exists");
    }

    /// Runs `tessaridb unsafe-recover` on the machine of a stopped node. Returns its output, or its error message.
    pub fn unsafe_recover(&mut self, node: usize, request: &UnsafeRecover) -> Result<String, String> {
        self.history.note(format_args!("operator: on {node}, {request:?}"));
        let files = self.machines[node].files.for_process();
        let config = host_config(&self.plan, self.plan.timing(node));
        let request = request.clone();
        self.run_command(node, async move { Box::pin(recover_in(files, &request, config)).await })
    }

    /// Runs a process to its end, while the rest of the world goes on.
    fn run_command(
        &mut self,
        node: usize,
        command: impl Future<Output = anyhow::Result<String>> + Send + 'static,
    ) -> Result<String, String> {
        let runtime = runtime();
        let task = runtime.spawn(command);
        while !task.is_finished() {
            step(&runtime, STEP);
            self.step();
        }
        let output = runtime.block_on(task).unwrap_or_else(|panic| Err(panic.into()));
        self.machines[node].files.kill();
        let output = output.map_err(|error| format!("{error:#}"));
        self.history.note(format_args!("operator: {output:?}"));
        output
    }
}
