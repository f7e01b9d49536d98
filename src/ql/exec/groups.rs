//! INFO FOR GROUP and GROUPS: members, committed offsets and lag of Kafka consumer groups.

use super::super::error::ErrorKind;
use super::super::nearest::MAX_CANDIDATES;
use super::super::value::Value;
use super::OBJECT_BYTES;
use super::RESPONSE_BYTES;
use super::connectors::ConnectorState;
use super::leader_retry::retry_without_leader;
use super::permissions::StatementPermissions;
use crate::MessagePosition;
use auth::group_names::{full_name, is_full_name};
use auth::topic_names::TopicNames;
use auth::{AccessTarget, Action};
use broker::{Broker, OffsetQuery, OffsetQueryResult, PartitionQuery};
use cluster::catalog::{Namespace, Topic};
use cluster::catalog::{Role, Scope};
use consumer_groups::{
    Coordinator, DescribedMember, GroupAddress, GroupDescription, GroupError, GroupSummary, GroupType,
    consumer_protocol, group_of_reader, reader_name,
};
use consumer_groups::{GroupPages, group_scope_of};
use partition_log::Offset;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::{NamespaceId, TopicId};

/// A lower bound for the bytes that one group takes in the response of INFO FOR GROUPS, not counting its topics.
const MIN_GROUP_BYTES: usize = 64;
/// The lag of consumer groups is measured for a few groups at a time, to limit memory. The groups that are measured
/// together have about this many partitions in total.
const MEASURED_PARTITIONS: usize = 20_000;
/// Approximate bytes of memory for one partition while its lag is measured.
const BACKLOG_BYTES: usize = 256;

/// One row of INFO FOR GROUPS.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupRow {
    /// The group's name, without the prefix `kafka:` by which TessariQL tells Kafka groups from other readers.
    pub(super) name: String,
    pub(super) namespace: Option<String>,
    pub(super) state: String,
    /// The group's rebalance protocol: `classic` or `consumer` (KIP-848).
    pub(super) group_type: String,
    pub(super) members: u32,
    /// `None` unless the connector, `tessaridb connect`, has committed one of the group's offsets.
    pub(super) connector: Option<ConnectorState>,
    /// The names of the group's topics, as the caller's Kafka clients name them.
    pub(super) topics: Vec<String>,
    /// The number of unread messages, in the partitions whose leaders respond.
    pub(super) lag: i64,
    /// Whether the leader of a partition does not respond, so that the true lag may be higher.
    pub(super) is_lag_incomplete: bool,
    /// Append time of the oldest unread message, in milliseconds since the epoch.
    pub(super) behind_since: Option<i64>,
}

/// What a group has yet to read in a partition.
struct Backlog<'s> {
    topic: &'s Arc<Topic>,
    partition: u32,
    position: Option<Offset>,
    /// The number of unread messages. `None` if the partition's leader does not respond.
    lag: Option<i64>,
    /// Append time of the oldest unread message.
    behind_since: Option<i64>,
}

/// Removes the prefix `kafka:` from a group's name in a statement, if the name has it.
pub(super) fn group_name(name: &str) -> &str {
    group_of_reader(name).unwrap_or(name)
}

/// Resolves a group's name, as the caller wrote it but without the prefix `kafka:`, to its group scope and group id.
/// A hidden namespace or database in the name gives the same error as a missing one.
pub(super) fn resolve<'n>(
    name: &'n str,
    permissions: &StatementPermissions<'_>,
) -> Result<(Scope, &'n str), ErrorKind> {
    let found = permissions
        .names
        .group(permissions.state, permissions.access.scope(), name);
    let may_know = |&(group_scope, id): &(Scope, &str)| {
        permissions.may_group(Action::Describe, group_scope, id)
            || AccessTarget::of_scope(permissions.state, group_scope).is_some_and(|on| permissions.sees(on))
    };
    // Any other role sees all namespaces and databases in which it can find a group.
    if permissions.access.role() == Role::None && is_full_name(name) && !found.as_ref().is_ok_and(may_know) {
        return Err(permissions.refusal(Action::Describe, &format!("the group {name}")));
    }
    found.map_err(|why| ErrorKind::InvalidValue(format!("can't find the group {name}: {why}")))
}

