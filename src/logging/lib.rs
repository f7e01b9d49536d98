//! Writes the process's log to standard error, without making the logging thread wait.
//!
//! A write to standard error blocks if a log collector pauses or a disk hangs. After [`start`], lines therefore go into
//! a bounded queue, and one thread writes them. Lines that do not fit are dropped, counted, and reported in the log.
//! Without [`start`], lines are written directly, so that they stay in order with the other output of a command.

mod queue;

use queue::{LogQueue, Priority};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// How long an exiting process waits for all queued lines, and then again for the important ones.
const EXIT_WAIT: Duration = Duration::from_millis(1500);
/// How long a panicking thread waits for its message to be written.
const PANIC_WAIT: Duration = Duration::from_millis(100);

static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Starts the writer thread, and sends panic messages through the queue. Call it once, and [`flush`] before the exit.
///
/// # Errors
/// The system can't start a thread.
pub fn start() -> io::Result<()> {
    let queue = Arc::new(LogQueue::default());
    let source = queue.clone();
    let report = |lines: u64| {
        tracing::warn!(
            lines,
            "log lines were dropped, because standard error did not take them"
        )
    };
    std::thread::Builder::new().name("stderr".into()).spawn(move || {
        loop {
            source.write_next(&mut io::stderr(), report);
        }
    })?;
    QUEUE.get_or_init(|| queue);
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// The number of lines that did not fit into the queue, or whose write failed.
pub fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped())
}

/// Whether work may begin that logs an event which [`LogOutput::is_important`] selects.
pub fn has_audit_capacity() -> bool {
    QUEUE.get().is_none_or(|queue| queue.has_audit_capacity())
}

/// Logs why the process exits. The text is queued even if the queue is full.
pub fn write_last(text: &str) {
    submit(format!("{}\n", terminal::escape_lines(text)), Priority::Required);
}

/// Waits until the queued lines are written, for at most three seconds. If standard error is slow, ordinary lines are
/// dropped, so that the reason for the exit still gets out.
pub fn flush() {
    if let Some(queue) = QUEUE.get()
        && !queue.wait_until_written(EXIT_WAIT)
    {
        queue.drop_ordinary();
        queue.wait_until_written(EXIT_WAIT);
    }
}

/// Calls [`flush`] when `main` returns or panics.
pub struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Escapes line breaks and other control characters. If an event could span lines, a client could forge entries of the
/// audit log by choosing a name with a line break.
pub fn single_line(text: &str) -> String {
    terminal::escape(text.trim_end()).into_owned()
}

/// The output of a `tracing` subscriber. It writes each event as a [`single_line`], so it can't show colours.
pub struct LogOutput {
    /// Selects the events that are always queued. Their source must bound them with [`has_audit_capacity`].
    pub is_important: fn(&Metadata<'_>) -> bool,
}

impl MakeWriter<'_> for LogOutput {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter(Priority::Ordinary)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EventWriter {
        EventWriter(if event.target() == module_path!() {
            Priority::Required
        } else if (self.is_important)(event) {
            Priority::Audit
        } else if *event.level() == Level::ERROR {
            Priority::Important
        } else {
            Priority::Ordinary
        })
    }
}

/// Takes one whole event in each write. It never fails, because the subscriber would report that on standard error.
pub struct EventWriter(Priority);

impl Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        submit(single_line(&String::from_utf8_lossy(event)) + "\n", self.0);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn submit(line: String, priority: Priority) {
    match QUEUE.get() {
        Some(queue) => queue.push(line.into(), priority),
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Replaces Rust's panic hook, which blocks on standard error.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    let idle_queue = QUEUE.get().filter(|queue| queue.wait_until_written(Duration::ZERO));
    submit(terminal::escape_lines(&text).into_owned(), Priority::Important);
    // A panic that can't unwind aborts the process without a flush. So wait here, unless the log is already behind.
    if let Some(queue) = idle_queue {
        queue.wait_until_written(PANIC_WAIT);
    }
}
