//! The topics of a migration, as Kafka and the store have them now.

use super::kafka::GRANT_ADVICE;
use super::{Migrator, StepError, now_ms};
use crate::engine::EngineError;
use crate::inspector::{ClusterInspector, OffsetKind, Operation, ReportedAccess};
use librdkafka::admin::ResourceKind;
use librdkafka::error_message;
use migration_api::{Bounds, MigratedTopic, MigrationRequest, Source, SourceTopic, Uuid};
use rdkafka::error::RDKafkaErrorCode;
use std::collections::{BTreeMap, BTreeSet};

/// Kafka stores its groups in this topic. If one of its partitions is offline, Kafka omits the affected groups without
/// reporting an error.
const GROUP_LOG: &str = "__consumer_offsets";

/// The state of the migration's topics at one time, both in Kafka and in the store.
#[derive(Default)]
pub(super) struct Survey {
    /// When the migrator began to query Kafka and the store for this snapshot, in milliseconds since the epoch.
    pub started_ms: i64,
    /// The Kafka topics that the migration's configuration file selects, by name.
    pub topics: BTreeMap<String, SurveyedTopic>,
    /// The number of Kafka's brokers.
    pub broker_count: usize,
    /// All topics that Kafka lists.
    pub listed: BTreeSet<String>,
    /// The store's hidden copies of topics that Kafka no longer has.
    pub deleted: Vec<MigratedTopic>,
    /// For each topic with under-replicated partitions, the fewest in-sync replicas that one of them has.
    pub under_replicated: BTreeMap<String, usize>,
}

/// One topic's state in Kafka and in the store.
pub(super) struct SurveyedTopic {
    pub kafka: SourceTopic,
    /// The names of the settings that the topic does not inherit from Kafka's broker.
    pub own_settings: BTreeSet<String>,
    /// The end offset of each partition in Kafka, including the records of open transactions.
    pub high_watermarks: Vec<i64>,
    /// The state of the topic's copy in the store. It includes the Kafka end offsets that a migrator last recorded.
    ///
    /// The store is queried before Kafka, so those offsets can exceed `high_watermarks` only if Kafka has lost records.
    /// This holds even while another migrator is running.
    pub copy: Option<MigratedTopic>,
}

impl Survey {
    /// The topics that have not been cut over yet.
    pub fn pending(&self) -> impl Iterator<Item = &SurveyedTopic> {
        self.topics.values().filter(|topic| !topic.is_finished())
    }

    /// The names of the selected topics.
    pub fn names(&self) -> Vec<&str> {
        self.topics.keys().map(String::as_str).collect()
    }

    pub fn is_pending(&self, name: &str) -> bool {
        self.topics.get(name).is_some_and(|topic| !topic.is_finished())
    }
}

impl SurveyedTopic {
    pub fn is_finished(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_finished)
    }

    pub fn is_compacted(&self) -> bool {
        self.has_policy("compact")
    }

    pub fn has_policy(&self, name: &str) -> bool {
        self.kafka
            .settings
            .get("cleanup.policy")
            .is_some_and(|policy| policy.contains(name))
    }

    /// The value of the Kafka topic's `setting`, parsed as a number.
    pub fn number(&self, setting: &str) -> Option<i64> {
        self.kafka.settings.get(setting)?.parse().ok()
    }

    pub fn has_open_transaction(&self) -> bool {
        let mut ends = self.kafka.partitions.iter().zip(&self.high_watermarks);
        ends.any(|(bounds, high_watermark)| bounds.end < *high_watermark)
    }

    /// Describes how the topic in Kafka has changed since it had the id `uuid` and the offsets `earlier`. `None` if it
    /// is unchanged, or if only its start offsets have moved.
    pub fn change_since(&self, uuid: Uuid, earlier: &[Bounds]) -> Option<String> {
        if self.kafka.uuid != uuid {
            return Some("it was deleted and created again in Kafka".into());
        }
        if self.high_watermarks.len() != earlier.len() {
            let before = earlier.len();
            let now = self.high_watermarks.len();
            return Some(format!("its partitions in Kafka went from {before} to {now}"));
        }
        let mut ends = earlier.iter().zip(&self.high_watermarks).enumerate();
        let (partition, (before, now)) = ends.find(|(_, (before, now))| before.end != **now)?;
        Some(format!(
            "the end of partition {partition} in Kafka has moved from {} to {now}",
            before.end
        ))
    }
}

impl Migrator {
    /// The store's copies of topics from this Kafka cluster, by name.
    pub(super) fn status(&self) -> Result<BTreeMap<String, MigratedTopic>, StepError> {
        let topics: Vec<MigratedTopic> = self.store.call(&MigrationRequest::Status(self.scope.clone()))?;
        Ok(topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect())
    }

