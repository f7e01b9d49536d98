//! Inspects the clients of the old Kafka cluster. Finds those that still use the topics, and those that need a change
//! to work with the store.

use super::reader::{FetchSize, Span, SpanEvent, SpanReader};
use super::report::listed;
use super::survey::Survey;
use super::{Migrator, StepError};
use crate::inspector::{KafkaGroup, OffsetKind, Operation};
use librdkafka::admin::ResourceKind;
use std::collections::BTreeSet;

/// Kafka creates this topic for the first transactional producer. Its keys are the transactional ids.
const TRANSACTION_LOG: &str = "__transaction_state";
/// The migrator searches this many offsets at the end of each partition of Kafka's transaction log for transactional
/// ids.
const SAMPLED_IDS: i64 = 1000;
/// How many offsets at the end of each migrated partition are searched for transaction markers.
const SAMPLED_RECORDS: i64 = 20;

const TRANSACTION_ADVICE: &str =
    "The store refuses transactions: remove transactional.id, and use at_least_once in Kafka Streams";
const AUTHENTICATION_ADVICE: &str = "For the store, set sasl.mechanism=PLAIN with the password of a user there";
/// Stands for `ssl.client.auth` in a list of SASL mechanisms.
const CERTIFICATES: &str = "client certificates";

/// A report line for each group that has members and reads one of the migrating topics.
pub(super) fn live_groups(groups: &[KafkaGroup], is_migrating: impl Fn(&str) -> bool) -> Vec<String> {
    let lines = groups
        .iter()
        .filter(|group| !group.members.is_empty())
        .filter_map(|group| {
            let topics = listed(group.topics().filter(|topic| is_migrating(topic)));
            let cure = if group.assigned.is_empty() || group.assigned.iter().any(|topic| is_migrating(topic)) {
                "Stop them for the cut-over. A killed member stays until its session ends"
            } else {
                "Stop them for the cut-over, or delete these offsets with kafka-consumer-groups.sh --delete-offsets"
            };
            let id = &group.id;
            let members = listed(&group.members);
            (!topics.is_empty())
                .then(|| format!("group {id}: it reads {topics}, and has members in Kafka ({members}). {cure}"))
        });
    lines.collect()
}

impl Migrator {
    /// Reports each sign that a Kafka client is still active, as a problem that blocks the migration. Such signs are a
    /// group with members and an open transaction.
    pub(super) fn check_stopped(&self, survey: &Survey, groups: &[KafkaGroup]) {
        const CURE: &str = "Stop its producer, and wait until Kafka ends it after transaction.timeout.ms";
        for line in live_groups(groups, |topic| survey.is_pending(topic)) {
            self.report.blocks(line);
        }
        for topic in survey.pending().filter(|topic| topic.has_open_transaction()) {
            self.report
                .blocks(format!("topic {}: a transaction is open. {CURE}", topic.kafka.name));
        }
        for group in groups {
            let id = &group.id;
            if group.unstable.iter().any(|topic| survey.is_pending(topic)) {
                self.report.blocks(format!(
                    "group {id}: an open transaction changes its committed offsets. {CURE}"
                ));
            }
            if group.is_rebalancing && group.topics().next().is_none() {
                self.report.blocks(format!(
                    "group {id}: its members are joining, so Kafka does not show their topics yet. Repeat the command"
                ));
            }
        }
    }

    /// Warns of groups that also read topics outside the migration, or whose members cannot be inspected.
    pub(super) fn warn_of_groups(&self, survey: &Survey, groups: &[KafkaGroup]) {
        for group in groups {
            let id = &group.id;
            let is_migrating = group.topics().any(|topic| survey.is_pending(topic));
            let outside = listed(group.topics().filter(|topic| !survey.topics.contains_key(*topic)));
            if is_migrating && !outside.is_empty() {
                self.report.differs(format!(
                    "group {id}: it also reads {outside}, outside this migration. A consumer connects to only one \
                     cluster: move its topics together"
                ));
            }
            match group.other_protocol.as_deref() {
                Some("") if is_migrating => self.report.differs(format!(
                    "group {id}: it is a streams group, whose members the migrator cannot see. Check with \
                     kafka-streams-groups.sh that they have stopped, and set group.protocol=classic for the store"
                )),
                Some("") if outside.is_empty() => self.report.differs(format!(
                    "group {id}: it looks like a share group. Its state does not move, and the migrator cannot see its \
                     members. If it reads these topics, let it finish their records, and stop it"
                )),
                Some("") | None => {}
                Some(protocol) => self.report.differs(format!(
                    "group {id}: Kafka does not show the topics of its protocol, {protocol}. If its members use these \
                     topics, stop them for the cut-over"
                )),
            }
        }
    }

