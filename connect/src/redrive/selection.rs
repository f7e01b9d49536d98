//! Chooses dead letters by time, key or error.

use crate::dead_letter::DeadLetter;
use jiff::Timestamp;

/// The conditions that a dead letter must all meet to be redriven.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Selection {
    /// Only the dead letters that were written at this time or later, such as 2026-11-29T12:00:00Z.
    #[arg(long, value_name = "TIME")]
    since: Option<Timestamp>,

    /// Only the dead letters that were written before this time.
    #[arg(long, value_name = "TIME")]
    until: Option<Timestamp>,

    /// Only the dead letters with this key, as their events have it in `subject`. Repeat it for several keys.
    #[arg(long, value_name = "KEY")]
    pub(super) key: Vec<String>,

    /// Only the dead letters whose error contains this text.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,

    /// Also the dead letters of a topic that was dropped and created again. Their offsets are those of the old topic.
    #[arg(long)]
    pub(super) include_dropped: bool,
}

impl Selection {
    /// Whether the dead letter meets the conditions on its time and its error.
    pub(super) fn admits(&self, dead_letter: &DeadLetter) -> bool {
        let written = dead_letter.written.unwrap_or(0);
        self.since.is_none_or(|since| written >= since.as_millisecond())
            && self.until.is_none_or(|until| written < until.as_millisecond())
            && self.error.as_ref().is_none_or(|text| dead_letter.reason.contains(text))
    }
}
