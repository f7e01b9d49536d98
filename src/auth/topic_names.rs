//! Topic names of clients that select no database. Kafka clients use them as topics, RESP clients as keys.
//!
//! | flags | valid names |
//! |---|---|
//! | none | `<namespace>.<database>.<topic>` |
//! | `--kafka-database` | also `<topic>` alone, in that database |
//! | `--kafka-plain-names` | every name that Kafka allows, in that database or in the user's own. If that database has no such topic, also the full name of a topic that the user may see |
//!
//! Errors don't reveal whether a topic exists to a user who may not describe it: the response is the same whether or
//! not the topic exists.

use crate::{AccessTarget, Action, Permissions};
use cluster::catalog::{CatalogState, MAX_NAME, MAX_TOPIC_NAME, ObjectKind, Scope, Topic, User, check_name};
use std::borrow::Cow;
use std::sync::Arc;
use storage::ids::DatabaseId;

pub use super::access::TopicPath;

/// The namespace and database in which plain topic names are looked up if `--kafka-database` is not set.
const DEFAULT_DATABASE: (&str, &str) = ("main", "main");

/// The names of the topics in which Kafka keeps its own state. The store must not have topics with these names: they
/// would be empty, and mislead tools that read Kafka's state from them.
pub const INTERNAL_TOPICS: [&str; 4] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
];

/// Why a name does not identify a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name has no valid form.
    #[error(
        "a topic is named <namespace>.<database>.<topic>, each part 1 to {MAX_NAME} letters, digits, _ and -; \
         <topic> alone is valid where the node has --kafka-database <namespace>.<database>; \
         with --kafka-plain-names, a name is 1 to {MAX_TOPIC_NAME} letters, digits, ., _ and -"
    )]
    Invalid,
    /// The name is valid, but there is no such topic.
    #[error("there is no such topic")]
    Unknown,
}

/// Why a user can't access a topic by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicAccessError {
    /// There is no such topic, and the user is allowed to learn that.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The user lacks the permission, whether the topic exists or not.
    #[error("this user is not authorized for this operation on this topic")]
    Forbidden,
}

/// Whether `text` is valid as one part of `<namespace>.<database>.<topic>`. The more lenient rules of
/// `--kafka-plain-names` are not considered.
pub fn is_part(text: &str) -> bool {
    check_name(ObjectKind::Database, text).is_ok()
}

/// The forms of topic names that a resolver accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum NameForm {
    /// Accepts full names (`shop.orders.payments`) and short names (`payments`).
    #[default]
    Parts,
    /// A name means a topic in the default database, even if it contains dots. If there is none, it may be a full name.
    Plain,
}

/// Why a topic can't be declared: with plain names, its name is the full name of another topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is the full name of another topic, whose clients would get the new one; choose another name")]
pub struct HidesTopic(String);

/// The topic whose full name is `name`, if `name` has that form.
fn by_full_name<'s>(state: &'s CatalogState, name: &str) -> Option<&'s Arc<Topic>> {
    let path = split(name)?;
    state.topic(path.namespace, path.database, path.topic)
}

fn split(name: &str) -> Option<TopicPath<'_>> {
    let (namespace, rest) = name.split_once('.')?;
    let (database, topic) = rest.split_once('.')?;
    Some(TopicPath {
        namespace,
        database,
        topic,
    })
}

/// Resolves the topic names that clients use (full, short or plain) to topics.
#[derive(Clone, Debug, Default)]
pub struct TopicNames {
    /// The namespace and database that short names refer to. Always set if plain names are used.
    pub(crate) database: Option<(String, String)>,
    form: NameForm,
    /// With plain names, only the topics that this user may see have full names. `None` sees all.
    user: Option<Arc<User>>,
}

impl TopicNames {
    /// Creates a resolver that accepts full names. If `database` is given, it also accepts short names, which refer to
    /// that database.
    pub fn new(database: Option<(String, String)>) -> Self {
        Self {
            database,
            form: NameForm::Parts,
            user: None,
        }
    }

