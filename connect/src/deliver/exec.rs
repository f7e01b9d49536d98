//! Delivery to a command on this machine: one event per line in, one verdict per line out. A batch is one
//! line too, and is treated like its first event.
//!
//! The command keeps running and may respond in any order, so it can work on as many events at once as
//! `source.concurrency` allows. It is started at the first event, and restarted at the next event if it has exited. If
//! it exits or hangs with events in flight, those events are delivered again one at a time, to find the cause.

mod pending_events;

use super::verdict::any_text;
use super::{Gate, Payload, Verdict};
use crate::exit::ExitOnPanic;
use crate::observe::Terminal;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use pending_events::{Interrupted, PendingEvents, Reply};
use serde::Deserialize;
use std::future::poll_fn;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::codec::{FramedRead, LinesCodec};

/// The maximum length in bytes of a line that is read from the handler command's standard output.
const MAX_LINE_BYTES: usize = 1024 * 1024;

/// The maximum bytes of the command's standard error that are printed as one line.
const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// Time that a command has to end after its standard input was closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of permits in the semaphore that deliveries to the command share. A normal delivery takes one permit, and
/// a delivery that must run alone takes all. The number exceeds any possible concurrency.
const ALL_PERMITS: u32 = 1 << 24;

/// A command that gets events on its standard input.
#[derive(Debug)]
pub struct ExecRun {
    command: Vec<String>,
    timeout: Duration,
    terminal: Option<Terminal>,
    /// The request queue and the task of [`supervise`]. `None` until the first event.
    supervisor: Mutex<Option<(mpsc::Sender<Request>, JoinHandle<()>)>>,
    /// A normal delivery takes one permit. An event that was in flight when the command died is retried with all
    /// permits, so that it runs alone and shows whether it was the cause.
    permits: Semaphore,
}

#[derive(Debug)]
struct Request {
    id: String,
    line: Bytes,
    response: Reply,
}

/// A line in which the command reports its result for one event.
#[derive(Debug, Deserialize)]
struct VerdictLine {
    /// The event's `id`.
    id: String,
    /// An HTTP status code, interpreted as for an HTTP handler. The field is required, so that a command that only
    /// echoes the event does not accept it by accident.
    status: u16,
    #[serde(default, deserialize_with = "any_text")]
    run: Option<String>,
    #[serde(default, deserialize_with = "any_text")]
    error: Option<String>,
}

impl ExecRun {
    pub(super) fn new(command: Vec<String>, timeout: Duration, terminal: Option<Terminal>) -> Self {
        Self {
            command,
            timeout,
            terminal,
            supervisor: Mutex::default(),
            permits: Semaphore::new(ALL_PERMITS as usize),
        }
    }

    pub(super) async fn deliver(&self, event: &Payload, gate: &Gate) -> Verdict {
        let permit = self.permits.acquire().await;
        if let Ok(verdict) = self.send(event, gate).await {
            return verdict;
        }
        drop(permit);
        gate.step_back();
        let _alone = self.permits.acquire_many(ALL_PERMITS).await;
        // The command's process died, and it is unknown which event caused that. Retry this event with no other event
        // in flight. An event is blamed only if it is the only one that the dead process ever received. The first retry
        // may go to a process that has had other events. If that dies too, the second retry gets a new process, and is
        // final.
        loop {
            if let Ok(verdict) = self.send(event, gate).await {
                return verdict;
            }
        }
    }

    pub(super) async fn close(&self) {
        let task = self.supervisor.lock().take().map(|(_, task)| task);
        if let Some(task) = task {
            // Limit the wait, because the task may be blocked writing to a command that no longer reads its input.
            let _ = tokio::time::timeout(EXIT_TIMEOUT * 2, task).await;
        }
    }

    async fn send(&self, event: &Payload, gate: &Gate) -> Result<Verdict, Interrupted> {
        gate.pass().await;
        let start = || {
            let (sender, receiver) = mpsc::channel(1);
            let command = self.command.clone();
            let terminal = self.terminal.clone();
            (
                sender,
                tokio::spawn(supervise(command, self.timeout, terminal, receiver)),
            )
        };
        let requests = self.supervisor.lock().get_or_insert_with(start).0.clone();
        let (response, verdict) = oneshot::channel();
        let request = Request {
            id: event.id.clone(),
            line: event.body.clone(),
            response,
        };
        // A send error can be ignored. A failed send drops the request with its reply channel, so the wait for the
        // verdict ends at once.
        let _ = requests.send(request).await;
        verdict
            .await
            .unwrap_or_else(|_| Ok(Verdict::unavailable("the connector is stopping")))
    }
}

