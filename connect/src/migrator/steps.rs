//! The commands `move copy` and `move finish`, and the code that all `move` commands share.

use super::report::{counted, listed};
use super::round::Renewals;
use super::survey::{Survey, SurveyedTopic};
use super::{Migrator, StepError, repeat};
use crate::inspector::KafkaGroup;
use migration_api::{MigrationRequest, Source, SourceOffset};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long Kafka's end offsets and committed offsets must stay unchanged before the cut-over.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// How long `finish` retries its final request, which performs the cut-over.
const CUT_OVER_TIME: Duration = Duration::from_secs(25);
/// `move copy` warns if its last round of copying takes longer than this. `move finish` will have about as much left to
/// copy, and the applications are stopped during that time.
const LONG_ROUND: Duration = Duration::from_secs(10);

impl Migrator {
    pub(super) fn copy(&mut self) -> Result<(), StepError> {
        if repeat(|| self.begin())?.is_none() {
            return Ok(());
        }
        let mut previous = u64::MAX;
        let mut total = 0;
        loop {
            let start = Instant::now();
            let (offsets, survey) = repeat(|| {
                let mut survey = self.survey()?;
                let offsets = self.round(&mut survey)?;
                self.warn_of_expired_copies(&survey)?;
                Ok((offsets, survey))
            })?;
            total += offsets;
            let round = format!("copied {offsets} offsets in {:.1} s", start.elapsed().as_secs_f64());
            if offsets > 0 && offsets < previous {
                tracing::info!("a round has {round}");
                previous = offsets;
                continue;
            }
            if offsets > 0 && start.elapsed() > LONG_ROUND {
                let text = "the copy is not catching up with the producers. Raise move.rate, or move fewer topics";
                self.report.note(text.into());
            }
            for topic in survey.pending() {
                if topic.may_lack_tombstones() {
                    self.warn_of_tombstones(topic);
                }
                if topic.has_open_transaction() {
                    let name = &topic.kafka.name;
                    self.report
                        .note(format!("topic {name}: it is copied up to an open transaction"));
                }
            }
            let topics = counted(survey.pending().count(), "hidden topic");
            return self.done(format!(
                "copied {total} offsets, and the store has {topics}. The last round {round}. Next: stop the clients, \
                 and run `move finish`"
            ));
        }
    }

    pub(super) fn finish(&mut self) -> Result<(), StepError> {
        let Some(first) = repeat(|| self.begin())? else {
            return Ok(());
        };
        let groups = self.kafka.groups()?;
        let looked = Instant::now();
        self.warn_of_groups(&first, &groups);
        // To detect active clients, Kafka's offsets are read twice, at least `QUIET_TIME` apart. Wait for the second
        // read now, before the remaining records are copied, so that the operator learns of active clients early.
        std::thread::sleep(QUIET_TIME.saturating_sub(looked.elapsed()));
        let mut first_request = None;
        let migrated = repeat(|| {
            let (mut survey, source) = self.resurvey(&first, &groups)?;
            self.dry_run(source.clone())?;
            self.round(&mut survey)?;
            self.check_keys(&mut survey)?;
            self.check_unread(&survey, &source)?;
            let (_, mut source) = self.resurvey(&first, &groups)?;
            self.report.check()?;
            // Request the cut-over with the store's topic ids from `survey`, because those are the copies that were
            // verified above. Another migrator process may since have replaced a copy, which gives it a new id. Such an
            // unverified copy must not become visible to clients.
            for topic in &mut source.topics {
                topic.known = survey.topics.get(&topic.name).and_then(|checked| checked.kafka.known);
            }
            let topics = counted(source.topics.len(), "topic");
            let groups = counted(source.groups.len(), "group");
            let since = *first_request.get_or_insert_with(Instant::now);
            match self.store.call(&MigrationRequest::Finish(source)) {
                Err(StepError::Changed(reason)) if since.elapsed() >= CUT_OVER_TIME => {
                    return Err(StepError::Failed(format!(
                        "{reason}. The topics may still appear: keep the clients stopped, and repeat the command"
                    )));
                }
                findings => self.report.add(findings?),
            }
            Ok(format!("{topics} and {groups}"))
        })?;
        self.done(format!(
            "the store serves {migrated}. Next: start the clients with its address, and run `move verify`"
        ))
    }

    /// Reads the state of Kafka's topics and groups again. If a client uses the topics, or has used them since the
    /// state `first` was read, reports a problem that blocks the migration.
    fn resurvey(&mut self, first: &Survey, first_groups: &[KafkaGroup]) -> Result<(Survey, Source), StepError> {
        let groups = self.kafka.groups()?;
        let survey = self.survey()?;
        self.check_stopped(&survey, &groups);
        self.check_replicas(&survey);
        for topic in survey.pending().filter(|topic| !topic.has_open_transaction()) {
            let name = &topic.kafka.name;
            let change = match first.topics.get(name) {
                Some(before) => topic.change_since(before.kafka.uuid, &before.kafka.partitions),
                None => Some("it was just created in Kafka".into()),
            };
            if let Some(change) = change {
                self.report.blocks(format!(
                    "topic {name}: {change}. Stop its producers, and repeat the command"
                ));
            }
        }
        let source = self.whole_source(&survey, &groups)?;
        let before = committed_offsets(&survey, first_groups);
        for id in source.groups.keys().chain(before.keys()) {
            if before.get(id) != source.groups.get(id) {
                self.report.blocks(format!(
                    "group {id}: its committed offsets in Kafka are still changing. Stop its consumers, and repeat \
                     the command"
                ));
            }
        }
        Ok((survey, source))
    }