/// The name by which the caller refers to the group `id` in `group_scope`. This is the reverse of [`resolve`].
pub(super) fn listed_name(group_scope: Scope, id: &str, permissions: &StatementPermissions<'_>) -> String {
    permissions
        .names
        .group_name(permissions.state, permissions.access.scope(), group_scope, id)
}

pub(super) fn list_error(why: GroupError) -> ErrorKind {
    ErrorKind::NoLeader(format!("can't list the consumer groups: {why}"))
}

/// Finds and describes the consumer groups that a caller may see. Cheap to clone.
#[derive(Clone)]
pub(super) struct GroupDirectory {
    broker: Arc<Broker>,
    pub(super) coordinator: Arc<Coordinator>,

    /// Maximum size in bytes of a list of groups in a response.
    pub(super) max_list_bytes: usize,
}

impl GroupDirectory {
    pub(super) fn new(broker: Arc<Broker>, coordinator: Arc<Coordinator>) -> Self {
        Self {
            broker,
            coordinator,

            max_list_bytes: RESPONSE_BYTES,
        }
    }

    /// Runs INFO FOR GROUP: the group's members, and its committed offsets and lag in each partition.
    pub(super) async fn info_group(
        &self,
        name: &str,
        permissions: &StatementPermissions<'_>,
    ) -> Result<Value, ErrorKind> {
        let found = retry_without_leader(&self.broker, || self.find_group(name, permissions)).await?;

        let described = self.describe(&found.group, group_scope_of(&found)).await?;
        let described = described.ok_or_else(|| ErrorKind::NoSuchGroup(name.to_owned()))?;
        let mut backlogs = backlogs(&found, permissions);
        permissions
            .memory
            .try_reserve(backlogs.len() * OBJECT_BYTES + described.members.iter().map(member_bytes).sum::<usize>())?;
        self.measure(backlogs.iter_mut().collect()).await;
        let topics = backlogs.chunk_by(|a, b| a.topic.id == b.topic.id).map(|parts| {
            let topic = parts[0].topic;
            let each = parts.iter().map(|part| {
                Value::object([
                    ("behind_since", part.behind_since.map(Value::from_millis).into()),
                    ("lag", part.lag.into()),
                    ("partition", part.partition.into()),
                    ("position", part.position.and_then(MessagePosition::of_reader).into()),
                ])
            });
            Value::object([
                ("database", topic.database_name.as_str().into()),
                ("each", Value::Array(each.collect())),
                ("name", topic.name.as_str().into()),
                ("namespace", topic.namespace_name.as_str().into()),
            ])
        });
        let protocol = Some(&*described.protocol).filter(|protocol| !protocol.is_empty());
        Ok(Value::object([
            ("members", Value::Array(described.members.iter().map(member).collect())),
            (
                "name",
                reader_name(&listed_name(group_scope_of(&found), &found.group, permissions)).into(),
            ),
            ("protocol", protocol.map(str::to_owned).into()),
            ("state", described.state.name().into()),
            ("topics", Value::Array(topics.collect())),
            ("type", described.group_type.name().into()),
        ]))
    }

    /// Runs INFO FOR GROUPS: lists the groups of the selected namespace, or all groups if no namespace is selected.
    pub(super) async fn info_groups(&self, permissions: &StatementPermissions<'_>) -> Result<Value, ErrorKind> {
        let rows = retry_without_leader(&self.broker, || self.group_rows(permissions)).await?;
        let rows = rows.into_iter().map(|row| {
            let topics = row.topics.into_iter().map(Value::String);
            let connector = row.connector.into_iter().flat_map(ConnectorState::fields);
            let fields = [
                ("behind_since", row.behind_since.map(Value::from_millis).into()),
                ("lag", row.lag.into()),
                (
                    "lag_incomplete",
                    row.is_lag_incomplete.then_some(Value::Bool(true)).into(),
                ),
                ("members", row.members.into()),
                ("name", row.name.into()),
                ("namespace", row.namespace.into()),
                ("state", row.state.into()),
                ("topics", Value::Array(topics.collect())),
                ("type", row.group_type.into()),
            ];
            Value::object(fields.into_iter().chain(connector))
        });
        Ok(Value::Array(rows.collect()))
    }

