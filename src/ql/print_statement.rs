//! Prints statements as source.

use super::ast::*;
use super::print::{FieldName, list, object};
use super::topic_clauses::TopicClauses;
use super::value::{Value, duration_text};
use cluster::catalog::identifier::Identifier;
use cluster::catalog::identifier::Quoted;
use cluster::catalog::{
    Acknowledge, MemberChange, QuotaEntity, QuotaKind, QuotaName, ReassignmentChange, Roles, ScopeName, TopicChange,
};
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

impl Display for Statement {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Use { namespace, database } => {
                f.write_str("USE")?;
                clause(f, "NAMESPACE", namespace.as_deref().map(Identifier))?;
                clause(f, "DATABASE", database.as_deref().map(Identifier))
            }
            Self::Append { topic, messages } => match &messages[..] {
                [message] => {
                    write!(f, "CREATE {topic} = ")?;
                    object(f, message)
                }
                messages => {
                    write!(f, "INSERT INTO {topic} (")?;
                    let names = messages.iter().take(1).flat_map(|message| message.keys());
                    list(f, names.map(|name| FieldName(name)))?;
                    f.write_str(") VALUES ")?;
                    for (at, message) in messages.iter().enumerate() {
                        f.write_str(if at > 0 { ", (" } else { "(" })?;
                        list(f, message.values())?;
                        f.write_str(")")?;
                    }
                    Ok(())
                }
            },
            Self::Produce(produce) => produce.fmt(f),
            Self::Consume(consume) => consume.fmt(f),
            Self::Read(read) => {
                write!(f, "READ FROM {}", read.topic)?;
                clause(f, "PARTITION", read.partition)?;
                clause(f, "FOR CONSUMER", read.consumer.as_deref().map(Quoted))?;
                match &read.start {
                    None => {}
                    Some(ReadStart::After(position)) => write!(f, " AFTER {position}")?,
                    Some(ReadStart::AfterEach(positions)) => {
                        f.write_str(" AFTER [")?;
                        list(f, positions)?;
                        f.write_str("]")?;
                    }
                    Some(ReadStart::Since(time)) => write!(f, " SINCE {time}")?,
                }
                if let Some(positions) = &read.until {
                    f.write_str(" UNTIL [")?;
                    list(f, positions)?;
                    f.write_str("]")?;
                }
                clause(f, "TOPIC ID", read.topic_id)?;
                clause(f, "LAST", read.last)?;
                clause(f, "WHERE", read.filter.as_ref())?;
                clause(f, "WAIT", read.wait.map(duration_text))?;
                clause(f, "LIMIT", read.limit)
            }
            Self::Reset(reset) => {
                let new = if reset.is_new { " NEW" } else { "" };
                write!(f, "RESET{new} GROUP {} ON {}", Quoted(&reset.group), reset.topic)?;
                clause(f, "PARTITION", reset.partition)?;
                write!(f, " TO {}", reset.to)?;
                f.write_str(if reset.preview { " PREVIEW" } else { "" })
            }
            Self::Copy(copy) => {
                f.write_str("COPY GROUP ")?;
                let pairs = copy.pairs.iter();
                list(f, pairs.map(|(from, to)| format!("{} TO {}", Quoted(from), Quoted(to))))?;
                f.write_str(if copy.replace { " REPLACE" } else { "" })
            }
            Self::Trim(trim) => {
                write!(f, "TRIM TOPIC {}", trim.topic)?;
                clause(f, "PARTITION", trim.partition)?;
                write!(f, " TO {}", trim.to)?;
                f.write_str(if trim.preview { " PREVIEW" } else { "" })
            }
            Self::DropGroup(group) => write!(f, "DROP GROUP {}", Quoted(group)),
            Self::DropOffsets { group, topic } => write!(f, "DROP OFFSETS FOR GROUP {} ON {topic}", Quoted(group)),
            Self::Info(info) => match info {
                Info::Store => f.write_str("INFO FOR STORE"),
                Info::Namespace => f.write_str("INFO FOR NAMESPACE"),
                Info::Database => f.write_str("INFO FOR DATABASE"),
                Info::Topics => f.write_str("INFO FOR TOPICS"),
                Info::Topic(topic) => write!(f, "INFO FOR TOPIC {topic}"),
                Info::Node => f.write_str("INFO FOR NODE"),
                Info::Health => f.write_str("INFO FOR HEALTH"),
                Info::Load => f.write_str("INFO FOR LOAD"),
                Info::History => f.write_str("INFO FOR HISTORY"),
                Info::Diagnostics => f.write_str("INFO FOR DIAGNOSTICS"),
                Info::Clients(None) => f.write_str("INFO FOR CLIENTS"),
                Info::Clients(Some(limit)) => write!(f, "INFO FOR CLIENTS LIMIT {limit}"),
                Info::Quotas => f.write_str("INFO FOR QUOTAS"),
                Info::Setup => f.write_str("INFO FOR SETUP"),
                Info::Backup(at) => {
                    f.write_str("INFO FOR BACKUP")?;
                    clause(f, "AT", *at)
                }
                Info::Users => f.write_str("INFO FOR USERS"),
                Info::User(user) => write!(f, "INFO FOR USER {}", Identifier(user)),
                Info::Groups => f.write_str("INFO FOR GROUPS"),
                Info::Queues => f.write_str("INFO FOR QUEUES"),
                Info::Group(group) => write!(f, "INFO FOR GROUP {}", Quoted(group)),
            },
            Self::Declare(declaration) => declaration.fmt(f),
            Self::Administer(administration) => administration.fmt(f),
            Self::Backup(backup) => backup.fmt(f),
            Self::Queue(statement) => statement.fmt(f),
            Self::Setup(setup) => {
                match &setup.plan {
                    Some(plan) => write!(f, "APPLY {}", Quoted(plan))?,
                    None => f.write_str("PLAN")?,
                }
                if let Some(topics) = &setup.prune {
                    f.write_str(if topics.is_empty() { " PRUNE" } else { " PRUNE DROP " })?;
                    list(f, topics.iter().map(|topic| Quoted(topic)))?;
                }
                let mut statements = setup.statements.iter();
                statements.try_for_each(|located| write!(f, "; {}", located.statement))
            }
            Self::Begin => f.write_str("BEGIN"),
            Self::Commit => f.write_str("COMMIT"),
            Self::Cancel => f.write_str("CANCEL"),
        }
    }
}