    /// Describes the Kafka topics in `survey` for a request to the store. Groups and ACLs are left empty.
    pub(super) fn source(&self, survey: &Survey) -> Source {
        Source {
            scope: self.scope.clone(),
            started_ms: survey.started_ms,
            topics: survey.topics.values().map(|topic| topic.kafka.clone()).collect(),
            ..Source::default()
        }
    }

    /// Reads the current state of the migration's topics from Kafka and from the store. A selected topic that cannot be
    /// read is left out, and reported as a problem that blocks the migration.
    pub(super) fn survey(&mut self) -> Result<Survey, StepError> {
        let copies = self.status()?;
        let survey = self.kafka.query(|inspector| {
            let mut survey = self.find_topics(inspector, &copies)?;
            read_details(inspector, &mut survey)?;
            Ok(survey)
        })?;
        for (name, topic) in &survey.topics {
            if topic.copy.is_some() {
                self.seen.insert(name.clone());
            } else if self.seen.contains(name) {
                return Err(StepError::Failed(format!(
                    "topic {name}: its migration was cancelled in the store. Repeat the command to begin a new one"
                )));
            }
        }
        self.seen.retain(|name| survey.topics.contains_key(name));
        Ok(survey)
    }

    fn find_topics(
        &self,
        inspector: &ClusterInspector,
        copies: &BTreeMap<String, MigratedTopic>,
    ) -> Result<Survey, EngineError> {
        let selection = &self.config.section.topics;
        let mut survey = Survey {
            started_ms: now_ms(),
            ..Survey::default()
        };
        let metadata = inspector.metadata()?;
        survey.broker_count = metadata.brokers().len();
        for topic in metadata.topics() {
            let name = topic.name();
            let is_needed = selection.contains(name) || name == GROUP_LOG;
            if is_needed && topic.partitions().iter().any(|partition| partition.leader() < 0) {
                return Err(EngineError::Client(format!("topic {name}: a partition has no leader")));
            }
            survey.listed.insert(name.to_owned());
            let partitions = topic.partitions().iter();
            let degraded = partitions.filter(|partition| partition.isr().len() < partition.replicas().len());
            if let Some(fewest) = degraded.map(|partition| partition.isr().len()).min() {
                survey.under_replicated.insert(name.to_owned(), fewest);
            }
        }
        let selected = survey.listed.iter().filter(|name| selection.contains(name));
        let names: BTreeSet<&str> = selected
            .chain(&selection.names)
            .chain(copies.keys())
            .map(String::as_str)
            .collect();
        if names.is_empty() {
            return Ok(survey);
        }
        for (name, found) in inspector.topics(&Vec::from_iter(names))? {
            let copy = copies.get(&name);
            let hidden = copy.filter(|copy| !copy.is_finished);
            let lacking = found.access.lacking(&[Operation::Read, Operation::DescribeConfigs]);
            match found.access {
                ReportedAccess::Refused(RDKafkaErrorCode::UnknownTopicOrPartition) => {
                    survey.deleted.extend(hidden.cloned());
                    if selection.names.contains(&name) {
                        self.report
                            .blocks(format!("topic {name}: Kafka has no such topic. Correct move.topics"));
                    } else if selection.contains(&name) {
                        self.report
                            .note(format!("topic {name}: it was deleted in Kafka, and is left out"));
                    }
                }
                _ if !selection.contains(&name) => {
                    if hidden.is_some() {
                        self.report.note(format!(
                            "topic {name}: it is not in move.topics, so its copy stays hidden. Finish it with another \
                             file, or discard it later with CANCEL RESTORE"
                        ));
                    }
                }
                ReportedAccess::Refused(code) if !EngineError::is_denial(code) => {
                    return Err(EngineError::Client(format!("topic {name}: {}", error_message(code))));
                }
                _ if !lacking.is_empty() => {
                    let lacking = Vec::from_iter(lacking.iter().map(Operation::to_string)).join(" and ");
                    self.report
                        .blocks(format!("topic {name}: Kafka denies {lacking}. {GRANT_ADVICE}"));
                }
                _ => {
                    let topic = SurveyedTopic {
                        kafka: SourceTopic {
                            name: name.clone(),
                            uuid: Uuid::from_u128(found.id.unwrap_or(0)),
                            partitions: vec![Bounds::default(); found.partitions],
                            known: hidden.map(|copy| copy.id),
                            ..SourceTopic::default()
                        },
                        own_settings: BTreeSet::new(),
                        high_watermarks: Vec::new(),
                        copy: copy.cloned(),
                    };
                    survey.topics.insert(name, topic);
                }
            }
        }
        Ok(survey)
    }