    /// Creates a resolver for plain names in `database`, or in `main.main` if that is `None`.
    pub fn plain(database: Option<(String, String)>) -> Self {
        let (namespace, name) = DEFAULT_DATABASE;
        Self {
            database: database.or_else(|| Some((namespace.to_owned(), name.to_owned()))),
            form: NameForm::Plain,
            user: None,
        }
    }

    /// The resolver for a caller with these permissions. It differs from `self` only with plain names.
    pub fn for_caller(&self, state: &CatalogState, caller: &Permissions<'_>) -> Cow<'_, Self> {
        self.for_scope(state, caller.scope(), caller.user())
    }

    /// The resolver with which `user` reads the names that the clients of `scope` use. If `scope` is a database, plain
    /// names refer to it instead of the default database.
    pub fn for_scope(&self, state: &CatalogState, scope: Scope, user: Option<&User>) -> Cow<'_, Self> {
        if self.form != NameForm::Plain || scope.database().is_none() && user.is_none() {
            return Cow::Borrowed(self);
        }
        let own = || {
            let database = state.database_by_id(scope.database()?)?;
            Some((
                state.namespace_by_id(database.namespace)?.name.clone(),
                database.name.clone(),
            ))
        };
        let shared = |user: &User| {
            state
                .user(&user.name)
                .cloned()
                .unwrap_or_else(|| Arc::new(user.clone()))
        };
        Cow::Owned(Self {
            database: own().or_else(|| self.database.clone()),
            form: self.form,
            user: user.map(shared),
        })
    }

    fn permissions<'a>(&'a self, state: &'a CatalogState) -> Permissions<'a> {
        Permissions::new(state, self.user.as_deref())
    }

    fn sees(&self, state: &CatalogState, topic: &Topic) -> bool {
        self.permissions(state)
            .may(Action::Describe, AccessTarget::Topic(topic))
    }

