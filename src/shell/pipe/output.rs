//! Writes records to standard output.

use super::client::StatementClient;
use super::consumer::ConsumeError;
use super::decode::Lines;
use super::{ConsumeArgs, LineFormat, json};
use crate::text::shown;
use bytes::Bytes;
use ql::Value;
use record::RecordView;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsFd, AsRawFd};
use terminal::escape;

/// A part of a record that `--print` can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Field {
    Partition,
    Offset,
    /// The record's timestamp in UTC, such as 2026-10-22T13:00:00.000Z.
    Timestamp,
    Key,
    /// NAME=VALUE for each header, with commas between them.
    Headers,
    Value,
}

pub(super) struct LineOutput {
    /// Not `io::Stdout`, which searches everything for line feeds.
    file: File,
    out: Lines,
    format: LineFormat,
    fields: Vec<Field>,
    separator: Bytes,
    null: String,
    is_terminal: bool,
}

impl LineOutput {
    pub(super) fn open(flags: &ConsumeArgs, out: Lines) -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Self {
            is_terminal: file.is_terminal(),
            file,
            out,
            format: flags.format,
            fields: flags.fields(),
            separator: flags.separator.clone().unwrap_or_else(|| "\t".into()),
            null: flags.null.clone(),
        })
    }

    /// Adds a record's line. It may stay in a buffer until [`Self::flush`].
    pub(super) fn write(
        &mut self,
        client: &mut StatementClient,
        partition: u32,
        record: &RecordView<'_>,
    ) -> Result<(), ConsumeError> {
        self.out.begin_line();
        self.write_line(partition, record)?;
        if self.out.is_full() {
            self.out.drain(client, &mut self.file)?;
        }
        Ok(())
    }

    fn write_line(&mut self, partition: u32, record: &RecordView<'_>) -> io::Result<()> {
        if self.format == LineFormat::Json {
            json::write(&mut self.out, partition, record)?;
            return self.out.write_all(b"\n");
        }
        for index in 0..self.fields.len() {
            if index > 0 {
                self.out.write_all(&self.separator)?;
            }
            match self.fields[index] {
                Field::Partition => write!(self.out, "{partition}")?,
                Field::Offset => write!(self.out, "{}", record.offset)?,
                // A negative timestamp means that the record has none.
                Field::Timestamp if record.timestamp < 0 => {}
                Field::Timestamp => self
                    .out
                    .write_all(shown(&Value::from_millis(record.timestamp)).as_bytes())?,
                field if self.out.add_encoded(field, partition, record) => {}
                Field::Key => self.write_data(record.key)?,
                Field::Headers => self.write_headers(record)?,
                Field::Value => self.write_data(record.value)?,
            }
        }
        self.out.write_all(b"\n")
    }

    fn write_headers(&mut self, record: &RecordView<'_>) -> io::Result<()> {
        for (index, header) in record.headers.enumerate() {
            if index > 0 {
                self.out.write_all(b",")?;
            }
            self.write_data(Some(header.key))?;
            self.out.write_all(b"=")?;
            self.write_data(header.value)?;
        }
        Ok(())
    }

    fn write_data(&mut self, data: Option<&[u8]>) -> io::Result<()> {
        let data = data.unwrap_or(self.null.as_bytes());
        if self.is_terminal {
            return self.out.write_all(escape(&String::from_utf8_lossy(data)).as_bytes());
        }
        self.out.write_all(data)
    }

    /// Writes the buffered lines. Fails if the pipe is closed, even if there are none.
    pub(super) fn flush(&mut self, client: &mut StatementClient) -> Result<(), ConsumeError> {
        if self.is_closed() {
            return Err(ConsumeError::Output(io::ErrorKind::BrokenPipe.into()));
        }
        self.out.drain(client, &mut self.file)
    }

    /// Makes the flushed lines durable, if the output is a file.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.file.metadata()?.is_file() {
            self.file.sync_data()?;
        }
        Ok(())
    }

    #[allow(unsafe_code)]
    fn is_closed(&self) -> bool {
        let mut polled = libc::pollfd {
            fd: self.file.as_raw_fd(),
            events: 0,
            revents: 0,
        };
        // SAFETY: the pointer refers to one initialised `pollfd`, which outlives the call.
        unsafe { libc::poll(&raw mut polled, 1, 0) };
        polled.revents & (libc::POLLERR | libc::POLLHUP) != 0
    }
}