    /// The groups that the caller may see, in the selected namespace or else in all namespaces.
    pub(super) async fn group_rows(&self, permissions: &StatementPermissions<'_>) -> Result<Vec<GroupRow>, ErrorKind> {
        let selected = selected_namespace(permissions);
        let mut rows = Vec::new();
        let mut bytes = 0;
        let reserved = permissions.memory.bytes();
        let mut pages = self
            .coordinator
            .pages(permissions.access.scope(), None)
            .map_err(list_error)?;
        while let Some(mut groups) = next_page(&mut pages, permissions).await? {
            groups.retain(|group| {
                is_visible(group, permissions) && selected.is_none_or(|id| concerns(group, id, permissions))
            });
            let mut rest = &groups[..];
            while !rest.is_empty() {
                let mut backlogs = Vec::new();
                let mut partitions = 0;
                while partitions < MEASURED_PARTITIONS
                    && let Some(group) = rest.get(backlogs.len())
                {
                    let parts = self::backlogs(group, permissions);
                    partitions += parts.len();
                    backlogs.push(parts);
                }
                permissions.memory.try_reserve(partitions * BACKLOG_BYTES)?;
                self.measure(backlogs.iter_mut().flatten().collect()).await;
                permissions.memory.release(partitions * BACKLOG_BYTES);
                for (group, parts) in rest.iter().zip(&backlogs) {
                    let row = row(group, self.connector_state(group).await?, parts, permissions);
                    bytes += MIN_GROUP_BYTES + row.name.len() + row.topics.iter().map(String::len).sum::<usize>();
                    rows.push(row);
                }
                if bytes > self.max_list_bytes {
                    return Err(ErrorKind::ResponseTooLarge(self.max_list_bytes));
                }
                rest = &rest[backlogs.len()..];
            }
            permissions
                .memory
                .try_resize(reserved + rows.len() * OBJECT_BYTES + 4 * bytes)?;
        }
        Ok(rows)
    }

    async fn connector_state(&self, group: &GroupSummary) -> Result<Option<ConnectorState>, ErrorKind> {
        if !group.is_connector {
            return Ok(None);
        }
        let reader = reader_name(&group.group);
        let store = &self.broker.committed_offsets;
        let commits = store.of_reader(group_scope_of(group).key(), &reader).await?;
        let commits = Vec::from_iter(commits.into_iter().map(|(_, commit)| commit.metadata));
        let metadata = commits.iter().map(|metadata| &**metadata);
        Ok(Some(ConnectorState::new(metadata, group.members, self.broker.now_ms())))
    }

    /// The names of the groups that the caller may see. The list is incomplete if a coordinator does not respond.
    pub(super) async fn group_names(&self, permissions: &StatementPermissions<'_>) -> Vec<String> {
        let mut names = Vec::new();
        let Ok(mut pages) = self.coordinator.pages(permissions.access.scope(), None) else {
            return names;
        };
        while names.len() < MAX_CANDIDATES
            && let Ok(Some(groups)) = pages.next().await
        {
            let seen = groups.into_iter().filter(|group| is_visible(group, permissions));
            names.extend(seen.map(|group| listed_name(group_scope_of(&group), &group.group, permissions)));
        }
        names
    }

    /// Finds the group with this name. Fails if it does not exist, or the caller may not see it.
    pub(super) async fn find_group(
        &self,
        name: &str,
        permissions: &StatementPermissions<'_>,
    ) -> Result<GroupSummary, ErrorKind> {
        let (group_scope, id) = resolve(group_name(name), permissions)?;
        let mut pages = self.coordinator.pages(group_scope, Some(id)).map_err(list_error)?;
        while let Some(groups) = next_page(&mut pages, permissions).await? {
            match groups
                .into_iter()
                .find(|group| group_scope_of(group) == group_scope && is_listed(group, permissions))
            {
                Some(group) if may_see(&group, permissions) => return Ok(group),
                Some(_) => return Err(permissions.refusal(Action::Read, name)),
                None => {}
            }
        }
        Err(ErrorKind::NoSuchGroup(name.to_owned()))
    }

