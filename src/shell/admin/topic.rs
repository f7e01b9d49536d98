//! `tessaridb topic`.

use super::settings::TopicFlags;
use super::{Admin, AdminFlags, AdminResult, Confirmation, point_in_time, rows_of, tables, use_offsets};
use crate::store::StoreError;
use crate::{Shell, ShellOutcome};
use clap::{ArgGroup, Args, Subcommand};
use cluster::catalog::identifier::Identifier;
use ql::ast::{PointInTime, ResetTarget, Statement, TopicName, TrimTopic};
use ql::{MessagePosition, Reason, Value};

const EXAMPLES: &str = "\
Examples:
  tessaridb topic list
  tessaridb topic create payments --partitions 12 --retain 7d
  tessaridb topic alter payments --retain-bytes 10GB
  tessaridb topic trim payments --all

If the node runs without --kafka-plain-names, write full names, such as shop.orders.payments.";

/// The arguments of `tessaridb topic`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TopicArgs {
    #[command(subcommand)]
    action: TopicAction,

    #[command(flatten)]
    flags: AdminFlags,
}

#[derive(Clone, Debug, Subcommand)]
enum TopicAction {
    /// List the topics, with their sizes.
    #[command(alias = "ls")]
    List,
    /// Show a topic's settings, partitions and consumers.
    Describe {
        /// The topic's name.
        topic: String,
    },
    /// Create a topic, and its namespace and database if they are missing.
    #[command(after_help = "Example: tessaridb topic create payments --partitions 12 --retain 7d")]
    Create(CreateArgs),
    /// Add partitions, or change settings. The value none removes a setting.
    #[command(after_help = "Example: tessaridb topic alter payments --retain none --retain-bytes 10GB")]
    Alter(AlterArgs),
    /// Empty a topic, or delete its oldest records. A compacted topic must also have a retention.
    #[command(alias = "purge", after_help = "Example: tessaridb topic trim payments --before 7d")]
    Trim(TrimArgs),
    /// Delete a topic with all its records.
    #[command(alias = "drop")]
    Delete {
        /// The topic's name.
        topic: String,

        #[command(flatten)]
        _confirmation: Confirmation,
    },
}

#[derive(Clone, Debug, Args)]
struct CreateArgs {
    /// The topic's name.
    topic: String,

    /// Number of partitions.
    #[arg(long, short, value_name = "COUNT", default_value_t = 1)]
    partitions: u32,

    /// The field that partitions the messages of TessariQL's CREATE and INSERT.
    #[arg(long, value_name = "FIELD")]
    by: Option<String>,

    /// Succeed, and change nothing, if the topic exists.
    #[arg(long)]
    if_not_exists: bool,

    /// Exists only to tell the users of other tools where this setting is.
    #[arg(long, short, alias = "replicas", hide = true)]
    replication_factor: Option<u8>,

    #[command(flatten)]
    settings: TopicFlags,
}

#[derive(Clone, Debug, Args)]
struct AlterArgs {
    /// The topic's name.
    topic: String,

    /// The new number of partitions. It can only grow.
    #[arg(long, short, value_name = "COUNT")]
    partitions: Option<u32>,

    /// Turn off compaction.
    #[arg(long, conflicts_with = "compact")]
    no_compact: bool,

    #[command(flatten)]
    settings: TopicFlags,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("records").required(true))]
struct TrimArgs {
    /// The topic's name.
    topic: String,

    /// Delete all records.
    #[arg(long, group = "records")]
    all: bool,

    /// Delete the records that the store received before this time: an age such as 7d, or 2026-10-22T11:45:00Z.
    #[arg(long, group = "records", value_name = "TIME", value_parser = point_in_time)]
    before: Option<PointInTime>,

    /// Delete the records below this offset, in the partition of --partition.
    #[arg(long, group = "records", value_name = "OFFSET", requires = "partition")]
    before_offset: Option<u64>,

    /// Only this partition. The first is 0.
    #[arg(long, short, value_name = "NUMBER")]
    partition: Option<u32>,

    /// Show the result, but delete nothing. This needs only the permission to read.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    _confirmation: Confirmation,
}

impl TopicArgs {
    /// Runs the command on the store of `shell`, and prints the result.
    pub fn run(&self, shell: Shell) -> ShellOutcome {
        let flags = self.flags;
        Admin { shell, flags }.run(|admin| match &self.action {
            TopicAction::List => list(admin),
            TopicAction::Describe { topic } => {
                let mut info = admin.execute(format!("INFO FOR TOPIC {}", admin.shell.resolve_topic(topic)?))?;
                use_offsets(&mut info);
                Ok(AdminResult::Report(info, tables::topic))
            }
            TopicAction::Create(arguments) => create(admin, arguments),
            TopicAction::Alter(arguments) => alter(admin, arguments),
            TopicAction::Trim(arguments) => trim(admin, arguments),
            TopicAction::Delete { topic, .. } => {
                let topic = admin.shell.resolve_topic(topic)?;
                admin.execute(format!("DROP TOPIC {topic}"))?;
                Ok(changed(&topic, "deleted"))
            }
        })
    }
}

