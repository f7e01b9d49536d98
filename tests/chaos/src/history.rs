//! The history of a run: everything that clients observed, one JSON event per line.

use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

/// Milliseconds since the start of the run, on a monotonic clock.
pub type Millis = u64;

/// An observation of a client, or a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum Event {
    /// The first event: members, partitions and groups.
    Began {
        members: Vec<u32>,
        partitions: i32,
        /// The partitions whose producer is not idempotent.
        without_idempotence: Vec<i32>,
        groups: Vec<String>,
    },
    /// A record was acknowledged. Each partition has its own producer, which numbers its records.
    Acknowledged {
        at: Millis,
        partition: i32,
        number: u64,
        offset: i64,
    },
    /// A producer gave up on a record.
    GaveUp {
        at: Millis,
        partition: i32,
        number: u64,
        why: String,
    },
    /// A producer has finished. It sent all numbers below `count`.
    Sent { partition: i32, count: u64 },
    /// Records with these numbers were read, at consecutive offsets from `first` on. `via`: the member that returned
    /// them; `None`: read by the group.
    Read {
        at: Millis,
        via: Option<u32>,
        partition: i32,
        first: i64,
        numbers: Vec<u64>,
    },
    /// A member reported the leader of a partition.
    Led {
        at: Millis,
        via: u32,
        partition: i32,
        epoch: i32,
        leader: i32,
    },
    /// A group's commit was accepted.
    Committed {
        at: Millis,
        group: String,
        partition: i32,
        offset: i64,
    },
    /// A member reported a group's offset, requested at `requested`; -1: none.
    CommittedOffset {
        requested: Millis,
        at: Millis,
        via: u32,
        group: String,
        partition: i32,
        offset: i64,
    },
    /// After all writes, a member reported the end of a partition.
    End { via: u32, partition: i32, offset: i64 },
    /// A killed member is about to restart. It may have to learn the leaders again.
    Restarted { at: Millis, member: u32 },
    /// A fault begins or ends.
    Fault { at: Millis, text: String },
    /// In this time, the link between the clients and a member was slow.
    ClientsDelayed { from: Millis, to: Millis },
    /// The last fault has ended.
    Healed { at: Millis },
}

/// Writes a history. Usable from any thread.
pub struct Recorder {
    began: Instant,
    file: Mutex<BufWriter<File>>,
}

impl Recorder {
    /// Creates a history in a file.
    ///
    /// # Errors
    /// The file can't be created.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        let file = File::create(path).with_context(|| format!("{}", path.display()))?;
        Ok(Self {
            began: Instant::now(),
            file: Mutex::new(BufWriter::new(file)),
        })
    }

    /// The current time.
    pub fn now(&self) -> Millis {
        self.began.elapsed().as_millis() as Millis
    }

    /// Appends an event.
    ///
    /// # Panics
    /// The history can't be written, so the run could not be checked.
    pub fn add(&self, event: &Event) {
        let mut line = serde_json::to_vec(event).expect("an event is JSON");
        line.push(b'\n');
        let mut file = self.file.lock().expect("no thread panicked");
        file.write_all(&line).expect("space for the history");
    }

    /// Flushes the file.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn flush(&self) -> anyhow::Result<()> {
        Ok(self.file.lock().expect("no thread panicked").flush()?)
    }
}

/// Reads a history.
///
/// # Errors
/// The file can't be read, or contains an invalid line.
pub fn read(path: &Path) -> anyhow::Result<Vec<Event>> {
    let file = File::open(path).with_context(|| format!("{}", path.display()))?;
    let event = |(number, line): (usize, std::io::Result<String>)| {
        serde_json::from_str(&line?).with_context(|| format!("{}:{}", path.display(), number + 1))
    };
    BufReader::new(file).lines().enumerate().map(event).collect()
}
