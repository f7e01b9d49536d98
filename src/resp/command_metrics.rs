//! Counts commands by name.

use super::errors::ErrorWord;
use super::table::TABLE;
use metrics::RespMetrics;
use std::time::Instant;

/// The index that stands for unknown commands: one past the end of the command table.
pub(crate) const UNKNOWN: usize = TABLE.len();

/// Records the duration and any error of a completed command. `command` is its index in the command table.
pub(crate) fn count_done(metrics: &RespMetrics, command: usize, since: Instant, refused: Option<ErrorWord>) {
    let name = TABLE.get(command).map_or("unknown", |row| row.name);
    let durations = metrics.command_seconds.get_or_create(&[("command", name)]);
    durations.observe(since.elapsed());
    if let Some(word) = refused {
        metrics.errors.get_or_create(&[("error", word.into())]).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::find;
    use super::*;

    #[test]
    fn commands_and_errors_are_counted_by_name() {
        let metrics = RespMetrics::default();
        let (ping, _) = find(b"PING").unwrap();
        count_done(&metrics, ping, Instant::now(), None);
        count_done(&metrics, ping, Instant::now(), Some(ErrorWord::NoAuth));
        count_done(&metrics, UNKNOWN, Instant::now(), Some(ErrorWord::Err));
        let out = metrics::print(&[Box::new(move |to| metrics.register(to))]);
        for line in [
            "tessaridb_command_seconds_count{command=\"ping\"} 2",
            "tessaridb_command_seconds_count{command=\"unknown\"} 1",
            "tessaridb_errors_total{error=\"NOAUTH\"} 1",
            "tessaridb_errors_total{error=\"NOPERM\"} 0",
        ] {
            assert!(out.lines().any(|l| l == line), "{line} in {out}");
        }
        assert!(!out.contains("xadd"));
    }
}
