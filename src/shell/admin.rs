//! The commands `tessaridb topic` and `tessaridb group`. They build TessariQL statements, and show the results.
//!
//! Their users know Kafka's tools, so flags and results have Kafka's offsets instead of TessariQL's positions.

mod group;
mod settings;
mod tables;
mod topic;

pub use group::GroupArgs;
pub(crate) use group::statement_name;
pub(crate) use tables::is_compacted;
pub use topic::TopicArgs;

use crate::store::{ScriptTarget, StoreError};
use crate::view::{Format, ReportFormat, View};
use crate::{Shell, ShellOutcome, can_ask};
use cluster::catalog::{ObjectKind, check_name};
use ql::Value;
use ql::ast::{PointInTime, TopicName};
use ql::value::{parse_duration, parse_rfc3339};
use std::io::{self, Write};
use tables::Tables;
use terminal::{errln, escape, shell_word};

/// The flags of all commands for topics and groups.
#[derive(Clone, Copy, Debug, clap::Args)]
struct AdminFlags {
    /// Format of the result.
    // Clap copies a global flag to the program's own flags, so the id must differ from their `format`.
    #[arg(
        long = "format",
        value_name = "FORMAT",
        value_enum,
        default_value = "table",
        global = true
    )]
    admin_format: ReportFormat,

    /// Every command accepts this flag. Those that use it show it, with [`Confirmation`].
    #[arg(long, short, global = true, hide = true)]
    yes: bool,
}

/// The flag of the commands that delete something. Clap copies its value to [`AdminFlags`].
#[derive(Clone, Debug, clap::Args)]
struct Confirmation {
    /// Delete without asking. The command asks only on a terminal.
    #[arg(id = "yes", long, short)]
    _yes: bool,
}

/// The result of a command.
enum AdminResult {
    Report(Value, Tables),
    /// The rows that a change would return.
    DryRun(Value, Tables),
    /// A change of the topic or group `name`. `status` is a word such as `created`.
    Changed {
        name: String,
        status: &'static str,
    },
}

impl AdminResult {
    /// The result of a change that returns `rows`.
    fn of_change(rows: Value, tables: Tables, is_dry_run: bool) -> Self {
        if is_dry_run {
            Self::DryRun(rows, tables)
        } else {
            Self::Report(rows, tables)
        }
    }
}

/// A running command.
struct Admin {
    shell: Shell,
    flags: AdminFlags,
}

impl Admin {
    /// Runs a command, and prints its result or its error.
    fn run(self, command: impl FnOnce(&Self) -> Result<AdminResult, StoreError>) -> ShellOutcome {
        let result = self.shell.contact().and_then(|()| command(&self));
        if let ScriptTarget::Remote(remote) = &self.shell.store {
            remote.close_session();
        }
        let Err(error) = result.and_then(|result| self.print(result)) else {
            return ShellOutcome::Done;
        };
        let error = error.without_span();
        errln!("tessaridb: {error}");
        error.into()
    }

    fn print(&self, result: AdminResult) -> Result<(), StoreError> {
        let layout = View::of_process(Some(Format::Table)).layout();
        let mut text = String::new();
        match (result, self.flags.admin_format) {
            (AdminResult::Report(mut value, tables), ReportFormat::Table) => {
                tables(&mut text, &value, layout);
                if rows_of(&mut value).iter().any(|row| row.contains_key("unconfirmed")) {
                    text += "This member reaches no majority, so the result may be outdated.\n";
                }
            }
            (AdminResult::DryRun(rows, tables), ReportFormat::Table) => {
                tables(&mut text, &rows, layout);
                text += "This was a dry run: nothing has changed.\n";
            }
            (AdminResult::Report(value, _), ReportFormat::Json) => text = format!("{}\n", serde_json::json!(value)),
            (AdminResult::DryRun(mut rows, _), ReportFormat::Json) => {
                for row in rows_of(&mut rows) {
                    row.insert("dry_run".to_owned(), Value::Bool(true));
                }
                text = format!("{}\n", serde_json::json!(rows));
            }
            (AdminResult::Changed { name, status }, ReportFormat::Table) => {
                text = format!("{}: {status}\n", escape(&name));
            }
            (AdminResult::Changed { name, status }, ReportFormat::Json) => {
                text = format!("{}\n", serde_json::json!({ "name": name, "status": status }));
            }
        }
        match terminal::out().write_all(text.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(StoreError::Unusable(format!(
                "the command has run, but its result can't be written: {error}"
            ))),
            _ => Ok(()),
        }
    }

    /// Runs a script, and returns the value of its first statement. On a terminal, asks before a deletion.
    fn execute(&self, script: impl ToString) -> Result<Value, StoreError> {
        let script = script.to_string();
        if can_ask() && !self.flags.yes && !self.shell.questions(&script).iter().all(|text| is_confirmed(text)) {
            return Err(StoreError::Failed("nothing was deleted".into()));
        }
        self.shell.info(&script)
    }
}

