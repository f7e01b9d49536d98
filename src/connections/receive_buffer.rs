//! Shrinks the socket receive buffer of a throttled client, so that its requests do not time out while they wait in
//! that buffer.
//!
//! librdkafka does not pause for a quota: it sends until the socket buffers are full. Linux lets a receive buffer grow
//! to many megabytes, which take long to read at a throttled rate. A request that spends 60 s in the buffers times out,
//! and is then sent and stored again.

use super::disconnect::socket_of;
use socket2::SockRef;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use tls::ClientStream;

/// A connection that its quota throttles to fewer bytes per second than this counts as slow, and gets a receive buffer
/// of only `SMALL_BYTES`. Such a buffer is enough for this rate if a round trip takes at most 250 ms.
const SLOW_RATE: f64 = 400e3;
/// Quota pauses shorter than this are ignored when estimating the rate to which a connection is throttled. The estimate
/// is a request's size divided by the pause that the quota imposes for it, and is poor for short pauses.
const LONG_PAUSE: Duration = Duration::from_millis(250);
/// The receive buffer size of a connection that is throttled below `SLOW_RATE`. It is Kafka's default for all
/// connections (`socket.receive.buffer.bytes`).
const SMALL_BYTES: usize = 100 << 10;
/// The size to which a shrunk receive buffer is restored once the connection is fast again. A fixed size is needed,
/// because Linux stops auto-tuning a buffer once its size has been set.
const LARGE_BYTES: usize = 4 << 20;

/// The receive buffer of a client's socket.
#[derive(Debug)]
pub struct ReceiveBuffer<'a> {
    /// `None` in a simulation.
    socket: Option<BorrowedFd<'a>>,
    /// `Some` while the receive buffer is shrunk. Counts the bytes read since a quota last limited the connection to
    /// less than `SLOW_RATE`. When the count reaches `LARGE_BYTES`, the buffer is enlarged again.
    fast_bytes: Option<usize>,
}

impl<'a> ReceiveBuffer<'a> {
    /// Gives access to the receive buffer of `stream` without borrowing the stream.
    ///
    /// # Safety
    /// The stream's socket must stay open for `'a`.
    #[allow(unsafe_code)]
    pub unsafe fn of(stream: &ClientStream) -> Self {
        // SAFETY: the caller keeps the socket open.
        let socket = socket_of(stream).map(|socket| unsafe { BorrowedFd::borrow_raw(socket) });
        Self {
            socket,
            fast_bytes: None,
        }
    }

    /// Records a request of `bytes`, and the pause that the quota imposes for it. Shrinks the socket's receive buffer
    /// if the quota throttles the connection to less than `SLOW_RATE`. Enlarges it again after `LARGE_BYTES` have been
    /// read without such throttling.
    pub fn note_request(&mut self, bytes: usize, pause: Duration) {
        let was_small = self.fast_bytes.is_some();
        self.fast_bytes = if pause >= LONG_PAUSE && (bytes as f64) < SLOW_RATE * pause.as_secs_f64() {
            Some(0)
        } else {
            self.fast_bytes.map(|sum| sum + bytes).filter(|sum| *sum < LARGE_BYTES)
        };
        let size = if was_small { LARGE_BYTES } else { SMALL_BYTES };
        if self.fast_bytes.is_some() != was_small
            && let Some(socket) = &self.socket
            && let Err(error) = SockRef::from(socket).set_recv_buffer_size(size)
        {
            tracing::debug!(%error, size, "can't resize the receive buffer of a throttled client");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    /// Whether the buffer is small after requests of 1 MB with these pauses, in milliseconds.
    fn is_small_after(pauses: &[u64]) -> bool {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(1 << 20).unwrap();
        let mut buffer = ReceiveBuffer {
            socket: Some(socket.as_fd()),
            fast_bytes: None,
        };
        for pause in pauses {
            buffer.note_request(1_000_000, Duration::from_millis(*pause));
        }
        // Linux reports twice the value that was set.
        socket.recv_buffer_size().unwrap() as usize <= 2 * SMALL_BYTES
    }

    #[test]
    fn only_a_low_rate_limits_the_buffer() {
        assert!(!is_small_after(&[0, 300, 2000]));
        assert!(is_small_after(&[10_000]));
    }

    #[test]
    fn the_buffer_grows_again_after_the_quota_is_raised() {
        assert!(is_small_after(&[10_000, 0, 0, 0, 10_000, 0, 0, 0]));
        assert!(!is_small_after(&[10_000, 300, 300, 0, 0, 0]));
    }
}
