//! One round of copying: declares the topics in the store as Kafka has them now, and copies the records that the store
//! lacks.

use super::compare::Fingerprint;
use super::progress::Progress;
use super::reader::{FetchSize, Span, SpanEvent, SpanReader};
use super::report::listed;
use super::survey::{Survey, SurveyedTopic};
use super::transfer::transfer;
use super::{Migrator, StepError, now_ms};
use migration_api::{MigrationRequest, ReadPosition};
use record::Compression;
use std::collections::BTreeMap;

const TRUNCATED: &str = "Kafka has lost or replaced records that were copied, as after an unclean leader election";

/// The topics whose copy must restart from the beginning, by name, each with the reason.
pub(super) type Renewals = BTreeMap<String, &'static str>;

/// Whether some clients need an extra package to read this codec.
pub(super) fn is_optional(codec: Compression) -> bool {
    !matches!(codec, Compression::None | Compression::Gzip)
}

impl SurveyedTopic {
    /// Whether the store's copy may have missed a tombstone. That is possible if its last complete round of copying
    /// began at least `delete.retention.ms` ago: Kafka may have received a tombstone since, and already removed it.
    pub fn may_lack_tombstones(&self) -> bool {
        let Some(copy) = &self.copy else {
            return false;
        };
        let age_ms = now_ms() - copy.round_ms;
        // Also compare against the topic's earlier `delete.retention.ms`, which the store saved with the copy. If the
        // setting has been raised since, Kafka may have removed tombstones under the earlier, shorter value.
        let exceeds_earlier = copy.tombstone_ms.is_some_and(|ms| age_ms >= ms.cast_signed());
        exceeds_earlier || (self.is_compacted() && age_ms >= self.number("delete.retention.ms").unwrap_or(0))
    }

    /// For each partition, the span of offsets that Kafka has and the store's copy of the topic lacks. A span may be
    /// empty.
    pub fn missing(&self) -> impl Iterator<Item = Span<'_>> {
        self.spans().map(|span| {
            let stored = self.copy.as_ref().and_then(|copy| copy.stored.get(span.partition));
            let from = stored.map_or(0, |stored| stored.end).clamp(span.from, span.to);
            Span { from, ..span }
        })
    }
}

impl Migrator {
    /// Creates a reader for the Kafka topics that are listed in `survey`.
    pub(super) fn reader(&self, survey: &Survey) -> Result<SpanReader, StepError> {
        let size = FetchSize::bulk(&self.config, survey, self.is_throttled);
        SpanReader::new(&self.config.kafka, &survey.names(), size)
    }

    pub(super) fn progress(&self, title: &'static str, offsets: u64) -> Progress {
        let rate = self.config.section.rate.filter(|_| self.is_throttled);
        Progress::new(title, offsets, rate, self.terminal.as_ref())
    }

    /// Runs one round of copying, and returns the number of offsets copied. `survey` lists Kafka's topics and the end
    /// offsets to copy up to. Before copying, the round declares these topics in the store, and updates `survey`
    /// accordingly.
    pub(super) fn round(&mut self, survey: &mut Survey) -> Result<u64, StepError> {
        self.report.check()?;
        let reader = self.reader(survey)?;
        let renewals = self.renewals(survey, &reader)?;
        self.declare(survey, renewals)?;

        let mut work = Vec::new();
        for topic in survey.pending() {
            if let Some(id) = topic.kafka.known {
                work.extend(
                    topic
                        .missing()
                        .filter(|span| span.from < span.to)
                        .map(|span| (id, span)),
                );
            }
        }
        let offsets = work.iter().map(|(_, span)| span.to.abs_diff(span.from)).sum();
        let progress = self.progress("copying", offsets);
        let incomplete = transfer(&reader, &self.store, &work, self.config.section.compression, progress)?;

        let is_complete =
            |topic: &&SurveyedTopic| !incomplete.contains(&topic.kafka.name) && !topic.may_lack_tombstones();
        self.store.call::<()>(&MigrationRequest::NoteRound {
            topics: survey
                .pending()
                .filter(is_complete)
                .filter_map(|topic| topic.kafka.known)
                .collect(),
            started_ms: survey.started_ms,
        })?;
        if !incomplete.is_empty() {
            return Err(StepError::Changed(format!(
                "Kafka has deleted records of {} during the copy (if this recurs, raise move.rate or the retention)",
                listed(incomplete)
            )));
        }
        Ok(offsets)
    }

