//! Lists the groups of all coordinators, with their topics and committed offsets. The list comes in pages, because it
//! can be long.
//!
//! ```text
//!   GroupPages::next --this node--> page
//!                   \--others-----> Forward::request --> page on the coordinator
//! ```

use super::consumer_protocol;
use super::coordinator::Coordinator;
use super::list::{ListedGroup, PAGE_GROUPS};
use super::placement::reader_name;
use super::remote::{decode_scope, encode_scope};
use super::results::GroupError;
use broker::CommittedOffset;
use broker::ConsumerOffsets;
use cluster::catalog::Scope;
pub use proto::GroupSummary;
use proto::{GroupPage, GroupPageQuery, PartitionOffset, peer_request::Request, peer_response::Part};
use std::collections::VecDeque;
use storage::ids::{NodeId, PartitionId};

/// Limits the size of a page of the group list. Groups are added to a page until their number of committed offsets plus
/// their number of topics reaches or exceeds this value. A full page takes about 1 MiB.
const PAGE_OFFSETS: usize = 50_000;

/// The database, the namespace or the store that a group belongs to.
pub fn group_scope_of(group: &GroupSummary) -> Scope {
    decode_scope(group.group_scope)
}

/// Lists the groups of all coordinators, one page at a time. The list can be limited to the groups with a given group
/// id.
pub struct GroupPages<'c> {
    groups: &'c Coordinator,
    /// The coordinators whose groups are not completely listed yet. `None` stands for this node.
    coordinators: VecDeque<Option<NodeId>>,
    query: GroupPageQuery,
}

impl GroupPages<'_> {
    /// The next page of groups; `None` at the end.
    ///
    /// # Errors
    /// A coordinator does not respond, so the list would be incomplete.
    pub async fn next(&mut self) -> Result<Option<Vec<GroupSummary>>, GroupError> {
        while let Some(node) = self.coordinators.front().copied() {
            let page = match node {
                None => self.groups.page(&self.query).await?,
                Some(node) => self.remote_page(node).await?,
            };
            let last = page.groups.last().filter(|_| page.more);
            self.query.after_group_scope = last.and_then(|last| last.group_scope);
            self.query.after_group = last.map(|last| last.group.clone()).unwrap_or_default();
            if last.is_none() {
                self.coordinators.pop_front();
            }
            if !page.groups.is_empty() {
                return Ok(Some(page.groups));
            }
        }
        Ok(None)
    }

    async fn remote_page(&self, node: NodeId) -> Result<GroupPage, GroupError> {
        let forward = self.groups.broker.forward();
        let request = Request::Groups(self.query.clone());
        let response = forward.request(node, request, forward.timing().bulk_response()).await;
        if let Ok(Part::Groups(page)) = response {
            return Ok(page);
        }
        tracing::debug!(%node, ?response, "a coordinator does not list its groups");
        Err(GroupError::CoordinatorNotAvailable)
    }
}

impl Coordinator {
    /// Pages through all groups in `within`, or only through those with the id `group`. Several group scopes can have a
    /// group with the same id.
    ///
    /// # Errors
    /// See [`crate::GroupPlacement::other_coordinators`].
    pub fn pages(&self, within: Scope, group: Option<&str>) -> Result<GroupPages<'_>, GroupError> {
        let others = self.placement.other_coordinators(within)?;
        Ok(GroupPages {
            groups: self,
            coordinators: [None].into_iter().chain(others.into_iter().map(Some)).collect(),
            query: GroupPageQuery {
                group: group.map(str::to_owned),
                within: Some(encode_scope(within)),
                ..GroupPageQuery::default()
            },
        })
    }

    /// The next page of the groups that this node coordinates.
    pub(super) async fn page(&self, query: &GroupPageQuery) -> Result<GroupPage, GroupError> {
        let after = query
            .after_group_scope
            .map(|group_scope| (decode_scope(Some(group_scope)), &*query.after_group));
        let listed = self
            .list(decode_scope(query.within), after, query.group.as_deref())
            .await?;
        let mut groups = Vec::new();
        let mut entries = 0;
        for row in &listed {
            if entries >= PAGE_OFFSETS {
                break;
            }
            let summary = self.summary(row);
            entries += summary.committed_offsets.len() + summary.topics.len();
            groups.push(summary);
        }
        let more = groups.len() < listed.len() || listed.len() >= PAGE_GROUPS;
        Ok(GroupPage { groups, more })
    }

    fn summary(&self, row: &ListedGroup) -> GroupSummary {
        let select = |reader: &ConsumerOffsets| {
            reader
                .committed_offsets
                .iter()
                .map(|(id, committed)| commit(*id, committed))
                .collect()
        };
        let stored =
            self.broker
                .committed_offsets
                .local_reader(row.group_scope.key(), &reader_name(&row.group), select);
        let mut commits: Vec<Commit> = stored.unwrap_or_default();
        for Commit { committed, .. } in &mut commits {
            let id = PartitionId::new(committed.topic, committed.index);
            committed.offset = self.broker.committed_offsets.behind_gap(id, committed.offset);
        }

        let snapshot = {
            let view = self.topics();
            let mut groups = self.groups.lock();
            let key = (row.group_scope, row.group.clone());
            self.run(&mut groups, &key, None, |live, _| live.group.snapshot(&view))
        };
        let described = snapshot.map(|(snapshot, _)| snapshot.into_description());
        let (members, subscribed) = described
            .map(|group| (group.members, group.subscribed))
            .unwrap_or_default();
        let mut topics = subscribed.unwrap_or_default();
        let assigned = members
            .iter()
            .filter_map(|member| consumer_protocol::assigned(&member.assignment));
        topics.extend(
            assigned
                .flatten()
                .map(|(topic, _)| topic)
                .take(consumer_protocol::MAX_TOPICS),
        );
        GroupSummary {
            group: row.group.to_string(),
            group_scope: Some(encode_scope(row.group_scope)),
            state: row.state.name().to_owned(),
            members: members.len() as u32,
            group_type: row.group_type.name().to_owned(),
            topics: topics.into_iter().collect(),
            is_connector: commits.iter().any(|commit| commit.is_of_connector),
            committed_offsets: commits.into_iter().map(|commit| commit.committed).collect(),
        }
    }
}

/// The parts of a committed offset that a group's summary needs.
struct Commit {
    committed: PartitionOffset,
    is_of_connector: bool,
}

/// Converts a committed offset to a `Commit`, and detects whether a connector committed it. The detection uses only the
/// offset's metadata string, so it works even after the connector has left the group.
///
/// A connector's metadata is an optional `t2:<progress>` or `t3:<progress>`, followed by `@` and 16 hexadecimal digits.
fn commit(partition: PartitionId, committed: &CommittedOffset) -> Commit {
    let is_of_connector = committed.metadata.rsplit_once('@').is_some_and(|(progress, tag)| {
        let is_progress = progress.is_empty() || progress.starts_with("t2:") || progress.starts_with("t3:");
        is_progress && tag.len() == 16 && u64::from_str_radix(tag, 16).is_ok()
    });
    let committed = PartitionOffset {
        topic: partition.topic.0,
        index: partition.index,
        offset: committed.offset,
    };
    Commit {
        committed,
        is_of_connector,
    }
}