    /// Fails if reading as the group `name` would create a group, although the caller probably means an existing one:
    /// a group of another scope that has this id, reads `topic`, and is visible to the caller. A full name passes.
    pub(super) async fn check_unambiguous(
        &self,
        name: &str,
        topic: &Topic,
        permissions: &StatementPermissions<'_>,
    ) -> Result<(), ErrorKind> {
        let (own_scope, id) = resolve(name, permissions)?;
        if is_full_name(name) || self.describe(id, own_scope).await?.is_some() {
            return Ok(());
        }
        let is_meant = |group: &&GroupSummary| {
            group_scope_of(group) != own_scope
                && is_visible(group, permissions)
                && topics_of(group, permissions).iter().any(|read| read.id == topic.id)
        };
        let mut pages = self
            .coordinator
            .pages(permissions.access.scope(), Some(id))
            .map_err(list_error)?;
        while let Some(groups) = next_page(&mut pages, permissions).await? {
            if let Some(other) = groups.iter().find(is_meant) {
                return Err(ErrorKind::GroupInOtherScope {
                    own: full_name(permissions.state, own_scope, id),
                    other: full_name(permissions.state, group_scope_of(other), id),
                });
            }
        }
        Ok(())
    }

    /// Fails if the group `name` would begin anew, although its consumers have offsets under an earlier name.
    pub(super) async fn check_continues(
        &self,
        name: &str,
        permissions: &StatementPermissions<'_>,
    ) -> Result<(), ErrorKind> {
        let (scope, id) = resolve(name, permissions)?;
        let address = GroupAddress {
            name: name.into(),
            ..GroupAddress::new(id, scope)
        };
        let own = self
            .broker
            .committed_offsets
            .of_reader(scope.key(), &reader_name(id))
            .await?;
        if !own.is_empty() {
            return Ok(());
        }
        match self.coordinator.left_behind(&address).await.map_err(list_error)? {
            Some(why) => Err(ErrorKind::InvalidValue(why.to_string())),
            None => Ok(()),
        }
    }

    /// Fails if the group has members, because its committed offsets must not be changed then. Kafka has the same rule.
    /// The members would continue from their own fetch positions, and overwrite the change with their next commit.
    pub(super) async fn check_movable(&self, reader: &str, group_scope: Scope) -> Result<(), ErrorKind> {
        let Some(group) = group_of_reader(reader) else {
            return Ok(());
        };
        match self.describe(group, group_scope).await? {
            Some(described) if !described.members.is_empty() => Err(ErrorKind::GroupHasMembers(reader.to_owned())),
            _ => Ok(()),
        }
    }

    /// Requests the group's description from its coordinator. `None` if the group does not exist.
    pub(super) async fn describe(
        &self,
        group: &str,
        group_scope: Scope,
    ) -> Result<Option<GroupDescription>, ErrorKind> {
        let address = GroupAddress::new(group, group_scope);
        retry_without_leader(&self.broker, || async {
            match self.coordinator.describe_anywhere(&address).await {
                Err(GroupError::InvalidGroupId) => Ok(None),
                described => {
                    described.map_err(|why| ErrorKind::NoLeader(format!("can't describe the group {group}: {why}")))
                }
            }
        })
        .await
    }

    /// Fills in the lag of each entry in `backlogs`, and the append time of its oldest unread message. Sends one query
    /// to each partition leader.
    async fn measure(&self, backlogs: Vec<&mut Backlog<'_>>) {
        let query = |part: &&mut Backlog<'_>| {
            let next = part.position.unwrap_or(Offset(0));
            PartitionQuery::new(part.topic, part.partition, OffsetQuery::AppendTime(next))
        };
        let queries = backlogs.iter().map(query).collect();
        let results = self.broker.queries.query_offsets(queries).await;
        for (part, result) in backlogs.into_iter().zip(results) {
            if let Ok(OffsetQueryResult { offsets, found }) = result {
                let lag = offsets.unread(part.position);
                part.lag = Some(lag);
                part.behind_since = if lag > 0 {
                    found.and_then(|found| found.timestamp)
                } else {
                    None
                };
            }
        }
    }
}

