//! A hiccup costs its own length, and nothing more.
//!
//! * **Calm:** a stall of up to 60 % of the lease causes no election, no closed connection and no error.
//! * **Progress:** while a majority is connected and its disks respond, each write is acknowledged within a bound that
//!   follows from the sync time and the lease.

use super::{Checked, check};
use std::collections::BTreeMap;
use storage::ids::RangeId;

pub const CALM: &str = "calm";
pub const PROGRESS: &str = "progress";

/// A write to the log waits for the sync in progress, and then for its own.
const LOG_WRITE_SYNCS: u64 = 2;
/// A request needs a write at a majority, and may wait for one at its own member. The log may also begin a new file.
const REQUEST_SYNCS: u64 = 3 * LOG_WRITE_SYNCS;
/// The candidate's vote, the voters' votes, and the first entry of the term. The first two repeat after a split vote.
const ELECTION_SYNCS: u64 = 5 * LOG_WRITE_SYNCS;
/// Milliseconds for a request's round trips, and for the wait of a fetch.
const REQUEST_MS: u64 = 500;
/// Milliseconds for the pauses between pre-votes, and between a client's attempts.
const ELECTION_MS: u64 = 1_000;

/// What a client may expect of each request.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    /// Whether the first attempt succeeds.
    pub is_calm: bool,
    /// Milliseconds until an attempt succeeds.
    pub within: u64,
}

impl Promise {
    /// Members stand still for `stall` milliseconds, and each sync takes up to `sync`.
    pub fn during_stall(stall: u64, sync: u64) -> Self {
        Self {
            is_calm: true,
            within: stall + REQUEST_MS + REQUEST_SYNCS * sync,
        }
    }

    /// A member fails or returns, and the others notice that within `detection` milliseconds.
    pub fn during_failover(detection: u64, sync: u64) -> Self {
        Self {
            is_calm: false,
            within: detection + ELECTION_MS + REQUEST_MS + (ELECTION_SYNCS + REQUEST_SYNCS) * sync,
        }
    }
}

/// Compares the highest term of each range before and after a stall.
pub fn no_election(before: &BTreeMap<RangeId, u64>, after: &BTreeMap<RangeId, u64>) -> Checked {
    check(CALM, before == after, || {
        format!("an election has changed the terms from {before:?} to {after:?}")
    })
}
