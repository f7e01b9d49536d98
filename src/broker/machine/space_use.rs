//! Classifies a data range's commands by what they use disk space for. The class decides which commands a full disk
//! still accepts.

use super::RangeView;
use crate::ReaderChange;
use crate::command::RangeCommand;
use crate::queues::WindowChange;
use storage::machine::{Payload, SpaceNeed, SpaceUse};

/// The disk space that an encoded command would need if it were applied now.
pub(super) fn estimate(view: &RangeView, command: &Payload) -> SpaceNeed {
    let need = |purpose| SpaceNeed::of(command, purpose);
    match RangeCommand::decode(&command.head) {
        Some(RangeCommand::TrimLogStart(_) | RangeCommand::DropTopic(_) | RangeCommand::CloseTopic(_)) => {
            need(SpaceUse::Deletion)
        }
        Some(RangeCommand::SplitOff { .. } | RangeCommand::ReleaseChild(_) | RangeCommand::DropSpans(_)) => {
            need(SpaceUse::Maintenance)
        }
        Some(RangeCommand::Append(_) | RangeCommand::Merged(_) | RangeCommand::Restore(_)) | None => {
            need(SpaceUse::Records)
        }
        Some(RangeCommand::Window(window)) if window.change.kind == Some(WindowChange::Delete(())) => {
            need(SpaceUse::Deletion)
        }
        Some(RangeCommand::Window(window)) => SpaceNeed {
            purpose: SpaceUse::Update,
            bytes: command.size() as u64 + view.windows.lock().rewritten_bytes(window.target),
        },
        // Only deleting a whole reader counts as freeing space. Deleting single committed offsets needs space, because
        // the next checkpoint writes the reader's remaining offsets again.
        Some(RangeCommand::ChangeOffsets { changes, .. }) if changes == [ReaderChange::DeleteAll] => {
            need(SpaceUse::Deletion)
        }
        Some(RangeCommand::ChangeOffsets {
            scope, reader, changes, ..
        }) => {
            let committed_offsets = view.committed_offsets.lock();
            let grows = committed_offsets.would_grow(scope, &reader, &changes);
            SpaceNeed {
                purpose: if grows { SpaceUse::Growth } else { SpaceUse::Update },
                bytes: command.size() as u64 + committed_offsets.rewritten_bytes(scope, &reader),
            }
        }
    }
}