/// Fetches the next page of consumer groups, and reserves its memory.
async fn next_page(
    pages: &mut GroupPages<'_>,
    permissions: &StatementPermissions<'_>,
) -> Result<Option<Vec<GroupSummary>>, ErrorKind> {
    let mut page = pages.next().await.map_err(list_error)?;
    // Leave out share groups, which have no committed offsets. INFO FOR QUEUES shows them.
    if let Some(groups) = &mut page {
        groups.retain(|group| group.group_type != GroupType::Share.name());
    }
    let bytes = |group: &GroupSummary| {
        let topics: usize = group.topics.iter().map(|name| size_of_val(name) + name.len()).sum();
        size_of_val(group) + group.group.len() + size_of_val(&group.committed_offsets[..]) + topics
    };
    let loaded = page.iter().flatten().map(bytes).sum();
    broker::work::count(|work| work.loaded += loaded);
    permissions.memory.try_reserve(loaded)?;
    Ok(page)
}

/// The topics in which the group has committed offsets, or to which it subscribes. Topics that the caller may not see
/// are left out.
fn topics_of<'s>(group: &GroupSummary, permissions: &StatementPermissions<'s>) -> Vec<&'s Arc<Topic>> {
    let state = permissions.state;
    let committed = group
        .committed_offsets
        .iter()
        .filter_map(|at| state.topic_by_id(TopicId(at.topic)));
    let names = member_names(group, permissions);
    let named = group.topics.iter().filter_map(|name| names.topic(state, name).ok());
    let topics: BTreeMap<TopicId, &Arc<Topic>> = committed.chain(named).map(|topic| (topic.id, topic)).collect();
    topics
        .into_values()
        .filter(|topic| permissions.sees(AccessTarget::Topic(topic)))
        .collect()
}

/// Whether the group belongs to the namespace, or reads one of its topics.
fn concerns(group: &GroupSummary, namespace: NamespaceId, permissions: &StatementPermissions<'_>) -> bool {
    permissions.state.namespace_of(group_scope_of(group)) == Some(namespace)
        || topics_of(group, permissions)
            .iter()
            .any(|topic| topic.namespace == namespace)
}

/// One `Backlog` for each partition of the group's topics, with its lag not yet filled in. Partitions without a
/// committed offset are included, because their messages count as lag.
fn backlogs<'s>(group: &GroupSummary, permissions: &StatementPermissions<'s>) -> Vec<Backlog<'s>> {
    let committed_offsets = group
        .committed_offsets
        .iter()
        .map(|at| ((at.topic, at.index), Offset(at.offset)));
    let committed_offsets: BTreeMap<(u64, u32), Offset> = committed_offsets.collect();
    let seen = topics_of(group, permissions).into_iter();
    let partitions = seen.flat_map(|topic| (0..topic.partitions.len() as u32).map(move |index| (topic, index)));
    let backlog = |(topic, partition): (&'s Arc<Topic>, u32)| Backlog {
        topic,
        partition,
        position: committed_offsets.get(&(topic.id.0, partition)).copied(),
        lag: None,
        behind_since: None,
    };
    partitions.map(backlog).collect()
}

