//! Writes results to standard output as they arrive, and notes and progress to standard error.

use super::positions::Printed;
use super::response::{LIMITED, Part, part};
use super::table::{Row, message, row_count};
use super::text::shown;
use super::view::View;
use super::{Format, StoreError, plain};
use ql::Value;
use std::io::{ErrorKind, Write};
use terminal::{Escaping, escape};

/// A table's rows are kept until the widths of its columns are known. A longer result becomes several tables.
const TABLE_ROWS: usize = 1000;
/// Output is written once this many bytes are buffered.
const BUFFER_BYTES: usize = 64 << 10;

/// The output of one script. It escapes all that it writes, except for the format `raw` in a file or a pipe.
pub(super) struct Output<'w> {
    view: View,
    out: &'w mut dyn Write,
    errors: &'w mut dyn Write,
    buffer: Vec<u8>,
    /// The rows of the next table.
    rows: Vec<Row>,
    /// The number of rows of the current result, in all its tables.
    row_count: usize,
    shows_progress: bool,
    /// Whether the user has yet to learn that the pipe or file gets hexadecimal bytes.
    needs_format_advice: bool,
    /// Whether each message gets a line in place of a table's row, because the result has no end.
    pub(super) is_following: bool,
    /// Whether the reader of a pipe has closed it. Further output is discarded.
    pub(super) is_closed: bool,
    /// Whether a note has said that messages or their values are missing.
    pub(super) lacks_messages: bool,
    pub(super) printed: Printed,
}

impl<'w> Output<'w> {
    pub(super) fn new(view: View, out: &'w mut dyn Write, errors: &'w mut dyn Write) -> Self {
        Self {
            view,
            out,
            errors,
            buffer: Vec::new(),
            rows: Vec::new(),
            row_count: 0,
            shows_progress: false,
            needs_format_advice: view.errors_on_terminal && !view.terminal && view.format == Format::Tessariql,
            is_following: false,
            is_closed: false,
            lacks_messages: false,
            printed: Printed::default(),
        }
    }

    /// Writes a complete response.
    pub(super) fn show(&mut self, response: &str) -> Result<(), StoreError> {
        response.lines().try_for_each(|line| self.line(line))?;
        self.end_result()
    }

    /// Adds one line of a response. It may stay in a buffer until [`Self::flush`].
    pub(super) fn line(&mut self, line: &str) -> Result<(), StoreError> {
        if self.is_closed {
            return Ok(());
        }
        self.printed.add(line);
        if line.starts_with("-- ") {
            return self.note(line);
        }
        if self.needs_format_advice && line.contains("value: 0x") {
            self.needs_format_advice = false;
            self.warn("keys and values are printed in hexadecimal; for text, add --format raw or --format json");
        }
        match self.view.format {
            Format::Tessariql => self.push(line.as_bytes()),
            Format::Table => self.table_line(line)?,
            format @ (Format::Json | Format::Raw) => match part(line) {
                Part::Message(mut fields) if format == Format::Raw => {
                    self.push(&plain::raw(fields.remove("value").unwrap_or_default()));
                }
                Part::Message(fields) => self.push(&plain::json(Value::Object(fields))),
                Part::Value(value) => self.push(&plain::json(value)),
                Part::Note(_) | Part::Other(_) => {
                    let why = "the node sent a line that this shell does not understand; use --format tessariql";
                    return Err(StoreError::Failed(why.into()));
                }
            },
        }
        if self.buffer.len() >= BUFFER_BYTES || self.rows.len() >= TABLE_ROWS {
            self.flush()?;
        }
        Ok(())
    }

    fn table_line(&mut self, line: &str) -> Result<(), StoreError> {
        let Part::Message(fields) = part(line) else {
            self.end_result()?;
            self.buffer.extend(self.view.layout().show(line).bytes());
            return Ok(());
        };
        let row = message(fields);
        if self.is_following && !self.view.expanded {
            let columns = row.iter().filter(|(_, value)| *value != Value::None);
            let texts: Vec<String> = columns.map(|(_, value)| shown(value)).collect();
            self.push(escape(&texts.join("  ")).trim_end().as_bytes());
        } else {
            self.rows.push(row);
            self.row_count += 1;
        }
        Ok(())
    }

    /// Writes a note among the results if the format has comments. Also writes it to standard error, unless the user
    /// sees the results.
    fn note(&mut self, line: &str) -> Result<(), StoreError> {
        self.end_result()?;
        self.lacks_messages |= line.starts_with("-- lapsed: ") || line.starts_with("-- too large: ");
        // Scripts count the lines of an ordinary read, so the reminder of the default limit is never among them.
        let is_comment = matches!(self.view.format, Format::Table | Format::Tessariql) && !line.starts_with(LIMITED);
        if is_comment {
            self.push(escape(line).as_bytes());
        }
        if !(self.is_closed || is_comment && self.view.terminal) {
            self.warn(line);
        }
        Ok(())
    }

    fn push(&mut self, line: &[u8]) {
        if self.view.terminal {
            let text = String::from_utf8_lossy(line);
            let columns: Vec<_> = text.split('\t').map(escape).collect();
            self.buffer.extend(columns.join("\t").bytes());
        } else {
            self.buffer.extend_from_slice(line);
        }
        self.buffer.push(b'\n');
    }

    /// Writes all that is buffered, and the number of rows below a table.
    pub(super) fn end_result(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        if self.row_count > 0 {
            self.buffer
                .extend(row_count(std::mem::take(&mut self.row_count)).bytes());
        }
        self.flush()
    }

    /// Writes all that is buffered. A closed pipe is no error.
    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        let mut bytes = std::mem::take(&mut self.buffer);
        if !self.rows.is_empty() {
            let mut table = String::new();
            self.view.layout().rows(&mut table, &std::mem::take(&mut self.rows));
            bytes.extend(table.bytes());
        }
        if bytes.is_empty() || self.is_closed {
            return Ok(());
        }
        self.clear_progress();
        let written = match self.view.format {
            Format::Raw if !self.view.terminal => self.out.write_all(&bytes),
            _ => Escaping(&mut self.out).write_all(&bytes),
        };
        match written.and_then(|()| self.out.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                self.is_closed = true;
                Ok(())
            }
            written => written.map_err(|error| StoreError::Unusable(format!("can't write the results: {error}"))),
        }
    }

    /// Writes a line to standard error. A failure there can't be reported, and is ignored.
    pub(super) fn warn(&mut self, text: &str) {
        self.clear_progress();
        let _ = writeln!(self.errors, "{}", escape(text));
    }

    /// On a terminal, shows `text` until the next output.
    pub(super) fn progress(&mut self, text: &str) {
        self.clear_progress();
        if self.view.errors_on_terminal {
            let _ = write!(self.errors, "{}\r", escape(text));
            self.shows_progress = true;
        }
    }

    pub(super) fn clear_progress(&mut self) {
        if std::mem::take(&mut self.shows_progress) {
            let _ = write!(self.errors, "\r\x1b[K");
        }
    }
}
