//! Converts Kafka's ACLs into grants. An ACL blocks the migration if grants can't reproduce its effect on access to
//! records.

use crate::review::{Destination, Review, is_from};
use auth::topic_names::TopicNames;
use cluster::catalog::identifier::{Identifier, Quoted};
use cluster::catalog::{
    CatalogCommand, CatalogState, Grant, Grants, ObjectKind, Operation, PasswordHash, ResourceKind, Role, Scope, User,
    check_name, check_subject,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::protocol::StrBytes;
use migration_api::SourceAcl;
use std::sync::Arc;
use storage::ids::DatabaseId;

/// Kafka's code for the ACL permission type ALLOW.
const ALLOW: i8 = 3;
/// Kafka's code for the ACL pattern type PREFIXED.
const PREFIXED: i8 = 4;
const RESOURCE_TYPES: &str = "unknown any topic group cluster transactional-id delegation-token user";
const OPERATIONS: &str = "Unknown Any All Read Write Create Delete Alter Describe ClusterAction DescribeConfigs \
    AlterConfigs IdempotentWrite CreateTokens DescribeTokens TwoPhaseCommit";

/// Converts the Kafka cluster's ACLs into grants, and adds them to `review`. Also adds a message for each ACL that
/// blocks the migration or is left out.
pub(crate) fn review(review: &mut Review, state: CatalogState, names: &TopicNames, database: DatabaseId) {
    let source = review.source.clone();
    let hidden = state.running_restores().flat_map(|restore| &restore.topics);
    let others = state
        .topics_in(database)
        .chain(hidden.filter_map(|(_, id)| state.topic_by_id(*id)))
        .filter(|topic| !is_from(topic, &source.scope.cluster));
    let mut trial = AclTrial {
        other_topics: others.map(|topic| topic.full_name()).collect(),
        review,
        state,
        names,
        database: Scope::Database(database),
    };
    trial.note_roles();
    for acl in &source.acls {
        if !has_counterpart(acl) {
            let line = format!(
                "{}: it is left out, because the store has no such permission",
                describe(acl)
            );
            trial.review.findings.differs.push(line);
        } else if let Err(why) = trial.add(acl) {
            trial.review.findings.blocks.push(format!(
                "{}: {why}. Or set acls = false, and GRANT the permissions yourself",
                describe(acl)
            ));
        }
    }
}

/// Returns a message for each user whose existing grants allow more on a migrating topic than the user's Kafka ACLs do.
pub(crate) fn earlier_grants(review: &Review, state: &CatalogState) -> Vec<String> {
    let topics: Vec<String> = review.topics.iter().map(|topic| topic.path.join(".")).collect();
    let prefix = review.destination.prefix();
    let mut lines = Vec::new();
    for user in state.users() {
        if user.role >= Role::Editor || !prefix.starts_with(&state.name_prefix(user.scope)) {
            continue;
        }
        let migrated = migrated_grants(review, &user.name);
        let wider = user.grants.iter().find_map(|grant| {
            let topic = topics.iter().find(|topic| opens(&grant, topic, &migrated))?;
            Some((grant.operation, topic))
        });
        if let Some((operation, topic)) = wider {
            lines.push(format!(
                "user {}: a grant in the store allows it {operation} on {topic}, and no migrating ACL does; to prevent \
                 that, REVOKE or narrow the grant",
                user.name
            ));
        }
    }
    lines
}

fn migrated_grants(review: &Review, name: &str) -> Grants {
    let mut migrated: Vec<Grant> = Vec::new();
    for (_, command) in &review.grants {
        if let CatalogCommand::Grant { user, grants } = command
            && user.name == name
        {
            migrated.extend_from_slice(grants);
        }
    }
    migrated.into()
}

/// Whether `grant` allows an operation on `topic` that the grants in `others` do not allow. `topic` is a full name.
fn opens(grant: &Grant, topic: &str, others: &Grants) -> bool {
    let resource = &grant.resource;
    let is_covered = topic == resource.name || (resource.is_prefix && topic.starts_with(&resource.name));
    resource.kind == ResourceKind::Topic && is_covered && !others.allow(grant.operation, ResourceKind::Topic, topic)
}

/// Returns a message for each Kafka ACL whose user lacks the matching grant in the store.
pub(crate) fn missing_grants(state: &CatalogState, to: &Destination, acls: &[SourceAcl]) -> Vec<String> {
    let names = to.names();
    let has_grant = |acl: &SourceAcl| {
        let user = user_of(state, acl.principal.strip_prefix("User:")?)?;
        let grant = kafka::grant_of_acl(user, &creation(acl), state, &names).ok()?;
        Some(
            user.grants
                .allow(grant.operation, grant.resource.kind, grant.resource.name),
        )
    };
    acls.iter()
        .filter(|acl| has_counterpart(acl) && has_grant(acl) != Some(true))
        .map(|acl| {
            format!(
                "{}: the store has no such grant; GRANT it if it is needed",
                describe(acl)
            )
        })
        .collect()
}

/// The user that a Kafka principal names. For a client certificate, Kafka's `name` is the certificate's subject.
fn user_of<'s>(state: &'s CatalogState, name: &str) -> Option<&'s Arc<User>> {
    state.user(name).or_else(|| state.user_with_subject(name))
}

