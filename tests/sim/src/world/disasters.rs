//! What an operator does on the machines themselves: copies of volumes, and commands on a stopped node's files.

use super::operator_errors::copy_data_dir;
use super::{STEP, World, runtime, step};
use crate::node::{DATA, store_settings};
use futures::FutureExt;
use futures::future::BoxFuture;
use node::config::{GiveUp, UnsafeRecover};
use node::{DataDir, StoreSettings, check_in, give_up_in, recover_in};
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use storage::fs::{self, FileSystem, MemoryFs};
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

    /// Flips a bit wherever the segments of a stopped node contain `bytes`.
    pub fn damage_segments(&self, node: usize, bytes: &[u8]) {
        let files = &self.machines[node].files;
        let dir = Path::new(DATA).join("topics");
        for path in files
            .list(&dir)
            .expect("a directory")
            .iter()
            .map(|entry| dir.join(&entry.name))
        {
            let content = fs::read(files, &path, u64::MAX).unwrap_or_default();
            if let Some(at) = content.windows(bytes.len()).position(|window| window == bytes) {
                files.flip_bit(&path, at as u64 * 8).expect("the file was just read");
            }
        }
    }

    /// Runs `tessaridb unsafe-recover`.
    pub fn unsafe_recover(&mut self, node: usize, request: &UnsafeRecover) -> Result<String, String> {
        self.history.note(format_args!("operator: on {node}, {request:?}"));
        let request = request.clone();
        self.run_command(node, |data_dir, settings| {
            async move { recover_in(data_dir.files.clone(), &request, settings.host).await }.boxed()
        })
    }

    /// Runs `tessaridb check`.
    pub fn check_files(&mut self, node: usize) -> Result<Vec<String>, String> {
        self.run_command(node, |data_dir, settings| {
            async move { check_in(&data_dir, &settings).await }.boxed()
        })
    }

    /// Runs `tessaridb give-up`.
    pub fn give_up(&mut self, node: usize, request: GiveUp) -> Result<Vec<String>, String> {
        self.history.note(format_args!("operator: on {node}, {request:?}"));
        self.run_command(node, |data_dir, settings| {
            async move { give_up_in(&data_dir, &settings, &request).await }.boxed()
        })
    }

    /// Runs a command on the machine of a stopped node, while the rest of the world goes on. Returns its output, or its
    /// error message.
    fn run_command<T: Debug + Send + 'static>(
        &mut self,
        node: usize,
        command: impl FnOnce(DataDir, StoreSettings) -> BoxFuture<'static, anyhow::Result<T>>,
    ) -> Result<T, String> {
        let files = self.machines[node].files.for_process();
        let dir = PathBuf::from(DATA);
        let lock = files.lock(&dir.join("lock")).expect("the node is stopped");
        let settings = store_settings(&self.plan, self.plan.timing(node));
        let runtime = runtime();
        let task = runtime.spawn(command(DataDir { files, dir, lock }, settings));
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
