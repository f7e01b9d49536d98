//! Finds the records and declarations that a restore can't bring back as they were, for the restore's report.
//! `readers.rs` does the same for committed offsets and queues.

use crate::history::LoadedRestorePoint;
use cluster::catalog::{
    CatalogState, LackingOffsets, Namespace, Operation, QuotaEntity, QuotaName, ResourceKind, Restore, RestoreReport,
    Scope, ScopeName, Topic,
};
use std::sync::Arc;

/// Reports which data of `topics` is missing from the restore point.
pub(super) fn of_restore_point(read: &LoadedRestorePoint, topics: &[&Arc<Topic>]) -> RestoreReport {
    let mut lacks = Vec::new();
    let mut differences = Vec::new();
    for topic in topics {
        let name = topic.full_name();
        lacks.extend(read.point.lacks(topic).into_iter().map(|lack| LackingOffsets {
            topic: name.clone(),
            partition: lack.partition,
            from: lack.from,
            to: lack.to,
            why: lack.why.to_string(),
        }));
        if read.point.has_old_offsets(topic) {
            differences.push(format!(
                "the committed offsets in {name} may be missing, or older than the restore point"
            ));
        }
    }
    if topics.is_empty() && !read.point.dropped_topics().is_empty() {
        differences.push(
            "all topics were dropped before the restore point; INFO FOR BACKUP lists them for RESTORE TOPIC".to_owned(),
        );
    }
    if let Some(damage) = &read.damage {
        differences.push(format!("all changes after the restore point are missing: {damage}"));
    }
    RestoreReport::new(lacks, differences)
}

/// Lists the declarations that will differ from the backup after the restore. Such differences arise because a restore
/// does not change what `store` already declares.
pub(super) fn of_declarations(restore: &Restore, saved: &CatalogState, store: &CatalogState) -> Vec<String> {
    let mut found = Vec::new();
    for &(from, to) in &restore.topics {
        if let Some((before, now)) = saved.topic_by_id(from).zip(store.topic_by_id(to)) {
            found.extend(of_topic(before, now, store));
            let namespaces = saved
                .namespace_by_id(before.namespace)
                .zip(store.namespace_by_id(now.namespace));
            found.extend(namespaces.and_then(|(before, now)| of_namespace(before, now)));
        }
    }
    if restore.spec.topic.is_none() {
        found.extend(of_store(saved, store));
    }
    found
}

fn of_topic(before: &Topic, now: &Topic, store: &CatalogState) -> Option<String> {
    let original = before.full_name();
    let name = now.full_name();
    if name == original {
        return (now.uuid != before.uuid)
            .then(|| format!("{name} has a new topic id, because the saved one is in use"));
    }
    let loses_access = store.users().any(|user| {
        let sees = |topic: &str| user.grants.allow(Operation::Describe, ResourceKind::Topic, topic);
        sees(&original) && !sees(&name)
    });
    loses_access.then(|| format!("the grants on {original} do not apply to {name}"))
}

fn of_namespace(before: &Namespace, now: &Namespace) -> Option<String> {
    let mut settings = Vec::new();
    if before.replication != now.replication {
        settings.push("REPLICATION");
    }
    if before.acknowledge != now.acknowledge {
        settings.push("ACKNOWLEDGE");
    }
    if before.default_retain_ms != now.default_retain_ms {
        settings.push("DEFAULT RETAIN");
    }
    (!settings.is_empty()).then(|| format!("the namespace {} keeps its current {}", now.name, settings.join(", ")))
}

fn of_store(saved: &CatalogState, store: &CatalogState) -> Vec<String> {
    let mut found = Vec::new();
    if store.default_retain_ms().is_some() && store.default_retain_ms() != saved.default_retain_ms() {
        found.push("the store keeps its current DEFAULT RETAIN".to_owned());
    }
    for before in saved.namespaces() {
        found.extend(store.namespace(&before.name).and_then(|now| of_namespace(before, now)));
    }
    for scope in saved.scopes().filter(|scope| store.same_scope(saved, *scope).is_none()) {
        let prefix = saved.name_prefix(scope);
        found.push(format!(
            "{prefix}* was dropped during the restore, so its users and groups are missing"
        ));
    }
    for before in saved.users() {
        if let Some(now) = store.user(&before.name)
            && now != before
        {
            found.push(format!(
                "the user {} keeps its current password, role and grants",
                now.name
            ));
        }
    }
    for (entity, before) in saved.quotas() {
        if store.quotas_of(entity).is_some_and(|now| now != before) {
            found.push(format!("the quota for {} keeps its current limits", quota_name(entity)));
        }
    }
    found
}

fn quota_name(entity: &QuotaEntity) -> String {
    let part = |kind: &str, name: &Option<QuotaName>| match name.as_ref()? {
        QuotaName::Default => Some(format!("the default {kind}")),
        QuotaName::Named(name) => Some(format!("the {kind} {name}")),
    };
    match &entity.scope {
        Some(ScopeName::Namespace(name)) => format!("the namespace {name}"),
        Some(ScopeName::Database { namespace, name }) => format!("the database {namespace}.{name}"),
        Some(ScopeName::Store) | None => {
            let parts = [part("user", &entity.user), part("client", &entity.client)];
            Vec::from_iter(parts.into_iter().flatten()).join(" and ")
        }
    }
}

/// The full name of a group, as operators write it. A very long id is truncated.
pub(super) fn group_name(catalog: &CatalogState, group_scope: Scope, id: &str) -> String {
    format!("@{}:{id:.255}", catalog.name_prefix(group_scope).trim_end_matches('.'))
}
