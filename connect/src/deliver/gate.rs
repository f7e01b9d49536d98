//! Keeps a delivery from beginning once its partition is being handed over.
//!
//! A delivery may wait for memory or for its turn before the handler gets the event. A hand-over waits
//! only as long as one delivery may take, so a delivery that began later could outlast it.

use parking_lot::Mutex;
use std::sync::Arc;

/// The point at which one delivery passes its event to the handler. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Gate(Arc<Mutex<Passage>>);

#[derive(Debug, Default)]
struct Passage {
    is_closed: bool,
    has_passed: bool,
}

impl Gate {
    /// A gate for work that a hand-over always waits for.
    pub fn passed() -> Self {
        let gate = Self::default();
        gate.0.lock().has_passed = true;
        gate
    }

    /// Call this just before the handler gets the event. Never returns if the gate is closed.
    pub async fn pass(&self) {
        if !self.try_pass() {
            std::future::pending().await
        }
    }

    fn try_pass(&self) -> bool {
        let mut passage = self.0.lock();
        passage.has_passed = !passage.is_closed;
        passage.has_passed
    }

    /// Notes that the handler no longer has the event, and that the delivery waits to send it again.
    pub fn step_back(&self) {
        self.0.lock().has_passed = false;
    }

    /// Closes the gate. Returns true if the delivery is in front of it: the caller must then abort the delivery. A
    /// delivery can step back later, so repeat the call until the delivery has ended.
    pub fn close(&self) -> bool {
        let mut passage = self.0.lock();
        passage.is_closed = true;
        !passage.has_passed
    }
}
