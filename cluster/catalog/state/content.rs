//! Whether a store has anything that would be lost if its node joined another store.

use super::CatalogState;
use crate::reassignments::ReassignmentSettings;

impl CatalogState {
    /// Whether a user has declared or configured anything in the catalog, not counting members.
    pub fn has_content(&self) -> bool {
        // This pattern lists every field, so that adding one fails to compile until you decide whether `has_content`
        // must check it.
        let Self {
            namespaces,
            users,
            has_changed_users,
            default_retain_ms,
            quotas,
            group_settings,
            is_version_held,
            reassignments,
            backup,
            // These fields need no check: they hold data only if a namespace exists, and then the result is true
            // anyway.
            databases: _,
            topics: _,
            ranges: _,
            queues: _,
            // Members don't count as content here. The caller, `has_declarations`, checks them separately.
            members: _,
            banned: _,
            // These fields are the store's own bookkeeping, not declarations.
            store: _,
            incarnation: _,
            store_version: _,
            keeps_store_groups: _,
            retired_term: _,
            given_up: _,
            dropped: _,
            authentication_history: _,
            next: _,
            first_producer_id: _,
            version: _,
            permissions_version: _,
            // These fields are derived from other fields, or temporary.
            namespace_names: _,
            databases_by_id: _,
            topics_by_id: _,
            topics_by_uuid: _,
            charges: _,
            avoided: _,
            avoided_ranges: _,
        } = self;
        !namespaces.is_empty()
            || (*has_changed_users && !users.is_empty())
            || default_retain_ms.is_some()
            || !quotas.is_empty()
            || !group_settings.is_empty()
            || *is_version_held
            || *reassignments != ReassignmentSettings::default()
            || backup.is_on
    }
}
