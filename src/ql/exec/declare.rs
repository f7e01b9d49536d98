//! Converts declarations to catalog commands, and checks the caller's permissions for them. A declaration may stand
//! alone, or be grouped with others by BEGIN and COMMIT.

use super::super::ast::{Administration, AlterUserClause, Credential, Declaration, SecretText};
use super::super::error::ErrorKind;
use super::check_writable;
use super::compaction::topic_changes;
use super::grants;
use super::permissions::StatementPermissions;
use super::permissions::path;
use crate::ast::Statement;
use crate::ast::{Consume, ConsumeStep, QueueStatement, Read, ResetGroup, TrimTopic};
use crate::topic_clauses::new_topic;
use auth::Auth;
use auth::topic_names::{TopicPath, is_part};
use auth::{AccessTarget, Action, parse_hash};
use broker::Broker;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::identifier::Quoted;
use cluster::catalog::{
    self, CatalogCommand, CatalogState, MemberChange, MemberCommand, MemberPhase, PasswordHash, Requester, Role,
    ScopeName, TopicChange, TopicSpec, User, UserRef,
};
use cluster::membership::{address_command, check_roles, drop_command};
use std::sync::Arc;
use storage::clock::own_ms;
use storage::ids::RangeId;
use uuid::Uuid;

/// The declarations since BEGIN.
pub(super) struct DeclarationGroup {
    /// The user who ran BEGIN, on whose behalf the declarations are proposed.
    pub(super) by: Requester,
    pub(super) commands: Vec<CatalogCommand>,
    /// A copy of the catalog with `commands` applied. Later declarations are validated against it.
    pub(super) pending: CatalogState,
    /// The catalog at BEGIN.
    before: Arc<CatalogState>,
    /// The lines for the audit log, which are written once the declarations are applied.
    pub(super) audit_lines: Vec<String>,
}

impl DeclarationGroup {
    pub(super) fn begin(by: Requester, view: Arc<CatalogState>) -> Self {
        Self {
            by,
            commands: Vec::new(),
            pending: (*view).clone(),
            before: view,
            audit_lines: Vec::new(),
        }
    }

    /// Adds a declaration after validating it.
    pub(super) fn add(&mut self, mut command: CatalogCommand, audit_line: String) -> Result<(), ErrorKind> {
        // A topic that was declared since BEGIN gets its final id only at COMMIT. Until then, neither it nor its queues
        // can be altered or dropped, because these commands refer to the id.
        let topic = match &command {
            CatalogCommand::AlterTopic { topic, .. }
            | CatalogCommand::DropTopic { topic }
            | CatalogCommand::AlterQueues { topic, .. } => Some(*topic),
            CatalogCommand::DropQueues(queues) => queues.first().map(|(topic, _)| *topic),
            _ => None,
        };
        if topic.is_some_and(|topic| self.before.topic_by_id(topic).is_none()) {
            return Err(ErrorKind::InvalidGroup(
                "a topic declared since BEGIN cannot be altered or dropped before COMMIT",
            ));
        }
        // A user that was declared since BEGIN gets its final id only at COMMIT, so refer to that user by name. This is
        // safe because the declarations are applied atomically, so no other user can take the name in between.
        if let CatalogCommand::AlterUser { user, .. }
        | CatalogCommand::DropUser { user }
        | CatalogCommand::Grant { user, .. }
        | CatalogCommand::Revoke { user, .. } = &mut command
        {
            let before = self.before.user(&user.name).map(|before| before.id);
            user.id = user.id.filter(|id| before == Some(*id));
        }
        self.pending.apply(command.clone())?;
        self.commands.push(command);
        self.audit_lines.push(audit_line);
        Ok(())
    }
}

