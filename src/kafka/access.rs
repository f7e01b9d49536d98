//! Authorization of Kafka requests.
//!
//! | Kafka | tessaridb |
//! |---|---|
//! | topic DESCRIBE, DESCRIBE_CONFIGS | [`Action::Describe`] on the topic |
//! | topic READ, WRITE | [`Action::Read`], [`Action::Write`] on the topic |
//! | topic CREATE | [`Action::Declare`] on its database |
//! | topic ALTER, ALTER_CONFIGS, DELETE | [`Action::Declare`] on the topic |
//! | group DESCRIBE, READ | [`Action::Read`] on anything in the namespace that coordinates the group |
//! | group DELETE | [`Action::Declare`] there |
//! | cluster DESCRIBE, DESCRIBE_CONFIGS | [`Action::Describe`] on the store |
//! | cluster IDEMPOTENT_WRITE | [`Action::Write`] on anything |
//!
//! A response reveals the existence of a topic only to clients that may describe it. For others, any
//! name is answered with TOPIC_AUTHORIZATION_FAILED.

use super::call::KafkaCall;
use super::errors;
use auth::topic_names::{NameError, TopicAccessError, TopicPath};
use auth::{AccessRights, AccessTarget, Action};
use cluster::catalog::{CatalogState, MAX_TOPIC_NAME, Requester, Scope, Topic};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use storage::ids::NamespaceId;
use uuid::Uuid;

/// Kafka's codes for operations.
pub(super) mod operation {
    pub const ALL: i8 = 2;
    pub const READ: i8 = 3;
    pub const WRITE: i8 = 4;
    pub const CREATE: i8 = 5;
    pub const DELETE: i8 = 6;
    pub const ALTER: i8 = 7;
    pub const DESCRIBE: i8 = 8;
    pub const CLUSTER_ACTION: i8 = 9;
    pub const DESCRIBE_CONFIGS: i8 = 10;
    pub const ALTER_CONFIGS: i8 = 11;
    pub const IDEMPOTENT_WRITE: i8 = 12;
    pub const HIGHEST: i8 = 14;
}
use operation::*;

/// The allowed operations as a bit field (KIP-430).
fn bits(operations: &[(bool, &[i8])]) -> i32 {
    let allowed = operations.iter().filter(|(may, _)| *may);
    allowed
        .flat_map(|(_, codes)| *codes)
        .fold(0, |bits, code| bits | 1 << code)
}

/// The caller's rights in one view of the catalog.
pub(crate) struct Access<'s> {
    call: &'s KafkaCall,
    state: &'s CatalogState,
    /// `None`: the user has changed since the request was admitted, so the caller has no rights.
    access_rights: Option<AccessRights<'s>>,
}

impl<'s> Access<'s> {
    pub(crate) fn new(call: &'s KafkaCall, state: &'s CatalogState) -> Self {
        Self {
            call,
            state,
            access_rights: auth::access_rights(state, &call.subject).ok(),
        }
    }

