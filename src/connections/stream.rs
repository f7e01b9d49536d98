//! A stream wrapper that records a connection's progress. This module also closes refused connections in an orderly
//! way.

use super::activity::ConnectionActivity;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// How long a refused client's input is read and discarded before its socket is closed. Closing with unread input would
/// reset the connection, and the client could lose the response.
const DRAIN_INPUT_TIME: Duration = Duration::from_secs(1);
/// The most bytes of input that are read and discarded from a refused client before its connection is closed.
const DRAIN_INPUT_BYTES: u64 = 256 << 10;

/// Sends a connection's last response, and then briefly reads and discards the client's input. Closing a socket with
/// unread input resets the connection, and the client could lose the response.
pub async fn send_last(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), response: &[u8]) {
    let sent = async {
        stream.write_all(response).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(DRAIN_INPUT_BYTES), &mut tokio::io::sink()).await
    };
    // Ignore errors and the timeout: the client may have disconnected, and the connection is closed anyway.
    let _ = tokio::time::timeout(DRAIN_INPUT_TIME, sent).await;
}

/// A stream wrapper that records the bytes received and sent, and whether writes are blocked because the client does
/// not read.
pub struct TrackedStream<S> {
    stream: S,
    activity: Arc<ConnectionActivity>,
}

impl<S> TrackedStream<S> {
    /// Reports the progress of `stream` to `activity`.
    pub fn new(stream: S, activity: Arc<ConnectionActivity>) -> Self {
        Self { stream, activity }
    }

    fn written(&self, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match &polled {
            Poll::Ready(Ok(sent)) => {
                self.activity.sent(*sent);
                self.activity.write_progress();
            }
            Poll::Ready(Err(_)) => {}
            Poll::Pending => self.activity.write_blocked(),
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.activity.received(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.written(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.written(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.activity.write_done();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        if polled.is_pending() {
            // A TLS shutdown first sends `close_notify`. Like any other write, that blocks if the client does not read.
            self.activity.write_blocked();
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryPressure;
    use crate::{CloseReason, PortLimits};
    use futures::FutureExt;

    /// The TLS session of a client that does not read.
    struct Blocked;

    impl AsyncWrite for Blocked {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Pending
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    /// Regression: an HTTPS client could keep its connection for ever if it did not read the end of the last response.
    #[tokio::test(start_paused = true)]
    async fn the_stall_timeout_applies_to_a_shutdown() {
        let activity = Arc::new(ConnectionActivity::new(true));
        activity.request_arrived();
        let mut stream = TrackedStream::new(Blocked, activity.clone());
        assert!(stream.shutdown().now_or_never().is_none());
        let limits = PortLimits::default();
        let expired = || activity.expired_timeout(&limits, MemoryPressure::default());
        assert_eq!(expired(), None);
        tokio::time::advance(limits.stall + Duration::from_secs(1)).await;
        assert_eq!(expired(), Some(CloseReason::SlowReader));
    }
}
