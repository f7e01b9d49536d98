//! `move plan`: lists what will be migrated, what stays, what blocks the migration, and what will differ.

use super::clients::live_groups;
use super::report::{counted, listed};
use super::round::{Renewals, is_optional};
use super::survey::SurveyedTopic;
use super::{Migrator, StepError, repeat};

/// `plan` warns of a `delete.retention.ms` below this value, because tombstones are then likely to expire between
/// `copy` and `finish`.
const SHORT_TOMBSTONE_MS: i64 = 3_600_000;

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
            let mut source = self.whole_source(&survey, &groups)?;
            for topic in &mut source.topics {
                topic.own_settings = survey.topics.get(&topic.name).map(|found| found.own_settings.clone());
            }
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
            self.list_staying(&survey, &groups)?;
            for line in live_groups(&groups, |topic| survey.is_pending(topic)) {
                self.report.note(line);
            }
            self.check_replicas(&survey);
            self.warn_of_expired_originals(&survey)?;
            self.warn_of_codec();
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

    fn warn_of_codec(&self) {
        if self.config.section.compression.is_some_and(is_optional) {
            self.report.differs(
                "clients: each consumer needs the codec of move.compression. Default installs of KafkaJS and \
                 kafka-python have only gzip"
                    .into(),
            );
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
}