    /// Reports each topic with too few in-sync replicas as a problem that blocks the migration. Kafka still
    /// acknowledges `acks=1` writes to such a topic, but hides those records from consumers until the replicas return.
    pub(super) fn check_replicas(&self, survey: &Survey) {
        for topic in survey.pending() {
            let name = &topic.kafka.name;
            if let Some(&in_sync) = survey.under_replicated.get(name)
                && let Some(required) = topic.number("min.insync.replicas")
                && required > in_sync as i64
            {
                self.report.blocks(format!(
                    "topic {name}: a partition has only {in_sync} of {required} min.insync.replicas, so Kafka may hide \
                     its newest records. Start the missing brokers, or reassign the partition to those that run"
                ));
            }
        }
    }

    /// Reports the configured name patterns that match nothing. Also reports if Kafka may be hiding topics or groups
    /// because the migrator's user lacks permissions.
    pub(super) fn check_selection(&self, survey: &Survey) -> Result<(), StepError> {
        const CURE: &str = "Allow the user of [kafka] Describe on all topics, or name each one in move.topics";
        let is_hidden = |name: &str| {
            let found = self.kafka.query(|inspector| inspector.topics(&[name]))?;
            let denied = ReportedAccess::Refused(RDKafkaErrorCode::TopicAuthorizationFailed);
            Ok::<_, StepError>(found.values().any(|topic| topic.access == denied))
        };
        if !survey.listed.contains(GROUP_LOG) && is_hidden(GROUP_LOG)? {
            self.report.differs(format!(
                "groups: if a partition of {GROUP_LOG} is offline, its groups stay behind unnoticed. Check that all of \
                 Kafka's brokers run, or allow the user of [kafka] Describe on that topic"
            ));
        }
        // Tests whether Kafka may be hiding topics with this prefix from the user, by describing a made-up topic name
        // with the prefix. Kafka denies that request unless an ACL lets the user describe the whole prefix.
        let may_hide = |prefix: &str| is_hidden(&format!("{prefix}tessaridb-probe"));
        let selection = &self.config.section.topics;
        if selection.is_all() && may_hide("")? {
            self.report.blocks(format!(
                "topics: Kafka hides those that the user may not describe. {CURE}"
            ));
        } else if selection.is_all() && survey.topics.is_empty() {
            self.report
                .blocks("topics: Kafka has none that can move. Check kafka.bootstrap.servers".into());
        }
        for pattern in &selection.patterns {
            let literal = pattern.as_str()[1..].replace("\\.", ".");
            let prefix = literal
                .split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c))
                .next();
            if may_hide(prefix.unwrap_or_default())? {
                self.report.differs(format!(
                    "pattern {pattern}: Kafka hides topics that the user may not describe, and they stay behind. {CURE}"
                ));
            }
            if !survey.topics.keys().any(|name| pattern.is_match(name.as_bytes())) {
                self.report.blocks(format!(
                    "pattern {pattern}: it matches no readable topic. Correct move.topics"
                ));
            }
        }
        Ok(())
    }
}

/// Fills in the settings and offsets of the topics.
fn read_details(inspector: &ClusterInspector, survey: &mut Survey) -> Result<(), EngineError> {
    let names = survey.names();
    let mut settings = inspector.settings(ResourceKind::Topic, &names)?;
    let mut partitions = Vec::new();
    for (name, topic) in &survey.topics {
        partitions.extend((0..topic.kafka.partitions.len()).map(|partition| (name.as_str(), partition)));
    }
    // Query the high watermark before the last stable offset. A last stable offset below the high watermark then proves
    // that a transaction is open. In the opposite order, a write between the two queries would look like an open
    // transaction.
    let starts = inspector.offsets(&partitions, OffsetKind::Start)?;
    let high_watermarks = inspector.offsets(&partitions, OffsetKind::HighWatermark)?;
    let ends = inspector.offsets(&partitions, OffsetKind::LastStable)?;
    let mut index = 0;
    for (name, topic) in &mut survey.topics {
        let missing = || EngineError::Client(format!("topic {name}: Kafka reports no settings"));
        let found = settings.remove(name).ok_or_else(missing)?;
        topic.kafka.settings = found.values;
        topic.own_settings = found.own;
        for bounds in &mut topic.kafka.partitions {
            bounds.start = starts[index];
            bounds.end = ends[index].max(bounds.start);
            topic.high_watermarks.push(high_watermarks[index].max(bounds.end));
            index += 1;
        }
    }
    Ok(())
}
