//! How responses and errors are shown.

use super::error_span::underlined;
use super::store::StoreError;
use super::table::Layout;
use super::text::escape_for_terminal;
use std::io::{IsTerminal, stderr, stdout};

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Tables. Bytes are shown as text where possible.
    Table,
    /// TessariQL, which can be parsed again.
    Tessariql,
}

/// How responses and errors are shown. The default suits programs: responses in TessariQL, and errors on one line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct View {
    pub(super) tables: bool,
    /// Whether to show lists in place of tables.
    pub(super) expanded: bool,
    /// Whether standard output is a terminal.
    terminal: bool,
    /// Whether errors underline the faulty part of the script.
    underlines_errors: bool,
}

impl View {
    /// Creates the view for this process, depending on whether its standard output and error are terminals.
    pub(super) fn of_process(format: Option<Format>) -> Self {
        let terminal = stdout().is_terminal();
        Self {
            tables: format.map_or(terminal, |format| format == Format::Table),
            expanded: false,
            terminal,
            underlines_errors: stderr().is_terminal(),
        }
    }

    pub(super) fn show(self, response: &str) -> String {
        match (self.tables, self.terminal) {
            (true, _) => self.layout().show(response),
            (false, true) => response
                .lines()
                .map(|line| escape_for_terminal(line).into_owned() + "\n")
                .collect(),
            (false, false) => response.to_owned(),
        }
    }

    pub(super) fn layout(self) -> Layout {
        Layout {
            width: if self.terminal { terminal_width() } else { usize::MAX },
            expanded: self.expanded,
        }
    }

    /// Formats an error that `script` caused.
    pub(super) fn error(self, script: &str, error: &StoreError) -> String {
        if self.underlines_errors {
            underlined(script, &error.to_string())
        } else {
            error.to_string()
        }
    }
}

/// Width of the terminal at standard output, in columns.
fn terminal_width() -> usize {
    terminal_size::terminal_size_of(stdout()).map_or(80, |(width, _)| width.0.into())
}