    /// Updates the store's copies of the topics to match the Kafka topics listed in `survey`. Clients can't see these
    /// copies yet. Then records the copies' new state in `survey`. The topics in `renewals` are copied again from the
    /// beginning.
    pub(super) fn declare(&mut self, survey: &mut Survey, renewals: Renewals) -> Result<(), StepError> {
        if !survey.deleted.is_empty() {
            let ids = survey.deleted.iter().map(|copy| copy.id).collect();
            self.store.call::<()>(&MigrationRequest::Discard(ids))?;
        }
        for copy in survey.deleted.drain(..) {
            self.report.note(format!(
                "topic {}: Kafka no longer has it, so its copy is discarded",
                copy.name
            ));
        }
        for topic in survey.pending() {
            let name = &topic.kafka.name;
            if let Some(reason) = renewals.get(name) {
                self.report
                    .note(format!("topic {name}: it is copied anew, because {reason}"));
                continue;
            }
            let stored = topic.copy.iter().flat_map(|copy| &copy.stored);
            for (span, stored) in topic
                .missing()
                .zip(stored)
                .filter(|(span, stored)| stored.end < span.from)
            {
                self.report.note(format!(
                    "{span}: Kafka's retention has overtaken the copy at offset {}. It continues at the new start, {}",
                    stored.end, span.from
                ));
            }
        }
        let mut source = self.source(survey);
        for topic in &mut source.topics {
            topic.starts_anew = renewals.contains_key(&topic.name);
        }
        self.report.add(self.store.call(&MigrationRequest::Declare(source))?);
        self.report.check()?;
        self.renewed.extend(renewals.into_keys());
        self.seen.extend(survey.topics.keys().cloned());

        let mut copies = self.status()?;
        for (name, topic) in &mut survey.topics {
            let copy = copies
                .remove(name)
                .filter(|copy| copy.is_finished || copy.uuid == topic.kafka.uuid);
            let copy = copy.ok_or_else(|| StepError::Changed(format!("topic {name}: its copy is gone")))?;
            topic.kafka.known = (!copy.is_finished).then_some(copy.id);
            topic.copy = Some(copy);
        }
        Ok(())
    }

    /// Finds the topics whose unfinished copy in the store cannot be continued, and must restart from the beginning.
    /// Returns the reason for each.
    pub(super) fn renewals(&self, survey: &Survey, reader: &SpanReader) -> Result<Renewals, StepError> {
        let mut renewals = Renewals::new();
        let mut copied = Vec::new();
        for topic in survey.pending() {
            let (kafka, Some(copy)) = (&topic.kafka, &topic.copy) else {
                continue;
            };
            let reason = if copy.uuid != kafka.uuid || copy.declared.len() > kafka.partitions.len() {
                "it was deleted and created again in Kafka"
            } else if copy
                .declared
                .iter()
                .zip(&kafka.partitions)
                .any(|(declared, now)| declared.end > now.end)
            {
                TRUNCATED
            // The copy may have missed tombstones, so copy the topic again from scratch. Do this only once per `move`
            // command: if copying takes longer than `delete.retention.ms`, it would restart forever. `move finish`
            // detects any tombstones that are still missing, by comparing the keys.
            } else if topic.may_lack_tombstones() && !self.renewed.contains(&kafka.name) {
                "its last round is older than delete.retention.ms, so a tombstone may be missing"
            } else {
                for (missing, bounds) in topic.missing().zip(&kafka.partitions) {
                    let from = bounds.start;
                    let to = missing.from;
                    copied.extend((from < to).then_some((copy.id, Span { from, to, ..missing })));
                }
                continue;
            };
            renewals.insert(kafka.name.clone(), reason);
        }

        // Check that Kafka has not truncated its log within the copied offsets. Kafka must still have the last copied
        // record, and must have no other record between that one and the end offset of the copy.
        let mut spans = Vec::new();
        let mut expected = Vec::new();
        let reads = self.store.read_records(&copied, ReadPosition::Last)?;
        for ((_, span), read) in copied.iter().zip(&reads) {
            let start = span.from.max(read.bounds.start);
            let last = read.record.filter(|last| last.offset >= start);
            let from = last.map_or(start, |last| last.offset);
            spans.push(Span { from, ..*span });
            // A record beyond `span` needs no check: another migrator has just copied it, after making the same check.
            expected.push(last.filter(|last| last.offset < span.to));
        }
        reader.read(&spans, |index, event| {
            let span = spans[index];
            let last = expected[index].take();
            // Release 0.1.0 always used lz4, and `move.compression` may have changed since the last command.
            if let (SpanEvent::Record(record), Some(codec)) = (&event, reads[index].codec)
                && is_optional(codec)
                && codec != self.config.section.compression.unwrap_or(record.compression)
                && !self.renewed.contains(span.topic)
            {
                renewals.insert(span.topic.to_owned(), "its copy has a codec that consumers may lack");
            }
            let is_intact = match event {
                SpanEvent::Record(record) => last == Some(Fingerprint::of(&record)),
                SpanEvent::Complete => last.is_none() || survey.topics[span.topic].is_compacted(),
                SpanEvent::Gone => return Err(StepError::Changed(format!("{span}: Kafka has deleted records"))),
            };
            if !is_intact {
                renewals.insert(span.topic.to_owned(), TRUNCATED);
            }
            Ok(())
        })?;
        Ok(renewals)
    }
}
