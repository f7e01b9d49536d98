//! Lets more small appends share a Raft entry while the node is short of cores.
//!
//! A producer that waits for each result soon sends its next record. So the appends that were in flight at a range's
//! last result are expected again, and its next entry waits for that many. With 32 such producers on six ranges, an
//! entry then has five appends instead of two. The wait costs no throughput, because the cores have other work. A lone
//! producer never waits, and neither does anyone on a node with idle cores.

use super::proposer::Proposal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use storage::machine::Payload;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout_at};

/// The longest wait for appends that are expected.
const MAX_WAIT: Duration = Duration::from_millis(5);
/// A larger append costs too much by itself to gain from a wait.
const MAX_APPEND_BYTES: usize = 4 << 10;

/// Counts an append as in flight, until it is dropped.
pub(super) type InFlight = Arc<()>;

/// Predicts how many appends can share a range's next entry.
pub(super) struct Pace {
    is_short_of_cores: Arc<AtomicBool>,
    in_flight: InFlight,
    expected: AtomicUsize,
}

impl Pace {
    pub fn new(is_short_of_cores: Arc<AtomicBool>) -> Self {
        Self {
            is_short_of_cores,
            in_flight: InFlight::default(),
            expected: AtomicUsize::new(0),
        }
    }

    /// Counts `command`, if it is a small append.
    pub fn count(&self, command: &Payload) -> Option<InFlight> {
        (command.has_records() && command.size() <= MAX_APPEND_BYTES).then(|| self.in_flight.clone())
    }

    /// Call this when an entry is applied, before its results are sent.
    pub fn note_result(&self) {
        self.expected.store(Arc::strong_count(&self.in_flight) - 1, Relaxed);
    }

    /// Whether an entry with so many appends should wait for more.
    pub fn expects_more(&self, appends: usize) -> bool {
        appends < self.expected.load(Relaxed) && self.is_short_of_cores.load(Relaxed)
    }

    /// Moves commands from `queue` to `waiting`, until no more are expected. The wait also ends after [`MAX_WAIT`],
    /// once the commands have `max_bytes`, or with a command that is no small append.
    pub async fn gather(&self, queue: &mut UnboundedReceiver<Proposal>, waiting: &mut Vec<Proposal>, max_bytes: usize) {
        let deadline = Instant::now() + MAX_WAIT;
        let mut bytes = 0;
        let mut checked = 0;
        while self.expects_more(waiting.len()) {
            for Proposal { command, reply, .. } in &waiting[checked..] {
                bytes += command.size();
                if reply.in_flight.is_none() || bytes >= max_bytes {
                    return;
                }
            }
            checked = waiting.len();
            let Ok(1..) = timeout_at(deadline, queue.recv_many(waiting, usize::MAX)).await else {
                return;
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::proposer::Reply;
    use super::*;
    use crate::lease::Origin;
    use bytes::Bytes;
    use tokio::sync::{Semaphore, mpsc, oneshot};

    fn append(pace: &Pace, bytes: usize) -> Proposal {
        let command = Payload::new(Bytes::new(), vec![Bytes::from(vec![0; bytes])]);
        let reply = Reply {
            to: oneshot::channel().0,
            _bytes: Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
            _permit: None,
            in_flight: pace.count(&command),
        };
        let origin = Origin::current();
        Proposal { command, origin, reply }
    }

    /// After an entry with appends of the sizes `before`, one append of each size in `next` arrives in each
    /// millisecond. Returns how many are gathered, and after how many milliseconds of the paused clock.
    async fn gathered(is_short_of_cores: bool, before: &[usize], next: &[usize]) -> (usize, u128) {
        let pace = Pace::new(Arc::new(is_short_of_cores.into()));
        let entry = Vec::from_iter(before.iter().map(|bytes| append(&pace, *bytes)));
        pace.note_result();
        drop(entry);
        let (sender, mut queue) = mpsc::unbounded_channel();
        let mut waiting = vec![append(&pace, next[0])];
        let start = Instant::now();
        let arrivals = async {
            for bytes in &next[1..] {
                tokio::time::sleep(Duration::from_millis(1)).await;
                assert!(sender.send(append(&pace, *bytes)).is_ok());
            }
            std::future::pending().await
        };
        tokio::select! {
            () = pace.gather(&mut queue, &mut waiting, 6000) => (waiting.len(), start.elapsed().as_millis()),
            never = arrivals => never,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_waits_for_as_many_appends_as_were_in_flight_but_not_for_ever() {
        assert_eq!(gathered(true, &[200; 3], &[200; 5]).await, (3, 2));
        assert_eq!(gathered(true, &[200; 3], &[200; 2]).await, (2, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_on_idle_cores_or_alone_or_for_a_bulk_load() {
        assert_eq!(gathered(false, &[200; 3], &[200]).await, (1, 0));
        assert_eq!(gathered(true, &[200], &[200]).await, (1, 0));
        assert_eq!(gathered(true, &[200, 16_000, 16_000], &[200]).await, (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_append_or_a_full_entry_ends_the_wait() {
        assert_eq!(gathered(true, &[200; 9], &[200, 5000, 200]).await, (2, 1));
        assert_eq!(gathered(true, &[200; 9], &[2500; 4]).await, (3, 2));
    }
}
