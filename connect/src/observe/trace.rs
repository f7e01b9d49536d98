//! Writes the trace: one JSON line for each attempt to deliver a record. The lines omit the record's value.

use super::Outcome;
use crate::config::{ConfigError, KeyTrace, Observe};
use crate::decode::text_or_binary;
use crate::deliver::Verdict;
use crate::engine::{Item, StepOutcome};
use crate::event::HeaderList;
use crate::exit::ExitOnPanic;
use serde_json::{Value, json};
use std::fs::OpenOptions;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::Duration;

/// The maximum lines queued for a slow output. Further lines are dropped, so that the trace never slows the connector
/// down. A batch adds all its lines at once.
const MAX_QUEUED_LINES: usize = 100_000;

/// Writes one line of JSON for each attempt to deliver a record or to write its dead letter.
#[derive(Debug)]
pub struct Trace {
    lines: SyncSender<String>,
    lost: AtomicU64,
    key: KeyTrace,
    hasher: RandomState,
    writer: Option<std::thread::JoinHandle<()>>,
}

impl Trace {
    /// Checks that the trace could be opened, without creating its file.
    pub fn check(config: &Observe) -> Result<(), ConfigError> {
        let Some(target) = config.trace.as_ref().filter(|target| *target != "stdout") else {
            return Ok(());
        };
        let path = Path::new(".").join(target);
        if path.is_dir() || !path.parent().is_some_and(Path::is_dir) {
            return Err(ConfigError(format!(
                "observe.trace {target:?}: name a file in a directory that exists"
            )));
        }
        Ok(())
    }

    /// Opens the trace that `[observe]` describes, if any. An existing file is appended to.
    pub fn new(config: &Observe) -> Result<Option<Self>, ConfigError> {
        let Some(target) = &config.trace else { return Ok(None) };
        let output: Box<dyn Write + Send> = if target == "stdout" {
            Box::new(terminal::out())
        } else {
            let file = OpenOptions::new().create(true).append(true).open(target);
            let file = file.map_err(|e| ConfigError(format!("observe.trace {target:?}: {e}")))?;
            Box::new(terminal::Escaping(file))
        };
        let (lines, queue) = sync_channel::<String>(MAX_QUEUED_LINES);
        let writer = std::thread::spawn(move || {
            let _guard = ExitOnPanic("the trace");
            let mut output = BufWriter::new(output);
            while let Ok(line) = queue.recv() {
                for line in std::iter::once(line).chain(queue.try_iter()) {
                    let _ = writeln!(output, "{line}");
                }
                let _ = output.flush();
            }
        });
        Ok(Some(Self {
            lines,
            lost: AtomicU64::new(0),
            key: config.key,
            hasher: RandomState::new(),
            writer: Some(writer),
        }))
    }

    /// Writes the line for one record of a batch of `batch` records.
    pub(super) fn write(&self, item: &Item, batch: usize, outcome: Outcome<'_>, took: Duration) {
        let record = &item.record;
        let key = item.traced.as_ref().and_then(|traced| traced.key.as_ref());
        let mut line = json!({
            "ts": jiff::Timestamp::now(),
            "topic": record.topic, "partition": record.partition, "offset": record.offset,
            "headers": HeaderList(&record.headers),
            "bytes": record.value.as_ref().map_or(0, |v| v.len()),
            "attempt": item.attempts,
            "outcome": outcome.word(),
            "ms": took.as_millis() as u64,
        });
        let mut set = |name: &str, value: Value| line[name] = value;
        let key = record.key.as_ref().and_then(|bytes| match self.key {
            KeyTrace::Plain => Some(key.cloned().unwrap_or_else(|| text_or_binary(bytes))),
            KeyTrace::Hash => Some(json!(format!("{:016x}", self.hasher.hash_one(bytes))).into()),
            KeyTrace::Off => None,
        });
        if batch > 1 {
            set("batch", batch.into());
        }
        match outcome {
            Outcome::Step(StepOutcome::Delivered(verdict)) => {
                if let Some(traced) = &item.traced {
                    set("traceparent", traced.traceparent.as_str().into());
                    traced.schema.iter().for_each(|schema| set("schema", schema.id.clone()));
                }
                if let Verdict::Accepted { run: Some(run) } = verdict {
                    set("run", run.as_str().into());
                }
                if let Some(failure) = verdict.failure() {
                    failure.status.iter().for_each(|status| set("status", (*status).into()));
                    set("error", failure.reason.as_str().into());
                }
            }
            Outcome::Step(StepOutcome::DeadLetterFailed(reason)) => set("error", reason.as_str().into()),
            Outcome::Step(StepOutcome::DeadLettered) => {}
            Outcome::Undecodable(reason) | Outcome::RegistryTrouble(reason) => set("error", reason.into()),
        }
        let mut line = serde_json::to_string(&line).unwrap_or_default();
        // The key stays text, so that numbers in it keep all their digits.
        if let Some(key) = key {
            line.insert_str(1, &format!("\"key\":{key},"));
        }
        if let Err(TrySendError::Full(_)) = self.lines.try_send(line)
            && self.lost.fetch_add(1, Ordering::Relaxed) == 0
        {
            tracing::warn!("the reader of the trace is too slow: lines are left out");
        }
    }
}

impl Drop for Trace {
    /// Waits until the writer thread has written the queued lines.
    fn drop(&mut self) {
        let (closed, _) = sync_channel(0);
        self.lines = closed;
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}