/// Runs the command whenever there are events, until the connector drops its end of `requests`.
async fn supervise(
    command: Vec<String>,
    timeout: Duration,
    terminal: Option<Terminal>,
    mut requests: mpsc::Receiver<Request>,
) {
    let _guard = ExitOnPanic("the supervisor of the command");
    while let Some(first) = requests.recv().await {
        if first.response.is_closed() {
            continue;
        }
        let mut child = match start(&command, terminal.as_ref()) {
            Ok(child) => child,
            Err(e) => {
                let _ = first
                    .response
                    .send(Ok(Verdict::misconfigured(format!("cannot start {}: {e}", command[0]))));
                continue;
            }
        };
        let (Some(input), Some(mut output)) = (child.stdin.take(), child.stdout.take()) else {
            continue;
        };
        let waiting = Mutex::new(PendingEvents::default());
        // This future completes when any delivery in flight is cancelled. Each poll registers a waker only with the
        // deliveries that are in flight at that moment. `select!` must therefore poll it after `write`, which starts
        // new deliveries.
        let cancelled = poll_fn(|context| waiting.lock().poll_cancelled(context));
        let reason = tokio::select! {
            biased;
            reason = write(input, first, &mut requests, &waiting) => reason,
            reason = read(&mut output, timeout, &waiting) => reason,
            () = cancelled => "had events whose delivery was interrupted",
        };
        // If a delivery was cancelled, kill the command without a grace period. The partition's next owner may already
        // be delivering later events of the same key, and finishing the old event would break their order.
        let grace = if waiting.lock().has_cancelled() {
            Duration::ZERO
        } else {
            EXIT_TIMEOUT
        };
        // Keep draining the command's output, because it may still print while it cleans up.
        tokio::spawn(async move { tokio::io::copy(&mut output, &mut tokio::io::sink()).await });
        let reason = format!("{} {}", command[0], end(child, reason, grace).await);
        let waiting = waiting.into_inner();
        if !requests.is_closed() {
            tracing::warn!("{reason}{}; it is started again for the next event", waiting.names());
        }
        waiting.end(&reason);
    }
}

fn start(command: &[String], terminal: Option<&Terminal>) -> std::io::Result<Child> {
    let messages = if terminal.is_some() {
        Stdio::piped()
    } else {
        Stdio::inherit()
    };
    let mut child = Command::new(&command[0])
        .args(&command[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(messages)
        .kill_on_drop(true)
        // Give the command its own process group, so that Ctrl-C reaches only the connector. The connector then lets
        // the command finish its events.
        .process_group(0)
        .spawn()?;
    if let (Some(messages), Some(terminal)) = (child.stderr.take(), terminal.cloned()) {
        tokio::spawn(forward(messages, move |line| terminal.line(line)));
    }
    Ok(child)
}

async fn write(
    mut input: ChildStdin,
    first: Request,
    requests: &mut mpsc::Receiver<Request>,
    waiting: &Mutex<PendingEvents>,
) -> &'static str {
    let mut next = Some(first);
    while let Some(request) = next {
        waiting.lock().push(request.id, request.response, Instant::now());
        let written = async {
            input.write_all(&request.line).await?;
            input.write_all(b"\n").await?;
            input.flush().await
        };
        if written.await.is_err() {
            // The command has closed its input. Wait before reporting that, so that its last responses can still be
            // read from its output.
            tokio::time::sleep(EXIT_TIMEOUT).await;
            return "closed its standard input";
        }
        next = requests.recv().await;
    }
    "is no longer needed"
}

/// Reads the command's verdicts, and passes each to its waiting delivery. Returns the reason if the command exits or
/// hangs.
async fn read(output: &mut ChildStdout, timeout: Duration, waiting: &Mutex<PendingEvents>) -> &'static str {
    let mut lines = FramedRead::new(output, LinesCodec::new_with_max_length(MAX_LINE_BYTES));
    loop {
        let deadline = waiting.lock().since().unwrap_or_else(Instant::now) + timeout;
        match tokio::time::timeout_at(deadline.into(), lines.next()).await {
            Ok(None) => return "ended",
            Ok(Some(Err(_))) => return "printed a line that is too long or not UTF-8",
            Ok(Some(Ok(line))) => take(&line, waiting),
            Err(_) => {}
        }
        if waiting.lock().expire(timeout, Instant::now()) {
            return "did not respond in time";
        }
    }
}

fn take(line: &str, waiting: &Mutex<PendingEvents>) {
    match serde_json::from_str(line) {
        Ok(VerdictLine { id, status, run, error }) => {
            let verdict = Verdict::of_status(status, &error.unwrap_or_default(), run, None);
            waiting.lock().respond(&id, verdict, Instant::now());
        }
        Err(_) if line.trim().is_empty() => {}
        Err(e) => {
            tracing::warn!("the command printed a line that is not a verdict ({e}): use standard error for messages");
        }
    }
}

/// Prints the command's standard error, line by line. Invalid UTF-8 and long lines are tolerated, so that no message
/// blocks or breaks the command.
async fn forward(messages: impl AsyncRead + Unpin, mut print: impl FnMut(&str)) {
    let _guard = ExitOnPanic("the reader of the command's messages");
    let mut messages = BufReader::new(messages);
    let mut line = Vec::new();
    let limit = MAX_MESSAGE_BYTES as u64;
    while let Ok(1..) = (&mut messages).take(limit).read_until(b'\n', &mut line).await {
        print(String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }
}

/// Waits up to `grace` for the command to exit, and then kills it. Returns a description of how it ended.
#[allow(unsafe_code)]
async fn end(mut child: Child, reason: &'static str, grace: Duration) -> String {
    let ended = tokio::time::timeout(grace, child.wait()).await;
    match ended {
        Ok(Ok(status)) => format!("ended with {status}"),
        _ => {
            // Kill the whole process group, including the command's child processes.
            if let Some(group) = child.id().and_then(|id| i32::try_from(id).ok()) {
                // SAFETY: the child leads a process group of its own, and has not been waited for.
                unsafe { libc::killpg(group, libc::SIGKILL) };
            }
            let _ = child.wait().await;
            reason.to_owned()
        }
    }
}

#[cfg(test)]
mod tests;
