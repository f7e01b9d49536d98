//! The interactive shell.

use super::command::{self, Command};
use super::editor::Assistant;
use super::interrupt::{Interrupts, block_on};
use super::names::Names;
use super::text::shown;
use super::{Format, ScriptTarget, Shell, ShellOutcome, StoreError, response};
use cluster::catalog::identifier::Identifier;
use ql::{SourceWordKind, Value, source_words};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{ColorMode, CompletionType, Config, Editor};
use std::io::{self, Write, stderr, stdout};
use std::path::PathBuf;
use terminal::{errln, escape, outln};

/// Reads and runs statements until the end of the input. Fails if the store or the terminal can't be used.
pub(super) fn run(shell: &mut Shell) -> Result<ShellOutcome, String> {
    let greeting = shell.greeting().map_err(|error| shell.view.error("", &error))?;
    outln!("{greeting}");
    outln!("Type \\? for help, \\q to leave.");
    // By convention, a non-empty `NO_COLOR` turns colours off (see no-color.org).
    let colors = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .completion_show_all_if_ambiguous(true)
        .color_mode(if colors {
            ColorMode::Enabled
        } else {
            ColorMode::Disabled
        })
        .build();
    let mut editor = Editor::<Assistant, DefaultHistory>::with_config(config)
        .map_err(|error| format!("can't use the terminal: {error}"))?;
    let history = history_file();
    if let Some(history) = &history {
        // Ignore errors, because the history file does not exist on the first run.
        let _ = editor.load_history(history);
    }
    // The lines of an unfinished statement.
    let mut before = String::new();
    loop {
        block_on(shell.store.open_session());
        editor.set_helper(Some(Assistant {
            names: Names {
                store: shell.store.clone(),
                selected: shell.selected.clone(),
            },
            before: before.clone(),
            colors,
        }));
        let line = match editor.readline(&prompt(shell, &before)) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => {
                before.clear();
                continue;
            }
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(format!("can't read from the terminal: {error}")),
        };
        let command = command::parse(&line).filter(|_| !in_string(&before));
        if !before.is_empty() && command.is_some() {
            outln!("The statement above is not finished: a semicolon ends it, Ctrl-C drops it.");
            continue;
        }
        before.push_str(&line);
        if command.is_none() && !ql::is_complete(&before) {
            before.push('\n');
            continue;
        }
        let input = std::mem::take(&mut before);
        if input.trim().is_empty() {
            continue;
        }
        if worth_keeping(&input) {
            let _ = editor.add_history_entry(input.trim_end());
        }
        if command == Some(Command::Exit) {
            break;
        }
        shell.interrupts = Some(Interrupts::catch());
        let questions = shell.questions(&input);
        shell.interrupts = None;
        editor.set_helper(None);
        let mut responses = questions
            .iter()
            .map(|question| editor.readline(question).unwrap_or_default());
        if !responses.all(|response| matches!(response.trim().to_lowercase().as_str(), "y" | "yes")) {
            outln!("Nothing was run.");
            continue;
        }
        shell.interrupts = Some(Interrupts::catch());
        if let Err(error) = shell.run_command(command.unwrap_or(Command::Run(input))) {
            errln!("{}", shell.view.error("", &error));
        }
        shell.interrupts = None;
    }
    if let Some(history) = &history
        && let Err(error) = editor.save_history(history)
    {
        errln!("{}: {error}", history.display());
    }
    Ok(ShellOutcome::Done)
}

impl Shell {
    /// Contacts the store, and returns a greeting with its address, version and number of members.
    fn greeting(&mut self) -> Result<String, StoreError> {
        self.contact()?;
        // Get the version from `INFO FOR STORE`, because every user may run that statement.
        let store = self.info("INFO FOR STORE")?;
        self.plain_database = store
            .field("kafka_plain_names")
            .as_str()
            .map(|name| escape(name).into_owned());
        let version = match store.field("version") {
            Value::None => String::new(),
            version => format!(", version {}", shown(version)),
        };
        // Skip `INFO FOR NODE` for a user who lacks the permission, because the audit log would record the refusal.
        let node = (!self.is_limited()).then(|| self.info("INFO FOR NODE").unwrap_or_default());
        let members = match node.unwrap_or_default().field("members").items().len() {
            0 | 1 => String::new(),
            count => format!(", one of {count} members"),
        };
        Ok(format!(
            "Connected to tessaridb at {}{version}{members}.",
            self.store.name()
        ))
    }