    /// Warns that Kafka's clients may authenticate in ways that the store does not support. If the query for Kafka's
    /// SCRAM users fails, the failure is ignored, because not every cluster lists them.
    pub(super) fn warn_of_sasl_mechanisms(&self) {
        self.report.differs(
            "clients: the store has only SASL PLAIN and client certificates, needs TLS 1.3 unless it runs with \
             --allow-tls12, and refuses a transactional.id. Check each one"
                .into(),
        );
        self.report.differs(
            "clients: the store refuses clients from before Kafka 0.11, as Kafka 4 does. Upgrade them first".into(),
        );
        self.report.differs(
            "clients: permissions without an ACL, as by super.users or allow.everyone.if.no.acl.found, do not move. \
             Grant them in the store"
                .into(),
        );
        for user in BTreeSet::from_iter(self.kafka.inspector.scram_users().unwrap_or_default()) {
            self.report.differs(format!(
                "user {user}: it has SCRAM credentials in Kafka. {AUTHENTICATION_ADVICE}"
            ));
        }
        let mut mechanisms = self.offered_mechanisms().unwrap_or_default();
        let own = ["sasl.mechanism", "sasl.mechanisms"].map(|name| self.config.kafka.get(name));
        mechanisms.extend(own.into_iter().flatten().map(str::to_owned));
        mechanisms.remove("PLAIN");
        if mechanisms.remove(CERTIFICATES) {
            self.report.differs(format!(
                "clients: Kafka accepts {CERTIFICATES}. Start the store with --kafka-client-authority, and declare a \
                 SUBJECT for each of their users"
            ));
        }
        if !mechanisms.is_empty() {
            self.report.differs(format!(
                "clients: Kafka accepts {}. {AUTHENTICATION_ADVICE}",
                listed(mechanisms)
            ));
        }
    }

    fn offered_mechanisms(&self) -> Option<BTreeSet<String>> {
        let inspector = &self.kafka.inspector;
        let broker = inspector.metadata().ok()?.brokers().first()?.id().to_string();
        let mut found = BTreeSet::new();
        let mut settings = inspector.settings(ResourceKind::Broker, &[&broker]).ok()?;
        for (name, value) in settings.remove(&broker)?.values {
            // Ignore a value of only `GSSAPI`: it is Kafka's default, which even a broker without SASL reports.
            if name.ends_with("sasl.enabled.mechanisms") && value != "GSSAPI" {
                found.extend(value.split_terminator(',').map(|mechanism| mechanism.trim().to_owned()));
            } else if name.ends_with("ssl.client.auth") && value != "none" {
                found.insert(CERTIFICATES.into());
            }
        }
        Some(found)
    }

    /// Warns if transactional producers write to the migrating topics. Their transaction markers take up offsets
    /// without a record, so the last offsets of each partition are searched for such gaps. In a compacted topic, only
    /// the very last offset is checked, because compaction can leave gaps anywhere else.
    pub(super) fn warn_of_transactions(&self, survey: &Survey, reader: &SpanReader) -> Result<(), StepError> {
        let mut spans = Vec::new();
        let mut topics = BTreeSet::new();
        for topic in survey.pending() {
            let sampled = if topic.is_compacted() { 1 } else { SAMPLED_RECORDS };
            let partitions = topic.kafka.partitions.iter().map(|bounds| (bounds.start, bounds.end));
            spans.extend(tails(&topic.kafka.name, partitions, sampled));
            if topic.has_open_transaction() {
                topics.insert(topic.kafka.name.as_str());
            }
        }
        let mut gaps: Vec<i64> = spans.iter().map(|span| span.to - span.from).collect();
        reader.read(&spans, |index, event| {
            match event {
                SpanEvent::Record(_) => gaps[index] -= 1,
                SpanEvent::Complete if gaps[index] > 0 => {
                    topics.insert(spans[index].topic);
                }
                SpanEvent::Complete | SpanEvent::Gone => {}
            }
            Ok(())
        })?;
        for name in topics {
            self.report.differs(format!(
                "topic {name}: it is written in transactions, whose aborted records become gaps. {TRANSACTION_ADVICE}"
            ));
        }
        if survey.listed.contains(TRANSACTION_LOG) {
            let ids = self.transactional_ids().filter(|ids| !ids.is_empty());
            let ids = ids.map_or_else(|| "that `kafka-transactions.sh list` shows".into(), listed);
            self.report.differs(format!(
                "clients: Kafka knows the transactional ids {ids}. {TRANSACTION_ADVICE}"
            ));
        }
        Ok(())
    }

    /// The most recently used transactional ids, read from the transaction log because librdkafka has no
    /// ListTransactions. `None` if the user may not read that log.
    fn transactional_ids(&self) -> Option<BTreeSet<String>> {
        let inspector = &self.kafka.inspector;
        let log = inspector.topics(&[TRANSACTION_LOG]).ok()?.remove(TRANSACTION_LOG)?;
        if !log.access.lacking(&[Operation::Read]).is_empty() {
            return None;
        }
        let partitions: Vec<_> = (0..log.partitions)
            .map(|partition| (TRANSACTION_LOG, partition))
            .collect();
        let starts = inspector.offsets(&partitions, OffsetKind::Start).ok()?;
        let ends = inspector.offsets(&partitions, OffsetKind::LastStable).ok()?;
        let spans = tails(TRANSACTION_LOG, starts.into_iter().zip(ends), SAMPLED_IDS);
        let reader = SpanReader::new(&self.config.kafka, &[TRANSACTION_LOG], FetchSize::SAMPLE).ok()?;
        let mut ids = BTreeSet::new();
        let read = reader.read(&spans, |_, event| {
            // A key starts with its version (0) and the length of the id, in two bytes each.
            if let SpanEvent::Record(record) = event
                && let Some([0, 0, _, _, id @ ..]) = record.key
            {
                let id = String::from_utf8_lossy(id).into_owned();
                match record.value {
                    Some(_) => ids.insert(id),
                    None => ids.remove(&id),
                };
            }
            Ok(())
        });
        read.is_ok().then_some(ids)
    }
}

/// A span over the last `count` offsets of each partition. `partitions` yields each partition's start and end offset.
fn tails(topic: &str, partitions: impl Iterator<Item = (i64, i64)>, count: i64) -> Vec<Span<'_>> {
    let spans = partitions.enumerate().map(|(partition, (start, end))| Span {
        topic,
        partition,
        from: start.max(end - count),
        to: end,
    });
    spans.collect()
}
