//! Finds the objects that a statement names, and checks the caller's permissions on them. Statements find objects only
//! through this module, so they can't skip the check.
//!
//! If the caller may not see an object, the error does not reveal whether the object exists. A user with the role
//! `none` gets `NotGranted`, and an object outside the user's scope gives `OutsideScope`. A missing object gives
//! `Unknown` only if the caller would be allowed to see it.

use super::super::ast::TopicName;
use super::super::error::ErrorKind;
use super::ScriptSession;
use super::groups::group_name;
use super::quotas::Throttle;
use auth::topic_names::TopicNames;
use auth::topic_names::TopicPath;
use auth::{AccessTarget, Action, Permissions};
use cluster::catalog::{CatalogState, Database, Namespace, ObjectKind, ScopeName, Topic, User};
use cluster::catalog::{Role, Scope};
use connections::ResponseReservation;
use std::borrow::Cow;
use std::sync::Arc;

pub(super) struct StatementPermissions<'v> {
    /// The caller's permissions in the current catalog.
    pub(super) access: Permissions<'v>,
    /// The catalog as this statement sees it: including the script's uncommitted declarations since BEGIN.
    pub(super) state: &'v CatalogState,
    pub(super) session: &'v ScriptSession,
    /// How Kafka clients name topics. With plain names, a script that has selected no database finds topics in the
    /// default database. Statements that list objects still cover the whole store.
    pub(super) names: &'v TopicNames,
    /// The reservation that holds the memory of the script's response.
    pub(super) memory: &'v Arc<ResponseReservation>,
    pub(super) throttle: Throttle<'v>,
}

impl<'v> StatementPermissions<'v> {
    /// Checks that the caller may perform `action` on `on`. `what` names the object in the error.
    pub(super) fn may(&self, action: Action, on: AccessTarget<'_>, what: &str) -> Result<(), ErrorKind> {
        if self.access.may(action, on) {
            Ok(())
        } else if self.access.covers(on) {
            Err(self.refusal_in_scope(action, what))
        } else {
            Err(self.refusal(action, what))
        }
    }

    /// Whether the caller may describe the object.
    pub(super) fn sees(&self, on: AccessTarget<'_>) -> bool {
        self.access.may(Action::Describe, on)
    }

    /// The error for a denied action on an object in the user's scope.
    pub(super) fn refusal_in_scope(&self, action: Action, what: &str) -> ErrorKind {
        match self.access.user() {
            Some(user) if self.access.role() > Role::None => ErrorKind::RoleForbids { role: user.role.into() },
            _ => self.refusal(action, what),
        }
    }

    /// The error for a denied action on an object that the caller may not see. It does not reveal whether the object
    /// exists.
    pub(super) fn refusal(&self, action: Action, what: &str) -> ErrorKind {
        match self.access.user() {
            None => ErrorKind::Internal("a caller without restrictions was refused".to_owned()),
            Some(user) if self.access.role() == Role::None => ErrorKind::NotGranted {
                user: user.name.clone(),
                action,
                table: what.to_owned(),
            },
            Some(user) => ErrorKind::OutsideScope(user.name.clone()),
        }
    }

    /// Whether the user may see every object in `on`. Only such a user may be told that an object there does not exist.
    pub(super) fn sees_all(&self, on: AccessTarget<'_>) -> bool {
        self.access.covers(on) && self.access.role() > Role::None
    }

    /// The error for an object that does not exist in `on`. A caller who may not see everything in `on` gets a
    /// permission error instead, which does not reveal whether the object exists.
    fn missing(&self, kind: ObjectKind, name: &str, on: AccessTarget<'_>, action: Action) -> ErrorKind {
        if self.sees_all(on) {
            unknown(kind, name)
        } else {
            self.refusal(action, name)
        }
    }