    /// Looks for keys that were deleted in Kafka but not in the store. This can happen if copying a topic took so long
    /// that Kafka removed a tombstone before the migrator copied it.
    ///
    /// For each topic whose copying took that long, compares each key's last value in Kafka and in the store. If they
    /// differ, empties the topic in the store, so that it is copied again.
    fn check_keys(&mut self, survey: &mut Survey) -> Result<(), StepError> {
        if !survey.pending().any(SurveyedTopic::may_lack_tombstones) {
            return Ok(());
        }
        let reader = self.reader(survey)?;
        let mut renewals = Renewals::new();
        let at_risk = survey.pending().filter(|topic| topic.may_lack_tombstones());
        // Comparing keys takes round trips for each partition. Most copies still equal Kafka's topic, and need none.
        for name in self.unequal_topics(&reader, at_risk.flat_map(SurveyedTopic::copied_spans).collect())? {
            let topic = &survey.topics[name];
            if !self.compare(&reader, topic)?.differences.is_empty() {
                renewals.insert(topic.kafka.name.clone(), "its keys differ from Kafka's");
            }
        }
        if renewals.is_empty() {
            return Ok(());
        }
        let names = listed(renewals.keys());
        self.declare(survey, renewals)?;
        Err(StepError::Changed(format!(
            "Kafka has compacted {names} during the copy"
        )))
    }

    /// Reads and checks the state of the selected topics in Kafka and in the store, at the start of a command. `None`
    /// if all of them are already migrated.
    pub(super) fn begin(&mut self) -> Result<Option<Survey>, StepError> {
        let survey = self.survey()?;
        self.check_selection(&survey)?;
        let has_work = survey.pending().next().is_some();
        for (name, topic) in survey.topics.iter().filter(|(_, topic)| topic.is_finished()) {
            match late_change(topic) {
                // This topic has changed in Kafka after its cut-over. Only warn, so that it does not block the topics
                // that are still to be migrated.
                Some(line) if has_work => self.report.differs(line),
                Some(line) => self.report.blocks(line),
                None => self
                    .report
                    .note(format!("topic {name}: it has already moved, and stays as it is")),
            }
        }
        if !has_work {
            self.done("the migration is already finished. Next: `move verify`".into())?;
        }
        Ok(has_work.then_some(survey))
    }

    /// Builds the migration request for the store: the Kafka topics that `survey` lists, with their consumer groups and
    /// ACLs.
    pub(super) fn whole_source(&self, survey: &Survey, groups: &[KafkaGroup]) -> Result<Source, StepError> {
        let mut source = self.source(survey);
        source.groups = committed_offsets(survey, groups);
        source.acls = self.acls(survey, &source)?;
        Ok(source)
    }

    /// Reports what the store would refuse or change if `source` were migrated, without migrating anything.
    pub(super) fn dry_run(&self, mut source: Source) -> Result<(), StepError> {
        // Ask the store to plan as if each partly migrated topic were copied again from scratch. Otherwise it would
        // refuse a topic whose copy no longer matches Kafka's topic, although the next round of copying simply replaces
        // that copy.
        for topic in &mut source.topics {
            topic.starts_anew = topic.known.is_some();
        }
        self.report.add(self.store.call(&MigrationRequest::Plan(source))?);
        Ok(())
    }

    /// Ends a command. Fails if a problem that blocks the migration was reported, and otherwise prints `text`.
    pub(super) fn done(&self, text: String) -> Result<(), StepError> {
        self.report.check()?;
        self.report.line("done", text);
        Ok(())
    }
}

/// Each group's committed offsets in the topics that have not been cut over yet.
fn committed_offsets(survey: &Survey, groups: &[KafkaGroup]) -> BTreeMap<String, Vec<SourceOffset>> {
    let mut found: BTreeMap<String, Vec<SourceOffset>> = BTreeMap::new();
    for group in groups {
        for committed in group
            .committed_offsets
            .iter()
            .filter(|committed| survey.is_pending(&committed.topic))
        {
            found.entry(group.id.clone()).or_default().push(committed.clone());
        }
    }
    found
}

/// A report line that describes how the topic has changed in Kafka after its cut-over. `None` if it has not changed.
pub(super) fn late_change(topic: &SurveyedTopic) -> Option<String> {
    let copy = topic.copy.as_ref().filter(|copy| copy.is_finished)?;
    let change = topic.change_since(copy.uuid, &copy.declared)?;
    Some(format!(
        "topic {}: {change} after `finish`. Give its producers the store's address, and send the new records again",
        copy.name
    ))
}
