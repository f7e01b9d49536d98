//! Lists the groups of all coordinators, with their topics and positions. Page by page, as there can be many.
//!
//! ```text
//!   GroupPages::next --this node--> page
//!                   \--others-----> Forward::request --> page on the coordinator
//! ```

use super::answer::{GroupError, GroupType};
use super::consumer_protocol;
use super::coordinator::Coordinator;
use super::offsets::ListedGroup;
use super::placement::reader_name;
use super::remote::ANSWER_TIMEOUT;
use broker::Position;
pub use cluster::peer::proto::GroupSummary;
use cluster::peer::proto::{GroupPage, GroupPageQuery, PartitionOffset, peer_answer::Part, peer_request::Request};
use std::collections::VecDeque;
use storage::ids::{NamespaceId, NodeId, PartitionId};

/// Maximal number of groups in a page.
const PAGE_GROUPS: usize = 1000;
/// A page ends with the group that brings it to this many positions. They take about a MiB.
const PAGE_POSITIONS: usize = 50_000;

/// The groups of the store, or those of one name.
pub struct GroupPages<'c> {
    groups: &'c Coordinator,
    /// The members that are not asked yet, or not to the end. `None`: this node.
    coordinators: VecDeque<Option<NodeId>>,
    query: GroupPageQuery,
}

impl GroupPages<'_> {
    /// The next groups; `None` at the end.
    ///
    /// # Errors
    /// A coordinator does not answer, so the list would be incomplete.
    pub async fn next(&mut self) -> Result<Option<Vec<GroupSummary>>, GroupError> {
        while let Some(node) = self.coordinators.front().copied() {
            let page = match node {
                None => self.groups.page(&self.query).await?,
                Some(node) => self.remote_page(node).await?,
            };
            let last = page.groups.last().filter(|_| page.more);
            self.query.after_namespace = last.and_then(|last| last.namespace);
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
        let (forward, request) = (self.groups.broker.forward(), Request::Groups(self.query.clone()));
        let answer = forward.request(node, request, ANSWER_TIMEOUT).await;
        if let Ok(Part::Groups(page)) = answer {
            return Ok(page);
        }
        tracing::debug!(%node, ?answer, "a coordinator does not list its groups");
        Err(GroupError::CoordinatorNotAvailable)
    }
}

impl Coordinator {
    /// All groups of the store, or those of one name: several namespaces can have one.
    ///
    /// # Errors
    /// See [`crate::GroupPlacement::other_coordinators`].
    pub fn pages(&self, group: Option<&str>) -> Result<GroupPages<'_>, GroupError> {
        let others = self.placement.other_coordinators(None)?;
        Ok(GroupPages {
            groups: self,
            coordinators: [None].into_iter().chain(others.into_iter().map(Some)).collect(),
            query: GroupPageQuery {
                group: group.map(str::to_owned),
                ..GroupPageQuery::default()
            },
        })
    }

    /// The next groups that this node coordinates.
    pub(super) async fn page(&self, query: &GroupPageQuery) -> Result<GroupPage, GroupError> {
        let after = (query.after_namespace.map(NamespaceId), &*query.after_group);
        let mut listed = self.list(None).await?;
        listed.retain(|row| {
            let is_wanted = query.group.as_deref().is_none_or(|group| *group == *row.group);
            is_wanted && (row.namespace, &*row.group) > after
        });
        let mut page = GroupPage {
            groups: Vec::new(),
            more: listed.len() > PAGE_GROUPS,
        };
        listed.truncate(PAGE_GROUPS);
        let mut left = PAGE_POSITIONS;
        for rows in listed.chunk_by(|a, b| a.namespace == b.namespace) {
            if left == 0 {
                page.more = true;
                break;
            }
            let offsets = match rows[0].namespace {
                Some(namespace) => {
                    let names: Vec<String> = rows.iter().map(|row| reader_name(&row.group)).collect();
                    self.broker
                        .positions
                        .offsets_of(namespace, &names, left, commit)
                        .await?
                }
                // Without a namespace, nothing is stored.
                None => vec![Vec::new(); rows.len()],
            };
            page.more |= offsets.len() < rows.len();
            left = left.saturating_sub(offsets.iter().map(Vec::len).sum());
            let groups = rows.iter().zip(offsets);
            page.groups
                .extend(groups.map(|(row, offsets)| self.summary(row, offsets)));
        }
        Ok(page)
    }

    fn summary(&self, row: &ListedGroup, commits: Vec<Commit>) -> GroupSummary {
        let snapshot = {
            let (view, mut groups) = (self.topics(), self.groups.lock());
            let key = (row.namespace, row.group.clone());
            self.run(&mut groups, &key, |live, _| live.group.snapshot(&view))
        };
        let described = snapshot.map(|(snapshot, _)| snapshot.into_description());
        let (members, subscribed) = described
            .map(|group| (group.members, group.subscribed))
            .unwrap_or_default();
        let mut topics = subscribed.unwrap_or_default();
        let assigned = members
            .iter()
            .filter_map(|member| consumer_protocol::assigned(&member.assignment));
        topics.extend(assigned.flatten().map(|(topic, _)| topic));
        GroupSummary {
            group: row.group.to_string(),
            namespace: row.namespace.map(|namespace| namespace.0),
            state: row.state.name().to_owned(),
            members: members.len() as u32,
            is_consumer_type: row.group_type == GroupType::Consumer,
            topics: topics.into_iter().collect(),
            is_connector: commits.iter().any(|commit| commit.is_of_connector),
            positions: commits.into_iter().map(|commit| commit.position).collect(),
        }
    }
}

/// What a summary needs of a committed offset.
#[derive(Clone)]
struct Commit {
    position: PartitionOffset,
    is_of_connector: bool,
}

/// A connector's metadata is `t2:` with its progress, if it has any, then `@` and 16 hexadecimal digits. Unlike its
/// members, that outlives the connector.
fn commit(partition: PartitionId, position: &Position) -> Commit {
    let is_of_connector = position.metadata.rsplit_once('@').is_some_and(|(progress, tag)| {
        (progress.is_empty() || progress.starts_with("t2:")) && tag.len() == 16 && u64::from_str_radix(tag, 16).is_ok()
    });
    let position = PartitionOffset {
        topic: partition.topic.0,
        index: partition.index,
        offset: position.offset,
    };
    Commit {
        position,
        is_of_connector,
    }
}
