//! What the reads of a script have covered. A later TRIM of that script deletes nothing beyond it.

use crate::MessagePosition;
use crate::ast::{Read, ResetTarget, TrimTopic};
use std::collections::BTreeMap;
use uuid::Uuid;

/// The position at which the script's reads have ended, by topic, by whether they were lookups, and by partition. The
/// partition `None` stands for those that no such read has covered.
#[derive(Debug, Default)]
pub struct Exports(BTreeMap<(Uuid, bool, Option<u32>), MessagePosition>);

/// The part of a READ that [`Exports`] needs.
#[derive(Clone, Copy, Debug)]
pub struct ReadScope {
    partition: Option<u32>,
    /// A read with LAST or WHERE passes over messages, so it counts only if the script has no other read of its
    /// topic.
    is_lookup: bool,
}

impl From<&Read> for ReadScope {
    fn from(read: &Read) -> Self {
        Self {
            partition: read.partition,
            is_lookup: read.last.is_some() || read.filter.is_some(),
        }
    }
}

impl Exports {
    /// Adds a read that has ended at the positions `next`, one for each partition.
    pub fn add(&mut self, topic: Uuid, read: ReadScope, next: &[MessagePosition]) {
        self.0.entry((topic, read.is_lookup, None)).or_default();
        for (index, position) in (0..).zip(next) {
            if read.partition.is_none_or(|only| only == index) {
                let end = self.0.entry((topic, read.is_lookup, Some(index))).or_insert(*position);
                if !read.is_lookup {
                    end.0 = end.0.max(position.0);
                }
            }
        }
    }

    /// The last position that a TRIM may delete. `None` if the script has not read the topic.
    pub fn end(&self, topic: Uuid, partition: u32) -> Option<MessagePosition> {
        let end = |is_lookup| {
            [Some(partition), None]
                .into_iter()
                .find_map(|at| self.0.get(&(topic, is_lookup, at)))
        };
        end(false).or_else(|| end(true)).copied()
    }
}

impl TrimTopic {
    /// Whether [`Exports`] limit this statement. A position already says which messages are meant.
    pub fn stops_at_export(&self) -> bool {
        !matches!(self.to, ResetTarget::Position(_))
    }
}
