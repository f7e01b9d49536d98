//! Topic names of clients that select no database. Kafka clients use them as topics, RESP clients as keys.
//!
//! | flags | valid names |
//! |---|---|
//! | none | `<namespace>.<database>.<topic>` |
//! | `--kafka-database` | also `<topic>` alone, in that database |
//! | `--kafka-plain-names` | every name that Kafka allows, in that database or in the user's own. RESP also takes full names |
//!
//! Errors don't reveal whether a topic exists to a user who may not describe it: the response is the same whether or
//! not the topic exists.

use crate::{AccessTarget, Action, Permissions};
use cluster::catalog::{CatalogState, MAX_NAME, MAX_TOPIC_NAME, ObjectKind, Scope, Topic, check_name};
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
    /// Every name is a plain name: it means a topic in the default database, even if it contains dots.
    Plain,
    /// A name with three parts whose first part is a declared namespace is a full name. Any other name is a plain name.
    /// Declaring a namespace can thus change what a name means, but that needs permissions on the whole store, which
    /// tenants lack.
    PlainOrFull,
}

/// Resolves the topic names that clients use (full, short or plain) to topics.
#[derive(Clone, Debug, Default)]
pub struct TopicNames {
    /// The namespace and database that short names refer to. Always set if plain names are used.
    pub(crate) database: Option<(String, String)>,
    form: NameForm,
}

impl TopicNames {
    /// Creates a resolver that accepts full names. If `database` is given, it also accepts short names, which refer to
    /// that database.
    pub fn new(database: Option<(String, String)>) -> Self {
        Self {
            database,
            form: NameForm::Parts,
        }
    }

    /// Creates a resolver for plain names in `database`, or in `main.main` if that is `None`. Other databases can't be
    /// reached.
    pub fn plain(database: Option<(String, String)>) -> Self {
        let (namespace, name) = DEFAULT_DATABASE;
        Self {
            database: database.or_else(|| Some((namespace.to_owned(), name.to_owned()))),
            form: NameForm::Plain,
        }
    }

    /// Accepts full names (`namespace.database.topic`) in addition to plain names, so that clients can reach other
    /// databases. Has no effect unless plain names are enabled.
    pub fn with_full_names(mut self) -> Self {
        if self.form == NameForm::Plain {
            self.form = NameForm::PlainOrFull;
        }
        self
    }

    /// Returns the name resolver for the users of `scope`. It differs from `self` only if plain names are enabled and
    /// `scope` is a database: names then refer to that database instead of the default database.
    pub fn for_scope(&self, state: &CatalogState, scope: Scope) -> Cow<'_, Self> {
        let own = self.plain_database().and_then(|_| {
            let database = state.database_by_id(scope.database()?)?;
            Some((
                state.namespace_by_id(database.namespace)?.name.clone(),
                database.name.clone(),
            ))
        });
        match own {
            Some(_) => Cow::Owned(Self {
                database: own,
                form: self.form,
            }),
            None => Cow::Borrowed(self),
        }
    }

    /// The namespace and database of plain names; `None` if plain names are not enabled.
    pub fn plain_database(&self) -> Option<&(String, String)> {
        self.database.as_ref().filter(|_| self.form != NameForm::Parts)
    }

    /// Resolves a topic name to its namespace, database and topic. The topic need not exist.
    pub fn parse<'a>(&'a self, state: &CatalogState, name: &'a str) -> Result<TopicPath<'a>, NameError> {
        let mut parts = name.splitn(3, '.');
        let full = match (self.form, parts.next(), parts.next(), parts.next()) {
            (NameForm::Plain, ..) => None,
            (NameForm::PlainOrFull, Some(namespace), ..) if state.namespace(namespace).is_none() => None,
            (_, Some(namespace), Some(database), Some(topic)) => Some((namespace, database, topic)),
            _ => None,
        };
        let short = || {
            self.database
                .as_ref()
                .map(|(namespace, database)| (&**namespace, &**database, name))
        };
        let (namespace, database, topic) = full.or_else(short).ok_or(NameError::Invalid)?;
        let is_valid = match self.form {
            NameForm::Parts => [namespace, database, topic].into_iter().all(is_part),
            NameForm::Plain | NameForm::PlainOrFull => check_name(ObjectKind::Topic, topic).is_ok(),
        };
        let path = TopicPath {
            namespace,
            database,
            topic,
        };
        is_valid.then_some(path).ok_or(NameError::Invalid)
    }

    /// Whether `name`, a valid topic name from a Kafka client, is a short or plain name rather than a full name.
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

    /// The name under which lists show the topic; `None` if no valid name refers to the topic.
    pub fn listed_name(&self, topic: &Topic) -> Option<String> {
        match self.form {
            NameForm::Plain => self.short_name(topic).map(str::to_owned),
            NameForm::Parts | NameForm::PlainOrFull => self.reaches(topic).then(|| topic.full_name()),
        }
    }

    /// Whether clients can refer to `topic` by any name that this resolver accepts.
    pub fn reaches(&self, topic: &Topic) -> bool {
        match self.form {
            NameForm::Parts => is_part(&topic.name),
            NameForm::Plain => self.short_name(topic).is_some(),
            NameForm::PlainOrFull => true,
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
    fn plain_names_are_kafkas_and_stay_in_one_database() {
        let plain = TopicNames::plain(shop());
        for name in ["a", "a.b", "bank.accounts.c", "...", ".a.", &"x".repeat(249)] {
            assert_eq!(path(&plain, name), Some(format!("shop/orders/{name}")));
        }
        for wrong in ["", ".", "..", "a b", "a/b", "é", &"x".repeat(250)] {
            assert_eq!(path(&plain, wrong), None, "{wrong:?}");
        }
        assert_eq!(path(&TopicNames::plain(None), "a").unwrap(), "main/main/a");
    }

    #[test]
    fn only_namespaces_decide_between_a_full_and_a_plain_name() {
        let both = TopicNames::plain(shop()).with_full_names();
        assert_eq!(path(&both, "bank.accounts.c.d").unwrap(), "bank/accounts/c.d");
        assert_eq!(path(&both, "bank.accounts").unwrap(), "shop/orders/bank.accounts");
        assert_eq!(path(&both, "bank.loans.c").unwrap(), "bank/loans/c");
        assert_eq!(path(&both, "db1.loans.c").unwrap(), "shop/orders/db1.loans.c");
    }
}