    pub(crate) fn state(&self) -> &'s CatalogState {
        self.state
    }

    pub(crate) fn may(&self, action: Action, on: AccessTarget<'_>) -> bool {
        self.access_rights.as_ref().is_some_and(|s| s.may(action, on))
    }

    /// Finds a topic by name and checks the right to `action`. An invalid name is reported first,
    /// to point out a wrong client configuration.
    pub(crate) fn topic(&self, action: Action, name: &str) -> Result<&'s Arc<Topic>, ResponseError> {
        let names = &self.call.shared.names;
        let found = names.resolve(self.state, self.access_rights.as_ref(), action, name);
        found.map_err(|error| match error {
            TopicAccessError::Name(error) => {
                if error == NameError::Invalid {
                    self.invalid(name);
                }
                errors::name(if self.reports_invalid() {
                    error
                } else {
                    NameError::Unknown
                })
            }
            TopicAccessError::Forbidden => self.refused(action, name, ResponseError::TopicAuthorizationFailed),
        })
    }

    /// Whether an invalid name gets an error of its own. With plain names, only where Kafka validates names.
    fn reports_invalid(&self) -> bool {
        use ApiKey::{AlterConfigs, DescribeConfigs, IncrementalAlterConfigs, Metadata};
        let is_validated = matches!(
            self.call.api.key,
            Metadata | DescribeConfigs | AlterConfigs | IncrementalAlterConfigs
        );
        is_validated || self.call.shared.names.plain_database().is_none()
    }

    /// Parses a topic name. The topic need not exist.
    pub(crate) fn parse<'n>(&'n self, name: &'n str) -> Result<TopicPath<'n>, NameError> {
        let parsed = self.call.shared.names.parse(self.state, name);
        if parsed.is_err() {
            self.invalid(name);
        }
        parsed
    }

    /// Logs an invalid topic name, because most clients show only an error code.
    pub(crate) fn invalid(&self, name: &str) {
        let call = self.call;
        call.shared.invalid_names_log.log_limited(|more| {
            let name: String = name.chars().take(MAX_TOPIC_NAME).collect();
            let client = call.client_id.as_deref().unwrap_or_default();
            tracing::warn!(
                ?name,
                ?client,
                remote = %call.peer.remote,
                more,
                "a client uses an invalid topic name: {}",
                NameError::Invalid
            );
        });
    }

    /// True if the caller would have the right to `action` on a topic of this name. The existing part of the path
    /// decides.
    pub(crate) fn may_where(&self, action: Action, name: &str) -> bool {
        let names = &self.call.shared.names;
        names.may_where(self.state, self.access_rights.as_ref(), action, name)
    }

    /// Finds a topic by id and checks the right to `action`. A client that knows the id knows that the topic
    /// exists, so the error may confirm it, as in Kafka.
    pub(crate) fn topic_by_id(&self, action: Action, id: Uuid) -> Result<&'s Arc<Topic>, ResponseError> {
        let topic = self.state.topic_by_uuid(id);
        let topic = topic.filter(|topic| self.call.shared.names.reaches(topic));
        let topic = topic.ok_or(ResponseError::UnknownTopicId)?;
        if !self.may(action, AccessTarget::Topic(topic)) {
            return Err(self.refused(action, &topic.full_name(), ResponseError::TopicAuthorizationFailed));
        }
        Ok(topic)
    }

    /// The name of a topic that the request does not name; `None` if the topic is hidden on this port.
    pub(crate) fn listed_name(&self, topic: &Topic) -> Option<TopicName> {
        let name = self.call.shared.names.listed_name(topic)?;
        Some(TopicName(StrBytes::from_string(name)))
    }

    /// The name of a topic that the request names by id: the one that the connection subscribes to, if any.
    pub(crate) fn subscribed_name(&self, topic: &Topic) -> Option<TopicName> {
        let short = self.call.shared.names.short_name(topic);
        match short.filter(|name| self.call.peer.subscribed.has_short(name)) {
            Some(name) => Some(TopicName(StrBytes::from_string(name.to_owned()))),
            None => self.listed_name(topic),
        }
    }

    /// The caller, for a command that must fail if its rights change meanwhile.
    pub(crate) fn requester(&self) -> Requester {
        Requester::from(self.access_rights.as_ref().and_then(AccessRights::user))
    }

    /// Finds a topic of a produce or a fetch. From version 13 on, these name topics by id.
    pub(crate) fn topic_of(&self, action: Action, name: &str, id: Uuid) -> Result<&'s Arc<Topic>, ResponseError> {
        match self.call.version {
            13.. => self.topic_by_id(action, id),
            _ => self.topic(action, name),
        }
    }

    /// Fails if the caller has no right to `action` on the whole store.
    pub(crate) fn cluster(&self, action: Action) -> Result<(), ResponseError> {
        if !self.may(action, AccessTarget::Store) {
            return Err(self.refused(action, "the store", ResponseError::ClusterAuthorizationFailed));
        }
        Ok(())
    }

    /// Fails if the caller has no right to `action` on anything in the namespace that coordinates
    /// the group. `None`: no namespace does yet.
    pub(crate) fn group(
        &self,
        action: Action,
        group: &str,
        namespace: Option<NamespaceId>,
    ) -> Result<(), ResponseError> {
        if !self.may_somewhere(action, namespace) {
            return Err(self.refused(action, group, ResponseError::GroupAuthorizationFailed));
        }
        Ok(())
    }

    /// True if the caller has the right to `action` on anything in the namespace, or in the store.
    pub(crate) fn may_somewhere(&self, action: Action, namespace: Option<NamespaceId>) -> bool {
        let on = AccessTarget::of_scope(self.state, namespace.map_or(Scope::Store, Scope::Namespace));
        let access_rights = self.access_rights.as_ref().zip(on);
        access_rights.is_some_and(|(access_rights, on)| access_rights.may_within(action, on))
    }

    /// The namespace of the user's scope; `None` if that is the whole store.
    pub(crate) fn scope(&self) -> Option<NamespaceId> {
        match self.access_rights.as_ref()?.user()?.scope {
            Scope::Store => None,
            Scope::Namespace(id) => Some(id),
            Scope::Database(id) => self.state.database_by_id(id).map(|d| d.namespace),
        }
    }

    /// The allowed operations on a topic, as Kafka's bit field.
    pub(crate) fn topic_operations(&self, topic: &Topic) -> i32 {
        let may = |action| self.may(action, AccessTarget::Topic(topic));
        bits(&[
            (may(Action::Describe), &[DESCRIBE, DESCRIBE_CONFIGS]),
            (may(Action::Read), &[READ]),
            (may(Action::Write), &[WRITE]),
            (may(Action::Declare), &[CREATE, DELETE, ALTER, ALTER_CONFIGS]),
        ])
    }

    /// The allowed operations on the whole store, as Kafka's bit field.
    pub(crate) fn cluster_operations(&self) -> i32 {
        let may = |action| self.may(action, AccessTarget::Store);
        bits(&[
            (may(Action::Describe), &[DESCRIBE, DESCRIBE_CONFIGS]),
            (may(Action::Declare), &[CREATE]),
            (may(Action::Administer), &[ALTER, ALTER_CONFIGS, CLUSTER_ACTION]),
            (self.may_somewhere(Action::Write, None), &[IDEMPOTENT_WRITE]),
        ])
    }

    /// The allowed operations on a group of the namespace, as Kafka's bit field.
    pub(crate) fn group_operations(&self, namespace: Option<NamespaceId>) -> i32 {
        let may = |action| self.may_somewhere(action, namespace);
        bits(&[
            (may(Action::Read), &[READ, DESCRIBE, DESCRIBE_CONFIGS]),
            (may(Action::Declare), &[DELETE, ALTER_CONFIGS]),
        ])
    }

    /// Writes a denial to the audit log and returns `error`.
    pub(crate) fn refused(&self, action: Action, what: &str, error: ResponseError) -> ResponseError {
        let call = self.call;
        call.peer.refusals.log_once(call.api.key as i16, what, || {
            let line = format!("{:?}: {action:?} {what}", call.api.key);
            call.shared
                .auth
                .audit()
                .refused(&call.subject, &call.peer.origin(), &line);
        });
        error
    }
}
