//! The way from one node to another: free, or held.

use super::Inner;
use super::calls::Event;
use rand::RngExt;
use std::collections::BTreeSet;
use storage::ids::NodeId;

/// A connection on which nothing comes for so long is given up, in milliseconds.
pub const SILENCE: u64 = 5000;
/// A connection that can't be made in this time has failed, in milliseconds.
const CONNECT: u64 = 2000;
/// The longest delay of a call after its way is freed, in milliseconds: while its caller waits, and once it has given
/// up.
const RESUME: u64 = 500;
const RESUME_CANCELLED: u64 = 3000;

#[derive(Default)]
pub struct Way {
    held: Option<u64>,
    /// The connections of before are gone.
    broken: bool,
    kept: Vec<Event>,
    /// Bytes per millisecond.
    pub rate: Option<u64>,
    /// When all that was sent has passed at that rate, in microseconds.
    busy_until: u64,
    pub drops_large: bool,
    pub drops_connections: bool,
}

impl Way {
    pub fn hold(&mut self, now: u64) {
        self.held.get_or_insert(now);
        self.broken = false;
    }

    pub fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// When the last of these bytes has left.
    pub fn transmit(&mut self, now: u64, bytes: usize) -> u64 {
        let Some(rate) = self.rate else { return now };
        self.busy_until = self.busy_until.max(1000 * now) + 1000 * bytes as u64 / rate;
        self.busy_until / 1000
    }

    pub fn keep(&mut self, event: Event) {
        self.kept.push(event);
    }
}

impl Inner {
    /// How long a piece takes.
    pub fn delay(&mut self) -> u64 {
        let (least, most) = self.weather.delay;
        if self.random.random_bool(self.weather.spikes) {
            self.random.random_range(most..=20 * most.max(1))
        } else {
            self.random.random_range(least..=most)
        }
    }

    pub fn free_all(&mut self) {
        self.uplinks.clear();
        self.lags.clear();
        for ((from, to), way) in std::mem::take(&mut self.ways) {
            if self.unplugged.contains_key(&from) || self.unplugged.contains_key(&to) {
                self.ways.insert((from, to), way);
                continue;
            }
            let calls: BTreeSet<u64> = way.kept.iter().filter_map(Event::call).collect();
            calls.into_iter().for_each(|call| self.resume_late(call));
            for event in way.kept {
                // Before all that is on its way still: what a stream carries does not overtake itself.
                self.sent += 1;
                self.queue.insert((self.now.saturating_sub(1), self.sent), event);
            }
        }
    }

    /// Lets half of the calls wait for a retransmission.
    fn resume_late(&mut self, id: u64) {
        if let Some(call) = self.calls.get_mut(&id)
            && call.stuck.is_none()
            && self.random.random()
        {
            call.stuck = Some(Vec::new());
            let most = if call.is_cancelled() { RESUME_CANCELLED } else { RESUME };
            let at = self.now + self.random.random_range(0..most);
            self.sent += 1;
            self.queue.insert((at, self.sent), Event::Resume { call: id });
        }
    }

    pub fn reset(&mut self, one: NodeId, other: NodeId) {
        let between = |from: NodeId, to: NodeId| (from, to) == (one, other) || (from, to) == (other, one);
        let calls = self.calls.iter().filter(|(_, call)| between(call.from, call.to));
        let ids: Vec<u64> = calls.map(|(id, _)| *id).collect();
        for id in ids {
            let delay = self.delay();
            if let Some(call) = self.calls.get_mut(&id) {
                call.lost = true;
            }
            self.sent += 1;
            self.queue
                .insert((self.now + delay, self.sent), Event::Break { call: id });
        }
    }

    /// Gives up the connections whose way was held for too long, and those that can't be made meanwhile.
    pub fn break_held(&mut self) {
        let now = self.now;
        let mut silent = Vec::new();
        let mut failed = Vec::new();
        for (ends, way) in &mut self.ways {
            let Some(since) = way.held else { continue };
            if now < since + SILENCE {
                continue;
            }
            if !std::mem::replace(&mut way.broken, true) {
                silent.push(*ends);
            }
            // What was begun after that waits for a connection; also where only the way back is held, and the request
            // came.
            failed.extend(way.kept.drain(..).filter_map(|event| event.call()));
        }
        for (one, other) in silent {
            self.reset(one, other);
        }
        for call in failed {
            self.sent += 1;
            self.queue.insert((now + CONNECT, self.sent), Event::Break { call });
        }
    }
}
