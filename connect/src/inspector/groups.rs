//! The cluster's groups, with their members and committed offsets.

use super::{Callbacks, ClusterInspector, QUERY_TIMEOUT, ReportedAccess, check_code};
use crate::config::{KafkaProperties, Purpose};
use crate::engine::EngineError;
use librdkafka::admin::{Admin, AdminError, GroupDescription, GroupOffsets, pipelined};
use migration_api::SourceOffset;
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::Producer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many groups are queried concurrently. A broker needs longer for this many requests than a round trip takes.
const GROUPS_AT_ONCE: usize = 1000;

/// A group, as the cluster describes it.
#[derive(Debug, Default)]
pub(crate) struct KafkaGroup {
    pub id: String,
    /// The group's protocol type, or `None` for a consumer group. For share groups and streams groups it is an empty
    /// string. librdkafka can report neither the members nor the state of a group that is not a consumer group.
    pub other_protocol: Option<String>,
    /// Whether this is a consumer group that was not listed as empty.
    may_have_members: bool,
    /// The client id and host of each member.
    pub members: BTreeSet<String>,
    /// The topics that are assigned to members. Kafka may report none during a rebalance.
    pub assigned: BTreeSet<String>,
    pub is_rebalancing: bool,
    /// The group's committed offsets, sorted by topic and partition.
    pub committed_offsets: Vec<SourceOffset>,
    /// The topics for which an open transaction has a pending offset commit of this group. `committed_offsets` omits
    /// the affected partitions.
    pub unstable: BTreeSet<String>,
}

impl ClusterInspector {
    /// All groups, with only their ids and protocols.
    pub fn list_groups(&self) -> Result<Vec<KafkaGroup>, EngineError> {
        let client = self.client.client();
        // List the groups with two librdkafka calls, and merge the results. `fetch_group_list` returns all kinds of
        // groups, but may hide that a broker failed. ListConsumerGroups returns only consumer groups, but reports every
        // broker's error.
        let mut protocols = BTreeMap::new();
        for group in client.fetch_group_list(None, QUERY_TIMEOUT)?.groups() {
            protocols.insert(group.name().to_owned(), Some(group.protocol_type().to_owned()));
        }
        let listed = self.admin().list_groups().wait()?;
        for code in listed.errors {
            check_code(code, "the list of groups", "DESCRIBE")?;
        }
        protocols.extend(listed.ids.into_iter().map(|id| (id, None)));
        let groups = protocols.into_iter().map(|(id, other_protocol)| KafkaGroup {
            may_have_members: other_protocol.is_none() && !listed.empty.contains(&id),
            id,
            other_protocol,
            ..KafkaGroup::default()
        });
        Ok(groups.collect())
    }
}

/// Reads the members and committed offsets of groups. After an error, create a new inspector, because its Kafka client
/// may have cached an outdated group coordinator.
pub(crate) struct GroupInspector(Arc<BaseConsumer<Callbacks>>);

impl ConsumerContext for Callbacks {}

impl GroupInspector {
    pub fn new(kafka: &KafkaProperties) -> Result<Self, EngineError> {
        // Set a `group.id`, although this client never joins a group. Without one, librdkafka crashes if OffsetFetch
        // fails with NOT_COORDINATOR.
        let consumer: BaseConsumer<_> = kafka
            .client(Purpose::Inspect)
            .set("group.id", "tessaridb-connect")
            .set("enable.auto.commit", "false")
            .create_with_context(Callbacks::default())?;
        Ok(Self(kafka.share(consumer, |consumer| consumer.client())))
    }

    /// Fills in the members and committed offsets of groups from `list_groups`. Members are read first, so the offsets
    /// include the last commit of any member that has left.
    pub fn describe(&self, groups: &mut [KafkaGroup]) -> Result<(), EngineError> {
        let admin = Admin::new(self.0.client(), QUERY_TIMEOUT);
        let live: Vec<_> = groups.iter_mut().filter(|group| group.may_have_members).collect();
        let ids: Vec<_> = live.iter().map(|group| group.id.clone()).collect();
        for (response, group) in pipelined(GROUPS_AT_ONCE, ids.iter().map(|id| admin.describe_group(id))).zip(live) {
            group.add_members(response?)?;
        }
        let ids: Vec<_> = groups.iter().map(|group| group.id.clone()).collect();
        for (response, group) in pipelined(GROUPS_AT_ONCE, ids.iter().map(|id| admin.group_offsets(id))).zip(groups) {
            group.add_offsets(response)?;
        }
        Ok(())
    }
}

impl KafkaGroup {
    /// The topics that the group reads or has read. A topic may appear more than once.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        let committed = self.committed_offsets.iter().map(|offset| &offset.topic);
        committed
            .chain(&self.assigned)
            .chain(&self.unstable)
            .map(String::as_str)
    }

    /// Whether the group exists, judging by the error code of a request for it. GROUP_ID_NOT_FOUND gives false: the
    /// group is a share group, or was deleted after it was listed. Any other error code is returned as an error.
    fn is_found(&self, code: RDKafkaErrorCode) -> Result<bool, EngineError> {
        if code == RDKafkaErrorCode::GroupIdNotFound {
            return Ok(false);
        }
        check_code(
            code,
            &format!("group {}", self.id),
            "DESCRIBE on the group or on its topics",
        )
        .map(|()| true)
    }

    fn add_members(&mut self, descriptions: Vec<GroupDescription>) -> Result<(), EngineError> {
        for group in descriptions {
            if let ReportedAccess::Refused(code) = group.access
                && !self.is_found(code)?
            {
                continue;
            }
            for member in group.members {
                let host = member.host.trim_start_matches('/');
                self.members.insert(format!("{} at {host}", member.client_id));
                self.assigned.extend(member.topics);
            }
            self.is_rebalancing = !self.members.is_empty() && !group.is_stable;
        }
        Ok(())
    }

    fn add_offsets(&mut self, response: Result<Vec<GroupOffsets>, AdminError>) -> Result<(), EngineError> {
        if let Err(AdminError::Failed { code, .. }) = response {
            return self.is_found(code).map(drop);
        }
        for group in response? {
            self.is_found(group.code)?;
            for committed in group.offsets {
                if committed.code == RDKafkaErrorCode::UnstableOffsetCommit {
                    self.unstable.insert(committed.topic);
                } else if self.is_found(committed.code)? && !is_missing(committed.offset) {
                    self.committed_offsets.push(SourceOffset {
                        topic: committed.topic,
                        partition: committed.partition.cast_unsigned(),
                        offset: committed.offset,
                        metadata: committed.metadata,
                    });
                }
            }
        }
        self.committed_offsets
            .sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Ok(())
    }
}

/// Whether a fetched offset means that the group has none: Kafka's -1, or librdkafka's substitute for it. Other
/// negative offsets were committed, and clients may act on them.
fn is_missing(offset: i64) -> bool {
    matches!(Offset::from_raw(offset), Offset::End | Offset::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_was_reset_to_the_earliest_offset_has_an_offset() {
        assert_eq!([-1, -1001].map(is_missing), [true; 2]);
        assert_eq!([i64::MIN, -2, 0, i64::MAX].map(is_missing), [false; 4]);
    }
}
