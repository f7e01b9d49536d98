//! Names ranges by what they hold, because a range's number tells an operator nothing.

use super::counted;
use crate::exec::permissions::StatementPermissions;
use auth::AccessTarget;
use std::collections::BTreeSet;
use storage::ids::{RangeId, SYSTEM_RANGE};

/// The maximum number of topics, and of namespaces, that a description names.
const MAX_NAMES: usize = 5;

/// Describes what the caller may see of `ranges`, such as `the catalog, 6 partitions (shop.orders.paid), the groups of
/// 1 namespace (shop)`.
pub(super) fn contents(permissions: &StatementPermissions<'_>, ranges: &[RangeId]) -> String {
    let state = permissions.state;
    let namespaces = state.namespaces().filter(|one| ranges.contains(&one.coordinator));
    let namespaces = namespaces.filter(|one| permissions.sees_all(AccessTarget::Namespace(one)));
    let namespaces = Vec::from_iter(namespaces.map(|one| one.name.clone()));
    let mut rows = ranges.iter().filter_map(|range| state.range(*range));
    let has_store_groups = rows.any(|row| row.coordinates_store) && permissions.sees(AccessTarget::Store);
    let parts = [
        ranges.contains(&SYSTEM_RANGE).then(|| "the catalog".to_owned()),
        partitions(permissions, ranges),
        counted(namespaces.len(), "namespace").map(|count| format!("the groups of {count} ({})", listed(namespaces))),
        has_store_groups.then(|| "the store's groups".to_owned()),
    ];
    match Vec::from_iter(parts.into_iter().flatten()) {
        parts if parts.is_empty() => "no topic that you can see".to_owned(),
        parts => parts.join(", "),
    }
}

/// Counts the partitions in `ranges` that the caller may see, and names their topics. `None` if there are none.
pub(super) fn partitions(permissions: &StatementPermissions<'_>, ranges: &[RangeId]) -> Option<String> {
    // A healthy store need not visit its topics.
    if ranges.is_empty() {
        return None;
    }
    let ranges = BTreeSet::from_iter(ranges);
    let mut count = 0;
    let mut names = Vec::new();
    for topic in permissions.state.topics() {
        let held = topic.partitions.iter().filter(|range| ranges.contains(range)).count();
        if held > 0 && permissions.sees(AccessTarget::Topic(topic)) {
            count += held;
            names.push(topic.full_name());
        }
    }
    Some(format!("{} ({})", counted(count, "partition")?, listed(names)))
}

/// Names a range with its contents, such as `range 7 [1 partition (shop.orders.paid)]`.
pub(super) fn range_name(permissions: &StatementPermissions<'_>, range: RangeId) -> String {
    format!("range {range} [{}]", contents(permissions, &[range]))
}

fn listed(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(MAX_NAMES);
    names.truncate(MAX_NAMES);
    names.extend((more > 0).then(|| format!("and {more} more")));
    names.join(", ")
}
