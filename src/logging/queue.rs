//! The lines that wait for standard error.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io::Write;
use std::time::{Duration, Instant};

/// The time between two reports of dropped lines, while the output stays behind.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The size of the queued audit lines from which no new change may begin.
const MAX_AUDIT_BYTES: usize = 4 << 20;

/// Decides which lines are dropped first. It does not change the order of the lines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    Ordinary,
    /// May use a reserve, which a flood of ordinary lines can't fill.
    Important,
    /// Always queued, and takes no room from other lines. The source asks [`LogQueue::has_audit_capacity`] beforehand.
    Audit,
    /// Always queued: the reason for an exit, or a report of dropped lines, which takes the place of a written line.
    Required,
}

impl Priority {
    /// The size up to which such lines may fill the queue.
    fn max_bytes(self) -> usize {
        match self {
            Self::Ordinary => 1 << 20,
            Self::Important => 8 << 20,
            Self::Audit | Self::Required => usize::MAX,
        }
    }
}

#[derive(Default)]
pub(crate) struct LogQueue {
    /// Never locked during a write.
    state: Mutex<QueuedLines>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct QueuedLines {
    lines: VecDeque<(Box<str>, Priority)>,
    bytes: usize,
    /// The part of `bytes` that has [`Priority::Audit`].
    audit_bytes: usize,
    is_writing: bool,
    dropped: u64,
    /// The value of `dropped` at the last report.
    reported: u64,
    reported_at: Option<Instant>,
}

impl QueuedLines {
    fn is_written(&self) -> bool {
        self.lines.is_empty() && !self.is_writing
    }
}

impl LogQueue {
    pub fn push(&self, line: Box<str>, priority: Priority) {
        let mut state = self.state.lock();
        if state.bytes - state.audit_bytes + line.len() > priority.max_bytes() {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        if priority == Priority::Audit {
            state.audit_bytes += line.len();
        }
        state.lines.push_back((line, priority));
        self.queued.notify_one();
    }

    pub fn has_audit_capacity(&self) -> bool {
        self.state.lock().audit_bytes < MAX_AUDIT_BYTES
    }

    pub fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    /// Waits for a line, and writes it. `report` gets the number of newly dropped lines, and may push a line.
    pub fn write_next(&self, output: &mut impl Write, report: impl FnOnce(u64)) {
        let mut state = self.state.lock();
        let (line, priority) = loop {
            match state.lines.pop_front() {
                Some(next) => break next,
                None => self.queued.wait(&mut state),
            }
        };
        state.bytes -= line.len();
        if priority == Priority::Audit {
            state.audit_bytes -= line.len();
        }
        state.is_writing = true;
        if MutexGuard::unlocked(&mut state, || output.write_all(line.as_bytes())).is_err() {
            // Report nothing now. The report would fail too, and cause the next one.
            state.dropped += 1;
        } else if state.dropped > state.reported
            && (state.lines.is_empty() || state.reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL))
        {
            let lines = state.dropped - state.reported;
            state.reported = state.dropped;
            state.reported_at = Some(Instant::now());
            MutexGuard::unlocked(&mut state, || report(lines));
        }
        state.is_writing = false;
        if state.is_written() {
            self.written.notify_all();
        }
    }

    /// Returns false if lines remain after `limit`.
    pub fn wait_until_written(&self, limit: Duration) -> bool {
        let mut state = self.state.lock();
        self.written
            .wait_while_for(&mut state, |state| !state.is_written(), limit);
        state.is_written()
    }

    pub fn drop_ordinary(&self) {
        let state = &mut *self.state.lock();
        let before = state.lines.len();
        state.lines.retain(|(_, priority)| *priority != Priority::Ordinary);
        state.dropped += (before - state.lines.len()) as u64;
        state.bytes = state.lines.iter().map(|(line, _)| line.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(queue: &LogQueue) -> String {
        let mut output = Vec::new();
        while !queue.wait_until_written(Duration::ZERO) {
            queue.write_next(&mut output, |lines| {
                queue.push(format!("{lines} dropped;").into(), Priority::Required);
            });
        }
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn audit_lines_are_never_dropped_and_displace_no_error() {
        let queue = LogQueue::default();
        queue.push(" ".repeat(8 << 20).into(), Priority::Audit);
        assert!(!queue.has_audit_capacity());
        queue.push("change;".into(), Priority::Audit);
        queue.push("error;".into(), Priority::Important);
        assert_eq!(&drain(&queue)[8 << 20..], "change;error;");
        assert!(queue.has_audit_capacity());
    }

    #[test]
    fn a_full_queue_takes_only_lines_of_a_higher_priority() {
        let queue = LogQueue::default();
        queue.push(" ".repeat(1 << 20).into(), Priority::Ordinary);
        queue.push("lost;".into(), Priority::Ordinary);
        queue.push(" ".repeat(7 << 20).into(), Priority::Important);
        queue.push("lost;".into(), Priority::Important);
        queue.push("last;".into(), Priority::Required);
        assert_eq!(&drain(&queue)[8 << 20..], "last;2 dropped;");
        queue.push("next;".into(), Priority::Ordinary);
        assert_eq!(drain(&queue), "next;");
    }

    #[test]
    fn failed_writes_and_lines_dropped_at_the_exit_are_reported() {
        let queue = LogQueue::default();
        queue.push("failed;".into(), Priority::Ordinary);
        queue.write_next(&mut [0u8; 0].as_mut_slice(), |_| panic!("the output is full"));
        queue.push("lost;".into(), Priority::Ordinary);
        queue.push("error;".into(), Priority::Important);
        queue.drop_ordinary();
        assert_eq!(drain(&queue), "error;2 dropped;");
    }
}
