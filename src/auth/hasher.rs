//! Runs password checks on blocking threads, with bounded parallelism. Further checks wait in a [`Queue`].

use super::authentication::{AuthConfig, AuthenticationError};
use super::queue::{AuthClient, ClientClass, Queue};
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The queue for password checks of clients that have authenticated before is this many times as long as the queue for
/// all other clients.
const KNOWN_QUEUE_FACTOR: usize = 8;

pub(super) struct Hasher {
    state: Arc<Mutex<HasherState>>,
    known_timeout: Duration,
    stranger_timeout: Duration,
}

struct HasherState {
    /// How many more hashing threads may be started. A thread ends when it finds the queue empty.
    idle: usize,
    queue: Queue<Job>,
}

type Job = Box<dyn FnOnce() + Send>;

/// A client whose password check is queued or running. Dropping this guard removes a queued check from the queue.
struct Waiting<'h> {
    hasher: &'h Hasher,
    ticket: u64,
}

impl Waiting<'_> {
    /// Removes the client from the queue for password checks. Returns false if the check of its password has already
    /// begun.
    fn leave(&self) -> bool {
        let job = self.hasher.state.lock().queue.remove(self.ticket);
        job.is_some()
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Hasher {
    pub(super) fn new(config: &AuthConfig) -> Self {
        let state = HasherState {
            idle: config.parallel.max(1),
            queue: Queue::new(config.waiting.saturating_mul(KNOWN_QUEUE_FACTOR), config.waiting),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            known_timeout: config.known_timeout,
            stranger_timeout: config.stranger_timeout,
        }
    }

    /// Waits in the queue, and then runs `check` on a blocking thread. A check that has begun runs to its end, even if
    /// the client disconnects.
    ///
    /// # Errors
    /// [`AuthenticationError::Crowded`] or [`AuthenticationError::Busy`]: `check` did not run.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        class: ClientClass,
        client: &AuthClient,
        check: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AuthenticationError> {
        let (sender, mut result) = oneshot::channel();
        // Sending the result fails if the client has disconnected. That error can be ignored.
        let job = Box::new(move || drop(sender.send(check())));
        let (ticket, dropped) = {
            let mut state = self.state.lock();
            if state.idle > 0 {
                state.idle -= 1;
                let state = self.state.clone();
                tokio::task::spawn_blocking(move || work(&state));
            }
            state.queue.push(class, client.clone(), job)
        };
        // If the queue was full, `push` has evicted a job. Dropping that job closes its result channel, so its client
        // fails with `Crowded`.
        drop(dropped);
        let waiting = Waiting { hasher: self, ticket };
        let limit = match class {
            ClientClass::Known => self.known_timeout,
            ClientClass::Stranger => self.stranger_timeout,
        };
        let result = match timeout(limit, &mut result).await {
            Ok(result) => result,
            Err(_) if waiting.leave() => return Err(AuthenticationError::Busy),
            Err(_) => result.await,
        };
        result.map_err(|_| AuthenticationError::Crowded)
    }

    /// Reports that `client` has authenticated. Queued password checks with the same user name and address move to the
    /// queue for known clients, which has priority.
    pub(super) fn mark_known(&self, client: &AuthClient) {
        self.state.lock().queue.mark_known(client);
    }
}

/// Runs the queued password checks until the queue is empty.
fn work(state: &Mutex<HasherState>) {
    loop {
        let job = {
            let mut state = state.lock();
            let Some(job) = state.queue.pop() else {
                state.idle += 1;
                return;
            };
            job
        };
        // A panic must not end the thread, which would never be replaced. The client of the failed job gets no result.
        let _ = catch_unwind(AssertUnwindSafe(job));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use futures::poll;
    use std::pin::pin;
    use std::sync::mpsc;

    /// Occupies one hashing thread until the returned sender is dropped.
    pub(crate) async fn occupy(hasher: &Hasher) -> mpsc::Sender<()> {
        let (held, released) = mpsc::channel();
        let (begun, has_begun) = oneshot::channel();
        let hold = move || {
            let _ = begun.send(());
            let _ = released.recv();
        };
        let holder = client("holder");
        tokio::select! {
            _ = hasher.run(ClientClass::Known, &holder, hold) => panic!("it was released"),
            begun = has_begun => begun.unwrap(),
        }
        held
    }

    fn hasher(waiting: usize) -> Hasher {
        Hasher::new(&AuthConfig {
            parallel: 1,
            waiting,
            ..AuthConfig::default()
        })
    }

    fn client(name: &str) -> AuthClient {
        AuthClient::new(None, name)
    }

    fn waiting(hasher: &Hasher) -> usize {
        hasher.state.lock().queue.len()
    }

    #[tokio::test]
    async fn the_queue_is_bounded_and_a_dropped_client_gets_a_response_at_once() {
        let hasher = hasher(2);
        let ada = client("ada");
        let bob = client("bob");
        let held = occupy(&hasher).await;
        let mut first = pin!(hasher.run(ClientClass::Stranger, &bob, || 1));
        let mut second = pin!(hasher.run(ClientClass::Stranger, &bob, || 2));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        let third = hasher.run(ClientClass::Stranger, &ada, || 3).await;
        assert_eq!(third, Err(AuthenticationError::Crowded));
        // Known clients have a queue of their own.
        let mut known = pin!(hasher.run(ClientClass::Known, &bob, || 4));
        assert!(poll!(&mut known).is_pending());
        drop(held);
        assert_eq!((known.await, first.await, second.await), (Ok(4), Ok(1), Ok(2)));
        assert_eq!(waiting(&hasher), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_waited_too_long_leaves_the_queue() {
        let hasher = hasher(9);
        let _held = occupy(&hasher).await;
        for (class, seconds) in [(ClientClass::Stranger, 20), (ClientClass::Known, 60)] {
            let limit = Duration::from_secs(seconds);
            let bob = client("bob");
            let mut late = pin!(hasher.run(class, &bob, || ()));
            assert!(poll!(&mut late).is_pending());
            tokio::time::advance(limit - Duration::from_millis(1)).await;
            assert!(poll!(&mut late).is_pending());
            tokio::time::advance(Duration::from_millis(2)).await;
            assert_eq!(late.await, Err(AuthenticationError::Busy));
            assert_eq!(waiting(&hasher), 0);
        }
    }

    #[tokio::test]
    async fn a_client_that_gave_up_costs_no_turn() {
        let hasher = hasher(9);
        let ada = client("ada");
        let held = occupy(&hasher).await;
        let mut gone = Box::pin(hasher.run::<()>(ClientClass::Stranger, &ada, || panic!("it runs")));
        let mut last = pin!(hasher.run(ClientClass::Stranger, &ada, || ()));
        assert!(poll!(&mut gone).is_pending() && poll!(&mut last).is_pending());
        drop(gone);
        assert_eq!(waiting(&hasher), 1);
        drop(held);
        assert_eq!(last.await, Ok(()));
    }
}
