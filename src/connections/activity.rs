//! Tracks when each connection last made progress, and how many bytes it has moved. The port checks this once a second
//! to enforce timeouts. Recording an event costs one relaxed atomic store.

use super::connection_share::ConnectionShare;
use super::limits::{GRACE_PERIOD, MIN_RATE, PortLimits, READ_PERIOD};
use super::memory::MemoryPressure;
use cluster::lease::Origin;
use metrics::CloseReason;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// A connection's count of eviction guards is set to this value once the port has evicted the connection to make room
/// for a new one.
const EVICTED: usize = usize::MAX;

/// The progress of one connection, for enforcing timeouts. Each time field holds the milliseconds since the connection
/// was accepted, plus one, so that 0 can mean that its timer is not running.
pub struct ConnectionActivity {
    /// The connection's charge against the connection limits of its tenant.
    pub share: ConnectionShare,
    accepted: Instant,
    /// The socket's descriptor. Only the connection's own task uses it, so the socket is open at every use.
    pub(super) socket: OnceLock<RawFd>,
    admitted: AtomicBool,
    frame: AtomicU64,
    /// When the request that is being received began to arrive, or last resumed after waiting for memory.
    arriving: AtomicU64,
    /// The bytes received since the current request began to arrive, or last resumed after waiting for memory.
    arrived: AtomicU64,
    /// The length of the request that is being received, if it takes memory from the budget that all connections share;
    /// otherwise 0.
    frame_length: AtomicU64,
    /// When the request that is being received began to take shared memory, that is, when `frame_length` was set.
    frame_length_since: AtomicU64,
    write: AtomicU64,
    /// Bytes of response memory that the pending write holds.
    write_memory: AtomicUsize,
    /// Bytes of request memory that the connection's requests in flight hold.
    request_memory: AtomicUsize,
    /// Whether a request is running whose duration the client controls, such as a fetch that waits for records.
    long_poll: AtomicBool,
    /// The previous sample of [`Self::withheld_memory`]: the bytes of request memory that the connection held during a
    /// long poll or while writing a response. It is kept to filter out brief peaks.
    withheld: AtomicUsize,
    request: AtomicU64,
    open: AtomicUsize,
    eviction_guards: AtomicUsize,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

/// Counts the memory of a request against its connection, until the guard is dropped.
pub struct RequestMemoryGuard {
    activity: Arc<ConnectionActivity>,
    bytes: usize,
}

impl Drop for RequestMemoryGuard {
    fn drop(&mut self) {
        self.activity.request_memory.fetch_sub(self.bytes, Relaxed);
    }
}

/// Keeps a full port from closing this connection in favour of a new connection, until the guard is dropped.
pub struct EvictionGuard(Arc<ConnectionActivity>);

impl Drop for EvictionGuard {
    fn drop(&mut self) {
        self.0.request.store(self.0.now(), Relaxed);
        self.0.eviction_guards.fetch_sub(1, Relaxed);
    }
}

impl ConnectionActivity {
    /// Starts tracking a connection. `admitted` is true if the client need not authenticate.
    pub fn new(admitted: bool) -> Self {
        Self {
            share: ConnectionShare::default(),
            accepted: Instant::now(),
            socket: OnceLock::new(),
            admitted: AtomicBool::new(admitted),
            frame: AtomicU64::new(0),
            arriving: AtomicU64::new(0),
            arrived: AtomicU64::new(0),
            frame_length: AtomicU64::new(0),
            frame_length_since: AtomicU64::new(0),
            write: AtomicU64::new(0),
            write_memory: AtomicUsize::new(0),
            request_memory: AtomicUsize::new(0),
            long_poll: AtomicBool::new(false),
            withheld: AtomicUsize::new(0),
            request: AtomicU64::new(1),
            open: AtomicUsize::new(0),
            eviction_guards: AtomicUsize::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        self.accepted.elapsed().as_millis() as u64 + 1
    }

    /// The time elapsed since the timestamp in `moment`; zero if `moment` is not set.
    fn since(&self, moment: &AtomicU64) -> Duration {
        match moment.load(Relaxed) {
            0 => Duration::ZERO,
            at => Duration::from_millis(self.now().saturating_sub(at)),
        }
    }

    /// Reports that the client has completed the TLS handshake and authentication, as far as the port requires them.
    pub fn admit(&self) {
        self.admitted.store(true, Relaxed);
    }

    /// Whether the client has authenticated, or does not need to.
    pub fn is_admitted(&self) -> bool {
        self.admitted.load(Relaxed)
    }

    /// Reports that the TLS handshake is complete, or that the port has none.
    pub(super) fn stream_opened(&self) {
        self.request.store(self.now(), Relaxed);
    }

    /// Whether the client has spent a third of the authentication timeout on one step: its TLS handshake, or its next
    /// request. Single bytes are no progress, and the wait for a response does not count.
    pub(super) fn is_handshake_stalled(&self, limits: &PortLimits) -> bool {
        self.open() == 0 && self.since(&self.request) > limits.authentication / 3
    }

    /// Reports that a request frame has begun to arrive, or that more of it has arrived. Restarts the stall timeout.
    pub fn frame_progress(&self) {
        let now = self.now();
        if self.frame.load(Relaxed) == 0 {
            self.arriving.store(now, Relaxed);
            self.arrived.store(0, Relaxed);
        }
        self.frame.store(now, Relaxed);
    }

    /// Counts bytes that have arrived.
    pub fn received(&self, bytes: usize) {
        // A separate load and store is enough, because only one task writes the byte counters.
        let add = |counter: &AtomicU64| counter.store(counter.load(Relaxed) + bytes as u64, Relaxed);
        add(&self.arrived);
        add(&self.bytes_in);
    }

    /// Sets the length of the partly received frame, if that frame holds memory from the port's shared budget. Pass 0
    /// if there is no such frame.
    pub fn set_frame_length(&self, bytes: usize) {
        self.frame_length_since.store(self.now(), Relaxed);
        self.frame_length.store(bytes as u64, Relaxed);
    }

    /// The length in bytes of the frame that is still being received, and the time since that length was set. The
    /// length is 0 if there is no such frame, or if the frame takes no memory from the pool that connections share.
    pub fn frame_length(&self) -> (u64, Duration) {
        (self.frame_length.load(Relaxed), self.since(&self.frame_length_since))
    }

    /// How long the client has sent nothing of its incomplete frame. Zero while the frame waits for memory.
    pub(super) fn silence(&self) -> Duration {
        self.since(&self.frame)
    }

    /// Reports that the connection is between two frames, or waits for memory. The client is not at fault, so the stall
    /// timeout stops.
    pub fn frame_paused(&self) {
        self.frame.store(0, Relaxed);
    }

    /// Records the response pool memory, in bytes, that the next write to the socket holds.
    pub fn set_write_memory(&self, bytes: usize) {
        self.write_memory.store(bytes, Relaxed);
    }

    /// Reports that a write has begun or made progress. Restarts the stall timeout.
    pub fn write_progress(&self) {
        self.write.store(self.now(), Relaxed);
    }

    /// Reports that the socket accepts no bytes now. Starts the stall timeout, unless it is already running.
    pub fn write_blocked(&self) {
        if self.write.load(Relaxed) == 0 {
            self.write_progress();
        }
    }

    /// Counts bytes that were written.
    pub fn sent(&self, bytes: usize) {
        self.bytes_out
            .store(self.bytes_out.load(Relaxed) + bytes as u64, Relaxed);
    }

    /// Reports that a response is written completely.
    pub fn write_done(&self) {
        self.write.store(0, Relaxed);
        self.write_memory.store(0, Relaxed);
    }

    /// Reports that a request has arrived. It is in flight until [`Self::request_completed`].
    pub fn request_arrived(&self) {
        if self.open.fetch_add(1, Relaxed) == 0 {
            self.request.store(self.now(), Relaxed);
        }
    }

    /// Notes that the client has closed its side of the connection. If the client had waited long for a response, it
    /// has probably given up, so its requests in flight count as abandoned.
    pub fn input_ended(&self) {
        if self.open() > 0 {
            Origin::current().note_disconnect(self.since(&self.request));
        }
    }

    /// Reports that the response to a request is complete.
    pub fn request_completed(&self) {
        self.request.store(self.now(), Relaxed);
        self.open.fetch_sub(1, Relaxed);
    }

    /// Pauses the connection for `time`, because the client is above its quota. The pause does not count towards the
    /// connection's timeouts.
    pub async fn throttle(&self, time: Duration) {
        self.frame_paused();
        self.request_arrived();
        tokio::time::sleep(time).await;
        self.request_completed();
    }

    /// Records that a complete request holds this many bytes of the shared request memory, until the guard is dropped.
    pub fn hold_request(self: &Arc<Self>, bytes: usize) -> RequestMemoryGuard {
        self.request_memory.fetch_add(bytes, Relaxed);
        RequestMemoryGuard {
            activity: self.clone(),
            bytes,
        }
    }

    /// Sets whether a request is running whose duration the client controls, such as a fetch that waits for records.
    pub fn set_long_poll(&self, is_running: bool) {
        self.long_poll.store(is_running, Relaxed);
    }

    /// The bytes of request memory that the client can keep in use for as long as it wants, by waiting in a long poll
    /// or by not reading its response. To ignore brief peaks, returns the smaller of the current amount and the amount
    /// at the previous call.
    pub(super) fn withheld_memory(&self) -> usize {
        let is_up_to_client = self.long_poll.load(Relaxed) || self.write.load(Relaxed) != 0;
        let now = if is_up_to_client {
            self.request_memory.load(Relaxed)
        } else {
            0
        };
        now.min(self.withheld.swap(now, Relaxed))
    }

    /// Keeps a full port from evicting this connection until the guard is dropped. Returns `None` if the connection was
    /// already evicted, and so can't send another response.
    pub fn prevent_eviction(self: &Arc<Self>) -> Option<EvictionGuard> {
        let add = |guards| (guards != EVICTED).then(|| guards + 1);
        self.eviction_guards.try_update(Relaxed, Relaxed, add).ok()?;
        Some(EvictionGuard(self.clone()))
    }

    /// When the connection was accepted or last in use; `None` if it can't be evicted.
    pub(super) fn evictable_since(&self) -> Option<Instant> {
        let since = self.accepted + Duration::from_millis(self.request.load(Relaxed));
        (self.eviction_guards.load(Relaxed) == 0).then_some(since)
    }

    /// Marks the connection as evicted. Returns `false` if an `EvictionGuard` protects the connection, or if it is
    /// already evicted.
    pub(super) fn try_evict(&self) -> bool {
        self.eviction_guards
            .compare_exchange(0, EVICTED, Relaxed, Relaxed)
            .is_ok()
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.eviction_guards.load(Relaxed) == EVICTED
    }

    /// Number of requests in flight.
    pub fn open(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// The bytes received and sent so far.
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes_in.load(Relaxed), self.bytes_out.load(Relaxed))
    }