impl Display for QueueClauses {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        optional_clause(f, "ACK DEADLINE", self.deadline_ms.map(|ms| ms.map(time)))?;
        optional_clause(f, "DELIVERIES", self.deliveries)?;
        optional_clause(f, "IN FLIGHT", self.in_flight)?;
        optional_clause(f, "DEAD LETTER TO", self.dead_letters.as_ref().map(Option::as_ref))
    }
}

impl Display for QueueStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let topic = &self.topic;
        let group = Quoted(&self.group);
        let (verb, positions, delay_ms) = match &self.action {
            QueueAction::Define(clauses) => return write!(f, "DEFINE GROUP {group} ON TOPIC {topic}{clauses}"),
            QueueAction::Alter(clauses) => return write!(f, "ALTER GROUP {group} ON TOPIC {topic}{clauses}"),
            QueueAction::StartAt(position) => {
                write!(f, "ALTER GROUP {group} ON TOPIC {topic}")?;
                clause(f, "PARTITION", self.partition)?;
                return write!(f, " START AT {position}");
            }
            QueueAction::Drop => return write!(f, "DROP GROUP {group} ON TOPIC {topic}"),
            QueueAction::Ack(positions) => ("ACK", positions, None),
            QueueAction::Nack { positions, delay_ms } => ("NACK", positions, *delay_ms),
        };
        write!(f, "{verb} {topic}")?;
        clause(f, "TOPIC ID", self.topic_id)?;
        clause(f, "PARTITION", self.partition)?;
        write!(f, " FOR CONSUMER {group} AT ")?;
        list(f, positions)?;
        clause(f, "DELAY", delay_ms.map(time))
    }
}

