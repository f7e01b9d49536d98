//! Keeps the backlog of a throttled client out of this node's socket.
//!
//! librdkafka does not pause for a quota: it sends until the sockets are full. A request times out after 60 s in them,
//! and is then sent and stored again. Linux lets a receive buffer grow to many megabytes.

use socket2::SockRef;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;
use tls::ClientStream;

/// A pause of this length shows that the quota is low. With a higher one, a small buffer could limit the rate.
const LONG_PAUSE: Duration = Duration::from_millis(250);
/// Kafka's default for all connections (`socket.receive.buffer.bytes`).
const THROTTLED_BYTES: usize = 100 << 10;

/// The receive buffer of a client's socket.
#[derive(Clone, Copy, Debug)]
pub struct ReceiveBuffer<'a>(BorrowedFd<'a>);

impl<'a> ReceiveBuffer<'a> {
    /// The buffer of a stream. The stream can be used meanwhile.
    ///
    /// # Safety
    /// The stream's socket must stay open for `'a`.
    pub unsafe fn of(stream: &ClientStream) -> Self {
        let socket = match stream {
            ClientStream::Left(plain) => plain,
            ClientStream::Right(encrypted) => encrypted.get_ref().0,
        };
        // SAFETY: the caller keeps it open.
        Self(unsafe { BorrowedFd::borrow_raw(socket.as_raw_fd()) })
    }

    /// Reports that nothing is read for this time. A long pause makes the buffer small for the rest of the connection.
    pub fn note_pause(self, pause: Duration) {
        if pause >= LONG_PAUSE
            && let Err(error) = SockRef::from(&self.0).set_recv_buffer_size(THROTTLED_BYTES)
        {
            tracing::debug!(%error, "can't limit the receive buffer of a throttled client");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn only_a_long_pause_limits_the_buffer() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(1 << 20).unwrap();
        // Linux reports twice the value that was set.
        let is_limited = || socket.recv_buffer_size().unwrap() as usize <= 2 * THROTTLED_BYTES;
        ReceiveBuffer(socket.as_fd()).note_pause(LONG_PAUSE / 2);
        assert!(!is_limited());
        ReceiveBuffer(socket.as_fd()).note_pause(LONG_PAUSE);
        assert!(is_limited());
    }
}
