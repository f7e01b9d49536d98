//! Authorization of Kafka requests.
//!
//! Kafka's operations on topics and groups are the [`Action`]s of the same names. Its ALTER and ALTER_CONFIGS on the
//! cluster are [`Action::Administer`].
//!
//! A response reveals the existence of a topic only to clients that may describe it. Other clients get
//! TOPIC_AUTHORIZATION_FAILED, whether the topic exists or not.

use super::call::KafkaCall;
use super::errors;
use auth::topic_names::TopicNames;
use auth::topic_names::{HidesTopic, NameError, TopicAccessError, TopicPath};
use auth::{AccessTarget, Action, Permissions};
use cluster::catalog::{Account, Operation, ResourceKind};
use cluster::catalog::{CatalogState, MAX_TOPIC_NAME, Requester, Scope, Topic};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::borrow::Cow;
use std::sync::Arc;
use uuid::Uuid;

/// Kafka's ALTER, CLUSTER_ACTION and ALTER_CONFIGS, as bits. Only owners of the store have them on the cluster.
const ADMINISTER_BITS: i32 = 1 << 7 | 1 << 9 | 1 << 11;

/// A code point that Unicode never assigns, so that no real name has it.
const NONCHARACTER: &str = "\u{10ffff}";

/// Encodes the operations that `may` allows on a resource of this kind as Kafka's bit field of authorized operations
/// (KIP-430).
fn bits(kind: ResourceKind, may: impl Fn(Action) -> bool) -> i32 {
    use Action::*;
    let allowed = [
        Read,
        Write,
        Create,
        Delete,
        Alter,
        Describe,
        DescribeConfigs,
        AlterConfigs,
    ]
    .into_iter()
    .filter(|action| may(*action));
    let operations = allowed
        .filter_map(Action::operation)
        .filter(|operation| kind.operations().contains(operation));
    operations.fold(0, |bits, operation| bits | 1 << operation as i8)
}

fn to_topic_name(name: String) -> TopicName {
    TopicName(StrBytes::from_string(name))
}

/// The caller's permissions according to one version of the catalog.
pub(crate) struct Access<'s> {
    call: &'s KafkaCall,
    state: &'s CatalogState,
    /// `None` if the caller's user was dropped or changed after the request began. The caller then has no permissions.
    permissions: Option<Permissions<'s>>,
    /// Resolves topic names as this caller uses them.
    pub names: Cow<'s, TopicNames>,
}

impl<'s> Access<'s> {
    pub(crate) fn new(call: &'s KafkaCall, state: &'s CatalogState) -> Self {
        let permissions = auth::permissions_of(state, &call.subject).ok();
        let names = match &permissions {
            Some(permissions) => call.shared.names.for_caller(state, permissions),
            None => Cow::Borrowed(&call.shared.names),
        };
        Self {
            call,
            state,
            permissions,
            names,
        }
    }

