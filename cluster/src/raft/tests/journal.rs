//! A state machine for tests, which keeps its commands.

use super::whole;
use bytes::Bytes;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use storage::machine::{BulkFetcher, BulkSource, CheckpointJob, EntryPosition, Machine, NewerVersion, Payload};

/// The durable state of a [`Journal`].
#[derive(Default)]
pub(crate) struct Saved {
    pub marker: Option<Vec<u8>>,
    pub commands: Vec<Vec<u8>>,
    pub fail: bool,
    /// Number of snapshots installed from other members.
    pub installed: usize,
    /// Whether an installation waits for a member that serves the snapshot's commands, as if they were records.
    pub fetches: bool,
    /// Like `fetches`, but for the step before the installation.
    pub prefetches: bool,
    /// Number of snapshots whose prefetch has begun.
    pub offered: usize,
    /// Whether this machine serves the commands that it has applied to members that install a snapshot.
    pub serves: bool,
    /// Number of chunks that other members have requested.
    pub requested_chunks: usize,
    /// Whether this machine can read commands that begin with [`NEWER`].
    pub upgraded: bool,
    /// If set, taking the next snapshot blocks until another task of the runtime has run.
    pub snapshot_blocks: bool,
}

/// Prefix of a newer version's commands.
pub(super) const NEWER: &[u8] = b"newer";

/// A machine that keeps every command in order. Its response to a command is the number of commands so far.
struct Journal {
    commands: Vec<Vec<u8>>,
    seen: Arc<Mutex<Vec<Vec<u8>>>>,
    saved: Arc<Mutex<Saved>>,
}

#[derive(Clone, Default)]
pub(crate) struct MachineHistory {
    pub seen: Arc<Mutex<Vec<Vec<u8>>>>,
    pub saved: Arc<Mutex<Saved>>,
}

impl MachineHistory {
    /// Checks that commands 0 to `count` (exclusive) were applied once and in order.
    pub fn check(&self, count: usize) {
        let seen = self.seen.lock();
        let wrong = seen.iter().enumerate().find(|(n, command)| **command != whole(*n));
        assert_eq!(wrong.map(|(n, command)| (n, &command[..8])), None);
        assert_eq!(seen.len(), count);
    }

    pub fn machine(&self) -> Box<dyn Machine> {
        let commands = self.saved.lock().commands.clone();
        *self.seen.lock() = commands.clone();
        Box::new(Journal {
            commands,
            seen: self.seen.clone(),
            saved: self.saved.clone(),
        })
    }
}

/// A chunk names a number of commands. Reading it succeeds only once this machine has applied that many.
impl BulkSource for MachineHistory {
    fn read(&self, chunk: &[u8], _max_bytes: usize) -> io::Result<Bytes> {
        self.saved.lock().requested_chunks += 1;
        let applied = self.seen.lock().len();
        if self.saved.lock().serves && applied >= serde_json::from_slice(chunk)? {
            Ok(Bytes::new())
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }
}

/// Asks the members in turn until one of them serves `count` commands.
fn fetch_commands(fetch: &mut dyn BulkFetcher, count: usize) -> io::Result<()> {
    let mut failures = 0;
    loop {
        for source in fetch.sources() {
            fetch.send(0, source, vec![count.to_string().into()]);
            loop {
                match fetch.receive()? {
                    Some((_, chunks)) if chunks.is_empty() => break,
                    Some(_) => return Ok(()),
                    None => {}
                }
            }
        }
        failures += 1;
        fetch.back_off(failures)?;
    }
}

impl Machine for Journal {
    fn apply(&mut self, _at: EntryPosition, command: Payload) -> Result<Bytes, NewerVersion> {
        assert_ne!(&command.head[..], b"panic");
        if command.head.starts_with(NEWER) && !self.saved.lock().upgraded {
            return Err(NewerVersion("a test's".into()));
        }
        let mut whole = command.head.to_vec();
        command.parts.iter().for_each(|part| whole.extend_from_slice(part));
        self.commands.push(whole);
        Ok(Bytes::from(self.commands.len().to_string()))
    }

    fn deletes(&self, command: &Payload) -> bool {
        assert_ne!(command.head, "panic before apply");
        command.head == "delete"
    }

    fn applied(&mut self) {
        let mut seen = self.seen.lock();
        let known = seen.len();
        seen.extend_from_slice(&self.commands[known..]);
    }

    fn recovered(&self) -> Option<Vec<u8>> {
        self.saved.lock().marker.clone()
    }

    fn snapshot(&mut self) -> io::Result<Bytes> {
        if std::mem::take(&mut self.saved.lock().snapshot_blocks) {
            let (sender, ran) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            ran.recv_timeout(std::time::Duration::from_secs(30))
                .map_err(io::Error::other)?;
        }
        Ok(serde_json::to_vec(&self.commands)?.into())
    }

    fn prefetch(&mut self, snapshot: Bytes, _: u64, mut fetch: Box<dyn BulkFetcher>) -> io::Result<CheckpointJob> {
        self.saved.lock().offered += 1;
        if !self.saved.lock().prefetches {
            return Ok(Box::new(|| Ok(())));
        }
        let count = serde_json::from_slice::<Vec<Vec<u8>>>(&snapshot)?.len();
        Ok(Box::new(move || fetch_commands(&mut *fetch, count)))
    }

    fn install(
        &mut self,
        snapshot: Bytes,
        marker: Vec<u8>,
        mut fetch: Box<dyn BulkFetcher>,
    ) -> io::Result<CheckpointJob> {
        self.commands = serde_json::from_slice(&snapshot)?;
        *self.seen.lock() = self.commands.clone();
        self.saved.lock().installed += 1;
        let count = self.commands.len();
        let fetches = self.saved.lock().fetches;
        let checkpoint = self.checkpoint(marker);
        Ok(Box::new(move || {
            if fetches {
                fetch_commands(&mut *fetch, count)?;
            }
            checkpoint()
        }))
    }

    fn bulk(&self) -> Option<Arc<dyn BulkSource>> {
        let seen = self.seen.clone();
        let saved = self.saved.clone();
        Some(Arc::new(MachineHistory { seen, saved }))
    }

    fn checkpoint(&mut self, marker: Vec<u8>) -> CheckpointJob {
        let commands = self.commands.clone();
        let saved = self.saved.clone();
        Box::new(move || {
            let mut saved = saved.lock();
            if saved.fail {
                return Err(std::io::Error::other("no sync today"));
            }
            saved.marker = Some(marker);
            saved.commands = commands;
            Ok(())
        })
    }
}
