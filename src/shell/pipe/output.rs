//! Writes records to standard output.

use super::{LineFormat, json};
use record::RecordView;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::{AsFd, AsRawFd};
use terminal::escape;

pub(super) struct LineOutput {
    /// Not `io::Stdout`, which searches everything for line feeds.
    out: BufWriter<File>,
    format: LineFormat,
    is_terminal: bool,
}

impl LineOutput {
    pub(super) fn open(format: LineFormat) -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Self {
            is_terminal: file.is_terminal(),
            out: BufWriter::with_capacity(256 << 10, file),
            format,
        })
    }

    pub(super) fn write(&mut self, partition: u32, record: &RecordView<'_>) -> io::Result<()> {
        let value = record.value.unwrap_or_default();
        match self.format {
            LineFormat::Json => json::write(&mut self.out, partition, record)?,
            LineFormat::Raw if self.is_terminal => {
                let text = String::from_utf8_lossy(value);
                self.out.write_all(escape(&text).as_bytes())?;
            }
            LineFormat::Raw => self.out.write_all(value)?,
        }
        self.out.write_all(b"\n")
    }

    /// Writes the buffered lines. Fails if the pipe is closed, even if there are none.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if self.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.out.flush()
    }

    /// Makes the flushed lines durable, if the output is a file.
    pub(super) fn sync(&self) -> io::Result<()> {
        let file = self.out.get_ref();
        if file.metadata()?.is_file() {
            file.sync_data()?;
        }
        Ok(())
    }

    #[allow(unsafe_code)]
    fn is_closed(&self) -> bool {
        let mut polled = libc::pollfd {
            fd: self.out.get_ref().as_raw_fd(),
            events: 0,
            revents: 0,
        };
        // SAFETY: the pointer refers to one initialised `pollfd`, which outlives the call.
        unsafe { libc::poll(&raw mut polled, 1, 0) };
        polled.revents & (libc::POLLERR | libc::POLLHUP) != 0
    }
}
