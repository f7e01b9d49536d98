//! The first word of a command line is either a subcommand or a data directory. Handles the cases in which the user
//! means the other one.

use super::Config;
use crate::data_dir::is_store;
use clap::CommandFactory;
use clap::error::{ContextKind, ErrorKind};
use std::ffi::OsString;
use std::path::Path;
use storage::fs::Disk;

/// The subcommands of release 0.1.0. Any other word could name a data directory there.
const ORIGINAL_COMMANDS: [&str; 9] = [
    "certs",
    "form",
    "ready",
    "status",
    "check",
    "give-up",
    "unsafe-recover",
    "connect",
    "help",
];

/// Like [`Config::read_from`], but still opens an existing store that is named like a later subcommand. An error gets
/// advice if a subcommand is misspelled or misplaced.
pub(super) fn read(arguments: &[OsString]) -> Result<Config, clap::Error> {
    let parsed = Config::read_from(arguments);
    let words: Vec<&str> = arguments
        .iter()
        .skip(1)
        .map(|word| word.to_str().unwrap_or_default())
        .collect();
    let Some(&first) = words.first() else {
        return parsed;
    };
    let program = Config::command();
    let is_command = |word: &str| program.find_subcommand(word).is_some();
    if is_command(first) {
        let mut with_path = arguments.to_vec();
        with_path[1] = format!("./{first}").into();
        let is_old_store = || !ORIGINAL_COMMANDS.contains(&first) && is_store(&Disk, Path::new(first)).unwrap_or(false);
        if is_old_store() {
            super::load_variables(&with_path)?;
        }
        return match Config::read_from(with_path) {
            Ok(config) if is_old_store() => Ok(config),
            Ok(config) if words.len() > 1 || config.is_node() => {
                let advice = format!("for a data directory named {first}, write ./{first}");
                parsed.map_err(|error| with_advice(error, &advice))
            }
            _ => parsed.map_err(|error| with_habit_advice(error, first)),
        };
    }
    parsed.map_err(|error| {
        let has_port = words.iter().any(|word| ["--serve", "--kafka", "--resp"].contains(word));
        if has_port || first.contains('/') || is_store(&Disk, Path::new(first)).unwrap_or(false) {
            error
        } else if let Some(command) = words.iter().find(|word| is_command(word)) {
            with_advice(error, &format!("write the command first: tessaridb {command} .."))
        } else if first.starts_with('-') {
            error
        } else {
            with_advice(error, &format!("{first} is not a command; {}", command_advice(first)))
        }
    })
}

/// Adds advice if `error` is about a word that rpk, kcat or Kafka's tools have in a command like `command`.
fn with_habit_advice(error: clap::Error, command: &str) -> clap::Error {
    let unknown = error
        .get(ContextKind::InvalidSubcommand)
        .or_else(|| error.get(ContextKind::InvalidArg));
    let advice = match (command, unknown.map(ToString::to_string).unwrap_or_default().as_str()) {
        (_, "-b" | "-X" | "--brokers" | "--bootstrap-server") => "give the HTTP address of a member in --at",
        ("topic", "produce") => "write tessaridb produce TOPIC",
        ("topic", "consume") => "write tessaridb consume TOPIC",
        ("topic", "add-partitions") => "write tessaridb topic alter TOPIC --partitions TOTAL",
        ("topic", "trim-prefix") => "write tessaridb topic trim TOPIC",
        ("topic", "alter-config") => "write tessaridb topic alter TOPIC",
        ("topic", "-c" | "--config" | "--topic-config") => {
            "settings have their own flags, such as --retain and --compact"
        }
        ("topic", "-1") => "the value none removes a limit",
        ("group", "offset-delete") => "write tessaridb group delete GROUP --topic TOPIC",
        ("produce", "-f") => "-K splits a line into its key and value, and --format json takes all fields",
        ("consume", "-f") => "choose the fields with --print, such as --print key,value",
        _ => return error,
    };
    with_advice(error, advice)
}

/// Advice for a `word` that may be meant as a subcommand.
pub(crate) fn command_advice(word: &str) -> String {
    match word {
        "cluster" => return "`tessaridb status` shows the members and their health".to_owned(),
        "acl" | "security" | "user" => {
            return "users and grants are statements, as in `tessaridb -e 'INFO FOR USERS'`".to_owned();
        }
        _ => {}
    }
    let program = Config::command();
    match ql::nearest(word, program.get_subcommands().map(clap::Command::get_name)) {
        Some(command) => format!("did you mean `tessaridb {command}`?"),
        None => "--help lists the commands".to_owned(),
    }
}

/// Appends to the first paragraph of an error. A request for help or for the version passes unchanged.
fn with_advice(error: clap::Error, advice: &str) -> clap::Error {
    if !error.use_stderr() {
        return error;
    }
    // Clap calls any word after PATH a subcommand, which would only mislead.
    if error.get(ContextKind::InvalidSubcommand).is_some() && error.kind() == ErrorKind::ArgumentConflict {
        return clap::Error::raw(error.kind(), advice);
    }
    let text = error.to_string();
    let text = text.trim_start_matches("error: ");
    let (message, tips) = text.split_once("\n\n").unwrap_or((text, ""));
    clap::Error::raw(error.kind(), format!("{}; {advice}\n\n{tips}", message.trim_end()))
}