impl Display for BackupStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start { every_ms, keep_ms } => {
                f.write_str("ALTER STORE BACKUP")?;
                clause(f, "EVERY", every_ms.map(time))?;
                clause(f, "KEEP", keep_ms.map(time))
            }
            Self::Stop => f.write_str("ALTER STORE BACKUP NONE"),
            Self::Save { is_forced: false } => f.write_str("BACKUP STORE"),
            Self::Save { is_forced: true } => f.write_str("BACKUP STORE FORCE"),
            Self::Check => f.write_str("CHECK BACKUP"),
            Self::CancelRestore => f.write_str("CANCEL RESTORE"),
            Self::Restore(restore) => {
                match &restore.topic {
                    Some(topic) => write!(f, "RESTORE TOPIC {topic}")?,
                    None => f.write_str("RESTORE STORE")?,
                }
                clause(f, "AT", restore.at)?;
                clause(f, "AS", restore.new_name.as_ref())?;
                clause(f, "RETAIN", restore.lifts_retention.then_some("NONE"))?;
                clause(f, "SKIP", restore.skips_damaged.then_some("DAMAGED"))?;
                clause(f, "SKIP", restore.skips_expired.then_some("EXPIRED"))
            }
        }
    }
}

impl Display for ResetTarget {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("EARLIEST"),
            Self::Latest => f.write_str("LATEST"),
            Self::Time(time) => write!(f, "TIME {time}"),
            Self::Timestamp(time) => write!(f, "TIMESTAMP {time}"),
            Self::Position(position) => write!(f, "POSITION {position}"),
        }
    }
}

impl Display for PointInTime {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Self::At(instant) => Value::Datetime(instant).fmt(f),
            Self::Ago(duration) => f.write_str(&duration_text(duration)),
        }
    }
}

/// Prints the conditions, without the keyword `WHERE`.
impl Display for Filter {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let key = self.key.as_ref().map(|key| format!("key = {key}"));
        let contains = self
            .contains
            .as_deref()
            .map(|text| format!("value CONTAINS {}", Quoted(text)));
        let conditions: Vec<String> = key.into_iter().chain(contains).collect();
        f.write_str(&conditions.join(" AND "))
    }
}

impl Display for Declaration {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::DefineNamespace {
                if_not_exists,
                name,
                settings,
            } => {
                define(f, "NAMESPACE", *if_not_exists, Identifier(name))?;
                settings.fmt(f)
            }
            Self::DefaultRetention { namespace, ms } => {
                match namespace {
                    Some(name) => write!(f, "ALTER NAMESPACE {}", Identifier(name))?,
                    None => f.write_str("ALTER STORE")?,
                }
                clause_or_none(f, "DEFAULT RETAIN", ms.map(time))
            }
            Self::AlterNamespace { name, settings } => write!(f, "ALTER NAMESPACE {}{settings}", Identifier(name)),
            Self::DropNamespace(name) => write!(f, "DROP NAMESPACE {}", Identifier(name)),
            Self::DefineDatabase { if_not_exists, name } => define(f, "DATABASE", *if_not_exists, Identifier(name)),
            Self::DropDatabase(name) => write!(f, "DROP DATABASE {}", Identifier(name)),
            Self::DefineTopic {
                if_not_exists,
                name,
                by,
                clauses,
            } => {
                define(f, "TOPIC", *if_not_exists, name)?;
                for run in clauses.split_inclusive(|clause| matches!(clause, TopicChange::Partitions(_))) {
                    TopicClauses(run).fmt(f)?;
                    match (run.last(), by.as_ref().map(Option::as_deref)) {
                        (Some(TopicChange::Partitions(_)), Some(Some(field))) if field.eq_ignore_ascii_case("NONE") => {
                            write!(f, " BY {}", Quoted(field))?;
                        }
                        (Some(TopicChange::Partitions(_)), Some(field)) => {
                            clause_or_none(f, "BY", field.map(FieldName))?;
                        }
                        _ => {}
                    }
                }
                Ok(())
            }
            Self::AlterTopic { name, clauses } => write!(f, "ALTER TOPIC {name}{}", TopicClauses(clauses)),
            Self::DropTopic(name) => write!(f, "DROP TOPIC {name}"),
        }
    }
}