/// Resolves a topic's name from the command line. With plain names, a name of three or more parts means the topic of
/// that plain name. Without one, it is a full name if it begins with a namespace. Backticks around a name always make
/// it a plain name, and backticks around its last part a full name. `info` runs an `INFO` statement.
pub(crate) fn resolve_topic(
    text: &str,
    mut info: impl FnMut(&str) -> Result<Value, StoreError>,
) -> Result<TopicName, StoreError> {
    let quoted = text.strip_prefix('`').and_then(|rest| rest.strip_suffix('`'));
    if quoted.is_none()
        && let [first, second, rest] = text.splitn(3, '.').collect::<Vec<_>>()[..]
    {
        let store = info("INFO FOR STORE")?;
        let is_namespace = store.field("namespaces").items().contains(&first.into());
        let plain = store.field("kafka_plain_names").as_str();
        if is_namespace || plain.is_none_or(|plain| plain == format!("{first}.{second}")) {
            let (namespace, own) = (
                checked(ObjectKind::Namespace, first)?,
                checked(ObjectKind::Database, second)?,
            );
            let mut exists = |topic: TopicName| match info(&format!("INFO FOR TOPIC {topic}")) {
                Ok(_) => Ok(true),
                Err(StoreError::Failed(_)) => Ok(false),
                Err(error) => Err(error),
            };
            let plain_name = TopicName {
                database: None,
                name: text.to_owned(),
            };
            let full_name = TopicName {
                database: Some((namespace, own)),
                name: checked(ObjectKind::Topic, rest.trim_matches('`'))?,
            };
            if plain.is_none() || check_name(ObjectKind::Topic, text).is_err() || !exists(plain_name)? {
                return Ok(full_name);
            } else if exists(full_name)? {
                let plain = shell_word(&format!("`{text}`"));
                let full = shell_word(&format!("{first}.{second}.`{rest}`"));
                let why = format!("{text} names two topics; write {plain} for the plain name, or {full}");
                return Err(StoreError::Failed(why.into()));
            }
        }
    }
    let name = checked(ObjectKind::Topic, quoted.unwrap_or(text))?;
    Ok(TopicName { database: None, name })
}

impl Shell {
    fn resolve_topic(&self, text: &str) -> Result<TopicName, StoreError> {
        resolve_topic(text, |script| self.info(script))
    }
}

/// A valid name has no character that could end it in a statement.
fn checked(kind: ObjectKind, name: &str) -> Result<String, StoreError> {
    check_name(kind, name).map_err(|error| StoreError::Failed(error.to_string().into()))?;
    Ok(name.to_owned())
}

pub(crate) fn is_confirmed(question: &str) -> bool {
    let mut response = String::new();
    write!(terminal::err(), "{question}").is_ok()
        && io::stdin().read_line(&mut response).is_ok()
        && matches!(response.trim().to_lowercase().as_str(), "y" | "yes")
}

/// The objects in an array, or the object itself.
fn rows_of(value: &mut Value) -> Vec<&mut ql::Object> {
    match value {
        Value::Array(items) => items.iter_mut().flat_map(rows_of).collect(),
        Value::Object(fields) => vec![fields],
        _ => Vec::new(),
    }
}

/// Replaces the positions in a result with Kafka's offsets, at any depth.
fn use_offsets(value: &mut Value) {
    for row in rows_of(value) {
        for (position, offset, difference) in [
            ("first", "start_offset", 1),
            ("last", "end_offset", 0),
            ("position", "offset", 0),
        ] {
            if let Some(&Value::Int(number)) = row.get(position) {
                row.remove(position);
                row.insert(offset.to_owned(), Value::Int(number - difference));
            }
        }
        row.values_mut().for_each(use_offsets);
    }
}

/// Parses an age, a time, a date in UTC, or a timestamp as records have it.
pub(crate) fn point_in_time(text: &str) -> Result<PointInTime, &'static str> {
    let ago = parse_duration(text).map(PointInTime::Ago);
    let at = parse_rfc3339(text).or_else(|| parse_rfc3339(&format!("{text}T00:00:00Z")));
    ago.or_else(|| at.map(PointInTime::At))
        .or_else(|| timestamp(text.parse().ok()?))
        .ok_or("give an age such as 90m or 7d, a time such as 2026-10-22T11:45:00Z, or milliseconds since 1970")
}

/// The time that `millis` since 1970 mean. `None` unless they have 13 digits, because they may be seconds or an offset.
fn timestamp(millis: u64) -> Option<PointInTime> {
    match Value::from_millis(millis.try_into().ok()?) {
        Value::Datetime(instant) if millis.checked_ilog10() == Some(12) => Some(PointInTime::At(instant)),
        _ => None,
    }
}