fn row(
    group: &GroupSummary,
    connector: Option<ConnectorState>,
    parts: &[Backlog<'_>],
    permissions: &StatementPermissions<'_>,
) -> GroupRow {
    let topics = parts.chunk_by(|a, b| a.topic.id == b.topic.id);
    let name = |topic| {
        permissions
            .own_names()
            .name_of(permissions.state, topic)
            .unwrap_or_else(|| Topic::full_name(topic))
    };
    GroupRow {
        name: listed_name(group_scope_of(group), &group.group, permissions),
        namespace: namespace_of(group, permissions).map(|namespace| namespace.name.clone()),
        state: group.state.clone(),
        group_type: group.group_type.clone(),
        members: group.members,
        connector,
        topics: topics.map(|parts| name(parts[0].topic)).collect(),
        lag: parts.iter().filter_map(|part| part.lag).sum(),
        is_lag_incomplete: parts.iter().any(|part| part.lag.is_none()),
        behind_since: parts.iter().filter_map(|part| part.behind_since).min(),
    }
}

/// The namespace that the script has selected.
fn selected_namespace(permissions: &StatementPermissions<'_>) -> Option<NamespaceId> {
    let name = permissions.session.namespace.as_ref()?;
    Some(permissions.state.namespace(name)?.id)
}

fn namespace_of<'s>(group: &GroupSummary, permissions: &StatementPermissions<'s>) -> Option<&'s Namespace> {
    let namespace = permissions
        .state
        .namespace_by_id(permissions.state.namespace_of(group_scope_of(group))?);
    namespace.map(|namespace| &**namespace)
}

/// Whether the caller has the permission to describe the group, which Kafka's ListGroups also requires.
fn is_listed(group: &GroupSummary, permissions: &StatementPermissions<'_>) -> bool {
    permissions.may_group(Action::Describe, group_scope_of(group), &group.group)
}

fn is_visible(group: &GroupSummary, permissions: &StatementPermissions<'_>) -> bool {
    is_listed(group, permissions) && may_see(group, permissions)
}

/// Whether the caller may describe all topics that the group's members subscribe to. If not, the group is hidden from
/// the caller. Missing topics count too, or a member could subscribe to a name to learn whether that topic exists.
///
/// A subscribed name may be invalid on this node, but valid on a node with other flags for topic names. This node can't
/// tell which topic such a name means. In that case, the caller needs permission to see everything in the group scope.
fn may_see(group: &GroupSummary, permissions: &StatementPermissions<'_>) -> bool {
    let group_scope = AccessTarget::of_scope(permissions.state, group_scope_of(group)).unwrap_or(AccessTarget::Store);
    let names = member_names(group, permissions);
    group
        .topics
        .iter()
        .all(|name| match names.parse(permissions.state, name) {
            Ok(path) => permissions.sees(AccessTarget::Path(path)),
            Err(_) => permissions.sees_all(group_scope),
        })
}

/// The rules for resolving the topic names that the group's members subscribe to.
pub(super) fn member_names<'s>(group: &GroupSummary, permissions: &StatementPermissions<'s>) -> Cow<'s, TopicNames> {
    permissions
        .names
        .for_scope(permissions.state, group_scope_of(group), permissions.access.user())
}

/// The approximate memory, in bytes, that `member` and the `Value` built from it take together.
fn member_bytes(member: &DescribedMember) -> usize {
    let assigned = consumer_protocol::assigned(&member.assignment).unwrap_or_default();
    let partitions: usize = assigned.iter().map(|(_, partitions)| partitions.len()).sum();
    let texts = member.id.len() + member.client_id.len() + member.instance().len() + member.assignment.len();
    (1 + assigned.len()) * OBJECT_BYTES + partitions * size_of::<Value>() + 2 * texts + member.metadata.len()
}

fn member(member: &DescribedMember) -> Value {
    let assigned = consumer_protocol::assigned(&member.assignment).unwrap_or_default();
    let assigned = assigned.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|index| Value::Int(index.into()));
        Value::object([
            ("partitions", Value::Array(partitions.collect())),
            ("topic", topic.into()),
        ])
    });
    Value::object([
        ("assigned", Value::Array(assigned.collect())),
        ("client", member.client_id.to_string().into()),
        // The host is in Kafka's format, such as `/10.0.0.1`. Show it without the slash.
        ("host", member.client_host.trim_start_matches('/').into()),
        ("id", member.id.to_string().into()),
        ("instance", member.instance.as_ref().map(|name| name.to_string()).into()),
    ])
}
