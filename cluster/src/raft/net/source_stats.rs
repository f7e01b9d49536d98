//! Tracks how well a member serves the records of a snapshot, to size and to spread the requests.

use std::time::Duration;
use tokio::time::Instant;

/// The least and the most bytes that one request asks for. A response always has at least one batch.
pub(super) const MIN_FETCH_BYTES: u32 = 64 << 10;
pub(super) const MAX_FETCH_BYTES: u32 = 8 << 20;
/// Requests grow while they take less than this time, and shrink otherwise. So a long round trip does not limit the
/// rate, and a slow link causes no timeout.
const TARGET_TIME: Duration = Duration::from_secs(1);
/// Even a tiny chunk costs its source a read from the disk, so each query counts as this many bytes.
const QUERY_BYTES: u32 = 4 << 10;

/// The requests to one member during one snapshot.
pub(super) struct SourceStats {
    /// The size of the next request.
    pub max_bytes: u32,
    pub requests: u64,
    pub bytes: usize,
    in_flight: usize,
    /// The total duration of the requests that have ended.
    busy: Duration,
    /// Other members are preferred until this time, because a request has failed.
    avoid_until: Option<Instant>,
    /// The arguments of the first call of [`Self::new_writes`].
    baseline: Option<(u64, u64)>,
}

impl Default for SourceStats {
    fn default() -> Self {
        Self {
            max_bytes: 1 << 20,
            requests: 0,
            bytes: 0,
            in_flight: 0,
            busy: Duration::ZERO,
            avoid_until: None,
            baseline: None,
        }
    }
}

impl SourceStats {
    /// The member with the lowest rank gets the next request. Members thus work equally long, and a slow one sends
    /// fewer bytes.
    pub fn rank(&self) -> (bool, usize, Duration) {
        let is_avoided = self.avoid_until.is_some_and(|until| Instant::now() < until);
        (is_avoided, self.in_flight, self.busy)
    }

    pub fn max_queries(&self) -> usize {
        (self.max_bytes / QUERY_BYTES) as usize
    }

    pub fn note_request(&mut self) {
        self.requests += 1;
        self.in_flight += 1;
    }

    pub fn note_response(&mut self, bytes: usize, elapsed: Duration) {
        self.note_end(elapsed);
        self.bytes += bytes;
        if elapsed < TARGET_TIME {
            self.max_bytes = MAX_FETCH_BYTES.min(self.max_bytes * 2);
        }
    }

    /// The longer a failure took, the longer the member is avoided. A hung member thus wastes a tenth of the time.
    pub fn note_failure(&mut self, elapsed: Duration) {
        self.note_end(elapsed);
        self.avoid_until = Some(Instant::now() + TARGET_TIME.max(elapsed * 10));
    }

    fn note_end(&mut self, elapsed: Duration) {
        self.in_flight -= 1;
        self.busy += elapsed;
        let excess = elapsed.div_duration_f64(TARGET_TIME).max(1.0);
        self.max_bytes = MIN_FETCH_BYTES.max((f64::from(self.max_bytes) / excess) as u32);
    }

    /// The bytes written to the range that no member has reported before. `applied_bytes` is this member's counter,
    /// and `known` is the sum of all earlier results for all members.
    pub fn new_writes(&mut self, applied_bytes: u64, known: u64) -> u64 {
        // The counter begins again when the member restarts.
        self.baseline.take_if(|(first, _)| applied_bytes < *first);
        let (first, known_then) = *self.baseline.get_or_insert((applied_bytes, known));
        (applied_bytes - first).saturating_sub(known - known_then)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_two_members_report_counts_once() {
        let mut members = [SourceStats::default(), SourceStats::default()];
        let mut known = 0;
        for (member, counter) in [(0, 500), (0, 510), (1, 9010), (1, 9030), (0, 530), (0, 0), (0, 5)] {
            known += members[member].new_writes(counter, known);
        }
        assert_eq!(known, 35);
    }

    #[test]
    fn requests_adapt_to_the_speed_of_the_link() {
        let mut stats = SourceStats::default();
        for (rate, expected) in [(1e9, MAX_FETCH_BYTES), (1e4, MIN_FETCH_BYTES)] {
            for _ in 0..5 {
                stats.note_request();
                stats.note_response(0, Duration::from_secs_f64(f64::from(stats.max_bytes) / rate));
            }
            assert_eq!(stats.max_bytes, expected);
        }
    }
}
