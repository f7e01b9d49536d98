//! `move plan`: lists what will be migrated, what blocks the migration, and what will differ.

use super::clients::live_groups;
use super::reader::{Span, SpanEvent, SpanReader};
use super::report::{counted, listed};
use super::round::Renewals;
use super::survey::{Survey, SurveyedTopic};
use super::{Migrator, StepError, repeat};

/// `plan` warns of a `delete.retention.ms` below this value, because tombstones are then likely to expire between
/// `copy` and `finish`.
const SHORT_TOMBSTONE_MS: i64 = 3_600_000;
/// How many offsets from a partition's start are searched for its first record. Transaction markers and aborted records
/// may come before that record.
const FIRST_OFFSETS: i64 = 100;

impl Migrator {
    pub(super) fn plan(&mut self) -> Result<(), StepError> {
        repeat(|| {
            let Some(survey) = self.begin()? else {
                return Ok(());
            };
            let reader = self.reader(&survey)?;
            let renewals = self.renewals(&survey, &reader)?;
            for topic in survey.pending() {
                self.plan_topic(topic, &renewals);
            }
            let groups = self.kafka.groups()?;
            let source = self.whole_source(&survey, &groups)?;
            for (id, committed_offsets) in &source.groups {
                let topics = listed(committed_offsets.iter().map(|committed| &committed.topic));
                let committed_offsets = counted(committed_offsets.len(), "committed offset");
                self.report
                    .line("moves", format!("group {id}: {committed_offsets} in {topics}"));
            }
            if !source.acls.is_empty() {
                let users = listed(source.acls.iter().map(|acl| &acl.principal));
                self.report
                    .line("moves", format!("{} of {users}", counted(source.acls.len(), "ACL")));
            }
            for line in live_groups(&groups, |topic| survey.is_pending(topic)) {
                self.report.note(line);
            }
            self.check_replicas(&survey);
            self.warn_of_expired(&survey, &reader)?;
            self.warn_of_groups(&survey, &groups);
            self.warn_of_transactions(&survey, &reader)?;
            self.warn_of_sasl_mechanisms();
            self.report.differs(
                "quotas and group settings do not move. List them with kafka-configs.sh, and set them in the store"
                    .into(),
            );
            self.dry_run(source)?;
            self.done("the migration can go ahead. Next: `move copy`".into())
        })
    }

    fn plan_topic(&self, topic: &SurveyedTopic, renewals: &Renewals) {
        let name = &topic.kafka.name;
        let partitions = counted(topic.kafka.partitions.len(), "partition");
        let all: i64 = topic
            .kafka
            .partitions
            .iter()
            .map(|bounds| bounds.end - bounds.start)
            .sum();
        let left: i64 = topic.missing().map(|span| span.to - span.from).sum();
        let work = match renewals.get(name) {
            Some(reason) => format!("{all} offsets to copy anew, because {reason}"),
            None => format!("{left} of {all} offsets to copy"),
        };
        self.report.line("moves", format!("topic {name}: {partitions}, {work}"));
        if topic.is_compacted() && topic.number("delete.retention.ms") < Some(SHORT_TOMBSTONE_MS) {
            self.warn_of_tombstones(topic);
        }
    }

    pub(super) fn warn_of_tombstones(&self, topic: &SurveyedTopic) {
        self.report.note(format!(
            "topic {}: `finish` copies it anew, unless it ends within delete.retention.ms ({}) of the last round. \
             For a short stop, raise that setting in Kafka before the first `copy`",
            topic.kafka.name,
            topic.number("delete.retention.ms").unwrap_or(0)
        ));
    }

    /// Warns if the store's retention will delete records sooner than Kafka. Kafka deletes only whole segments, so it
    /// may still have records that are past their retention.
    pub(super) fn warn_of_expired(&self, survey: &Survey, reader: &SpanReader) -> Result<(), StepError> {
        let mut spans = Vec::new();
        let mut limits_ms = Vec::new();
        for topic in survey.pending().filter(|topic| topic.has_policy("delete")) {
            let name = &topic.kafka.name;
            if topic.number("retention.bytes") >= Some(0) {
                self.report.differs(format!(
                    "topic {name}: the copy is compressed with lz4, so retention.bytes may keep fewer records. If its \
                     producers use gzip or zstd, raise that setting before `finish`"
                ));
            }
            let Some(retention_ms @ 0..) = topic.number("retention.ms") else {
                continue;
            };
            for (partition, bounds) in topic.kafka.partitions.iter().enumerate() {
                spans.push(Span {
                    topic: name,
                    partition,
                    from: bounds.start,
                    to: bounds.end.min(bounds.start + FIRST_OFFSETS),
                });
                limits_ms.push(Some(survey.started_ms - retention_ms));
            }
        }
        reader.read(&spans, |index, event| {
            if let SpanEvent::Record(first) = event
                && let Some(limit_ms) = limits_ms[index].take()
                && (0..limit_ms).contains(&first.timestamp)
            {
                self.report.differs(format!(
                    "topic {}: the store deletes its records that are older than retention.ms sooner than Kafka. If a \
                     group still needs them, raise that setting before `finish`",
                    spans[index].topic
                ));
            }
            Ok(())
        })
    }
}