impl StatementPermissions<'_> {
    /// Checks the caller's permissions for a declaration, and converts the declaration to a catalog command.
    pub(super) fn declare(&self, declaration: Declaration) -> Result<CatalogCommand, ErrorKind> {
        // Returns the selected namespace, if the caller may declare databases in it.
        let namespace = |database: &str| {
            let namespace = self.selected_namespace()?;
            self.may(Action::Declare, AccessTarget::Namespace(namespace), database)?;
            Ok::<_, ErrorKind>(namespace.name.clone())
        };
        Ok(match declaration {
            Declaration::DefineNamespace {
                if_not_exists,
                name,
                settings,
            } => {
                self.may(Action::Declare, AccessTarget::Store, &name)?;
                CatalogCommand::DefineNamespace {
                    name,
                    if_not_exists,
                    replication: settings.replication.flatten(),
                    acknowledge: settings.acknowledge.unwrap_or_default(),
                }
            }
            Declaration::AlterNamespace { name, settings } => {
                self.may(Action::Declare, AccessTarget::Namespace(self.namespace(&name)?), &name)?;
                CatalogCommand::AlterNamespace {
                    name,
                    replication: settings.replication,
                    acknowledge: settings.acknowledge,
                }
            }
            Declaration::DefaultRetention { namespace, ms } => {
                match &namespace {
                    Some(name) => self.may(Action::Declare, AccessTarget::Namespace(self.namespace(name)?), name)?,
                    None => self.may(Action::Declare, AccessTarget::Store, "the store")?,
                }
                CatalogCommand::SetDefaultRetention { namespace, ms }
            }
            Declaration::DropNamespace(name) => {
                self.may(Action::Declare, AccessTarget::Store, &name)?;
                CatalogCommand::DropNamespace { name }
            }
            Declaration::DefineDatabase { if_not_exists, name } => CatalogCommand::DefineDatabase {
                namespace: namespace(&name)?,
                name,
                if_not_exists,
            },
            Declaration::DropDatabase(name) => CatalogCommand::DropDatabase {
                namespace: namespace(&name)?,
                name,
            },
            Declaration::DefineTopic {
                if_not_exists,
                name,
                by,
                clauses,
            } => {
                let (namespace, database) = self.database_of(&name)?;
                self.may(Action::Create, path(namespace, database, &name), &name.plain())?;
                self.check_new_topic([&namespace.name, &database.name, &name.name])?;
                self.check_min_replicas(&namespace.name, &clauses)?;
                CatalogCommand::DefineTopic {
                    namespace: namespace.name.clone(),
                    database: database.name.clone(),
                    name: name.name,
                    if_not_exists,
                    spec: TopicSpec {
                        by: by.flatten(),
                        ..new_topic(&clauses)
                    },
                    uuid: Uuid::new_v4(),
                    now_ms: own_ms(),
                }
            }
            Declaration::AlterTopic { name, clauses } => {
                let action = match clauses[..] {
                    [TopicChange::Partitions(_)] => Action::Alter,
                    _ => Action::AlterConfigs,
                };
                let topic = self.topic(&name, action)?;
                if clauses
                    .iter()
                    .any(|clause| matches!(clause, TopicChange::Partitions(_)))
                {
                    self.topic(&name, Action::Alter)?;
                }
                self.check_min_replicas(&topic.namespace_name, &clauses)?;
                let default_ms = self.state.retain_ms_for(&topic.namespace_name, &TopicSpec::default());
                CatalogCommand::AlterTopic {
                    topic: topic.id,
                    changes: topic_changes(topic, clauses, default_ms),
                }
            }
            Declaration::DropTopic(name) => CatalogCommand::DropTopic {
                topic: self.topic(&name, Action::Delete)?.id,
            },
        })
    }

    /// Refuses a `MIN REPLICAS` that promises more than the majority for which writes wait.
    fn check_min_replicas(&self, namespace: &str, clauses: &[TopicChange]) -> Result<(), ErrorKind> {
        let replicas = self.state.replicas(self.namespace(namespace)?.replication);
        let majority = replicas / 2 + 1;
        match new_topic(clauses).min_in_sync {
            Some(count) if replicas.min(count.into()) > majority => Err(ErrorKind::InvalidValue(format!(
                "MIN REPLICAS {count} is too high: writes wait for {majority} of the topic's {replicas} replicas"
            ))),
            _ => Ok(()),
        }
    }

    /// Refuses a name for a new topic if Kafka clients could not use it. Without plain names, they address a topic as
    /// `namespace.database.topic`, so the topic's own name must have no dot and at most `catalog::MAX_NAME` characters.
    /// With plain names, it must not hide another topic.
    pub(super) fn check_new_topic(&self, [namespace, database, name]: [&str; 3]) -> Result<(), ErrorKind> {
        if self.names.plain_database().is_none() && !is_part(name) {
            return Err(ErrorKind::InvalidValue(format!(
                "`{name}` has a dot or more than {} characters, which needs a node with --kafka-plain-names",
                catalog::MAX_NAME
            )));
        }
        let path = TopicPath {
            namespace,
            database,
            topic: name,
        };
        let checked = self.names.check_new(self.state, &self.access, path);
        checked.map_err(|why| ErrorKind::InvalidValue(why.to_string()))
    }

    /// Checks the caller's permissions for a change of members, users or grants, and converts the change to a catalog
    /// command. A password is hashed before it goes into the command.
    pub(super) async fn administer(
        &self,
        change: Administration,
        broker: &Broker,
        auth: &Auth,
    ) -> Result<CatalogCommand, ErrorKind> {
        let new_roles = match &change {
            Administration::AlterReplica {
                name,
                change: MemberChange::Roles(roles),
            } => self.state.member_named(name).zip(Some(*roles)),
            Administration::NodeRoles(roles) => self.state.member(broker.node()).zip(Some(*roles)),
            // The first member of a store has replicas before it is declared.
            Administration::DefineReplica { spec, .. } => {
                let member = spec.node.and_then(|node| self.state.member(node));
                member.filter(|member| member.name.is_none()).zip(spec.roles)
            }
            _ => None,
        };
        if let Some((member, roles)) = new_roles {
            self.may(Action::Administer, AccessTarget::Store, "the store")?;
            let checked = check_roles(self.state, &broker.routes().members(), member, roles)?;
            if let Some(command) = checked.filter(|_| !matches!(change, Administration::DefineReplica { .. })) {
                return self.member(command);
            }
        }
        Ok(match change {
            Administration::DefineReplica { if_not_exists, spec } => {
                self.member(MemberCommand::Define { spec, if_not_exists })?
            }
            Administration::AlterReplica {
                name,
                change: MemberChange::At(at),
            } => {
                self.may(Action::Administer, AccessTarget::Store, "the store")?;
                address_command(self.state, &broker.routes().members(), name, at)
            }
            Administration::AlterReplica { name, change } => self.member(MemberCommand::Alter { name, change })?,
            Administration::DropReplica { name, is_forced } => {
                self.may(Action::Administer, AccessTarget::Store, "the store")?;
                CatalogCommand::Member(drop_command(self.state, &broker.routes().members(), name, is_forced)?)
            }
            Administration::CancelDrop(name) => {
                let command = self.member(MemberCommand::CancelDrop { name })?;
                if !self.state.has_departures() {
                    let why = "CANCEL DROP needs store version 3. Upgrade all members, and release the version";
                    return Err(ErrorKind::InvalidValue(why.into()));
                }
                command
            }
            Administration::AlterReassignments(change) => self.member(MemberCommand::AlterReassignments(change))?,
            Administration::GiveUpRanges(ranges) => {
                self.may(Action::Administer, AccessTarget::Store, "the store")?;
                let ranges = ranges.into_iter().map(RangeId).collect();
                broker.deleter.give_up_command(&ranges).await?
            }
            Administration::HoldVersion { is_held } => self.member(MemberCommand::HoldVersion { is_held })?,
            Administration::NodeRoles(roles) => {
                let node = broker.node();
                self.member(MemberCommand::NodeRoles { node, roles })?
            }
            Administration::DefineUser {
                if_not_exists,
                name,
                scope,
                role,
                credential,
                subject,
            } => {
                self.administers_scope(&scope)?;
                let subject = subject.flatten();
                let has_password = !matches!(credential, None | Some(Credential::NoPassword));
                let can_administer = (role, &scope) == (Role::Owner, &ScopeName::Store) && has_password;
                if self.state.is_open() && !can_administer {
                    return Err(ErrorKind::FirstUserNotOwner);
                }
                if subject.is_some() {
                    self.may_declare_subject()?;
                }
                let hash = match credential {
                    Some(Credential::Password(password)) => self.hash(broker, auth, &password).await?,
                    Some(Credential::Hash(hash)) => {
                        parse_hash(hash.expose()).map_err(|error| ErrorKind::InvalidValue(error.to_string()))?
                    }
                    Some(Credential::Unbound(parameter)) => return Err(ErrorKind::NoPassword { name, parameter }),
                    Some(Credential::NoPassword) | None => {
                        self.check_has_subjects("PASSWORD NONE")?;
                        PasswordHash::none()
                    }
                };
                CatalogCommand::DefineUser {
                    name,
                    if_not_exists,
                    only_first: false,
                    scope,
                    role,
                    hash,
                    subject,
                }
            }
            Administration::AlterUser { name, change } => match change {
                AlterUserClause::Role(role) => CatalogCommand::AlterUser {
                    user: UserRef::from(self.user(&name)?),
                    change: catalog::UserChange::Role(role),
                },
                AlterUserClause::Password(password) => CatalogCommand::AlterUser {
                    user: UserRef::from(self.own_user(&name)?),
                    change: catalog::UserChange::Password(self.hash(broker, auth, &password).await?),
                },
                AlterUserClause::AddPassword(password) => CatalogCommand::AlterUser {
                    user: UserRef::from(self.own_user(&name)?),
                    change: catalog::UserChange::AddPassword(self.hash(broker, auth, &password).await?),
                },
                AlterUserClause::DiscardOldPassword => CatalogCommand::AlterUser {
                    user: UserRef::from(self.own_user(&name)?),
                    change: catalog::UserChange::DiscardOldPassword,
                },
                AlterUserClause::RemovePassword => {
                    let user = UserRef::from(self.user(&name)?);
                    self.check_has_subjects("PASSWORD NONE")?;
                    let change = catalog::UserChange::RemovePassword;
                    CatalogCommand::AlterUser { user, change }
                }
                AlterUserClause::Subject(subject) => {
                    self.may_declare_subject()?;
                    CatalogCommand::AlterUser {
                        user: UserRef::from(self.user(&name)?),
                        change: catalog::UserChange::Subject(subject),
                    }
                }
            },
            Administration::DropUser { name, .. } => CatalogCommand::DropUser {
                user: UserRef::from(self.user(&name)?),
            },
            Administration::AlterQuota { entity, changes } => {
                self.may(Action::Administer, AccessTarget::Store, "the store")?;
                CatalogCommand::AlterQuota { entity, changes }
            }
            Administration::Grant(grant) => CatalogCommand::Grant {
                grants: self.grants(&grant)?,
                user: UserRef::from(self.user(&grant.user)?),
            },
            Administration::Revoke(grant) => CatalogCommand::Revoke {
                grants: self
                    .grants(&grant)?
                    .into_iter()
                    .flat_map(grants::revoked_with)
                    .collect(),
                user: UserRef::from(self.user(&grant.user)?),
            },
        })
    }

    /// All tenants share the clients' CAs, so a tenant could otherwise claim the certificate of another's application.
    fn may_declare_subject(&self) -> Result<(), ErrorKind> {
        self.may(Action::Administer, AccessTarget::Store, "the store")?;
        self.check_has_subjects("SUBJECT")
    }

    fn check_has_subjects(&self, clause: &str) -> Result<(), ErrorKind> {
        if !self.state.has_subjects() {
            let why = format!("{clause} needs store version 3. Upgrade all members, and release the version");
            return Err(ErrorKind::InvalidValue(why));
        }
        Ok(())
    }

    /// A change as written to the audit log: without secrets, and with full topic names.
    pub(super) fn audit_line(&self, mut change: Statement) -> String {
        use Declaration::{AlterTopic, DefineDatabase, DefineTopic, DropDatabase, DropTopic};
        match &mut change {
            // The `WHERE` clause may quote the content of messages.
            Statement::Read(read) => read.filter = None,
            // Names with many escapes must not push the target out of the bounded line.
            Statement::Copy(copy) => copy.pairs.iter_mut().for_each(|(from, _)| shorten(from)),
            Statement::Consume(Consume {
                step: ConsumeStep::Commit { group, .. },
                ..
            })
            | Statement::Reset(ResetGroup { group, .. })
            | Statement::DropOffsets { group, .. } => shorten(group),
            _ => {}
        }
        match &mut change {
            Statement::Administer(Administration::Grant(grant) | Administration::Revoke(grant)) => {
                if let Ok(resource) = self.resource(grant) {
                    grant.on = grants::target(resource);
                }
            }
            Statement::Declare(DefineTopic { name, .. } | AlterTopic { name, .. } | DropTopic(name))
            | Statement::Reset(ResetGroup { topic: name, .. })
            | Statement::Queue(QueueStatement { topic: name, .. })
            | Statement::Trim(TrimTopic { topic: name, .. })
            | Statement::DropOffsets { topic: name, .. }
            | Statement::Consume(Consume { topic: name, .. })
            | Statement::Read(Read { topic: name, .. }) => {
                if let Ok((namespace, database)) = self.database_of(name) {
                    name.database = Some((namespace.name.clone(), database.name.clone()));
                }
            }
            Statement::Declare(DefineDatabase { .. } | DropDatabase(_)) => {
                if let Ok(namespace) = self.selected_namespace() {
                    return format!("USE NAMESPACE {}; {change}", Identifier(&namespace.name));
                }
            }
            _ => {}
        }
        change.to_string()
    }

    fn member(&self, command: MemberCommand) -> Result<CatalogCommand, ErrorKind> {
        self.may(Action::Administer, AccessTarget::Store, "the store")?;
        Ok(CatalogCommand::Member(command))
    }

    /// Hashes a password. If this member lacks the role `writable`, fails before the expensive hashing.
    async fn hash(&self, broker: &Broker, auth: &Auth, password: &SecretText) -> Result<PasswordHash, ErrorKind> {
        check_writable(broker)?;
        Ok(auth
            .hash_for(self.access.account(), password.expose().as_bytes())
            .await?)
    }
}