/// Prints each setting with a leading space.
impl Display for NamespaceSettings {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let replication = self.replication.map(|count| match count {
            None => "DEFAULT".to_owned(),
            Some(1) => "NONE".to_owned(),
            Some(count) => format!("FACTOR {count}"),
        });
        let acknowledge = self.acknowledge.map(|level| match level {
            Acknowledge::Leader => "LEADER",
            Acknowledge::Majority => "MAJORITY",
        });
        clause(f, "REPLICATION", replication)?;
        clause(f, "ACKNOWLEDGE", acknowledge)
    }
}

impl Display for Administration {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::DefineReplica { if_not_exists, spec } => {
                define(f, "REPLICA", *if_not_exists, Identifier(&spec.name))?;
                clause(f, "AT", Some(Quoted(&spec.at)))?;
                clause(f, "CLIENTS AT", spec.clients_at.as_deref().map(Quoted))?;
                clause(f, "HTTP AT", spec.http_at.as_deref().map(Quoted))?;
                clause(f, "KAFKA AT", spec.kafka_at.as_deref().map(Quoted))?;
                clause(f, "KAFKA", spec.hidden.then_some("NONE"))?;
                for (name, at) in &spec.listeners {
                    listener(f, name, at.as_deref())?;
                }
                clause(f, "RACK", spec.rack.as_deref().map(Quoted))?;
                clause(f, "NODE", spec.node.map(|node| format!("'{node}'")))?;
                clause(f, "ROLES", spec.roles.map(role_names))
            }
            Self::AlterReplica { name, change } => {
                write!(f, "ALTER REPLICA {}", Identifier(name))?;
                match change {
                    MemberChange::At(at) => write!(f, " AT {}", Quoted(at)),
                    MemberChange::ClientsAt(at) => address(f, "CLIENTS", at.as_deref()),
                    MemberChange::HttpAt(at) => address(f, "HTTP", at.as_deref()),
                    MemberChange::KafkaAt(at) => address(f, "KAFKA", at.as_deref()),
                    MemberChange::ListenerAt(name, at) => listener(f, name, at.as_deref()),
                    MemberChange::Roles(roles) => write!(f, " ROLES {}", role_names(*roles)),
                    MemberChange::Rack(rack) => clause_or_none(f, "RACK", rack.as_deref().map(Quoted)),
                    MemberChange::Leads(count) => clause_or_none(f, "LEADS", *count),
                }
            }
            Self::AlterReassignments(change) => {
                f.write_str("ALTER STORE")?;
                match change {
                    ReassignmentChange::IsPaused(true) => f.write_str(" PAUSE MOVES"),
                    ReassignmentChange::IsPaused(false) => f.write_str(" RESUME MOVES"),
                    ReassignmentChange::BytesPerSecond(rate) => clause_or_none(f, "MOVE RATE", *rate),
                    ReassignmentChange::ReplaceAfterMs(ms) => clause_or_none(f, "REPLACE AFTER", ms.map(time)),
                }
            }
            Self::GiveUpRanges(ranges) => {
                let ranges = Vec::from_iter(ranges.iter().map(u32::to_string));
                write!(f, "ALTER STORE GIVE UP RANGE {}", ranges.join(", "))
            }
            Self::HoldVersion { is_held: true } => f.write_str("ALTER STORE HOLD VERSION"),
            Self::HoldVersion { is_held: false } => f.write_str("ALTER STORE RELEASE VERSION"),
            Self::DropReplica { name, is_forced } => {
                let force = if *is_forced { " FORCE" } else { "" };
                write!(f, "DROP REPLICA {}{force}", Identifier(name))
            }
            Self::CancelDrop(name) => write!(f, "ALTER REPLICA {} CANCEL DROP", Identifier(name)),
            Self::NodeRoles(roles) => write!(f, "DEFINE NODE ROLES {}", role_names(*roles)),
            Self::DefineUser {
                if_not_exists,
                name,
                scope,
                role,
                credential,
                subject,
            } => {
                define(f, "USER", *if_not_exists, Identifier(name))?;
                match scope {
                    ScopeName::Store => {}
                    ScopeName::Namespace(name) => write!(f, " ON NAMESPACE {}", Identifier(name))?,
                    ScopeName::Database { namespace, name } => {
                        write!(f, " ON DATABASE {}.{}", Identifier(namespace), Identifier(name))?;
                    }
                }
                write!(f, " ROLE {}", <&str>::from(role))?;
                match credential {
                    Some(Credential::Password(_)) => write!(f, " PASSWORD '{}'", SecretText::REDACTED)?,
                    Some(Credential::Hash(_)) => write!(f, " PASSHASH '{}'", SecretText::REDACTED)?,
                    Some(Credential::NoPassword) => f.write_str(" PASSWORD NONE")?,
                    Some(Credential::Unbound(parameter)) => write!(f, " PASSWORD ${parameter}")?,
                    None => {}
                }
                optional_clause(f, "SUBJECT", subject.as_ref().map(|text| text.as_deref().map(Quoted)))
            }
            Self::AlterUser { name, change } => {
                write!(f, "ALTER USER {} ", Identifier(name))?;
                match change {
                    AlterUserClause::Role(role) => write!(f, "SET ROLE {}", <&str>::from(role)),
                    AlterUserClause::Password(_) => write!(f, "SET PASSWORD '{}'", SecretText::REDACTED),
                    AlterUserClause::AddPassword(_) => {
                        write!(f, "SET PASSWORD '{}' RETAIN CURRENT PASSWORD", SecretText::REDACTED)
                    }
                    AlterUserClause::DiscardOldPassword => f.write_str("DISCARD OLD PASSWORD"),
                    AlterUserClause::RemovePassword => f.write_str("SET PASSWORD NONE"),
                    AlterUserClause::Subject(Some(subject)) => write!(f, "SET SUBJECT {}", Quoted(subject)),
                    AlterUserClause::Subject(None) => f.write_str("SET SUBJECT NONE"),
                }
            }
            Self::DropUser { name, opens_store } => {
                write!(f, "DROP USER {}", Identifier(name))?;
                clause(f, "OPEN", opens_store.then_some("STORE"))
            }
            Self::AlterQuota { entity, changes } => {
                write!(f, "ALTER QUOTA FOR {}", quota_entity(entity))?;
                changes.iter().try_for_each(|(kind, rate)| match kind {
                    QuotaKind::Write => clause_or_none(f, "WRITE", *rate),
                    QuotaKind::Read => clause_or_none(f, "READ", *rate),
                    QuotaKind::Storage => clause_or_none(f, "STORAGE", *rate),
                })
            }
            Self::Grant(grant) => grant.print(f, "GRANT", "TO"),
            Self::Revoke(grant) => grant.print(f, "REVOKE", "FROM"),
        }
    }
}