    /// The timeout that the connection has exceeded, if any.
    pub fn expired_timeout(&self, limits: &PortLimits, pressure: MemoryPressure) -> Option<CloseReason> {
        let is_idle = self.open() == 0;
        let read_time = if pressure.responses && self.write_memory.load(Relaxed) > 0 {
            READ_PERIOD.min(limits.stall)
        } else {
            limits.stall
        };
        if is_idle && !self.is_admitted() && self.accepted.elapsed() > limits.authentication {
            Some(CloseReason::AuthenticationTimeout)
        } else if self.since(&self.frame) > limits.stall || (pressure.requests && self.is_frame_too_slow()) {
            Some(CloseReason::HalfFrame)
        } else if self.since(&self.write) > read_time {
            Some(CloseReason::SlowReader)
        } else if is_idle && self.since(&self.request) > limits.idle {
            Some(CloseReason::Idle)
        } else {
            None
        }
    }

    /// True if an incomplete request holds shared memory, is older than `GRACE_PERIOD`, and arrives at less than
    /// `MIN_RATE`. On some ports, small requests hold no shared memory, and so are never too slow.
    fn is_frame_too_slow(&self) -> bool {
        let taken = self.since(&self.arriving);
        self.frame_length.load(Relaxed) > 0
            && self.frame.load(Relaxed) != 0
            && taken > GRACE_PERIOD
            && self.arrived.load(Relaxed) < MIN_RATE * taken.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTS: MemoryPressure = MemoryPressure {
        requests: true,
        responses: false,
    };
    const RESPONSES: MemoryPressure = MemoryPressure {
        requests: false,
        responses: true,
    };

    async fn pass(seconds: u64) {
        tokio::time::advance(Duration::from_secs(seconds)).await;
    }

    fn expired(activity: &ConnectionActivity, pressure: MemoryPressure) -> Option<CloseReason> {
        activity.expired_timeout(&PortLimits::default(), pressure)
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stalled_and_busy_connections_are_distinguished() {
        let activity = ConnectionActivity::new(true);
        let expired = || expired(&activity, MemoryPressure::default());
        pass(590).await;
        assert_eq!(expired(), None);
        activity.request_arrived();
        pass(700).await;
        assert_eq!(expired(), None);
        activity.write_progress();
        pass(61).await;
        assert_eq!(expired(), Some(CloseReason::SlowReader));
        activity.write_done();
        activity.request_completed();
        assert_eq!(expired(), None);
        activity.frame_progress();
        pass(61).await;
        assert_eq!(expired(), Some(CloseReason::HalfFrame));
        activity.frame_paused();
        pass(600).await;
        assert_eq!(expired(), Some(CloseReason::Idle));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unauthenticated_connection_times_out_unless_a_request_is_in_flight() {
        let activity = ConnectionActivity::new(false);
        let expired = || expired(&activity, MemoryPressure::default());
        pass(10).await;
        assert_eq!(expired(), None);
        pass(1).await;
        assert_eq!(expired(), Some(CloseReason::AuthenticationTimeout));
        activity.request_arrived();
        assert_eq!(expired(), None);
        activity.request_completed();
        activity.admit();
        assert_eq!(expired(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_frames_need_a_minimum_rate_under_memory_pressure() {
        let activity = ConnectionActivity::new(true);
        activity.set_frame_length(1 << 20);
        activity.frame_progress();
        pass(3).await;
        assert_eq!(expired(&activity, MemoryPressure::default()), None);
        assert_eq!(expired(&activity, REQUESTS), Some(CloseReason::HalfFrame));
        // Trickling single bytes does not satisfy the minimum rate.
        activity.frame_progress();
        activity.received(1);
        assert_eq!(expired(&activity, REQUESTS), Some(CloseReason::HalfFrame));
        activity.received(3 * MIN_RATE as usize);
        assert_eq!(expired(&activity, REQUESTS), None);
        // Time spent waiting for memory does not count.
        activity.frame_paused();
        pass(50).await;
        assert_eq!(expired(&activity, REQUESTS), None);
        activity.frame_progress();
        assert_eq!(expired(&activity, REQUESTS), None);
        assert_eq!(activity.bytes(), (3 * MIN_RATE + 1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_frames_without_shared_memory_may_be_slow() {
        let activity = ConnectionActivity::new(true);
        activity.frame_progress();
        pass(3).await;
        assert_eq!(expired(&activity, REQUESTS), None);
        activity.set_frame_length(1 << 20);
        assert_eq!(expired(&activity, REQUESTS), Some(CloseReason::HalfFrame));
        activity.set_frame_length(0);
        pass(61).await;
        assert_eq!(expired(&activity, REQUESTS), Some(CloseReason::HalfFrame), "it stalled");
    }

    #[tokio::test(start_paused = true)]
    async fn responses_that_hold_memory_must_be_read_steadily_under_memory_pressure() {
        let activity = ConnectionActivity::new(true);
        activity.request_arrived();
        activity.write_progress();
        pass(6).await;
        assert_eq!(expired(&activity, RESPONSES), None, "it holds nothing");
        activity.write_done();
        activity.set_write_memory(16 << 20);
        activity.write_progress();
        for _ in 0..5 {
            pass(4).await;
            assert_eq!(expired(&activity, RESPONSES), None);
            activity.write_progress();
        }
        pass(6).await;
        assert_eq!(expired(&activity, MemoryPressure::default()), None);
        assert_eq!(expired(&activity, RESPONSES), Some(CloseReason::SlowReader));
        activity.write_done();
        assert_eq!(expired(&activity, RESPONSES), None);
    }
}