/// Keeps `command` from dropping the last user, which would open the store to everyone.
///
/// Two commands could each drop one of the last two users. So the result also depends on a user that stays.
pub(super) fn keeping_a_user(command: CatalogCommand, state: &CatalogState) -> Result<CatalogCommand, ErrorKind> {
    fn dropped(command: &CatalogCommand) -> Option<&UserRef> {
        match command {
            CatalogCommand::DropUser { user } => Some(user),
            CatalogCommand::Batch(commands) => commands.iter().rev().find_map(dropped),
            _ => None,
        }
    }
    let Some(last) = dropped(&command).filter(|_| !state.is_open()) else {
        return Ok(command);
    };
    let mut after = state.clone();
    after.apply(command.clone())?;
    if after.is_open() {
        return Err(ErrorKind::LastUser(Identifier(&last.name).to_string()));
    }
    let stays = |user: &&Arc<User>| after.user(&user.name).is_some_and(|kept| kept.id == user.id);
    let kept = state.users().find(stays).map(|user| Requester::from(Some(&**user)));
    Ok(command.on_behalf_of(kept))
}

/// The note in the result of `DROP REPLICA`, unless the member has not joined and so is removed at once.
pub(super) fn drop_note(command: &CatalogCommand, state: &CatalogState) -> Option<String> {
    let CatalogCommand::Member(MemberCommand::Drop { name } | MemberCommand::Decommission { name, .. }) = command
    else {
        return None;
    };
    (state.member_named(name)?.phase != MemberPhase::Declared).then(|| {
        format!(
            "the machine of {name} is still needed, until its replicas have moved. Keep it and its disk until INFO \
             FOR NODE no longer lists {name}. If its process runs, it then exits with status 3"
        )
    })
}

/// Cuts a group's name if it would take a large part of an audit line. A name without escapes is never that long.
fn shorten(name: &mut String) {
    const MAX_QUOTED_BYTES: usize = 2_000;
    const KEPT_CHARACTERS: usize = 200;
    if Quoted(name).to_string().len() > MAX_QUOTED_BYTES {
        *name = name.chars().take(KEPT_CHARACTERS).chain("...".chars()).collect();
    }
}