    /// Whether the user may see only part of the store, because the user has a scope, grants or the role `none`.
    fn is_limited(&self) -> bool {
        let ScriptTarget::Remote(remote) = &self.store else {
            return false;
        };
        let user = remote.user().map(|name| format!("INFO FOR USER {}", Identifier(&name)));
        let user = user.and_then(|script| self.info(&script).ok());
        user.is_some_and(|user| {
            ["on", "grants"].iter().any(|field| *user.field(field) != Value::None)
                || user.field("role").as_str() == Some("none")
        })
    }

    fn run_command(&mut self, command: Command) -> Result<(), StoreError> {
        match command {
            Command::Run(script) => self.script(&script),
            Command::Say(text) => print(&text),
            Command::Databases => print(&self.view.show(&self.databases()?)),
            Command::Status => print(&self.health()?.text),
            Command::ToggleLists => {
                self.view.expanded = !self.view.expanded;
                outln!("{}", if self.view.expanded { "lists" } else { "tables" });
            }
            Command::ToggleTables => {
                let tables = self.view.format != Format::Table;
                self.view.format = if tables { Format::Table } else { Format::Tessariql };
                outln!("{}", if tables { "tables" } else { "TessariQL" });
            }
            Command::Exit => {}
        }
        Ok(())
    }

    fn script(&mut self, script: &str) {
        let mut out = TrackedStdout { is_used: false };
        if self.once(script, &mut out, &mut stderr()) == ShellOutcome::Done && !out.is_used {
            let words = source_words(script);
            let last = words
                .rsplit(|word| word.text(script) == ";")
                .find(|words| !words.is_empty());
            let is_read = last.is_some_and(|words| words[0].text(script).eq_ignore_ascii_case("READ"));
            outln!("{}", if is_read { "no messages" } else { "done" });
        }
    }

    /// All namespaces with their databases.
    fn databases(&self) -> Result<String, StoreError> {
        let store = self.info("INFO FOR STORE")?;
        let Value::Array(namespaces) = store.field("namespaces") else {
            return Ok(String::new());
        };
        let mut script = String::new();
        for name in namespaces.iter().filter_map(Value::as_str) {
            script += &format!("USE NAMESPACE {}; INFO FOR NAMESPACE; ", Identifier(name));
        }
        let response = self.ask(&script)?;
        Ok(format!("{}\n", Value::Array(response::values(&response).collect())))
    }
}

/// Prints text of several lines. If the terminal is gone, the next read of the editor fails.
fn print(text: &str) {
    let _ = terminal::out().write_all(text.as_bytes());
}

/// Standard output that remembers whether anything was written.
struct TrackedStdout {
    is_used: bool,
}

impl Write for TrackedStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_used |= !bytes.is_empty();
        stdout().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        stdout().flush()
    }
}

/// The prompt, such as `shop.orders> `. Further lines of a statement get `-> `, or `'> ` within a string.
fn prompt(shell: &Shell, before: &str) -> String {
    let selected = &shell.selected;
    let first = match (&selected.namespace, &selected.database) {
        (Some(namespace), Some(database)) => format!("{namespace}.{database}> "),
        (Some(namespace), None) => format!("{namespace}> "),
        (None, Some(database)) => format!("{database}> "),
        (None, None) => format!("{}> ", shell.plain_database.as_deref().unwrap_or_default()),
    };
    match before {
        "" => first,
        before => {
            let arrow = if in_string(before) { "'> " } else { "-> " };
            format!("{arrow:>width$}", width = first.len())
        }
    }
}

fn in_string(script: &str) -> bool {
    let last = source_words(script).pop();
    last.is_some_and(|word| word.kind == SourceWordKind::OpenString)
}

fn history_file() -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("HOME")?).join(".tessaridb_history"))
}

/// Whether `input` may be saved in the history. False if it may contain a password.
fn worth_keeping(input: &str) -> bool {
    let upper = input.to_ascii_uppercase();
    !upper.contains("PASSWORD") && !upper.contains("PASSHASH")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_stay_out_of_the_history() {
        assert!(worth_keeping("INFO FOR USERS;"));
        assert!(!worth_keeping("ALTER USER a SET password 'x';"));
        assert!(!worth_keeping("DEFINE USER a ROLE owner PASSHASH 'x';"));
    }

    #[test]
    fn an_open_string_is_noticed() {
        assert!(in_string("CREATE t = { a: 'b;\nc"));
        assert!(!in_string("CREATE t = { a: 'b' }"));
    }
}
