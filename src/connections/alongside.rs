//! Keeps a connection's running request going while the connection writes to its client.

use std::pin::pin;

/// Awaits `write`, and meanwhile polls `work`. Also returns the output of `work`, if it has finished by then.
///
/// A write blocks for as long as the client does not read. Work that is not polled meanwhile keeps its permits, and its
/// place in the queues for them, so it would hold up other clients.
pub async fn write_alongside<W: Future, F: Future>(write: W, work: F) -> (W::Output, Option<F::Output>) {
    let mut write = pin!(write);
    tokio::select! {
        biased;
        written = &mut write => (written, None),
        output = work => (write.await, Some(output)),
    }
}
