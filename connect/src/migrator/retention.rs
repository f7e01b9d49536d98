//! Warns if the store's retention will delete records sooner than Kafka. Kafka deletes only whole segments, so it may
//! still have records that are past their retention.

use super::reader::{FetchSize, Span, SpanEvent, SpanReader};
use super::survey::{Survey, SurveyedTopic};
use super::{Migrator, StepError};
use migration_api::ReadPosition;

/// How many offsets from a partition's start are searched for its first record. Transaction markers and aborted records
/// may come before that record.
const FIRST_OFFSETS: i64 = 100;

/// The unfinished topics whose records are deleted by the setting `limit`.
fn limited<'a>(survey: &'a Survey, limit: &'a str) -> impl Iterator<Item = &'a SurveyedTopic> {
    survey
        .pending()
        .filter(|topic| topic.has_policy("delete") && topic.number(limit) >= Some(0))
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

    /// Checks the first record of each partition in the store, after a round of copying.
    pub(super) fn warn_of_expired_copies(&self, survey: &Survey) -> Result<(), StepError> {
        self.warn_of_sizes(survey);
        let spans: Vec<_> = limited(survey, "retention.ms")
            .flat_map(SurveyedTopic::copied_spans)
            .collect();
        for ((_, span), read) in spans.iter().zip(self.store.read_records(&spans, ReadPosition::First)?) {
            if let Some(first) = read.record {
                self.warn_if_expired(survey, span, first.timestamp);
            }
        }
        Ok(())
    }

    fn warn_if_expired(&self, survey: &Survey, span: &Span<'_>, timestamp: i64) {
        let name = span.topic;
        if let Some(retention_ms) = survey.topics[name].number("retention.ms")
            && (0..survey.started_ms - retention_ms).contains(&timestamp)
        {
            self.report.differs(format!(
                "topic {name}: the store deletes its records that are older than retention.ms sooner than Kafka. If a \
                 group still needs them, raise that setting before `finish`"
            ));
        }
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