impl Grant {
    fn print(&self, f: &mut Formatter<'_>, verb: &str, link: &str) -> fmt::Result {
        write!(f, "{verb} ")?;
        list(f, &self.operations)?;
        write!(f, " ON {} {link} {}", self.on, Identifier(&self.user))
    }
}

impl Display for GrantTarget {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(topic) => topic.fmt(f),
            Self::TopicPrefix(TopicName { database, name }) => {
                write!(f, "PREFIX {}", Quoted(name))?;
                let database = database
                    .as_ref()
                    .map(|(namespace, name)| format!("{}.{}", Identifier(namespace), Identifier(name)));
                clause(f, "IN", database)
            }
            Self::FullPrefix(prefix) => write!(f, "PREFIX {} IN STORE", Quoted(prefix)),
            Self::Group(group) => write!(f, "GROUP {}", Quoted(group)),
            Self::GroupPrefix(prefix) => write!(f, "GROUP PREFIX {}", Quoted(prefix)),
            Self::Store => f.write_str("STORE"),
        }
    }
}

impl Display for TopicName {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if let Some((namespace, database)) = &self.database {
            write!(f, "{}.{}.", Identifier(namespace), Identifier(database))?;
        }
        write!(f, "{}", Identifier(&self.name))
    }
}

fn role_names(roles: Roles) -> String {
    match roles {
        Roles::NONE => "NONE".to_owned(),
        roles => roles.names().collect::<Vec<_>>().join(", "),
    }
}

