//! `tessaridb group`.

use super::{Admin, AdminFlags, AdminResult, Confirmation, point_in_time, rows_of, tables, timestamp, use_offsets};
use crate::store::StoreError;
use crate::{Shell, ShellOutcome};
use clap::{Args, Subcommand};
use ql::ast::{Info, ResetGroup, ResetTarget, Statement, TopicName};
use ql::{MessagePosition, Reason, Value};
use terminal::Quoted;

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

        #[command(flatten)]
        _confirmation: Confirmation,
    },
}

#[derive(Clone, Debug, Args)]
struct ResetArgs {
    /// The group's id.
    group: String,

    /// Where the group continues: earliest, latest, an age such as 2h, a time such as 2026-10-22T11:45:00Z, or an
    /// offset. A time means the first record with that timestamp or a later one, as in Kafka's tools.
    #[arg(long, value_name = "TARGET", value_parser = target)]
    to: ResetTarget,

    /// Compare the time in --to with the time at which the store received each record, instead of with its timestamp.
    #[arg(long)]
    by_arrival: bool,

    /// Only this topic, instead of all topics of the group.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,

    /// Only this partition of --topic. The first is 0.
    #[arg(long, short, value_name = "NUMBER", requires = "topic")]
    partition: Option<u32>,

    /// Show the new offsets, but change nothing. This needs fewer permissions, and works while consumers run.
    #[arg(long)]
    dry_run: bool,
}

impl GroupArgs {
    /// Runs the command on the store of `shell`, and prints the result.
    pub fn run(&self, shell: Shell) -> ShellOutcome {
        let flags = self.flags;
        Admin { shell, flags }.run(|admin| match &self.action {
            GroupAction::List { queues: false } => {
                Ok(AdminResult::Report(admin.execute("INFO FOR GROUPS")?, tables::groups))
            }
            GroupAction::List { queues: true } => {
                Ok(AdminResult::Report(admin.execute("INFO FOR QUEUES")?, tables::queues))
            }
            GroupAction::Describe { group } => {
                let info = describe(admin, group).map_err(|error| with_queue_advice(admin, group, error))?;
                Ok(AdminResult::Report(info, tables::group))
            }
            GroupAction::Create(arguments) => reset(admin, arguments, true),
            GroupAction::Reset(arguments) => {
                reset(admin, arguments, false).map_err(|error| with_queue_advice(admin, &arguments.group, error))
            }
            GroupAction::Delete { group, topic, .. } => {
                delete(admin, group, topic.as_deref()).map_err(|error| with_queue_advice(admin, group, error))
            }
        })
    }
}

/// Replaces the error that the group `name` does not exist, if a queue has that name.
fn with_queue_advice(admin: &Admin, name: &str, error: StoreError) -> StoreError {
    if error.reason() != Reason::UnknownGroup {
        return error;
    }
    let queues = admin.execute("INFO FOR QUEUES").unwrap_or_default();
    let mut queues = queues.items().iter();
    let queue = queues.find(|queue| queue.field("name").as_str() == Some(name));
    let Some(topic) = queue.and_then(|queue| TopicName::of_full_name(queue.field("topic").as_str()?)) else {
        return error;
    };
    let message = format!(
        "{} is a queue, and not a consumer group. `group list --queues` shows it. `group delete` deletes a share \
         group. To delete any other queue, run DROP GROUP {} ON TOPIC {topic}",
        Quoted(name),
        Quoted(name)
    );
    StoreError::Failed(message.into())
}

fn target(text: &str) -> Result<ResetTarget, &'static str> {
    match (text.to_ascii_lowercase().as_str(), text.parse()) {
        ("earliest" | "start", _) => Ok(ResetTarget::Earliest),
        ("latest" | "end", _) => Ok(ResetTarget::Latest),
        (_, Ok(offset)) => Ok(ResetTarget::Position(MessagePosition(offset))),
        _ => point_in_time(text).map(ResetTarget::Timestamp).or(Err(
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
    let to = match arguments.to {
        // rpk's users give a time as a number.
        ResetTarget::Position(MessagePosition(number)) if arguments.partition.is_none() => {
            let why = "an offset belongs to one partition; add --topic and --partition. For a time, give an age, a \
                       date, or milliseconds since 1970";
            ResetTarget::Timestamp(timestamp(number).ok_or_else(|| StoreError::Unusable(why.to_owned()))?)
        }
        to => to,
    };
    let to = match (to, arguments.by_arrival) {
        (ResetTarget::Timestamp(time), true) => ResetTarget::Time(time),
        (_, true) => return Err(StoreError::Unusable("--by-arrival needs a time in --to".to_owned())),
        (to, false) => to,
    };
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
            to,
            preview: arguments.dry_run,
        }));
        let mut partitions = match result {
            Err(error) if done > 0 && !arguments.dry_run => {
                let done = Vec::from_iter(topics[..done].iter().map(TopicName::plain)).join(", ");
                let why = format!("the offsets in {done} were reset; in {topic}: {}", error.without_span());
                return Err(StoreError::Failed(why.into()));
            }
            result => result?,
        };
        for row in rows_of(&mut partitions) {
            row.insert("topic".to_owned(), topic.plain().into());
        }
        rows.extend_from_slice(partitions.items());
    }
    Ok(AdminResult::of_change(
        Value::Array(rows),
        tables::reset,
        arguments.dry_run,
    ))
}

/// The topics that a group reads. There is at least one.
fn topics_of(admin: &Admin, group: &str) -> Result<Vec<TopicName>, StoreError> {
    let info = describe(admin, group)?;
    let topics = info.field("topics").items();
    if topics.is_empty() {
        let why = format!("the group {group} has no offsets yet; name a topic with --topic");
        return Err(StoreError::Failed(why.into()));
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
