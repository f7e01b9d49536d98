//! Several small appends in one Raft entry. Each keeps its own command, with its time and its limits, so the entry has
//! the same effect as one entry for each.

use super::PartitionMachine;
use crate::command::{MERGE_VERSION, RangeCommand};
use bytes::Bytes;
use prost::Message;
use proto::{MergedCommands, MergedResponses};
use std::sync::Arc;
use storage::machine::{CommandMerger, EntryPosition, Machine, NewerVersion, Payload};
use storage::planted::{self, Bug};

pub(super) struct Merger {
    pub store_version: Arc<dyn Fn() -> u32 + Send + Sync>,
}

impl CommandMerger for Merger {
    fn is_supported(&self) -> bool {
        (self.store_version)() >= MERGE_VERSION
    }

    fn merge(&self, commands: &[Payload]) -> Payload {
        let merged = MergedCommands {
            heads: commands.iter().map(|command| command.head.clone()).collect(),
            part_counts: commands.iter().map(|command| command.parts.len() as u32).collect(),
        };
        let parts: Vec<_> = commands
            .iter()
            .flat_map(|command| command.parts.iter())
            .cloned()
            .collect();
        Payload::new(RangeCommand::Merged(merged).encode(), parts)
    }

    fn split(&self, response: Bytes) -> Vec<Bytes> {
        MergedResponses::decode(response).unwrap_or_default().responses
    }
}

impl PartitionMachine {
    /// Applies the commands of a merged entry in order. `parts` are the record batches of all of them.
    pub(super) fn apply_merged(
        &mut self,
        at: EntryPosition,
        merged: MergedCommands,
        mut parts: &[Bytes],
    ) -> Result<Bytes, NewerVersion> {
        let mut responses = Vec::with_capacity(merged.heads.len());
        for (head, count) in merged.heads.into_iter().zip(merged.part_counts) {
            let own = parts.split_off(..count as usize).unwrap_or_default();
            responses.push(self.apply(at, Payload::new(head, own))?);
        }
        if planted::has(Bug::SwapsMergedResults) {
            responses.reverse();
        }
        Ok(MergedResponses { responses }.encode_to_vec().into())
    }
}
