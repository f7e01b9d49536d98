//! `move verify`: compares the finished topics, and finds clients that still use Kafka.

use super::clients::live_groups;
use super::reader::SpanReader;
use super::report::counted;
use super::steps::late_change;
use super::survey::{Survey, SurveyedTopic};
use super::{Migrator, StepError, repeat};
use migration_api::{MigrationRequest, SourceOffset};

impl Migrator {
    pub(super) fn verify(&mut self) -> Result<(), StepError> {
        let survey = repeat(|| self.survey())?;
        self.check_selection(&survey)?;
        let reader = self.reader(&survey)?;
        for (name, topic) in &survey.topics {
            match &topic.copy {
                Some(copy) if copy.is_finished && copy.uuid == topic.kafka.uuid => self.verify_topic(&reader, topic)?,
                Some(copy) if copy.is_finished => {}
                _ => self.report.blocks(format!(
                    "topic {name}: its migration is not finished, or it was dropped in the store. Run `move finish`"
                )),
            }
        }
        // Read the topics' state from Kafka and from the store again, because the comparison may have taken hours.
        let mut survey = repeat(|| self.survey())?;
        let groups = self.kafka.groups()?;
        let live = live_groups(&groups, |topic| survey.topics.contains_key(topic));
        for line in survey.topics.values().filter_map(late_change).chain(live) {
            self.report.blocks(line);
        }
        for group in &groups {
            for committed in &group.committed_offsets {
                if lost_unread_records(&survey, committed) == Some(true) {
                    self.report.differs(format!(
                        "group {}: the store has deleted records of {} that the group had not read in Kafka. Unless it \
                         has read them since, keep Kafka's topic, which still has them",
                        group.id, committed.topic
                    ));
                }
            }
        }
        // Compare the groups and ACLs of the topics that were cut over. `whole_source` collects groups and ACLs only
        // for topics that are not migrated yet. So keep just the cut-over topics, and clear their `copy` field to make
        // them look unmigrated.
        survey
            .topics
            .retain(|_, topic| topic.copy.take().is_some_and(|copy| copy.is_finished));
        if !survey.topics.is_empty() {
            let source = self.whole_source(&survey, &groups)?;
            self.report.add(self.store.call(&MigrationRequest::Compare(source))?);
        }
        self.done("the records are equal, and Kafka shows no client of these topics".into())
    }

    fn verify_topic(&self, reader: &SpanReader, topic: &SurveyedTopic) -> Result<(), StepError> {
        let name = &topic.kafka.name;
        let mut found = self.compare(reader, topic)?;
        // Repeat the comparison to rule out a false difference: compaction may have removed a key's tombstone after the
        // first comparison had read the key's old value.
        if topic.is_compacted() && !found.differences.is_empty() {
            found = self.compare(reader, topic)?;
        }
        if found.differences.is_empty() {
            self.report
                .line("equal", format!("topic {name}: {}", counted(found.equal, "record")));
        }
        let starts = topic
            .copy
            .iter()
            .flat_map(|copy| &copy.stored)
            .zip(&topic.kafka.partitions);
        let trimmed: i64 = starts
            .map(|(stored, kafka)| stored.start.clamp(kafka.start, kafka.end) - kafka.start)
            .sum();
        if trimmed > 0 {
            self.report.note(format!(
                "topic {name}: {trimmed} offsets of Kafka are below the store's log start offsets, and are not \
                 compared"
            ));
        }
        if found.undecided_keys > 0 {
            self.report.note(format!(
                "topic {name}: the store lacks {} that its clients may have deleted since the cut-over",
                counted(found.undecided_keys, "key")
            ));
        }
        for difference in found.differences {
            self.report.blocks(format!(
                "{difference}. Keep Kafka's topic. To move it again, save any new records, and drop it in the store"
            ));
        }
        Ok(())
    }
}

/// Whether a group has lost unread records in the migration: Kafka still has records at or after the group's
/// `committed` offset, but the store has already deleted them. `None` if the partition was not migrated.
fn lost_unread_records(survey: &Survey, committed: &SourceOffset) -> Option<bool> {
    let topic = survey.topics.get(&committed.topic)?;
    let kafka = topic.kafka.partitions.get(committed.partition as usize)?;
    let stored = topic.copy.as_ref()?.stored.get(committed.partition as usize)?;
    Some(committed.offset.max(kafka.start) < stored.start.min(kafka.end))
}
