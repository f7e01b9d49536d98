//! Recognises a client that appends to one range, waits for the result, and then appends again at once.

use std::time::Duration;
use storage::ids::RangeId;
use tokio::time::Instant;

/// A client returns promptly if its next append comes this soon after a result.
pub(crate) const PROMPT: Duration = Duration::from_millis(5);
const MAX_SCORE: u8 = 8;

/// How the recent appends of a client connection followed each other.
#[derive(Default)]
pub(crate) struct Rhythm {
    in_flight: usize,
    last_result: Option<(RangeId, Instant)>,
    score: u8,
}

impl Rhythm {
    /// Returns the client's score. It rises by one for a prompt return to the same range, and otherwise falls by two.
    /// Call [`Self::note_result`] once for each call.
    pub fn note_append(&mut self, range: RangeId) -> u8 {
        let is_prompt = |(last, at): (RangeId, Instant)| last == range && at.elapsed() <= PROMPT;
        self.score = if self.in_flight == 0 && self.last_result.is_some_and(is_prompt) {
            MAX_SCORE.min(self.score + 1)
        } else {
            self.score.saturating_sub(2)
        };
        self.in_flight += 1;
        self.score
    }

    pub fn note_result(&mut self, range: RangeId) {
        self.in_flight -= 1;
        self.last_result = Some((range, Instant::now()));
    }
}
