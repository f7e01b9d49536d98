//! Lets more small appends share a Raft entry while the node is short of cores.
//!
//! A *regular* is a client that keeps returning to one range as soon as it has its result. The regulars that had an
//! append in flight at a range's last result are expected again, and its next entry waits for them. They then move in
//! step, and need one round of Raft together.
//!
//! Regulars wait only for each other. Any other command ends the wait, such as one of a client that pauses, changes its
//! range, or has several appends in flight. Waiting for those would only delay everybody.

use super::proposer::Proposal;
use crate::lease::{Origin, PROMPT};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use storage::ids::RangeId;
use storage::machine::Payload;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout_at};

/// A larger append costs too much by itself to gain from a wait.
const MAX_APPEND_BYTES: usize = 4 << 10;

/// When an entry waits for further appends. The simulation lowers both numbers.
#[derive(Clone, Copy, Debug)]
pub struct LingerConfig {
    /// A client counts as a regular after so many prompt returns. Default 4.
    pub returns: u8,
    /// Fewer regulars than this do not wait for each other. Default 4.
    pub regulars: usize,
}

/// Notes the result of a client's small append when it is dropped.
pub(super) struct InFlight {
    origin: Origin,
    range: RangeId,
    /// Present if the client is a regular. The references count those in flight.
    regular: Option<Arc<()>>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Some(rhythm) = self.origin.rhythm() {
            rhythm.lock().note_result(self.range);
        }
    }
}

/// Predicts how many appends can share a range's next entry.
pub(super) struct Linger {
    config: LingerConfig,
    is_short_of_cores: Arc<AtomicBool>,
    regulars: Arc<()>,
    expected: AtomicUsize,
}

impl Linger {
    pub fn new(config: LingerConfig, is_short_of_cores: Arc<AtomicBool>) -> Self {
        Self {
            config,
            is_short_of_cores,
            regulars: Arc::default(),
            expected: AtomicUsize::new(0),
        }
    }

    /// Follows `command` to its result, if it is a client's small append and the node is short of cores.
    pub fn track(&self, range: RangeId, command: &Payload, origin: &Origin) -> Option<InFlight> {
        if !self.is_short_of_cores.load(Relaxed) || !command.has_records() || command.size() > MAX_APPEND_BYTES {
            return None;
        }
        let is_regular = origin.rhythm()?.lock().note_append(range) >= self.config.returns;
        Some(InFlight {
            origin: origin.clone(),
            range,
            regular: is_regular.then(|| self.regulars.clone()),
        })
    }

    /// Call this when an entry is applied, before its results are sent.
    pub fn note_result(&self) {
        let regulars = Arc::strong_count(&self.regulars) - 1;
        let expected = if regulars < self.config.regulars { 0 } else { regulars };
        self.expected.store(expected, Relaxed);
    }

    /// Whether `proposal` should wait for further appends.
    pub fn delays(&self, proposal: &Proposal) -> bool {
        let in_flight = proposal.reply.in_flight.as_ref();
        in_flight.is_some_and(|append| append.regular.is_some()) && self.expected.load(Relaxed) > 1
    }

