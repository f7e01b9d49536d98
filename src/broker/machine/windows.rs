//! Applies commands to windows. A window is the state of a queue in one partition.

use super::PartitionMachine;
use crate::checkpoint::CheckpointRows;
use crate::queues::{QueueError, QueuePartitionResponse, WindowCommand};
use bytes::Bytes;
use prost::Message;
use storage::machine::EntryPosition;

impl PartitionMachine {
    /// Applies a command to a queue's window, and returns the encoded response.
    pub(super) fn change_window(&mut self, at: EntryPosition, command: &WindowCommand) -> Bytes {
        let id = command.target.partition();
        let result = if self.view.dropped.lock().contains(&id.topic) || self.view.is_closed(id.topic) {
            Err(QueueError::Dropped)
        } else if command.term != at.term || self.has_given_away(id) {
            Err(QueueError::NotLeader)
        } else {
            self.view.windows.lock().apply(command)
        };
        self.to_wake.push(id);
        self.parts.window_changes.send_replace(());
        QueuePartitionResponse::from(result).encode_to_vec().into()
    }

    /// Adds to `rows` the queue windows that have changed since the last checkpoint.
    pub(super) fn save_windows(&self, rows: &mut CheckpointRows) {
        let mut windows = self.view.windows.lock();
        for target in windows.take_changed() {
            rows.window(target, windows.get(target));
        }
    }
}
