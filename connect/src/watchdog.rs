//! Ends the process if a Kafka client hangs.
//!
//! A deadlocked librdkafka reports no error, enforces none of its timeouts, and cannot be closed. Only restarting the
//! process helps. A working client reports its statistics every second, even if it reaches no broker. To collect them,
//! its main thread takes the locks of the client, its brokers and its partitions, so a deadlock stops these reports.

use crate::exit::exit_at_once;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// An error is logged after the Kafka client has shown no sign of life for this many seconds. This is longer than the
/// timeout of any blocking call that the connector makes to the client.
const REPORT_SECONDS: u32 = 60;
/// After logging that the Kafka client is unresponsive, the watchdog waits this many more seconds for a sign of life,
/// and then ends the process.
const GRACE_SECONDS: u32 = 60;

/// Ends the process if one Kafka client hangs. It watches from its own thread, which ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Watchdog(SyncSender<()>);

impl Watchdog {
    /// Starts the watchdog's thread. `client` names the watched client in the log.
    pub fn start(client: &'static str) -> Self {
        let (sender, heartbeats) = sync_channel(1);
        std::thread::spawn(move || watch(client, &heartbeats));
        Self(sender)
    }

    /// Tells the watchdog that the Kafka client is not stuck. Never blocks.
    pub fn heartbeat(&self) {
        let _ = self.0.try_send(());
    }
}

fn watch(client: &str, heartbeats: &Receiver<()>) {
    // Count timeouts instead of reading a clock, so that time in which the whole process was suspended does not count.
    let mut silent_seconds = 0;
    loop {
        match heartbeats.recv_timeout(Duration::from_secs(1)) {
            Ok(()) => silent_seconds = 0,
            Err(RecvTimeoutError::Timeout) => silent_seconds += 1,
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if silent_seconds == REPORT_SECONDS {
            // The client may only seem hung because it is blocked writing to a terminal. In that case this log call
            // blocks too. That is intended: the countdown pauses until the terminal accepts output again.
            tracing::error!("{client} has been unresponsive for {REPORT_SECONDS} seconds");
        }
        if silent_seconds == REPORT_SECONDS + GRACE_SECONDS {
            exit_at_once(&format!("{client} hangs"));
        }
    }
}