    /// Moves commands from `queue` to `waiting`, until no more are expected. The wait also ends after [`PROMPT`], once
    /// the commands have `max_bytes`, or with a command that is not a regular's.
    pub async fn gather(&self, queue: &mut UnboundedReceiver<Proposal>, waiting: &mut Vec<Proposal>, max_bytes: usize) {
        let deadline = Instant::now() + PROMPT;
        let mut bytes = 0;
        let mut checked = 0;
        while waiting.len() < self.expected.load(Relaxed) {
            for proposal in &waiting[checked..] {
                bytes += proposal.command.size();
                if !self.delays(proposal) || bytes >= max_bytes {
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
    use super::super::HostConfig;
    use super::super::proposer::Reply;
    use super::*;
    use crate::lease::tests::abandonable_client;
    use bytes::Bytes;
    use std::time::Duration;
    use tokio::sync::{Semaphore, mpsc, oneshot};
    use tokio::time::sleep;

    const RANGE: RangeId = RangeId(1);

    fn append(linger: &Linger, range: RangeId, origin: &Origin, bytes: usize) -> Proposal {
        let command = Payload::new(Bytes::new(), vec![Bytes::from(vec![0; bytes])]);
        let reply = Reply {
            to: oneshot::channel().0,
            _bytes: Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
            _permit: None,
            in_flight: linger.track(range, &command, origin),
        };
        let origin = origin.clone();
        Proposal { command, origin, reply }
    }

    /// Clients that have shared ten entries.
    struct Clients {
        linger: Linger,
        origins: Vec<Origin>,
    }

    /// What the clients did before each of those entries.
    #[derive(Clone, Copy)]
    enum Habit {
        Return,
        Pause,
        ChangeRange,
        Pipeline,
    }

    impl Clients {
        async fn new(count: usize, habit: Habit) -> Self {
            let linger = Linger::new(HostConfig::default().linger, Arc::new(true.into()));
            let origins = Vec::from_iter((0..count).map(|_| abandonable_client()));
            for round in 0..10 {
                let (range, each) = match habit {
                    Habit::ChangeRange => (RangeId(round % 2), 1),
                    Habit::Pipeline => (RANGE, 5),
                    Habit::Return | Habit::Pause => (RANGE, 1),
                };
                if let Habit::Pause = habit {
                    sleep(2 * PROMPT).await;
                }
                let senders = origins.iter().cycle().take(count * each);
                let _entry = Vec::from_iter(senders.map(|origin| append(&linger, range, origin, 200)));
                linger.note_result();
            }
            Self { linger, origins }
        }

        /// In each millisecond, the next client sends an append of the next size. Returns how many are gathered, and
        /// after how many milliseconds of the paused clock.
        async fn gather(&self, sizes: &[usize]) -> (usize, u128) {
            let sizes = self.origins.iter().zip(sizes);
            let mut appends = sizes.map(|(origin, bytes)| append(&self.linger, RANGE, origin, *bytes));
            let (sender, mut queue) = mpsc::unbounded_channel();
            let mut waiting = Vec::from_iter(appends.next());
            let start = Instant::now();
            let arrivals = async {
                for append in appends {
                    sleep(Duration::from_millis(1)).await;
                    assert!(sender.send(append).is_ok());
                }
                std::future::pending().await
            };
            tokio::select! {
                () = self.linger.gather(&mut queue, &mut waiting, 6000) => (waiting.len(), start.elapsed().as_millis()),
                never = arrivals => never,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn regulars_wait_for_each_other_but_not_for_ever() {
        assert_eq!(Clients::new(4, Habit::Return).await.gather(&[200; 4]).await, (4, 3));
        assert_eq!(Clients::new(4, Habit::Return).await.gather(&[200; 2]).await, (2, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_clients_that_may_not_return_at_once() {
        for habit in [Habit::Pause, Habit::ChangeRange, Habit::Pipeline] {
            assert_eq!(Clients::new(8, habit).await.gather(&[200]).await, (1, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_regulars_do_not_wait_and_neither_does_anyone_on_idle_cores() {
        assert_eq!(Clients::new(3, Habit::Return).await.gather(&[200]).await, (1, 0));
        let clients = Clients::new(8, Habit::Return).await;
        clients.linger.is_short_of_cores.store(false, Relaxed);
        assert_eq!(clients.gather(&[200]).await, (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_a_large_append_or_a_full_entry_ends_the_wait() {
        let mut clients = Clients::new(8, Habit::Return).await;
        clients.origins[1] = abandonable_client();
        assert_eq!(clients.gather(&[200; 8]).await, (2, 1));
        assert_eq!(Clients::new(8, Habit::Return).await.gather(&[200, 5000]).await, (2, 1));
        assert_eq!(Clients::new(8, Habit::Return).await.gather(&[2500; 4]).await, (3, 2));
    }
}
