//! Refuses to restore a topic while a consumer group that reads it has members.
//!
//! A running consumer would keep its fetch position from the dropped topic. It would commit that position in the
//! restored topic, and so could skip records. One check at the start of the restore is enough: a consumer that joins
//! later reads the restored committed offsets.

use crate::error::ErrorKind;
use crate::exec::Engine;
use crate::exec::groups::{list_error, listed_name, member_names};
use crate::exec::permissions::StatementPermissions;
use backup::RestorePlan;
use cluster::catalog::Scope;
use consumer_groups::{GroupSummary, GroupType, group_scope_of};

pub(super) async fn check_stopped(
    engine: &Engine,
    plan: &RestorePlan,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    // If a topic to restore already exists, skip this check: the catalog refuses the restore with a more useful error.
    // Look in the current catalog, because the topic may have been dropped since the statement began.
    let catalog = engine.broker.catalog().view();
    if catalog.topics().any(|topic| plan.topics.contains(&topic.full_name())) {
        return Ok(());
    }
    let mut pages = engine
        .groups
        .coordinator
        .pages(Scope::Store, None)
        .map_err(list_error)?;
    while let Some(groups) = pages.next().await.map_err(list_error)? {
        if let Some(group) = groups.iter().find(|group| is_affected(group, plan, permissions)) {
            return Err(ErrorKind::GroupHasMembers(listed_name(
                group_scope_of(group),
                &group.group,
                permissions,
            )));
        }
    }
    Ok(())
}

fn is_affected(group: &GroupSummary, plan: &RestorePlan, permissions: &StatementPermissions<'_>) -> bool {
    // Share groups are not affected, because their members have no fetch positions that could be outdated.
    if group.members == 0 || group.group_type == GroupType::Share.name() {
        return false;
    }
    let group_scope = group_scope_of(group);
    let names = member_names(group, permissions);
    // Count only subscriptions to topics in the group's own namespace or database. Otherwise a tenant could block the
    // restore of another tenant's topic by subscribing to its name. But users with access to the whole store may read
    // any topic. So count all subscriptions if the group is in the scope where such users' groups are stored.
    let reads_everywhere = group_scope == permissions.names.group_scope_for(permissions.state, Scope::Store);
    let own_prefix = permissions
        .state
        .name_prefix(if reads_everywhere { Scope::Store } else { group_scope });
    let subscribes = group
        .topics
        .iter()
        .filter_map(|name| names.parse(permissions.state, name).ok())
        .map(|path| [path.namespace, path.database, path.topic].join("."))
        .any(|name| name.starts_with(&own_prefix) && plan.topics.contains(&name));
    subscribes || plan.groups.contains(&(group_scope, group.group.clone()))
}