/// Suggests a free user name for the subject of a certificate: its common name, if possible.
fn name_for_subject(state: &CatalogState, subject: &str) -> String {
    let common_name = subject.split(',').find_map(|attribute| attribute.strip_prefix("CN="));
    let base = common_name.filter(|name| check_name(ObjectKind::User, &format!("{name}_00000")).is_ok());
    let base = base.unwrap_or("client");
    let mut name = base.to_owned();
    for number in 2.. {
        if state.user(&name).is_none() {
            break;
        }
        name = format!("{base}_{number}");
    }
    name
}

/// Whether the store has a permission that matches the ACL. False for transactions, delegation tokens, and the
/// administration of brokers.
fn has_counterpart(acl: &SourceAcl) -> bool {
    ResourceKind::from_repr(acl.resource_type).is_some_and(|kind| {
        let operation = Operation::from_repr(acl.operation);
        acl.permission != ALLOW || operation.is_some_and(|operation| kind.operations().contains(&operation))
    })
}

fn describe(acl: &SourceAcl) -> String {
    let word = |words: &'static str, code: i8| words.split(' ').nth(code as usize).unwrap_or("unknown");
    format!(
        "ACL {} {} {} on {}{} {} from host {}",
        if acl.permission == ALLOW { "ALLOW" } else { "DENY" },
        acl.principal,
        word(OPERATIONS, acl.operation),
        word(RESOURCE_TYPES, acl.resource_type),
        if acl.pattern_type == PREFIXED { " prefix" } else { "" },
        acl.resource_name,
        acl.host
    )
}

fn creation(acl: &SourceAcl) -> AclCreation {
    AclCreation::default()
        .with_resource_type(acl.resource_type)
        .with_resource_name(StrBytes::from_string(acl.resource_name.clone()))
        .with_resource_pattern_type(acl.pattern_type)
        .with_host(StrBytes::from_string(acl.host.clone()))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission)
}

struct AclTrial<'r> {
    review: &'r mut Review,
    /// A copy of the catalog with the grants converted so far. If an ACL names a user who does not exist in the store,
    /// the copy has a placeholder for that user.
    state: CatalogState,
    names: &'r TopicNames,
    database: Scope,
    /// The full names of the store's topics that do not come from this Kafka cluster, but that a converted ACL could
    /// match by accident. These are the other topics of the destination database, and the topics that are being
    /// restored.
    other_topics: Vec<String>,
}

