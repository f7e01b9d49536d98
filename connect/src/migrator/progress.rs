//! Shows how far a pass over records has come, and limits its rate.

use crate::observe::Terminal;
use bytesize::ByteSize;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use std::time::{Duration, Instant};

/// The rate limit is checked, and the progress display is updated, each time this many more bytes have been read.
const STEP_BYTES: u64 = 8 << 10;
/// After a stall, reading may exceed the rate limit to make up for at most this much lost time.
const MAX_BURST: Duration = Duration::from_millis(250);

/// Reports progress as a bar on a terminal, and otherwise as a periodic log line.
pub(super) struct Progress {
    title: &'static str,
    bar: Option<ProgressBar>,
    total_offsets: u64,
    offsets: u64,
    bytes: u64,
    /// The rate limit, in bytes per second.
    rate: Option<ByteSize>,
    /// The time until which reading must pause to stay within the rate limit.
    due: Instant,
    throttled_bytes: u64,
    started: Instant,
    shown: Instant,
}

impl Progress {
    pub fn new(title: &'static str, total_offsets: u64, rate: Option<ByteSize>, terminal: Option<&Terminal>) -> Self {
        let bar = terminal.map(|terminal| {
            let style = ProgressStyle::with_template("{prefix} {wide_bar} {percent}%  {msg}  {eta} left");
            let bar = terminal.add(ProgressBar::new(total_offsets));
            bar.set_style(style.expect("a valid template"));
            bar.set_prefix(title);
            bar
        });
        let now = Instant::now();
        Self {
            title,
            bar,
            total_offsets,
            offsets: 0,
            bytes: 0,
            rate,
            due: now,
            throttled_bytes: 0,
            started: now,
            shown: now,
        }
    }

    /// Counts the offsets and bytes that were read, and sleeps as long as the rate limit requires.
    pub fn advance(&mut self, offsets: i64, bytes: usize) {
        self.offsets += offsets.unsigned_abs();
        self.bytes += bytes as u64;
        if self.bytes - self.throttled_bytes >= STEP_BYTES {
            std::thread::sleep(self.pause(Instant::now()));
            self.show();
        }
    }

    fn pause(&mut self, now: Instant) -> Duration {
        let bytes = self.bytes - std::mem::replace(&mut self.throttled_bytes, self.bytes);
        if let Some(rate) = self.rate {
            self.due += now.saturating_duration_since(self.due + MAX_BURST);
            self.due += Duration::from_secs_f64(bytes as f64 / rate.0 as f64);
        }
        self.due.saturating_duration_since(now)
    }

    fn show(&mut self) {
        let interval = Duration::from_millis(if self.bar.is_some() { 100 } else { 5000 });
        if self.shown.elapsed() < interval {
            return;
        }
        self.shown = Instant::now();
        let speed = self.bytes as f64 / self.started.elapsed().as_secs_f64();
        let figures = format!("{}, {}/s", HumanBytes(self.bytes), HumanBytes(speed as u64));
        let done = self.offsets.min(self.total_offsets);
        match &self.bar {
            Some(bar) => {
                bar.set_position(done);
                bar.set_message(figures);
            }
            None => tracing::info!("{}: {done} of {} offsets, {figures}", self.title, self.total_offsets),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_does_not_lift_the_rate_limit() {
        let mut progress = Progress::new("copying", 0, Some(ByteSize(1000)), None);
        let start = progress.started;
        progress.bytes += 2000;
        assert_eq!(progress.pause(start), Duration::from_secs(2));
        progress.bytes += 3000;
        let pause = progress.pause(start + Duration::from_secs(60));
        assert_eq!(pause + MAX_BURST, Duration::from_secs(3));
    }
}
