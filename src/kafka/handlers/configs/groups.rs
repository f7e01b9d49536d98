//! The settings of consumer groups (KIP-848) and share groups (KIP-932). Settings can be stored for a group that does
//! not exist yet.

use super::{APPEND, ConfigEntry, DELETE, SET, SUBTRACT, invalid_request};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use crate::handlers::groups::address;
use crate::topic_configs::{ConfigKey, ConfigSource, GROUP_KEYS};
use auth::group_names::{full_name, is_full_name};
use auth::topic_names::TopicPath;
use auth::{AccessTarget, Action};
use cluster::catalog::{CatalogCommand, DeadLetterTopic, GroupSetting, SettingValue};
use cluster::catalog::{MAX_GROUP_ID, ScopeName};
use consumer_groups::GroupAddress;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};

fn group(call: &KafkaCall, access: &Access<'_>, action: Action, name: &str) -> Result<GroupAddress, AdminError> {
    let address = address(call, access, action, name)?;
    if address.group.is_empty() || address.group.len() > MAX_GROUP_ID {
        return Err(invalid_request(format!(
            "a group id must have 1 to {MAX_GROUP_ID} bytes"
        )));
    }
    Ok(address)
}

pub(super) fn entries(call: &KafkaCall, access: &Access<'_>, name: &str) -> Result<Vec<ConfigEntry>, AdminError> {
    let address = group(call, access, Action::DescribeConfigs, name)?;
    let settings = access.state().group_settings(address.group_scope, &address.group);
    let entry = |(setting, key): &'static (GroupSetting, ConfigKey)| {
        let own = settings.get(setting);
        let own = own.map(|value| (key.name, (value.to_string(), ConfigSource::Group)));
        let default = (key.name, (key.default.to_owned(), ConfigSource::Default));
        ConfigEntry {
            key,
            value: own.clone().unwrap_or(default),
            read_only: false,
            synonyms: Vec::from_iter(own),
        }
    };
    Ok(GROUP_KEYS.iter().map(entry).collect())
}

/// Builds the command that changes a group's settings. With `replace`, it also removes the settings that `resource`
/// does not list.
pub(super) fn alter(
    call: &KafkaCall,
    access: &Access<'_>,
    resource: &AlterConfigsResource,
    replace: bool,
) -> Result<CatalogCommand, AdminError> {
    let address = group(call, access, Action::AlterConfigs, &resource.resource_name)?;
    check_unambiguous(call, access, &address)?;
    let removed = GROUP_KEYS
        .iter()
        .filter(|_| replace)
        .map(|(setting, _)| Ok((*setting, None)));
    let changes = removed.chain(resource.configs.iter().map(|config| change(access, config)));
    let changes: Vec<_> = changes.collect::<Result<_, _>>()?;
    check_dead_letter_copies(access, &address, &changes)?;
    let (group_scope, mut commands) = declared_group_scope(access, &address)?;
    commands.push(CatalogCommand::AlterGroup {
        scope: group_scope,
        group: address.group.to_string(),
        changes,
    });
    Ok(CatalogCommand::Batch(commands))
}

