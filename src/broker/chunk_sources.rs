//! Chooses the member from which a snapshot or a repair takes a chunk of records.

use bytes::Bytes;
use partition_log::{Offset, has_lost_times};
use proto::ChunkQuery;
use std::ops::Range;
use storage::ids::{NodeId, PartitionId};

/// A request for these offsets of a partition.
pub(crate) fn chunk_query(partition: PartitionId, offsets: Range<Offset>) -> ChunkQuery {
    ChunkQuery {
        topic: partition.topic.0,
        index: partition.index,
        from: offsets.start.0,
        to: offsets.end.0,
    }
}

/// The search for one chunk. Each member is asked once. A member that has lost the append times of the batches is
/// asked again at the end, because all replicas might have lost them.
#[derive(Default)]
pub(crate) struct SourceSearch {
    asked: Vec<NodeId>,
    without_times: Vec<NodeId>,
}

impl SourceSearch {
    /// The member to ask next, given `sources` in the order of preference. `None` if all have failed.
    pub fn next_source(&self, sources: &[NodeId]) -> Option<NodeId> {
        let unasked = sources.iter().find(|source| !self.has_asked(**source));
        unasked.or_else(|| self.without_times.first()).copied()
    }

    pub fn has_asked(&self, source: NodeId) -> bool {
        self.asked.contains(&source)
    }

    /// Records the response of `source`, which is `None` after a failure. Returns the chunk if it should be used.
    pub fn accept(&mut self, source: NodeId, chunk: Option<Bytes>) -> Option<Bytes> {
        let chunk = chunk.filter(|chunk| !chunk.is_empty());
        if self.has_asked(source) {
            self.without_times.retain(|node| *node != source);
            return chunk;
        }
        self.asked.push(source);
        if chunk.as_ref().is_some_and(has_lost_times) {
            self.without_times.push(source);
            return None;
        }
        chunk
    }
}
