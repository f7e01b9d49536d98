//! Ends the process if a Kafka client hangs.
//!
//! A deadlocked librdkafka reports no error, enforces none of its timeouts, and cannot be closed. Only restarting the
//! process helps. A working client reports its statistics every second, even if it reaches no broker. To collect them,
//! its main thread takes the locks of the client, its brokers and its partitions, so a deadlock stops these reports.

use crate::exit::exit_at_once;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// Seconds without a heartbeat until an error is logged. This exceeds the timeouts of the engine's blocking calls.
const REPORT_SECONDS: u32 = 60;
/// Further seconds without a heartbeat until the process exits.
const GRACE_SECONDS: u32 = 60;

/// Watches one client from a thread of its own. Dropping it ends the thread.
#[derive(Debug)]
pub(crate) struct Watchdog(SyncSender<()>);

impl Watchdog {
    /// Starts the watchdog's thread. `client` names the watched client in the log.
    pub fn start(client: &'static str) -> Self {
        let (sender, heartbeats) = sync_channel(1);
        std::thread::spawn(move || watch(client, &heartbeats));
        Self(sender)
    }

    /// Notes that the client works. Never blocks.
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
            // If the client is only stuck on a blocked standard error, this call blocks too, and the grace period
            // starts afterwards.
            tracing::error!("{client} has been unresponsive for {REPORT_SECONDS} seconds");
        }
        if silent_seconds == REPORT_SECONDS + GRACE_SECONDS {
            exit_at_once(&format!("{client} hangs"));
        }
    }
}