/// Refuses a short group id if it is ambiguous: the caller may configure groups of that id in several scopes. The
/// caller must then use the full name. A group need not exist to have settings, so settings for the wrong group would
/// go unnoticed.
fn check_unambiguous(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> Result<(), AdminError> {
    if is_full_name(&address.name) || access.scope().database().is_some() {
        return Ok(());
    }
    let state = access.state();
    let id = &*address.group;
    let scopes = state.users().map(|user| user.scope).unique();
    let other = scopes
        .map(|scope| call.shared.names.group_scope_for(state, scope))
        .find(|group_scope| {
            *group_scope != address.group_scope && access.may_group(Action::AlterConfigs, *group_scope, id)
        });
    let Some(other) = other else { return Ok(()) };
    let own = match access.names.undeclared_group_scope(state, access.scope()) {
        Some((namespace, database)) => format!("@{namespace}.{database}:{id}, once that database is declared"),
        None => full_name(state, address.group_scope, id),
    };
    Err(invalid_request(format!(
        "the group {id} is ambiguous, because several databases or namespaces can have it; use a full name, such as \
         {}. Yours is {own}",
        full_name(state, other, id)
    )))
}

/// Returns the name of a group's scope, and the commands that declare the scope if it is missing. It can be missing
/// because the database for plain names is declared only at its first use.
fn declared_group_scope(
    access: &Access<'_>,
    address: &GroupAddress,
) -> Result<(ScopeName, Vec<CatalogCommand>), AdminError> {
    let state = access.state();
    match access.names.undeclared_group_scope(state, access.scope()).cloned() {
        Some((namespace, name)) if !is_full_name(&address.name) => {
            let commands = state.commands_to_define(&namespace, &name);
            Ok((ScopeName::Database { namespace, name }, commands))
        }
        _ => {
            let group_scope = state
                .name_of_scope(address.group_scope)
                .ok_or(ResponseError::InvalidGroupId)?;
            Ok((group_scope, Vec::new()))
        }
    }
}

/// Checks that the caller may make the group copy the contents of failed records into its dead letters. The check
/// applies only if `changes` touch the dead-letter topic or the copy setting, and the group then has such a topic and
/// copying is on.
///
/// The caller needs write access to the dead-letter topic. It also needs read access to all topics in the same
/// database, because the group may subscribe to any of them later. Records of other databases are never copied.
fn check_dead_letter_copies(
    access: &Access<'_>,
    address: &GroupAddress,
    changes: &[(GroupSetting, Option<SettingValue>)],
) -> Result<(), ResponseError> {
    use GroupSetting::{CopiesDeadRecords, DeadLetters};
    let state = access.state();
    let settings = state.group_settings(address.group_scope, &address.group);
    let changed = |setting: GroupSetting| changes.iter().rfind(|change| change.0 == setting);
    let value = |setting| changed(setting).map_or_else(|| settings.get(&setting), |change| change.1.as_ref());
    if changed(DeadLetters).is_none() && changed(CopiesDeadRecords).is_none() {
        return Ok(());
    }
    let (Some(SettingValue::Topic(chosen)), Some(SettingValue::Flag(true))) =
        (value(DeadLetters), value(CopiesDeadRecords))
    else {
        return Ok(());
    };
    let [namespace, database, topic] = &chosen.path;
    if !access.may(
        Action::Write,
        AccessTarget::Path(TopicPath {
            namespace,
            database,
            topic,
        }),
    ) {
        return Err(access.refused(Action::Write, &chosen.name, ResponseError::TopicAuthorizationFailed));
    }
    // To test for read access to the whole database, ask about the empty topic name. Only a role, or a grant on all
    // topics of the database, matches that name.
    let all = TopicPath {
        namespace,
        database,
        topic: "",
    };
    if !access.may(Action::Read, AccessTarget::Path(all)) {
        return Err(access.refused(
            Action::Read,
            &format!("{all}*"),
            ResponseError::TopicAuthorizationFailed,
        ));
    }
    Ok(())
}

fn change(access: &Access<'_>, change: &AlterableConfig) -> Result<(GroupSetting, Option<SettingValue>), AdminError> {
    let name = change.name.as_str();
    let invalid = |why: String| AdminError::new(ResponseError::InvalidConfig, why);
    let found = GROUP_KEYS.iter().find(|(_, key)| key.name == name);
    let (setting, key) = found.ok_or_else(|| invalid(format!("unknown group config name: {name:.200}")))?;
    match (change.config_operation, change.value.as_deref()) {
        (DELETE, _) => Ok((*setting, None)),
        (SET, Some(value)) if *setting == GroupSetting::DeadLetters => {
            Ok((*setting, dead_letter_topic(access, key.check(value)?)?))
        }
        (SET, Some(value)) => Ok((*setting, Some(typed(key.check(value)?)))),
        (SET, None) => Err(invalid_request(format!("{name} has no value"))),
        (APPEND | SUBTRACT, _) => Err(invalid(format!("{name} is not a list"))),
        (other, _) => Err(invalid_request(format!("invalid operation {other} on {name}"))),
    }
}

fn typed(value: String) -> SettingValue {
    let number = value.parse().map(SettingValue::Number);
    number
        .or_else(|_| value.parse().map(SettingValue::Flag))
        .unwrap_or(SettingValue::Text(value))
}

/// Resolves the name of a dead-letter topic, to which the caller must be allowed to write. An empty name removes the
/// setting.
fn dead_letter_topic(access: &Access<'_>, name: String) -> Result<Option<SettingValue>, AdminError> {
    if name.is_empty() {
        return Ok(None);
    }
    let path = access
        .parse(&name)
        .map_err(|error| AdminError::new(ResponseError::InvalidConfig, error.to_string()))?;
    if !access.may_on_name(Action::Write, &name) {
        return Err(access
            .refused(Action::Write, &name, ResponseError::TopicAuthorizationFailed)
            .into());
    }
    Ok(Some(SettingValue::Topic(DeadLetterTopic {
        path: [path.namespace, path.database, path.topic].map(str::to_owned),
        name,
    })))
}