impl AclTrial<'_> {
    fn note_roles(&mut self) {
        for user in self.state.users() {
            if user.role != Role::None && !user.owns_store() && self.state.is_within(self.database, user.scope) {
                self.review.findings.differs.push(format!(
                    "user {}: its role {} opens all migrated topics to it without an ACL; the role none prevents that",
                    user.name,
                    <&str>::from(user.role)
                ));
            }
        }
    }

    /// Converts an ACL into a grant, and adds it to the grants that the migration will make. An error says why the ACL
    /// blocks the migration, and how to fix that.
    fn add(&mut self, acl: &SourceAcl) -> Result<(), String> {
        let user = self.user(&acl.principal)?;
        let names = self.review.destination.names();
        let grant = kafka::grant_of_acl(&user, &creation(acl), &self.state, &names)?;
        if let Some(topic) = self.opened_topic(&user, &grant) {
            return Err(format!(
                "it would also give access to the store's topic {topic}: narrow it, or GRANT that permission first \
                 if you want it"
            ));
        }
        let creates_any = grant.resource.kind == ResourceKind::Store && grant.operation == Operation::Create;
        if creates_any && user.role < Role::Editor && user.scope != self.database {
            self.review.findings.differs.push(format!(
                "{}: it also allows new topics in other databases; to prevent that, declare the user ON this one",
                describe(acl)
            ));
        }
        let command = CatalogCommand::Grant {
            user: (&*user).into(),
            grants: vec![grant],
        };
        self.state.apply(command.clone()).map_err(|error| error.to_string())?;
        self.review.grants.push((format!("move in {}", describe(acl)), command));
        Ok(())
    }

    /// Finds a topic of the store that is not from Kafka, and on which `grant` would give the user a new permission.
    fn opened_topic(&self, user: &User, grant: &Grant) -> Option<&String> {
        if user.role >= Role::Editor {
            return None;
        }
        self.other_topics.iter().find(|name| opens(grant, name, &user.grants))
    }

    fn user(&mut self, principal: &str) -> Result<Arc<User>, String> {
        let name = principal.strip_prefix("User:").unwrap_or_default();
        let is_subject = check_subject(name).is_ok();
        if !is_subject && check_name(ObjectKind::User, name).is_err() {
            return Err(
                "the store can't have such a user: give the ACL to users with names like User:billing".to_owned(),
            );
        }
        if user_of(&self.state, name).is_none() {
            self.add_stand_in(name, is_subject)?;
        }
        match user_of(&self.state, name) {
            Some(user) if user.owns_store() || self.reaches_migration(user.scope) => Ok(user.clone()),
            _ => Err(format!(
                "the store's user {name} has other topics or groups under these names: drop it, and declare it again"
            )),
        }
    }

    /// Whether users who are confined to `scope` can access the migrated topics and groups by the names that these had
    /// in Kafka.
    fn reaches_migration(&self, scope: Scope) -> bool {
        self.state.is_within(self.database, scope)
            && self.names.group_scope_for(&self.state, scope) == self.review.group_scope
    }

    /// Reports a user that an ACL names but the store lacks, and adds a placeholder user to the copy of the catalog.
    /// The user is thus reported only once, and its other ACLs can still be checked.
    fn add_stand_in(&mut self, principal: &str, is_subject: bool) -> Result<(), String> {
        let to = &self.review.destination;
        let (scope, on) = if self.reaches_migration(Scope::Store) {
            (Scope::Store, String::new())
        } else {
            let on = format!(" ON {}.{}", Identifier(&to.namespace), Identifier(&to.database));
            (self.database, on)
        };
        let blocks = &mut self.review.findings.blocks;
        if self.state.is_open() {
            blocks
                .push("ACLs: the store has no users; declare its owner first, and name that user in [move]".to_owned());
        }
        let (name, reason, credential) = if is_subject {
            let name = name_for_subject(&self.state, principal);
            (
                name,
                "no user has this subject",
                format!("SUBJECT {}", Quoted(principal)),
            )
        } else {
            let credential = "PASSWORD '<password>'".to_owned();
            (
                principal.to_owned(),
                "its password can't be read from Kafka",
                credential,
            )
        };
        blocks.push(format!(
            "user {principal}: it has ACLs, and {reason}. Run: DEFINE USER {}{on} ROLE none {credential};",
            Identifier(&name)
        ));
        let define = CatalogCommand::DefineUser {
            name,
            subject: is_subject.then(|| principal.to_owned()),
            if_not_exists: false,
            only_first: false,
            scope: self.state.name_of_scope(scope).ok_or("the database is not declared")?,
            role: Role::None,
            hash: PasswordHash::none(),
        };
        self.state.apply(define).map(drop).map_err(|error| error.to_string())
    }
}
