//! The topics that a range has dropped.
//!
//! A member with an outdated catalog may still submit records to a dropped topic, so a range must refuse its id for
//! ever. One entry for each topic would grow without a bound. The range therefore keeps spans of ids, and its leader
//! joins neighbouring spans once the catalog has deleted all topics between them. Afterwards, a range has at most one
//! span more than the store has topics.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use storage::ids::TopicId;

/// The store version from which a span may have more than one id.
pub(crate) const SPANS_VERSION: u32 = 2;

/// Consecutive ids of topics.
pub(crate) type TopicSpan = RangeInclusive<TopicId>;

/// Spans that do not overlap: the last id of each, by its first.
#[derive(Default)]
pub(crate) struct DroppedTopics(BTreeMap<TopicId, TopicId>);

impl DroppedTopics {
    pub fn contains(&self, topic: &TopicId) -> bool {
        self.span_of(*topic).is_some()
    }

    /// The span that has this id.
    pub fn span_of(&self, topic: TopicId) -> Option<TopicSpan> {
        let (first, last) = self.0.range(..=topic).next_back()?;
        (topic <= *last).then_some(*first..=*last)
    }

    pub fn spans(&self) -> impl Iterator<Item = TopicSpan> {
        self.0.iter().map(|(first, last)| *first..=*last)
    }

    /// Adds a span, and joins it with those that it overlaps. Returns the first ids of the spans that have come, gone
    /// or changed. Spans that only touch stay apart, because store version 1 can't express their union.
    pub fn insert(&mut self, span: TopicSpan) -> Vec<TopicId> {
        let (first, last) = span.into_inner();
        let first = self.span_of(first).map_or(first, |known| *known.start());
        let last = self.span_of(last).map_or(last, |known| *known.end());
        let replaced = self.0.extract_if(first..=last, |_, _| true).map(|(first, _)| first);
        let changed = replaced.chain([first]).collect();
        self.0.insert(first, last);
        changed
    }

    /// The unions of neighbouring spans in which all topics `are_deleted`.
    pub fn joinable(&self, are_deleted: impl Fn(TopicSpan) -> bool) -> Vec<TopicSpan> {
        let mut unions: Vec<TopicSpan> = Vec::new();
        for (earlier, later) in self.spans().zip(self.spans().skip(1)) {
            if are_deleted(*earlier.start()..=*later.end()) {
                let begun = unions.pop_if(|union| union.end() == earlier.end());
                unions.push(*begun.unwrap_or(earlier).start()..=*later.end());
            }
        }
        unions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(first: u64, last: u64) -> TopicSpan {
        TopicId(first)..=TopicId(last)
    }

    fn dropped(ids: &[u64]) -> DroppedTopics {
        let mut dropped = DroppedTopics::default();
        for id in ids {
            dropped.insert(span(*id, *id));
        }
        dropped
    }

    #[test]
    fn spans_are_joined_only_across_deleted_topics() {
        let dropped = dropped(&[1, 2, 5, 7, 9, 12, 20]);
        let live = [TopicId(6), TopicId(15)];
        let unions = dropped.joinable(|span| !live.iter().any(|id| span.contains(id)));
        assert_eq!(unions, [span(1, 5), span(7, 12)]);
    }

    #[test]
    fn a_span_replaces_those_that_it_overlaps() {
        let mut dropped = dropped(&[1, 2, 5, 9]);
        dropped.insert(span(2, 6));
        assert_eq!(dropped.insert(span(4, 9)), [2, 9, 2].map(TopicId));
        assert_eq!(Vec::from_iter(dropped.spans()), [span(1, 1), span(2, 9)]);
        assert!(dropped.contains(&TopicId(7)) && !dropped.contains(&TopicId(10)));
    }
}
