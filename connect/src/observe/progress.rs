//! Live progress on a terminal. Log lines go above it.

use super::{Observer, Snapshot};
use indicatif::{HumanBytes, HumanCount, HumanDuration, MultiProgress, ProgressBar, ProgressStyle};
use jiff::Timestamp;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use terminal::{errln, escape};

/// Standard error, shared between log lines and progress bars.
#[derive(Debug, Clone, Default)]
pub struct Terminal(MultiProgress);

impl Terminal {
    /// Prints a line above the progress.
    pub fn line(&self, text: &str) {
        self.0.suspend(|| errln!("{text}"));
    }

    /// Shows `bar` below the log lines, until the returned bar is dropped.
    pub(crate) fn add(&self, bar: ProgressBar) -> ProgressBar {
        self.0.add(bar)
    }

    /// Shows the observer's state under `title`. Dropping the future clears the display.
    pub async fn show_progress(self, title: String, observer: Arc<Observer>) {
        let bar = self.0.add(ProgressBar::new_spinner());
        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(120));
        let mut sampled_at = Instant::now();
        let mut sampled = 0;
        let mut rate = 0.0;
        loop {
            let accepted = observer.metrics.accepted();
            let elapsed = sampled_at.elapsed().as_secs_f64();
            if elapsed >= 1.0 {
                rate = (accepted - sampled) as f64 / elapsed;
                sampled_at = Instant::now();
                sampled = accepted;
            }
            let lines = text(&observer.snapshot(), accepted, rate);
            bar.set_message(format!("{}\n{lines}", escape(&title)));
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
}

/// Writes log lines above the progress display. Takes one whole event in each write.
impl Write for Terminal {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.line(String::from_utf8_lossy(bytes).trim_end());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Formats the two progress lines below the title. `rate` is in accepted records per second.
fn text(now: &Snapshot, accepted: u64, rate: f64) -> String {
    let lag = now
        .lag()
        .map_or_else(|| "?".into(), |lag| HumanCount(lag.unsigned_abs()).to_string());
    let figures = format!(
        "{}/s   accepted {}   lag {lag}   in flight {}   buffered {}   partitions {}",
        HumanCount(rate.round() as u64),
        HumanCount(accepted),
        now.in_flight,
        HumanBytes(now.buffered_bytes as u64),
        now.partitions.len(),
    );
    let trouble = match (&now.run, now.waiting.first()) {
        (Some(run), _) => format!("the run accepts no records: {}", run.reason),
        (None, Some(oldest)) => {
            let failures = &oldest.failures;
            let waited = Timestamp::now().duration_since(failures.since).unsigned_abs();
            let others = match now.blocked_keys {
                1 => String::new(),
                keys => format!(" (and {} more)", keys - 1),
            };
            let waited = HumanDuration(waited);
            format!(
                "{} waits for {waited}, attempt {}: {}{others}",
                oldest.id, failures.attempts, failures.reason
            )
        }
        (None, None) if !now.assigned => "joining the consumer group".into(),
        (None, None) if now.partitions.is_empty() => "standing by: other processes have all partitions".into(),
        (None, None) => "no records are waiting".into(),
    };
    format!("  {figures}\n  {}", escape(&trouble))
}