    pub(super) fn namespace(&self, name: &str) -> Result<&'v Namespace, ErrorKind> {
        let missing = || self.missing(ObjectKind::Namespace, name, AccessTarget::Store, Action::Describe);
        let namespace = self.state.namespace(name).ok_or_else(missing)?;
        self.may(Action::Describe, AccessTarget::Namespace(namespace), name)?;
        Ok(namespace)
    }

    pub(super) fn database(&self, namespace: &Namespace, name: &str) -> Result<&'v Database, ErrorKind> {
        let on = AccessTarget::Namespace(namespace);
        let missing = || self.missing(ObjectKind::Database, name, on, Action::Describe);
        let database = self.state.database(&namespace.name, name).ok_or_else(missing)?;
        self.may(Action::Describe, AccessTarget::Database(database), name)?;
        Ok(database)
    }

    /// Finds a topic, and checks that the caller may perform `action` on it.
    pub(super) fn topic(&self, topic: &TopicName, action: Action) -> Result<&'v Arc<Topic>, ErrorKind> {
        let (namespace, database) = self.database_of(topic)?;
        let name = topic.plain();
        self.may(action, path(namespace, database, topic), &name)?;
        let found = self.state.topic(&namespace.name, &database.name, &topic.name);
        found.ok_or_else(|| unknown(ObjectKind::Topic, &name))
    }

    /// Finds a topic that the caller may read. If the statement's positions belong to the topic `id`, fails for any
    /// other topic of that name.
    pub(super) fn continued_topic(&self, name: &TopicName, id: Option<u64>) -> Result<&'v Arc<Topic>, ErrorKind> {
        let topic = self.topic(name, Action::Read)?;
        if id.is_some_and(|id| id != topic.id.0) {
            return Err(ErrorKind::TopicRecreated(topic.name.clone()));
        }
        Ok(topic)
    }

    /// Whether the caller may perform `action` on the group with the id `group` in `group_scope`.
    pub(super) fn may_group(&self, action: Action, group_scope: Scope, group: &str) -> bool {
        self.access.may_group(action, group_scope, group, self.names)
    }

    /// Checks that the caller may change the committed offsets of `group`. The permission to read the topic must be
    /// checked separately. `name` is the group's name for the error message.
    pub(super) fn may_move(&self, group_scope: Scope, group: &str, name: &str) -> Result<(), ErrorKind> {
        if !self.may_group(Action::Move, group_scope, group) {
            return Err(self.group_refusal(Action::Move, group_name(name)));
        }
        Ok(())
    }

    /// Fails unless a group of `group_scope` can have offsets in `topic`. `name` is the group's name for the error.
    pub(super) fn check_readable_in(&self, group_scope: Scope, topic: &Topic, name: &str) -> Result<(), ErrorKind> {
        if !self.names.is_in_group_scope(self.state, group_scope, topic) {
            return Err(ErrorKind::InvalidValue(format!(
                "the topic {} is outside the scope of the group {name}; use a group of the topic's database",
                topic.full_name()
            )));
        }
        Ok(())
    }

    /// Checks that the caller may perform `action` on `group`, which is a message group or a named reader of `topic`.
    /// The caller's permission to read `topic` must be checked separately.
    pub(super) fn may_message_group(&self, action: Action, topic: &Topic, group: &str) -> Result<(), ErrorKind> {
        if self.access.may_message_group(action, topic, group) {
            return Ok(());
        }
        Err(self.group_refusal(action, group))
    }

    /// The error for a denied action on the group that the caller has called `name`.
    pub(super) fn group_refusal(&self, action: Action, name: &str) -> ErrorKind {
        ErrorKind::NotGranted {
            user: self.access.name().unwrap_or_default().to_owned(),
            action,
            table: self.access.refused_group(action, name),
        }
    }

    /// The rules by which topic names are resolved when the calling user connects with a Kafka client.
    pub(super) fn own_names(&self) -> Cow<'v, TopicNames> {
        self.names.for_caller(self.state, &self.access)
    }

    /// The namespace and database that a topic's name includes, or else the selected namespace and database.
    pub(super) fn database_of(&self, topic: &TopicName) -> Result<(&'v Namespace, &'v Database), ErrorKind> {
        let has_plain_names = self.names.plain_database().is_some();
        let Some((namespace, database)) = &topic.database else {
            if !has_plain_names && self.session.database.is_none() && topic.name.contains('.') {
                let why = format!("{} is not a full name: write namespace.database.topic", topic.name);
                return Err(ErrorKind::InvalidValue(why));
            }
            if !has_plain_names && self.session.namespace.is_none() {
                return Err(ErrorKind::TopicWithoutDatabase(topic.name.clone()));
            }
            return self.selected_database();
        };
        let found = self
            .namespace(namespace)
            .and_then(|namespace| Ok((namespace, self.database(namespace, database)?)));
        let is_plain_name = || {
            let dotted = self.own_names().topic(self.state, &topic.plain());
            dotted.is_ok_and(|dotted| self.sees(AccessTarget::Topic(dotted)))
        };
        match found {
            Err(error) if has_plain_names && (matches!(error, ErrorKind::Unknown { .. }) || is_plain_name()) => {
                let kind = if is_plain_name() {
                    ErrorKind::InvalidValue
                } else {
                    ErrorKind::UnknownOrDotted
                };
                Err(kind(format!(
                    "{error}; a topic with two or more dots in its name needs backticks: `{}`",
                    topic.plain()
                )))
            }
            found => found,
        }
    }

    pub(super) fn selected_namespace(&self) -> Result<&'v Namespace, ErrorKind> {
        let plain = self.names.plain_database().map(|(namespace, _)| namespace);
        let name = self
            .session
            .namespace
            .as_ref()
            .or(plain)
            .ok_or(ErrorKind::NoNamespaceSelected)?;
        self.namespace(name)
    }

    pub(super) fn selected_database(&self) -> Result<(&'v Namespace, &'v Database), ErrorKind> {
        let namespace = self.selected_namespace()?;
        let plain = self
            .names
            .plain_database()
            .filter(|(plain, _)| *plain == namespace.name);
        let plain = plain.map(|(_, database)| database);
        let name = self
            .session
            .database
            .as_ref()
            .or(plain)
            .ok_or(ErrorKind::NoDatabaseSelected)?;
        Ok((namespace, self.database(namespace, name)?))
    }

    /// Whether the topic is in the namespace and database that the script has selected with USE. If no namespace or no
    /// database is selected, any matches.
    pub(super) fn is_selected(&self, topic: &Topic) -> bool {
        let is = |selected: &Option<String>, name: &String| selected.as_ref().is_none_or(|selected| selected == name);
        is(&self.session.namespace, &topic.namespace_name) && is(&self.session.database, &topic.database_name)
    }

    /// Runs USE: returns the script's session with this namespace and database selected.
    pub(super) fn select(&self, namespace: Option<&str>, database: Option<String>) -> Result<ScriptSession, ErrorKind> {
        let namespace = match namespace {
            Some(name) => self.namespace(name)?,
            None => self.selected_namespace()?,
        };
        if let Some(name) = &database {
            self.database(namespace, name)?;
        }
        Ok(ScriptSession {
            namespace: Some(namespace.name.clone()),
            database,
        })
    }

    /// Checks that the caller may administer users with this scope.
    pub(super) fn administers_scope(&self, scope: &ScopeName) -> Result<(), ErrorKind> {
        match scope {
            ScopeName::Store => self.may(Action::Administer, AccessTarget::Store, "the store"),
            ScopeName::Namespace(name) => {
                let namespace = self.namespace(name)?;
                self.may(Action::Administer, AccessTarget::Namespace(namespace), name)
            }
            ScopeName::Database { namespace, name } => {
                let database = self.database(self.namespace(namespace)?, name)?;
                self.may(Action::Administer, AccessTarget::Database(database), name)
            }
        }
    }

    /// Checks that the caller may administer users in at least one part of the store.
    pub(super) fn administers_users(&self, what: &str) -> Result<(), ErrorKind> {
        if !self.access.may_within(Action::Administer, Scope::Store) {
            return Err(self.refusal_in_scope(Action::Administer, what));
        }
        Ok(())
    }

    /// Finds a user that the caller may administer. Any other user is reported as missing.
    pub(super) fn user(&self, name: &str) -> Result<&'v User, ErrorKind> {
        self.administers_users(name)?;
        let user = self.state.user(name).filter(|user| self.administers(user));
        user.map(|user| &**user).ok_or_else(|| unknown(ObjectKind::User, name))
    }

    /// Finds the user `name`, who must be either the caller or a user that the caller may administer.
    pub(super) fn own_user(&self, name: &str) -> Result<&'v User, ErrorKind> {
        match self.state.user(name) {
            Some(user) if self.access.name() == Some(name) => Ok(user),
            _ => self.user(name),
        }
    }

    pub(super) fn administers(&self, user: &User) -> bool {
        let scope = AccessTarget::of_scope(self.state, user.scope);
        scope.is_some_and(|on| self.access.may(Action::Administer, on))
    }
}

/// The target of a permission check for a topic in this database. The topic need not exist.
pub(super) fn path<'a>(namespace: &'a Namespace, database: &'a Database, topic: &'a TopicName) -> AccessTarget<'a> {
    AccessTarget::Path(TopicPath {
        namespace: &namespace.name,
        database: &database.name,
        topic: &topic.name,
    })
}

fn unknown(kind: ObjectKind, name: &str) -> ErrorKind {
    ErrorKind::Unknown {
        kind,
        name: name.to_owned(),
    }
}
