//! `connect produce`: publishes the records of standard input.

use super::encoder::Encoder;
use super::{PublishResponse, Publisher, lines};
use crate::check::{self, Needs};
use crate::config::ConnectorConfig;
use crate::engine::EngineError;
use crate::exit::{ConnectError, stop_signal};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::mpsc;

/// Publishes each line of standard input to `topic`, and prints one response for each line. With `quiet`, only failures
/// are printed.
///
/// Stops at the end of the input, or at a signal. It first waits for the outcomes of the records that were already
/// read.
pub async fn run(config: &ConnectorConfig, topic: String, quiet: bool) -> Result<(), ConnectError> {
    let publisher = Arc::new(Publisher::for_topics(&config.kafka, std::slice::from_ref(&topic)).await?);
    let encoder = Arc::new(Encoder::new(config)?);
    let stopped = stop_signal().shared();
    let mut chunks = read_input();
    let mut stop = stopped.clone();
    let input = stream::poll_fn(move |context| match stop.poll_unpin(context) {
        Poll::Ready(()) => Poll::Ready(Some(Err(io::ErrorKind::Interrupted.into()))),
        Poll::Pending => chunks.poll_recv(context),
    });
    let mut responses = Box::pin(lines::publish(publisher, encoder, topic.clone(), input));
    let mut published = 0u64;
    let mut failed = 0u64;
    let mut denied = false;
    while let Some(response) = responses.next().await {
        match response {
            PublishResponse::Stored { .. } => published += 1,
            PublishResponse::Failed { .. } => failed += 1,
        }
        denied |= response.status() == 403;
        if !quiet || response.status() != 200 {
            // Ignore write errors: publishing continues even if the reader of standard output has closed the pipe.
            let _ = terminal::out().write_all(response.line().as_bytes());
        }
    }
    let text = match failed {
        0 => format!("{published} records published to {topic}"),
        _ => format!("{published} records published to {topic}, {failed} failed"),
    };
    if stopped.peek().is_some() {
        Err(ConnectError::Interrupted(text))
    } else if denied {
        let mut needs = Needs::default();
        needs.writes(&topic);
        Err(check::explain(&config.kafka, needs, EngineError::Denied(text)).await)
    } else if failed > 0 {
        Err(ConnectError::Incomplete(text))
    } else {
        tracing::info!("{text}");
        Ok(())
    }
}

/// Reads standard input on a dedicated thread. The read cannot be cancelled, so the thread must never be joined.
fn read_input() -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = text_file::decoded(io::stdin().lock());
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
