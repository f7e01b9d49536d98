//! Selects the ACLs to migrate together with a set of topics. The store validates the ACLs, and turns them into grants.

use super::report::listed;
use super::survey::Survey;
use super::{Migrator, StepError};
use crate::inspector::ClusterInspector;
use migration_api::{Source, SourceAcl};
use std::collections::{BTreeMap, BTreeSet};

/// Codes of Kafka's ACL protocol: the resource types `TOPIC` and `GROUP`, the pattern type `PREFIXED`, and the
/// permission type `DENY`.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ANY_USER: &str = "User:*";

impl Migrator {
    /// Selects the ACLs to migrate: those for the topics whose migration is not finished yet, and those for the
    /// consumer groups in `source`. Reports the ACLs that are left out.
    pub(super) fn acls(&self, survey: &Survey, source: &Source) -> Result<Vec<SourceAcl>, StepError> {
        if !self.config.section.acls {
            self.report
                .differs("ACLs: none move, because move.acls is false. Set the grants in the store".into());
            return Ok(Vec::new());
        }
        let selection = &self.config.section.topics;
        let is_whole_cluster = selection.is_whole_cluster() && survey.pending().count() == survey.topics.len();
        let (migrating, staying) = select(self.kafka.query(ClusterInspector::acls)?, |acl| {
            match acl.resource_type {
                TOPIC if survey.listed.iter().any(|name| covers(acl, name)) => {
                    survey.pending().any(|topic| covers(acl, &topic.kafka.name))
                }
                // The ACL matches no existing topic. Migrate it if `move.topics` selects its name, because an
                // application may create the topic later.
                TOPIC => selection.contains(&acl.resource_name),
                GROUP if source.groups.keys().any(|id| covers(acl, id)) => true,
                _ => is_whole_cluster,
            }
        });
        let mut resources: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for acl in &staying {
            resources.entry(&acl.principal).or_default().push(&acl.resource_name);
        }
        for (principal, names) in resources {
            self.report.note(format!(
                "ACLs of {principal} on {}: they are not in this migration. Move them with their topics, or grant them \
                 in the store",
                listed(names)
            ));
        }
        Ok(migrating)
    }
}

/// Splits ACLs into those that are migrated and those that stay in Kafka. These are migrated:
///
/// - The ACLs for which `is_of_wave` returns true.
/// - For each topic ACL among those: all ACLs of the same user on resources other than topics.
/// - Each DENY that restricts a migrated ACL.
fn select(mut acls: Vec<SourceAcl>, is_of_wave: impl Fn(&SourceAcl) -> bool) -> (Vec<SourceAcl>, Vec<SourceAcl>) {
    acls.sort();
    let (mut migrating, mut staying): (Vec<_>, Vec<_>) = acls.into_iter().partition(is_of_wave);
    let on_topics = migrating.iter().filter(|acl| acl.resource_type == TOPIC);
    let users: BTreeSet<String> = on_topics.map(|acl| acl.principal.clone()).collect();
    migrating.extend(staying.extract_if(.., |acl| acl.resource_type != TOPIC && users.contains(&acl.principal)));
    let limiting: Vec<_> = staying
        .extract_if(.., |acl| migrating.iter().any(|other| limits(acl, other)))
        .collect();
    migrating.extend(limiting);
    (migrating, staying)
}

fn covers(acl: &SourceAcl, name: &str) -> bool {
    match acl.pattern_type {
        PREFIXED => name.starts_with(&acl.resource_name),
        _ => acl.resource_name == name || acl.resource_name == "*",
    }
}

fn limits(acl: &SourceAcl, other: &SourceAcl) -> bool {
    acl.permission == DENY
        && acl.resource_type == other.resource_type
        && (acl.principal == other.principal || acl.principal == ANY_USER)
        && (covers(acl, &other.resource_name) || covers(other, &acl.resource_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOW: i8 = 3;

    fn acl(user: &str, permission: i8, resource_type: i8, prefix: &str) -> SourceAcl {
        SourceAcl {
            resource_type,
            resource_name: prefix.into(),
            pattern_type: PREFIXED,
            principal: format!("User:{user}"),
            host: "*".into(),
            operation: 3,
            permission,
        }
    }

    #[test]
    fn an_acl_never_migrates_without_a_deny_that_limits_it() {
        let migrating = [
            acl("ada", ALLOW, TOPIC, "pay"),
            acl("ada", ALLOW, GROUP, "billing"),
            acl("ada", DENY, TOPIC, "payroll"),
            acl("*", DENY, GROUP, "bill"),
        ];
        let staying = [
            acl("ada", DENY, TOPIC, "orders"),
            acl("bob", DENY, TOPIC, "payroll"),
            acl("bob", ALLOW, GROUP, "billing"),
        ];
        let selected = select([&staying[..], &migrating[..]].concat(), |acl| covers(acl, "payments"));
        assert_eq!(selected, (migrating.to_vec(), staying.to_vec()));
    }
}
