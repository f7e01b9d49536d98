//! Measures the bytes that a request stores and loads, so that quotas can charge the work instead of the request's
//! size. A request of 100 bytes may load megabytes that its response leaves out, or store an offset for each partition.
//!
//! The broker counts where it submits a command or returns what it has read, whichever member did the work. The meter
//! is a task-local value, so a new statement or command is measured without any code of its own.

use parking_lot::Mutex;
use std::sync::Arc;

/// Counted for each command besides its own bytes, except for appends: about the size of an empty Raft entry.
pub const ENTRY_BYTES: usize = 64;
/// Counted for each partition whose offsets are looked up.
pub(crate) const LOOKUP_BYTES: usize = 32;

tokio::task_local! {
    static METER: Meter;
}

/// The work that the broker has done for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Bytes of batches, offsets and queue state that were read.
    pub loaded: usize,
    /// Bytes of the commands that were submitted, including those that were then refused. Counts one replica.
    pub stored: usize,
    /// Whether a change of committed offsets or of the catalog is known to be applied.
    pub has_changed: bool,
}

/// Adds up [`Work`]. Clones share their count.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<Work>>);

impl Meter {
    /// Runs `request`, and counts its calls of the broker. Tasks that it spawns are not counted. If scopes are nested,
    /// only the innermost counts.
    pub fn scope<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        METER.scope(self.clone(), request)
    }

    /// Returns the work since the last call.
    pub fn take(&self) -> Work {
        std::mem::take(&mut self.0.lock())
    }
}

/// Calls `add` if the calling task has a meter.
pub fn count(add: impl FnOnce(&mut Work)) {
    // Kafka requests and background tasks have no meter.
    let _ = METER.try_with(|meter| add(&mut meter.0.lock()));
}
