//! Lists the groups that this node coordinates, a page at a time.

use super::coordinator::Coordinator;
use super::placement::{group_of_reader, reader_name};
use super::results::{GroupError, GroupState, GroupType};
use broker::ConsumerOffsets;
use cluster::catalog::Scope;
use itertools::Itertools;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of groups in a page.
pub(super) const PAGE_GROUPS: usize = 1000;

/// A group in a ListGroups response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    pub group: Arc<str>,
    /// The database, the namespace or the store that the group belongs to.
    pub group_scope: Scope,
    pub group_type: GroupType,
    pub state: GroupState,
    /// The protocol type; empty for a group that only committed offsets.
    pub protocol_type: Arc<str>,
}

impl Coordinator {
    /// The next page of the groups in `within`, ordered by group scope and id. Empty at the end. `after` is the last
    /// group of the previous page. If `only` is given, only groups with that id are listed.
    pub async fn list(
        &self,
        within: Scope,
        after: Option<(Scope, &str)>,
        only: Option<&str>,
    ) -> Result<Vec<ListedGroup>, GroupError> {
        let mut listed = Vec::new();
        for group_scope in self.placement.group_scopes(within) {
            let (from, most) = match (after, only) {
                (Some((last, _)), _) if group_scope < last || group_scope == last && only.is_some() => continue,
                (_, Some(id)) => (id.to_owned(), 1),
                (Some((last, id)), None) if group_scope == last => (format!("{id}\0"), PAGE_GROUPS),
                (_, None) => (String::new(), PAGE_GROUPS - listed.len()),
            };
            match self.list_group_scope(group_scope, &from, most).await {
                Ok(groups) => listed.extend(groups.into_iter().filter(|row| only.is_none_or(|id| *id == *row.group))),
                // Skip a group scope that another node coordinates.
                Err(GroupError::NotCoordinator) => {}
                // The group scope has no stored groups, or too few voters of its coordinator range are alive to elect a
                // coordinator. Skip it, and list the other groups.
                Err(_)
                    if self.placement.storage(group_scope).is_none()
                        || !self.placement.can_be_coordinated(group_scope) => {}
                Err(refusal) => return Err(refusal),
            }
            if listed.len() >= PAGE_GROUPS {
                break;
            }
        }
        Ok(listed)
    }

    /// Up to `most` groups of a group scope, starting at the id `from`. Fails if this node does not coordinate the
    /// scope.
    async fn list_group_scope(
        &self,
        group_scope: Scope,
        from: &str,
        most: usize,
    ) -> Result<Vec<ListedGroup>, GroupError> {
        self.placement.term(group_scope)?;
        self.coordinated_now(group_scope).await?;
        let select = |reader: &ConsumerOffsets| (reader.group.clone().unwrap_or_default(), !reader.members.is_empty());
        let stored = self
            .broker
            .committed_offsets
            .local_page(group_scope.key(), &reader_name(from), most, select);
        let mut rows = BTreeMap::new();
        for (reader, (metadata, has_members)) in stored {
            let Some(group) = group_of_reader(&reader).map(Arc::<str>::from) else {
                break;
            };
            // Load the group into memory, so that a group with members is never listed as empty, even if this node has
            // only just become its coordinator.
            if has_members {
                self.load(&mut self.groups.lock(), &(group_scope, group.clone()))?;
            }
            rows.insert(
                group,
                (
                    GroupType::of(&metadata),
                    GroupState::Empty,
                    metadata.protocol_type.into(),
                ),
            );
        }
        let catalog = self.broker.catalog().view();
        let queues = catalog.share_queues_from(group_scope, from);
        for group in queues.map(|queue| &queue.group).dedup().take(most) {
            rows.insert(
                group.clone(),
                (GroupType::Share, GroupState::Empty, GroupType::Share.name().into()),
            );
        }
        let groups = self.groups.lock();
        let in_memory = groups
            .by_key
            .range((group_scope, Arc::from(from))..)
            .take_while(|((of, _), _)| *of == group_scope);
        for ((_, id), live) in in_memory.take(most) {
            rows.insert(
                id.clone(),
                (live.group.group_type(), live.group.state(), live.group.protocol_type()),
            );
        }
        drop(groups);
        let row = |(group, (group_type, state, protocol_type))| ListedGroup {
            group,
            group_scope,
            group_type,
            state,
            protocol_type,
        };
        Ok(rows.into_iter().take(most).map(row).collect())
    }
}
