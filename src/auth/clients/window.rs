//! Counts a client's traffic in a sliding window. Times are milliseconds since the table was created.

use serde::{Deserialize, Serialize};

const SLOT_MS: u64 = 10_000;
/// The window consists of the current slot and those before it, so it covers 20 to 30 seconds.
const SLOTS: usize = 3;
/// The rates of a new client are averaged over at least this time, so that one request does not make it look busy.
const MIN_SPAN_MS: u64 = 5_000;
/// In a client's load, each request counts as this many bytes. A flood of small requests then ranks high, too.
const REQUEST_BYTES: u64 = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    pub requests: u64,
    pub received: u64,
    pub sent: u64,
    pub errors: u64,
    pub throttled_ms: u64,
}

impl Traffic {
    fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            received: self.received + other.received,
            sent: self.sent + other.sent,
            errors: self.errors + other.errors,
            throttled_ms: self.throttled_ms + other.throttled_ms,
        }
    }
}

/// What a client did in the last 20 to 30 seconds. Rates are rounded up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientRates {
    /// Requests per second.
    pub requests: u64,
    /// Bytes per second from the client.
    pub received: u64,
    /// Bytes per second to the client.
    pub sent: u64,
    /// The number of requests that got an error.
    pub errors: u64,
    /// For how long quotas have delayed the client.
    pub throttled_ms: u64,
}

impl ClientRates {
    /// How busy the client is, for ordering clients.
    pub fn load(&self) -> u64 {
        self.received + self.sent + self.requests * REQUEST_BYTES
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct TrafficWindow {
    /// The newest slot comes first.
    slots: [Traffic; SLOTS],
    /// The time to which the window has moved.
    now_ms: u64,
    /// When the window was last empty.
    since_ms: u64,
    throttled_until_ms: u64,
}

impl TrafficWindow {
    /// Moves the window forward. The other methods act at this time.
    pub fn advance(&mut self, now_ms: u64) {
        let now_ms = now_ms.max(self.now_ms);
        let passed = now_ms / SLOT_MS - self.now_ms / SLOT_MS;
        for _ in 0..passed.min(SLOTS as u64) {
            self.slots.rotate_right(1);
            self.slots[0] = Traffic::default();
        }
        self.now_ms = now_ms;
        if self.slots == [Traffic::default(); SLOTS] {
            self.since_ms = now_ms;
        }
    }

    /// Adds traffic. Its delay begins now, and counts only as far as it outlasts the earlier delays.
    pub fn add(&mut self, mut traffic: Traffic) {
        let counted_until = self.throttled_until_ms.max(self.now_ms);
        self.throttled_until_ms = counted_until.max(self.now_ms + traffic.throttled_ms);
        traffic.throttled_ms = self.throttled_until_ms - counted_until;
        self.slots[0] = self.slots[0].plus(traffic);
    }

    /// Adds all traffic of another window.
    pub fn merge(&mut self, mut other: Self) {
        self.advance(other.now_ms);
        other.advance(self.now_ms);
        self.since_ms = self.since_ms.min(other.since_ms);
        self.throttled_until_ms = self.throttled_until_ms.max(other.throttled_until_ms);
        for (slot, more) in self.slots.iter_mut().zip(other.slots) {
            *slot = slot.plus(more);
        }
    }

    /// `None` if the client is idle.
    pub fn rates(&self) -> Option<ClientRates> {
        let total = self.slots.into_iter().fold(Traffic::default(), Traffic::plus);
        let window_ms = (SLOTS as u64 - 1) * SLOT_MS + self.now_ms % SLOT_MS;
        let span_ms = (self.now_ms - self.since_ms).clamp(MIN_SPAN_MS, window_ms);
        let rate = |count: u64| (count * 1000).div_ceil(span_ms);
        // A delay can be longer than the window. The client stays listed until the delay ends.
        let remaining_ms = self.throttled_until_ms.saturating_sub(self.now_ms);
        let rates = ClientRates {
            requests: rate(total.requests),
            received: rate(total.received),
            sent: rate(total.sent),
            errors: total.errors,
            throttled_ms: total.throttled_ms.max(remaining_ms),
        };
        (rates != ClientRates::default()).then_some(rates)
    }
}
