//! Finds records that the store's retention will delete sooner than Kafka. Kafka deletes only whole segments, so it may
//! still have records that are past their retention.

use super::reader::{FetchSize, Span, SpanEvent, SpanReader};
use super::survey::{Survey, SurveyedTopic};
use super::{Migrator, StepError};
use migration_api::{ReadPosition, Source};
use std::collections::{BTreeMap, BTreeSet};

/// How many offsets from a partition's start are searched for its first record. Transaction markers and aborted records
/// may come before that record.
const FIRST_OFFSETS: i64 = 100;

/// A topic's name, and the index of a partition.
type Partition<'a> = (&'a str, usize);

/// The unfinished topics whose records are deleted by the setting `limit`.
fn limited<'a>(survey: &'a Survey, limit: &'a str) -> impl Iterator<Item = &'a SurveyedTopic> {
    survey
        .pending()
        .filter(|topic| topic.has_policy("delete") && topic.number(limit) >= Some(0))
}

/// Whether a record of `topic` with this timestamp is past the topic's `retention.ms`.
fn is_expired(survey: &Survey, topic: &str, timestamp: i64) -> bool {
    let retention_ms = survey.topics[topic].number("retention.ms");
    retention_ms.is_some_and(|ms| (0..survey.started_ms - ms).contains(&timestamp))
}

/// For each partition of a topic in which a group has committed offsets: the lowest offset from which a group will
/// read, and that group. A group reads a partition without a committed offset from its start.
fn slowest_groups<'s>(survey: &Survey, source: &'s Source) -> BTreeMap<Partition<'s>, (i64, &'s str)> {
    let mut slowest = BTreeMap::new();
    for (group, committed) in &source.groups {
        let offsets: BTreeMap<_, _> = committed
            .iter()
            .map(|of| ((of.topic.as_str(), of.partition as usize), of.offset))
            .collect();
        for name in BTreeSet::from_iter(offsets.keys().map(|(name, _)| *name)) {
            for index in 0..survey.topics.get(name).map_or(0, |topic| topic.kafka.partitions.len()) {
                let own = (offsets.get(&(name, index)).copied().unwrap_or(0), group.as_str());
                let lowest = slowest.entry((name, index)).or_insert(own);
                *lowest = own.min(*lowest);
            }
        }
    }
    slowest
}

impl Migrator {
    /// Checks the first record of each partition in Kafka, which may take a round trip for each.
    pub(super) fn warn_of_expired_originals(&self, survey: &Survey) -> Result<(), StepError> {
        self.warn_of_sizes(survey);
        let mut spans: Vec<_> = limited(survey, "retention.ms").flat_map(SurveyedTopic::spans).collect();
        for span in &mut spans {
            span.to = span.to.min(span.from + FIRST_OFFSETS);
        }
        let mut is_first = vec![true; spans.len()];
        let reader = SpanReader::new(&self.config.kafka, &survey.names(), FetchSize::SAMPLE)?;
        reader.read(&spans, |index, event| {
            if let SpanEvent::Record(record) = event
                && std::mem::take(&mut is_first[index])
            {
                self.warn_if_expired(survey, &spans[index], record.timestamp);
            }
            Ok(())
        })
    }

    /// Checks the first record of each partition in the store, after a round of copying. Returns the partitions that
    /// begin with an expired record.
    pub(super) fn warn_of_expired_copies<'s>(&self, survey: &'s Survey) -> Result<BTreeSet<Partition<'s>>, StepError> {
        self.warn_of_sizes(survey);
        let spans: Vec<_> = limited(survey, "retention.ms")
            .flat_map(SurveyedTopic::copied_spans)
            .collect();
        let mut expired = BTreeSet::new();
        for ((_, span), read) in spans.iter().zip(self.store.read_records(&spans, ReadPosition::First)?) {
            if read
                .record
                .is_some_and(|first| self.warn_if_expired(survey, span, first.timestamp))
            {
                expired.insert((span.topic, span.partition));
            }
        }
        Ok(expired)
    }

    /// Blocks the cut-over if a group of `source` has unread records that are beyond a retention limit in the store.
    pub(super) fn check_unread(&self, survey: &Survey, source: &Source) -> Result<(), StepError> {
        let expired = self.warn_of_expired_copies(survey)?;
        let slowest = slowest_groups(survey, source);
        let unread = |limit| {
            let spans = limited(survey, limit).flat_map(SurveyedTopic::copied_spans);
            spans.filter_map(|(id, span)| {
                let from = span.from.max(slowest.get(&(span.topic, span.partition))?.0);
                Some((id, Span { from, ..span }))
            })
        };
        let blocks = |span: &Span<'_>, limit: &str| {
            let (_, group) = slowest[&(span.topic, span.partition)];
            self.report.blocks(format!(
                "group {group}: it has not read records of {} that are beyond {limit}, and the store would delete \
                 them. In Kafka, raise that setting, let the group catch up, or delete the group",
                span.topic
            ));
        };

        let old = unread("retention.ms").filter(|(_, span)| expired.contains(&(span.topic, span.partition)));
        let spans = Vec::from_iter(old);
        self.store.read_spans(spans.clone(), |index, header, _| {
            let (_, span) = &spans[index];
            if is_expired(survey, span.topic, header.max_timestamp) {
                blocks(span, "retention.ms");
            }
            // Later batches stay at least as long as the first.
            Ok(false)
        })?;

        let spans = Vec::from_iter(unread("retention.bytes"));
        let mut sizes = vec![0; spans.len()];
        self.store.read_spans(spans.clone(), |index, _, batch| {
            let (_, span) = &spans[index];
            sizes[index] += batch.len() as i64;
            let fits = Some(sizes[index]) <= survey.topics[span.topic].number("retention.bytes");
            if !fits {
                blocks(span, "retention.bytes");
            }
            Ok(fits)
        })
    }

    /// Returns whether it has warned.
    fn warn_if_expired(&self, survey: &Survey, span: &Span<'_>, timestamp: i64) -> bool {
        let name = span.topic;
        let warns = is_expired(survey, name, timestamp);
        if warns {
            self.report.differs(format!(
                "topic {name}: the store deletes its records that are older than retention.ms sooner than Kafka. To \
                 keep them, raise that setting. `finish` refuses while a group has not read them"
            ));
        }
        warns
    }

    fn warn_of_sizes(&self, survey: &Survey) {
        for topic in limited(survey, "retention.bytes") {
            self.report.differs(format!(
                "topic {}: the copy has other batches and segments than Kafka, so retention.bytes may keep fewer \
                 records. If the topic is near that size, raise the setting before `finish`",
                topic.kafka.name
            ));
        }
    }
}
