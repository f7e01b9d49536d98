//! How responses and errors are shown.

use super::ShellOutcome;
use super::error_span::underlined;
use super::store::StoreError;
use super::table::Layout;
use std::io::{IsTerminal, Write, stderr, stdout};
use terminal::escape;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Tables. Bytes are shown as text where possible.
    Table,
    /// TessariQL, which can be parsed again.
    #[default]
    Tessariql,
    /// One line of JSON for each message or value. Bytes are text if they are UTF-8, and otherwise {"base64": ".."}.
    Json,
    /// One line for each message: its key and a tab if it has a key, then its value. Bytes are not encoded.
    Raw,
}

/// The output format of a subcommand that prints no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReportFormat {
    Table,
    Json,
}

impl ReportFormat {
    /// Prints the result of a command that only succeeds or fails. In JSON, `field` says which. As text, the reason of
    /// a failure goes to standard error, after `prefix`.
    pub fn print_verdict(self, field: &str, prefix: &str, result: Result<&str, String>) -> ShellOutcome {
        // The exit status has the result, even if the output is closed.
        let _ = match (self, &result) {
            (Self::Table, Ok(message)) => writeln!(terminal::out(), "{message}"),
            (Self::Table, Err(why)) => writeln!(terminal::err(), "{prefix}: {}", escape(why)),
            (Self::Json, Ok(_)) => writeln!(terminal::out(), "{}", serde_json::json!({ field: true })),
            (Self::Json, Err(why)) => writeln!(
                terminal::out(),
                "{}",
                serde_json::json!({ field: false, "reason": why })
            ),
        };
        result.map_or(ShellOutcome::Failed, |_| ShellOutcome::Done)
    }
}

/// How responses and errors are shown. The default suits programs: responses in TessariQL, and errors on one line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct View {
    pub(super) format: Format,
    /// Whether to show lists in place of tables.
    pub(super) expanded: bool,
    /// Whether standard output is a terminal.
    pub(super) terminal: bool,
    /// Whether standard error is a terminal. It then shows progress, and errors underline their part of the script.
    pub(super) errors_on_terminal: bool,
}

impl View {
    /// Creates the view for this process, depending on whether its standard output and error are terminals.
    pub(super) fn of_process(format: Option<Format>) -> Self {
        let terminal = stdout().is_terminal();
        Self {
            format: format.unwrap_or(if terminal { Format::Table } else { Format::Tessariql }),
            expanded: false,
            terminal,
            errors_on_terminal: stderr().is_terminal(),
        }
    }

    pub(super) fn show(self, response: &str) -> String {
        match self.format {
            Format::Table => self.layout().show(response),
            _ => response.to_owned(),
        }
    }

    pub(super) fn layout(self) -> Layout {
        Layout {
            width: if self.terminal { terminal_width() } else { usize::MAX },
            expanded: self.expanded,
        }
    }

    /// Formats an error that `script` caused. If the script has several lines, the error names its line.
    pub(super) fn error(self, script: &str, error: &StoreError) -> String {
        let mut error = error.clone().into_details();
        if let Some(span) = error.span.filter(|_| script.trim_end().contains('\n')) {
            let before = script.trim_end().bytes().take(span.start);
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            let record = error.record.take().map(|number| format!("record {number}: "));
            error.message = format!("line {line}: {}{}", record.unwrap_or_default(), error.message);
            error.span = error.span.filter(|_| self.errors_on_terminal);
        }
        if self.errors_on_terminal {
            underlined(script, error)
        } else {
            escape(&error.to_string()).into_owned()
        }
    }
}

/// Width of the terminal at standard output, in columns.
fn terminal_width() -> usize {
    terminal_size::terminal_size_of(stdout()).map_or(80, |(width, _)| width.0.into())
}
