//! `tessaridb group`.

use super::{Admin, AdminFlags, AdminResult, point_in_time, rows_of, use_offsets};
use crate::store::StoreError;
use crate::{Shell, ShellOutcome};
use clap::{Args, Subcommand};
use ql::ast::{Info, ResetGroup, ResetTarget, Statement, TopicName};
use ql::{MessagePosition, Value};

const EXAMPLES: &str = "\
Examples:
  tessaridb group list
  tessaridb group describe billing
  tessaridb group reset billing --to earliest
  tessaridb group delete billing

A group need not be created: its first consumer does that.";

/// The arguments of `tessaridb group`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct GroupArgs {
    #[command(subcommand)]
    action: GroupAction,

    #[command(flatten)]
    flags: AdminFlags,
}

#[derive(Clone, Debug, Subcommand)]
enum GroupAction {
    /// List the consumer groups, with their lag.
    #[command(alias = "ls")]
    List {
        /// List share groups and other queues instead.
        #[arg(long)]
        queues: bool,
    },
    /// Show a group's members, and its offset and lag in each partition.
    Describe {
        /// The group's id.
        group: String,
    },
    /// Create a group with offsets in a topic, to choose where its first consumers begin.
    #[command(after_help = "Example: tessaridb group create reports --topic payments --to 2h")]
    #[command(mut_arg("topic", |flag| flag.required(true).help("The topic that the group will read")))]
    Create(ResetArgs),
    /// Set the offsets of a group. Stop its consumers first.
    #[command(
        alias = "seek",
        after_help = "Example: tessaridb group reset billing --to 2h --topic payments"
    )]
    Reset(ResetArgs),
    /// Delete a consumer group or share group, with its offsets. Stop its consumers first.
    #[command(alias = "drop")]
    Delete {
        /// The group's id.
        group: String,

        /// Delete only the group's offsets in this topic.
        #[arg(long, value_name = "TOPIC")]
        topic: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
struct ResetArgs {
    /// The group's id.
    group: String,

    /// Where the group continues: earliest, latest, an age such as 2h, a time such as 2026-10-22T11:45:00Z, or an
    /// offset.
    #[arg(long, value_name = "TARGET", value_parser = target)]
    to: ResetTarget,

    /// Only this topic, instead of all topics of the group.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,

    /// Only this partition of --topic. The first is 0.
    #[arg(long, short, value_name = "NUMBER", requires = "topic")]
    partition: Option<u32>,

    /// Show the new offsets, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

impl GroupArgs {
    /// Runs the command on the store of `shell`, and prints the result.
    pub fn run(&self, shell: Shell) -> ShellOutcome {
        let flags = self.flags;
        Admin { shell, flags }.run(|admin| self.execute(admin).map_err(|error| with_queue_advice(admin, error)))
    }

    fn execute(&self, admin: &Admin) -> Result<AdminResult, StoreError> {
        match &self.action {
            GroupAction::List { queues: false } => {
                let groups = admin.execute("INFO FOR GROUPS")?;
                Ok(admin.narrow(groups, &["name", "state", "members", "lag", "topics"]))
            }
            GroupAction::List { queues: true } => {
                let queues = admin.execute("INFO FOR QUEUES")?;
                Ok(admin.narrow(queues, &["name", "type", "topic", "partition", "waiting", "held"]))
            }
            GroupAction::Describe { group } => describe(admin, group).map(AdminResult::Value),
            GroupAction::Create(arguments) | GroupAction::Reset(arguments) => {
                let is_new = matches!(self.action, GroupAction::Create(_));
                reset(admin, arguments, is_new)
            }
            GroupAction::Delete { group, topic } => delete(admin, group, topic.as_deref()),
        }
    }
}

/// Replaces the error that a group does not exist, if a queue has that name.
fn with_queue_advice(admin: &Admin, error: StoreError) -> StoreError {
    let text = error.to_string();
    let Some((name, _)) = text
        .strip_prefix("the group ")
        .and_then(|rest| rest.split_once(" does not exist"))
    else {
        return error;
    };
    let queues = admin.execute("INFO FOR QUEUES").unwrap_or_default();
    if !queues
        .items()
        .iter()
        .any(|queue| queue.field("name").as_str() == Some(name))
    {
        return error;
    }
    StoreError::Failed(format!(
        "{name} is a queue, and not a consumer group. `group list --queues` shows it. `group delete` deletes a share \
         group, and the statement DROP GROUP '{name}' ON TOPIC .. deletes any other queue"
    ))
}

fn target(text: &str) -> Result<ResetTarget, &'static str> {
    match (text.to_ascii_lowercase().as_str(), text.parse()) {
        ("earliest" | "start", _) => Ok(ResetTarget::Earliest),
        ("latest" | "end", _) => Ok(ResetTarget::Latest),
        (_, Ok(offset)) => Ok(ResetTarget::Position(MessagePosition(offset))),
        _ => point_in_time(text).map(ResetTarget::Time).or(Err(
            "give earliest, latest, an age such as 2h, a time such as 2026-10-22T11:45:00Z, or an offset",
        )),
    }
}

/// The group's name in a statement. Statements remove one prefix `kafka:`, so an id that has it needs another.
pub(crate) fn statement_name(group: &str) -> String {
    let prefix = if group.starts_with("kafka:") { "kafka:" } else { "" };
    format!("{prefix}{group}")
}

fn describe(admin: &Admin, group: &str) -> Result<Value, StoreError> {
    let mut info = admin.execute(Statement::Info(Info::Group(statement_name(group))))?;
    use_offsets(&mut info);
    if let Value::Object(fields) = &mut info {
        fields.insert("name".to_owned(), group.into());
    }
    Ok(info)
}

fn delete(admin: &Admin, name: &str, topic: Option<&str>) -> Result<AdminResult, StoreError> {
    let group = statement_name(name);
    let topic = topic.map(|topic| admin.shell.resolve_topic(topic)).transpose()?;
    let (statement, status) = match topic {
        Some(topic) => (Statement::DropOffsets { group, topic }, "offsets deleted"),
        None => (Statement::DropGroup(group), "deleted"),
    };
    admin.execute(statement)?;
    let name = name.to_owned();
    Ok(AdminResult::Changed { name, status })
}

fn reset(admin: &Admin, arguments: &ResetArgs, is_new: bool) -> Result<AdminResult, StoreError> {
    if matches!(arguments.to, ResetTarget::Position(_)) && arguments.partition.is_none() {
        let why = "an offset belongs to one partition; add --topic and --partition";
        return Err(StoreError::Unusable(why.to_owned()));
    }
    let topics = match &arguments.topic {
        Some(topic) => vec![admin.shell.resolve_topic(topic)?],
        None => topics_of(admin, &arguments.group)?,
    };
    let mut rows = Vec::new();
    for (done, topic) in topics.iter().enumerate() {
        let result = admin.execute(Statement::Reset(ResetGroup {
            is_new,
            group: statement_name(&arguments.group),
            topic: topic.clone(),
            partition: arguments.partition,
            to: arguments.to,
            preview: arguments.dry_run,
        }));
        let mut partitions = match result {
            Err(error) if done > 0 && !arguments.dry_run => {
                let done: Vec<String> = topics[..done].iter().map(TopicName::plain).collect();
                let why = format!("the offsets in {} were reset; in {topic}: {error}", done.join(", "));
                return Err(StoreError::Failed(why));
            }
            result => result?,
        };
        for row in rows_of(&mut partitions) {
            row.insert("topic".to_owned(), topic.plain().into());
        }
        rows.extend_from_slice(partitions.items());
    }
    Ok(AdminResult::Value(Value::Array(rows)))
}

/// The topics that a group reads. There is at least one.
fn topics_of(admin: &Admin, group: &str) -> Result<Vec<TopicName>, StoreError> {
    let info = describe(admin, group)?;
    let topics = info.field("topics").items();
    if topics.is_empty() {
        let why = format!("the group {group} has no offsets yet; name a topic with --topic");
        return Err(StoreError::Failed(why));
    }
    let names = topics.iter().map(|topic| {
        let text = |field: &str| topic.field(field).as_str().unwrap_or_default().to_owned();
        TopicName {
            database: Some((text("namespace"), text("database"))),
            name: text("name"),
        }
    });
    Ok(names.collect())
}