fn changed(topic: &TopicName, status: &'static str) -> AdminResult {
    let name = topic.plain();
    AdminResult::Changed { name, status }
}

/// Lists each topic under a name that the other commands resolve to it.
fn list(admin: &Admin) -> Result<AdminResult, StoreError> {
    let store = admin.execute("INFO FOR STORE")?;
    let mut topics = admin.execute("INFO FOR TOPICS")?;
    for row in rows_of(&mut topics) {
        let text = |field: &str| row.get(field).and_then(Value::as_str).unwrap_or_default();
        let database = format!("{}.{}", text("namespace"), text("database"));
        let parts: Vec<&str> = text("name").split('.').collect();
        let looks_full = parts.len() > 2 && store.field("namespaces").items().contains(&parts[0].into());
        if looks_full || store.field("kafka_plain_names").as_str() != Some(database.as_str()) {
            let full = format!("{database}.{}", text("name"));
            row.insert("name".to_owned(), full.into());
        }
    }
    Ok(AdminResult::Report(topics, tables::topics))
}

fn create(admin: &Admin, arguments: &CreateArgs) -> Result<AdminResult, StoreError> {
    if let Some(factor) = arguments.replication_factor {
        return Err(StoreError::Unusable(format!(
            "a topic has the replication factor of its namespace, by default up to 3; leave the flag out. ALTER \
             NAMESPACE name REPLICATION FACTOR {factor} changes it"
        )));
    }
    let topic = admin.shell.resolve_topic(&arguments.topic)?;
    let mut clauses = arguments.settings.clauses();
    if let Some(field) = &arguments.by {
        clauses.insert(0, format!("BY {}", Value::from(field.as_str())));
    }
    let condition = if arguments.if_not_exists { "IF NOT EXISTS " } else { "" };
    let exists = arguments.if_not_exists && admin.execute(format!("INFO FOR TOPIC {topic}")).is_ok();
    let partitions = arguments.partitions;
    let define = format!(
        "DEFINE TOPIC {condition}{topic} PARTITIONS {partitions} {}",
        clauses.join(" ")
    );
    if let Err(error) = admin.execute(&define) {
        let parents = missing_parents(&topic, error)?;
        admin.execute(format!("BEGIN; {parents}; {define}; COMMIT"))?;
    }
    Ok(changed(&topic, if exists { "exists" } else { "created" }))
}

/// The statements that declare the namespace or database that `error` reports as missing. Fails for any other error.
/// Declaring both in any case would need more permissions than the topic does.
fn missing_parents(topic: &TopicName, error: StoreError) -> Result<String, StoreError> {
    let Some((namespace, database)) = &topic.database else {
        if error.reason() != Reason::NoDatabaseSelected {
            return Err(error);
        }
        let message = format!(
            "this node needs a full name, as in `tessaridb topic create shop.orders.{}`; for names as in Kafka, start \
             the node with --kafka-plain-names",
            topic.name
        );
        return Err(StoreError::Failed(message.into()));
    };
    let (namespace, database) = (Identifier(namespace), Identifier(database));
    let inner = format!("USE NAMESPACE {namespace}; DEFINE DATABASE IF NOT EXISTS {database}");
    match error.reason() {
        Reason::UnknownNamespace => Ok(format!("DEFINE NAMESPACE IF NOT EXISTS {namespace}; {inner}")),
        Reason::UnknownDatabase => Ok(inner),
        _ => Err(error),
    }
}

fn alter(admin: &Admin, arguments: &AlterArgs) -> Result<AdminResult, StoreError> {
    let topic = admin.shell.resolve_topic(&arguments.topic)?;
    let mut clauses = arguments.settings.clauses();
    clauses.extend(arguments.no_compact.then(|| "COMPACT NONE".to_owned()));
    clauses.extend(arguments.partitions.map(|count| format!("PARTITIONS {count}")));
    if clauses.is_empty() {
        let why = "give a setting to change, such as --partitions 12 or --retain 7d; --help lists them";
        return Err(StoreError::Unusable(why.to_owned()));
    }
    let statements: Vec<_> = clauses
        .iter()
        .map(|clause| format!("ALTER TOPIC {topic} {clause}"))
        .collect();
    admin.execute(format!("BEGIN; {}; COMMIT", statements.join("; ")))?;
    Ok(changed(&topic, "altered"))
}

fn trim(admin: &Admin, arguments: &TrimArgs) -> Result<AdminResult, StoreError> {
    let to = match (arguments.before, arguments.before_offset) {
        (Some(time), _) => ResetTarget::Time(time),
        (_, Some(offset)) => ResetTarget::Position(MessagePosition(offset)),
        _ if arguments.all => ResetTarget::Latest,
        _ => ResetTarget::Earliest,
    };
    let mut rows = admin.execute(Statement::Trim(TrimTopic {
        topic: admin.shell.resolve_topic(&arguments.topic)?,
        partition: arguments.partition,
        to,
        preview: arguments.dry_run,
    }))?;
    use_offsets(&mut rows);
    Ok(AdminResult::of_change(rows, tables::trim, arguments.dry_run))
}
