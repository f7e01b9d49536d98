//! `connect produce`: publishes the records of standard input.

use super::encoder::Encoder;
use super::{Answer, Publisher, lines};
use crate::config::{ConfigError, ConnectorConfig};
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// What became of the records of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PublishSummary {
    /// Records that are stored.
    pub published: u64,
    /// Records that are not, or may not be.
    pub failed: u64,
    /// The cluster refused the user, or its right to write.
    pub denied: bool,
    /// The input was not read to its end.
    pub interrupted: bool,
}

/// Publishes each line of standard input to `topic`, and prints one answer for each: with `quiet`, for failed ones
/// only.
///
/// Ends with the input, or when `stop` is ready. Records that were read by then are answered first.
pub async fn publish_input(
    config: &ConnectorConfig,
    topic: String,
    quiet: bool,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<PublishSummary, ConfigError> {
    let publisher = Arc::new(Publisher::new(&config.kafka)?);
    let encoder = Arc::new(Encoder::new(config)?);
    let mut summary = PublishSummary::default();
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = interrupted.clone();
    let stop = Box::pin(async move {
        stop.await;
        flag.store(true, Ordering::Relaxed);
    });
    let input = stream::unfold((read_input(), stop), async |(mut chunks, mut stop)| {
        let next = tokio::select! {
            biased;
            () = &mut stop => Some(Err(io::ErrorKind::Interrupted.into())),
            chunk = chunks.recv() => chunk,
        };
        next.map(|chunk| (chunk, (chunks, stop)))
    });
    let mut answers = Box::pin(lines::publish(publisher, encoder, topic, input));
    while let Some(answer) = answers.next().await {
        match answer {
            Answer::Stored { .. } => summary.published += 1,
            Answer::Failed { .. } => summary.failed += 1,
        }
        summary.denied |= answer.status() == 403;
        if !quiet || answer.status() != 200 {
            // Who reads the answers may have seen enough. The records are published all the same.
            let _ = io::stdout().write_all(answer.line().as_bytes());
        }
    }
    summary.interrupted = interrupted.load(Ordering::Relaxed);
    Ok(summary)
}

/// Reads standard input on a thread of its own. A read there cannot be cancelled, so nothing may wait for that thread.
fn read_input() -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let chunk = match input.read(&mut buffer) {
                Ok(0) => return,
                Ok(length) => Ok(Bytes::copy_from_slice(&buffer[..length])),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(e) => Err(e),
            };
            let last = chunk.is_err();
            if sender.blocking_send(chunk).is_err() || last {
                return;
            }
        }
    });
    receiver
}