    /// With plain names: the topic of this name in their database, if that is within the user's scope.
    fn plain_topic<'s>(&self, state: &'s CatalogState, name: &str) -> Option<&'s Arc<Topic>> {
        let (namespace, database) = self.plain_database()?;
        let topic = state.topic(namespace, database, name);
        topic.filter(|topic| self.permissions(state).covers(AccessTarget::Topic(topic)))
    }

    /// With plain names: `name` as a full name, if the user would see such a topic and its database exists. A first use
    /// must not create the plain topic of this name, which would take the records of the topic that is declared later.
    pub fn in_existing_database<'n>(&self, state: &CatalogState, name: &'n str) -> Option<TopicPath<'n>> {
        split(name).filter(|path| {
            self.form == NameForm::Plain
                && state.database(path.namespace, path.database).is_some()
                && self.permissions(state).may(Action::Describe, AccessTarget::Path(*path))
        })
    }

    /// The topic that the user may see, and that would have the full name `name` if no plain name came first.
    pub fn hidden_topic<'s>(&self, state: &'s CatalogState, name: &str) -> Option<&'s Arc<Topic>> {
        let hidden = by_full_name(state, name).filter(|topic| self.sees(state, topic));
        hidden.filter(|_| self.plain_topic(state, name).is_some())
    }

    /// Checks the name of a topic that `creator` wants to declare. Call it on the node's resolver, not on a user's.
    ///
    /// # Errors
    /// The new topic would hide one that its creator may see, or take the records that other users send to a full name.
    pub fn check_new(
        &self,
        state: &CatalogState,
        creator: &Permissions<'_>,
        path: TopicPath<'_>,
    ) -> Result<(), HidesTopic> {
        let is_here = |namespace: &str, database: &str| (namespace, database) == (path.namespace, path.database);
        let is_default = self
            .plain_database()
            .is_some_and(|(namespace, database)| is_here(namespace, database));
        let is_new = state.topic(path.namespace, path.database, path.topic).is_none();
        match by_full_name(state, path.topic) {
            Some(other)
                if is_new
                    && (is_default
                        || is_here(&other.namespace_name, &other.database_name)
                        || creator.may(Action::Describe, AccessTarget::Topic(other))) =>
            {
                Err(HidesTopic(path.topic.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// The namespace and database of plain names; `None` if plain names are not enabled.
    pub fn plain_database(&self) -> Option<&(String, String)> {
        self.database.as_ref().filter(|_| self.form != NameForm::Parts)
    }

    /// Resolves a topic name to its namespace, database and topic. The topic need not exist.
    pub fn parse<'a>(&'a self, state: &CatalogState, name: &'a str) -> Result<TopicPath<'a>, NameError> {
        let full = split(name).filter(|_| {
            self.form == NameForm::Parts
                || self.plain_topic(state, name).is_none()
                    && by_full_name(state, name).is_some_and(|topic| self.sees(state, topic))
        });
        let short = || {
            let (namespace, database) = self.database.as_ref()?;
            Some(TopicPath {
                namespace,
                database,
                topic: name,
            })
        };
        let path = full.or_else(short).ok_or(NameError::Invalid)?;
        let is_valid = match self.form {
            NameForm::Parts => [path.namespace, path.database, path.topic].into_iter().all(is_part),
            NameForm::Plain => check_name(ObjectKind::Topic, path.topic).is_ok(),
        };
        is_valid.then_some(path).ok_or(NameError::Invalid)
    }

    /// Whether a prefix of topic names is one of short or plain names, rather than of full names.
    pub fn is_short(&self, name: &str) -> bool {
        self.form == NameForm::Plain || !name.contains('.')
    }

    /// The topic's name without its namespace and database. `None` if the topic is outside this node's default
    /// database, or if the result would not be a valid short or plain name.
    pub fn short_name<'t>(&self, topic: &'t Topic) -> Option<&'t str> {
        let (namespace, database) = self.database.as_ref()?;
        let is_inside = topic.namespace_name == *namespace && topic.database_name == *database;
        (is_inside && (self.form == NameForm::Plain || is_part(&topic.name))).then_some(&topic.name)
    }

    /// The usual name by which clients refer to the topic; `None` if no name does.
    pub fn name_of(&self, state: &CatalogState, topic: &Topic) -> Option<String> {
        if let Some(plain) = self.short_name(topic).filter(|_| self.form == NameForm::Plain) {
            return Some(plain.to_owned());
        }
        let full = self.reaches(state, topic).then(|| topic.full_name());
        full.filter(|name| self.plain_topic(state, name).is_none())
    }

    /// The name under which lists and patterns have the topic. With plain names, they have a topic of another database
    /// only if a grant names it: a tool that deletes all listed topics must not reach into other teams' databases.
    pub fn listed_name(&self, state: &CatalogState, topic: &Topic) -> Option<String> {
        let is_listed = self.form == NameForm::Parts
            || self.short_name(topic).is_some()
            || self
                .permissions(state)
                .has_topic_grant(Action::Describe, topic.full_name());
        is_listed.then(|| self.name_of(state, topic))?
    }

    /// Whether clients can refer to `topic`, at least by its id.
    pub fn reaches(&self, state: &CatalogState, topic: &Topic) -> bool {
        match self.form {
            NameForm::Parts => is_part(&topic.name),
            NameForm::Plain => self.short_name(topic).is_some() || self.sees(state, topic),
        }
    }

    /// The topic with this name.
    pub fn topic<'s>(&self, state: &'s CatalogState, name: &str) -> Result<&'s Arc<Topic>, NameError> {
        let parts = self.parse(state, name)?;
        state
            .topic(parts.namespace, parts.database, parts.topic)
            .ok_or(NameError::Unknown)
    }

    /// The topic with this name, if `permissions` allows the action. If `permissions` is `None`, nothing is allowed. An
    /// invalid name is reported as invalid even without the permission, so that clients learn about configuration
    /// errors.
    pub fn resolve<'s>(
        &self,
        state: &'s CatalogState,
        permissions: Option<&Permissions<'_>>,
        action: Action,
        name: &str,
    ) -> Result<&'s Arc<Topic>, TopicAccessError> {
        match self.topic(state, name) {
            Ok(topic) if permissions.is_some_and(|s| s.may(action, AccessTarget::Topic(topic))) => Ok(topic),
            Err(NameError::Invalid) => Err(NameError::Invalid.into()),
            Err(NameError::Unknown) if self.may_on_name(state, permissions, action, name) => {
                Err(NameError::Unknown.into())
            }
            Ok(_) | Err(NameError::Unknown) => Err(TopicAccessError::Forbidden),
        }
    }

    /// Whether `permissions` would allow the action on a topic of this name, if there were one.
    pub fn may_on_name(
        &self,
        state: &CatalogState,
        permissions: Option<&Permissions<'_>>,
        action: Action,
        name: &str,
    ) -> bool {
        let path = self.parse(state, name).ok();
        permissions
            .zip(path)
            .is_some_and(|(permissions, path)| permissions.may(action, AccessTarget::Path(path)))
    }

    /// The default database, in which short topic names are looked up. `None` unless it is configured and declared.
    pub fn default_database(&self, state: &CatalogState) -> Option<DatabaseId> {
        let (namespace, database) = self.database.as_ref()?;
        Some(state.database(namespace, database)?.id)
    }

    /// The prefix of the full names in the default database, such as `main.main.`.
    pub fn default_prefix(&self) -> Option<String> {
        self.database
            .as_ref()
            .map(|(namespace, database)| format!("{namespace}.{database}."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::catalog::{Acknowledge, CatalogCommand};
    use storage::ids::NodeId;

    fn shop() -> Option<(String, String)> {
        Some(("shop".into(), "orders".into()))
    }

    /// The path of a name in a store with the database `bank.accounts`.
    fn path(names: &TopicNames, name: &str) -> Option<String> {
        let namespace = CatalogCommand::DefineNamespace {
            name: "bank".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        };
        let database = CatalogCommand::DefineDatabase {
            namespace: "bank".into(),
            name: "accounts".into(),
            if_not_exists: false,
        };
        let mut state = CatalogState::default();
        for command in [CatalogCommand::JoinNode { node: NodeId(1) }, namespace, database] {
            state.apply(command).unwrap();
        }
        let path = names.parse(&state, name).ok()?;
        Some(format!("{}/{}/{}", path.namespace, path.database, path.topic))
    }

    #[test]
    fn three_names_or_one() {
        let full = TopicNames::default();
        let short = TopicNames::new(shop());
        assert_eq!(path(&full, "my-shop.eu-1.2026").unwrap(), "my-shop/eu-1/2026");
        assert_eq!(path(&full, "orders"), None);
        assert_eq!(path(&short, "a.b.c").unwrap(), "a/b/c");
        assert_eq!(path(&short, "payment-events").unwrap(), "shop/orders/payment-events");
        let long = "x".repeat(201);
        for wrong in [
            "", ".", "..", "a.b", "a.b.", "a..c", ".b.c", "a.b.c.d", "a b", "a.b.c d", "a/b", "é", &long,
        ] {
            assert_eq!(path(&short, wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn plain_names_are_kafkas() {
        let plain = TopicNames::plain(shop());
        for name in ["a", "a.b", "bank.accounts.c", "...", ".a.", &"x".repeat(249)] {
            assert_eq!(path(&plain, name), Some(format!("shop/orders/{name}")));
        }
        for wrong in ["", ".", "..", "a b", "a/b", "é", &"x".repeat(250)] {
            assert_eq!(path(&plain, wrong), None, "{wrong:?}");
        }
        assert_eq!(path(&TopicNames::plain(None), "a").unwrap(), "main/main/a");
    }
}