    pub(crate) fn state(&self) -> &'s CatalogState {
        self.state
    }

    pub(crate) fn may(&self, action: Action, on: AccessTarget<'_>) -> bool {
        self.permissions.as_ref().is_some_and(|s| s.may(action, on))
    }

    /// Whether a grant lets the caller list all groups of `group_scope`. As in Kafka, a grant to describe the cluster
    /// does, but only for the scope to which the caller's own groups belong. The caller's role is not considered.
    pub(crate) fn may_list_groups(&self, group_scope: Scope) -> bool {
        self.permissions.is_some_and(|permissions| {
            permissions.has_store_grant(Action::Describe)
                && self.names.group_scope_for(self.state, permissions.scope()) == group_scope
        })
    }

    /// Finds a topic by name and checks the permission to `action`. The name is validated before the permission is
    /// checked, so that a misconfigured client learns that its topic name is invalid.
    pub(crate) fn topic(&self, action: Action, name: &str) -> Result<&'s Arc<Topic>, ResponseError> {
        let names = &self.names;
        let found = names.resolve(self.state, self.permissions.as_ref(), action, name);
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

    /// Whether an invalid topic name gets the error "invalid topic" instead of "unknown topic". If clients use plain
    /// topic names, this follows Kafka, which reports invalid names only for Metadata and the config requests.
    /// Otherwise it is always true.
    fn reports_invalid(&self) -> bool {
        use ApiKey::{AlterConfigs, DescribeConfigs, IncrementalAlterConfigs, Metadata};
        let is_validated = matches!(
            self.call.api.key,
            Metadata | DescribeConfigs | AlterConfigs | IncrementalAlterConfigs
        );
        is_validated || self.names.plain_database().is_none()
    }

    /// Parses a topic name. The topic need not exist.
    pub(crate) fn parse<'n>(&'n self, name: &'n str) -> Result<TopicPath<'n>, NameError> {
        let parsed = self.names.parse(self.state, name);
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

    /// True if the caller would have the permission to `action` on a topic of this name.
    pub(crate) fn may_on_name(&self, action: Action, name: &str) -> bool {
        let names = &self.names;
        names.may_on_name(self.state, self.permissions.as_ref(), action, name)
    }

    /// Finds a topic by id and checks the permission to `action`. A client that knows the id knows that the topic
    /// exists, so the error may confirm it, as in Kafka.
    pub(crate) fn topic_by_id(&self, action: Action, id: Uuid) -> Result<&'s Arc<Topic>, ResponseError> {
        let topic = self.state.topic_by_uuid(id);
        let topic = topic.filter(|topic| self.names.reaches(self.state, topic));
        let topic = topic.ok_or(ResponseError::UnknownTopicId)?;
        if !self.may(action, AccessTarget::Topic(topic)) {
            return Err(self.refused(action, &topic.full_name(), ResponseError::TopicAuthorizationFailed));
        }
        Ok(topic)
    }

    /// The name to show for a topic in a listing, such as Metadata for all topics. `None` if listings leave it out.
    pub(crate) fn listed_name(&self, topic: &Topic) -> Option<TopicName> {
        self.names.listed_name(self.state, topic).map(to_topic_name)
    }

    /// The name to show for a topic that the request has reached by an id or through a group.
    pub(crate) fn name_of(&self, topic: &Topic) -> Option<TopicName> {
        self.names.name_of(self.state, topic).map(to_topic_name)
    }

    /// The name to show for a topic that the request gave by id. If the topic has two names, this is the one to which
    /// the connection subscribes.
    pub(crate) fn subscribed_name(&self, topic: &Topic) -> Option<TopicName> {
        let names = self
            .names
            .short_name(topic)
            .map(str::to_owned)
            .into_iter()
            .chain([topic.full_name()]);
        let means_it = |name: &String| {
            self.names
                .topic(self.state, name)
                .is_ok_and(|named| named.id == topic.id)
        };
        let mut subscribed = names.filter(|name| self.call.peer.subscribed.contains(name) && means_it(name));
        subscribed.next().map(to_topic_name).or_else(|| self.name_of(topic))
    }

    /// Checks that a new topic at `path` would hide no other topic.
    pub(crate) fn check_new(&self, path: TopicPath<'_>) -> Result<(), HidesTopic> {
        let names = &self.call.shared.names;
        self.permissions
            .map_or(Ok(()), |creator| names.check_new(self.state, &creator, path))
    }

    /// The resolver with which the caller reads the names that the clients of `scope` use.
    pub(crate) fn names_of(&self, scope: Scope) -> Cow<'s, TopicNames> {
        let user = self.permissions.as_ref().and_then(Permissions::user);
        self.call.shared.names.for_scope(self.state, scope, user)
    }

    /// Identifies the caller in a catalog command. The command fails if the caller's permissions change before the
    /// command is applied.
    pub(crate) fn requester(&self) -> Requester {
        Requester::from(self.permissions.as_ref().and_then(Permissions::user))
    }

    /// Finds a topic of a produce or a fetch: by `id` from version 13 on, and by `name` before.
    pub(crate) fn topic_of(&self, action: Action, name: &str, id: Uuid) -> Result<&'s Arc<Topic>, ResponseError> {
        match self.call.version {
            13.. => self.topic_by_id(action, id),
            _ => self.topic(action, name),
        }
    }

    /// Fails if the caller has no permission to `action` on the whole store.
    pub(crate) fn store(&self, action: Action) -> Result<(), ResponseError> {
        if !self.may(action, AccessTarget::Store) {
            return Err(self.refused(action, "the store", ResponseError::ClusterAuthorizationFailed));
        }
        Ok(())
    }

    /// True if the caller may perform `action` on what it sees as its Kafka cluster. That is the whole store or, with
    /// plain names, the database to which the caller's user belongs.
    fn may_on_cluster(&self, action: Action) -> bool {
        let has_own_cluster = self.names.plain_database().is_some() && self.scope().database().is_some();
        self.may(action, AccessTarget::Store)
            || has_own_cluster
                && self
                    .permissions
                    .is_some_and(|permissions| permissions.may_on_own_scope(action))
    }

    /// Fails unless the caller may perform `action` on the scope that the caller sees as its Kafka cluster. Use this
    /// check instead of [`Self::store`] if the response shows nothing of other tenants.
    pub(crate) fn cluster(&self, action: Action) -> Result<(), ResponseError> {
        if self.may_on_cluster(action) {
            Ok(())
        } else {
            self.store(action)
        }
    }

    /// True if the caller has the permission to `action` on the group of this id in `group_scope`.
    ///
    /// Many ids that are not UTF-8 are repaired to the same id, so a grant that names this id does not cover them. They
    /// need a permission that does not depend on the replaced characters: a role, or a grant on a prefix before them.
    pub(crate) fn may_group(&self, action: Action, group_scope: Scope, group: &str) -> bool {
        let names = &self.call.shared.names;
        let may = |id: &str| {
            self.permissions
                .is_some_and(|permissions| permissions.may_group(action, group_scope, id, names))
        };
        may(group) && (!self.call.has_repaired(group) || may(&group.replace(char::REPLACEMENT_CHARACTER, NONCHARACTER)))
    }

    /// True if the caller has the permission to `action` on anything.
    pub(crate) fn may_somewhere(&self, action: Action) -> bool {
        self.permissions.is_some_and(|permissions| {
            permissions.may_on_own_scope(action) || permissions.may_within(action, Scope::Store)
        })
    }

    /// The database, namespace or store to which the caller's user belongs.
    pub(crate) fn scope(&self) -> Scope {
        self.permissions
            .map(|permissions| permissions.scope())
            .unwrap_or_default()
    }

    /// The account that is charged for what the caller stores.
    pub(crate) fn account(&self) -> Account {
        self.permissions
            .map(|permissions| permissions.account())
            .unwrap_or_default()
    }

    /// The topics of a listing. Permissions are not checked.
    pub(crate) fn named_topics(&self) -> impl Iterator<Item = &'s Arc<Topic>> {
        self.state.topics().filter(|topic| self.listed_name(topic).is_some())
    }

    /// The allowed operations on a topic, as Kafka's bit field.
    pub(crate) fn topic_operations(&self, topic: &Topic) -> i32 {
        bits(ResourceKind::Topic, |action| {
            self.may(action, AccessTarget::Topic(topic))
        })
    }

    /// The allowed operations on the cluster, as Kafka's bit field.
    pub(crate) fn cluster_operations(&self) -> i32 {
        let administers = if self.may(Action::Administer, AccessTarget::Store) {
            ADMINISTER_BITS
        } else {
            0
        };
        let writes = i32::from(self.may_somewhere(Action::Write)) << Operation::IdempotentWrite as i8;
        bits(ResourceKind::Store, |action| self.may_on_cluster(action)) | administers | writes
    }

    /// The allowed operations on a group, as Kafka's bit field.
    pub(crate) fn group_operations(&self, group_scope: Scope, group: &str) -> i32 {
        bits(ResourceKind::Group, |action| self.may_group(action, group_scope, group))
    }

    /// Writes a denial of `action` on the group `name` to the audit log, with the grant that is missing.
    pub(crate) fn refused_group(&self, action: Action, name: &str) {
        let what = self
            .permissions
            .map(|permissions| permissions.refused_group(action, name));
        self.refused(
            action,
            what.as_deref().unwrap_or(name),
            ResponseError::GroupAuthorizationFailed,
        );
    }

    /// Refuses a topic in which no group of `group_scope` may have offsets.
    pub(crate) fn check_in_group_scope(&self, group_scope: Scope, topic: &Topic) -> Result<(), ResponseError> {
        if !self.call.shared.names.is_in_group_scope(self.state, group_scope, topic) {
            let what = format!("{} in a group of another database", topic.full_name());
            return Err(self.refused(Action::Read, &what, ResponseError::TopicAuthorizationFailed));
        }
        Ok(())
    }

    /// Writes a denial to the audit log, and returns `error`. Also records the version of the permissions, so that
    /// `barrier::after` can check that the denial was not based on outdated permissions.
    pub(crate) fn refused(&self, action: Action, what: &str, error: ResponseError) -> ResponseError {
        let call = self.call;
        let permissions_version = self.state.progress().permissions_version;
        call.peer.denied_at_version.lock().get_or_insert(permissions_version);
        if call.peer.refusals.is_new((call.api.key as i16, what)) {
            let line = format!("{:?}: {action:?} {what}", call.api.key);
            call.shared
                .auth
                .audit()
                .refused(&call.subject, &call.peer.origin(), &line);
        }
        error
    }
}