fn define(f: &mut Formatter<'_>, kind: &str, if_not_exists: bool, name: impl Display) -> fmt::Result {
    write!(
        f,
        "DEFINE {kind} {}{name}",
        if if_not_exists { "IF NOT EXISTS " } else { "" }
    )
}

pub(crate) fn time(ms: u64) -> String {
    duration_text(Duration::from_millis(ms))
}

/// Prints ` KEYWORD value`, or nothing if `value` is `None`.
pub(crate) fn clause(f: &mut Formatter<'_>, keyword: &str, value: Option<impl Display>) -> fmt::Result {
    value.map_or(Ok(()), |value| write!(f, " {keyword} {value}"))
}

/// Formats a quota entity as it is written after `ALTER QUOTA FOR`.
pub(crate) fn quota_entity(entity: &QuotaEntity) -> String {
    let user = entity.user.iter().map(|user| match user {
        QuotaName::Default => "DEFAULT USER".to_owned(),
        QuotaName::Named(name) => format!("USER {}", Identifier(name)),
    });
    let client = entity.client.iter().map(|client| match client {
        QuotaName::Default => "DEFAULT CLIENT".to_owned(),
        QuotaName::Named(id) => format!("CLIENT {}", Quoted(id)),
    });
    let scope = entity.scope.iter().map(|scope| match scope {
        ScopeName::Store => "STORE".to_owned(),
        ScopeName::Namespace(name) => format!("NAMESPACE {}", Identifier(name)),
        ScopeName::Database { namespace, name } => format!("DATABASE {}.{}", Identifier(namespace), Identifier(name)),
    });
    scope.chain(user).chain(client).collect::<Vec<_>>().join(" ")
}

/// Prints ` KEYWORD value`, or ` KEYWORD NONE` if `value` is `None`.
fn clause_or_none(f: &mut Formatter<'_>, keyword: &str, value: Option<impl Display>) -> fmt::Result {
    match value {
        Some(value) => write!(f, " {keyword} {value}"),
        None => write!(f, " {keyword} NONE"),
    }
}

/// Like [`clause_or_none`], but prints nothing if the clause is omitted.
fn optional_clause(f: &mut Formatter<'_>, keyword: &str, value: Option<Option<impl Display>>) -> fmt::Result {
    value.map_or(Ok(()), |value| clause_or_none(f, keyword, value))
}

fn address(f: &mut Formatter<'_>, keyword: &str, at: Option<&str>) -> fmt::Result {
    clause_or_none(f, keyword, at.map(|at| format!("AT {}", Quoted(at))))
}

fn listener(f: &mut Formatter<'_>, name: &str, at: Option<&str>) -> fmt::Result {
    address(f, &format!("KAFKA LISTENER {}", Identifier(name)), at)
}
