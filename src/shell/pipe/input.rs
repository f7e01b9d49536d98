//! Turns standard input into batches. A thread collects the next request's batches while one request is in flight.

use super::client::{MIN_WINDOW, StopSignal};
use super::line::LineFlags;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use record::{CopiedBatch, CopiedRecord, Offset, RecordReader};
use std::io::{self, BufRead, BufReader, Read};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// The largest batch that fits into a request, beside its statement.
const MAX_BATCH_BYTES: usize = ql::MAX_SCRIPT - 1024;
/// JSON takes up to two bytes for each byte of a value.
const MAX_LINE_BYTES: u64 = 2 * ql::MAX_SCRIPT as u64;

/// The records of consecutive lines. A line that is skipped has a batch without bytes.
pub(super) struct LineBatch {
    partition: Option<u32>,
    bytes: Bytes,
    pub(super) count: usize,
}

impl LineBatch {
    /// Calls `visit` with the number, the partition and the record of each of the `lines`, until it breaks. The first
    /// line of `batches` has the number 0. Returns the first line that is left.
    pub(super) fn visit(
        batches: &[Self],
        lines: Range<usize>,
        mut visit: impl FnMut(usize, Option<u32>, CopiedRecord<'_>) -> ControlFlow<()>,
    ) -> usize {
        let mut line = 0;
        for batch in batches {
            if line + batch.count <= lines.start || batch.bytes.is_empty() {
                line += batch.count;
                continue;
            }
            let mut records = RecordReader::new(&batch.bytes, 0).expect("this process has built the batch");
            let header = *records.header();
            while let Some(record) = records.next().expect("this process has built the batch") {
                let is_wanted = lines.contains(&line);
                if line >= lines.end
                    || (is_wanted && visit(line, batch.partition, CopiedRecord::of(record, &header)).is_break())
                {
                    return line.min(lines.end);
                }
                line += 1;
            }
        }
        lines.end
    }
}

#[derive(Default)]
struct OpenBatch {
    batch: Option<CopiedBatch>,
    partition: Option<u32>,
    count: usize,
}

impl OpenBatch {
    /// Adds a record. If it begins a new batch, returns the previous one.
    fn push(&mut self, partition: Option<u32>, mut record: CopiedRecord<'_>) -> Option<LineBatch> {
        record.offset = Offset(self.count as i64);
        if let Some(batch) = &mut self.batch
            && partition == self.partition
            && batch.uncompressed_len() + record.size() <= MIN_WINDOW
            && batch.try_push(&record)
        {
            self.count += 1;
            return None;
        }
        let previous = self.close();
        record.offset = Offset(0);
        *self = Self {
            batch: Some(CopiedBatch::new(&record)),
            partition,
            count: 1,
        };
        previous
    }

    fn close(&mut self) -> Option<LineBatch> {
        let bytes = self.batch.take()?.build();
        Some(LineBatch {
            partition: self.partition,
            bytes,
            count: self.count,
        })
    }
}

/// The batches of one request.
#[derive(Default)]
pub(super) struct RequestLines {
    pub(super) batches: Vec<LineBatch>,
    /// Set if no batches follow. An error says what is wrong with the line after these batches.
    pub(super) end: Option<Result<(), String>>,
    bytes: usize,
    records: usize,
    max_bytes: usize,
}

impl RequestLines {
    fn has_capacity(&self, batch: &LineBatch) -> bool {
        self.batches.is_empty()
            || (self.batches.len() < ql::parts::MAX_PARTS
                && self.bytes + batch.bytes.len() <= self.max_bytes.max(MIN_WINDOW)
                && self.records + batch.count <= ql::ast::Produce::MAX_RECORDS)
    }
}

/// The lines that were read, but not sent yet. They never exceed one request.
#[derive(Default)]
pub(super) struct LineInput {
    next: Mutex<RequestLines>,
    changed: Condvar,
}

impl LineInput {
    pub(super) fn start(flags: LineFlags) -> Arc<Self> {
        let input = Arc::new(Self::default());
        let shared = input.clone();
        std::thread::spawn(move || {
            let mut open = OpenBatch::default();
            let end = shared.read(&flags, &mut open);
            shared.add(open.close());
            shared.next.lock().end = Some(end);
            shared.changed.notify_all();
        });
        input
    }

    /// Waits for lines, or for the end of the input. `max_bytes` limits the chunk after this one. `None` after a
    /// signal, which may also have stopped the input's writer in the middle of a line.
    pub(super) fn take(&self, max_bytes: usize, stop: &StopSignal) -> Option<RequestLines> {
        let mut next = self.next.lock();
        while next.batches.is_empty() && next.end.is_none() && !stop.is_set() {
            self.changed.wait_for(&mut next, Duration::from_millis(50));
        }
        let chunk = std::mem::take(&mut *next);
        next.max_bytes = max_bytes;
        self.changed.notify_all();
        (!stop.is_set()).then_some(chunk)
    }

    fn add(&self, batch: Option<LineBatch>) {
        let Some(batch) = batch else { return };
        let mut next = self.next.lock();
        self.changed.wait_while(&mut next, |next| !next.has_capacity(&batch));
        next.bytes += batch.bytes.len();
        next.records += batch.count;
        next.batches.push(batch);
        self.changed.notify_all();
    }

    fn read(&self, flags: &LineFlags, open: &mut OpenBatch) -> Result<(), String> {
        let too_large = || "the record is too large: the limit is just under 16 MiB; use a Kafka client".to_owned();
        let mut stdin = io::stdin().lock();
        // The search for a byte order mark would hold back a first line of one character.
        let is_plain = match stdin.fill_buf() {
            Ok([]) => return Ok(()),
            start => start.is_ok_and(|start| start[0].is_ascii()),
        };
        let input: Box<dyn Read> = if is_plain {
            Box::new(stdin)
        } else {
            Box::new(text_file::decoded(stdin))
        };
        let mut input = BufReader::with_capacity(1 << 20, input);
        let mut line = Vec::new();
        // The buffered bytes behind the last line feed.
        let mut unfinished = 0;
        let mut now_ms = 0;
        loop {
            let may_block = input.buffer().len() == unfinished;
            if may_block {
                self.add(open.close());
            }
            line.clear();
            match input.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line) {
                Ok(0) => return Ok(()),
                Ok(length) if length as u64 == MAX_LINE_BYTES => return Err(too_large()),
                Ok(_) => {}
                Err(error) => return Err(format!("can't read standard input: {error}")),
            }
            if may_block {
                unfinished = input.buffer().iter().rev().take_while(|byte| **byte != b'\n').count();
                now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
            }
            let text = line.strip_suffix(b"\n").unwrap_or(&line);
            let text = text.strip_suffix(b"\r").unwrap_or(text);
            if flags.skips(text) {
                self.add(open.close());
                self.add(Some(LineBatch {
                    partition: None,
                    bytes: Bytes::new(),
                    count: 1,
                }));
                continue;
            }
            flags.parse(text, now_ms, |partition, record| {
                if record.size() + 4 * record.headers.len() + 128 > MAX_BATCH_BYTES {
                    return Err(too_large());
                }
                self.add(open.push(partition, record));
                Ok(())
            })?;
        }
    }
}
