//! Detects that a client has disconnected, even while the node is not reading from the connection.
//!
//! When a range's leader is stuck, a connection's requests pile up, and the node stops reading from it. If the client
//! now disconnects, the EOF is hidden behind unread bytes. Without this check, the queued requests would be executed
//! after the client has moved on to another member.

use super::ConnectionActivity;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tls::ClientStream;
use tokio::time::timeout;

/// How often the socket is polled for a disconnect. Polling is needed because tokio reports no disconnect while the
/// socket still has unread bytes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ConnectionActivity {
    /// Awaits `work`, for a caller that does not read from the connection meanwhile. If the client disconnects during
    /// the wait, calls [`Self::input_ended`] and keeps waiting.
    pub async fn watching_disconnect<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        // Most work is ready at once, and needs no timer.
        if let Poll::Ready(output) = futures::poll!(&mut work) {
            return output;
        }
        while let Some(&socket) = self.socket.get() {
            if let Ok(output) = timeout(POLL_INTERVAL, &mut work).await {
                return output;
            }
            if has_disconnected(socket) {
                self.input_ended();
                break;
            }
        }
        work.await
    }

    /// Resolves once the client has disconnected, and calls [`Self::input_ended`].
    pub async fn disconnected(&self) {
        let Some(&socket) = self.socket.get() else {
            return std::future::pending().await;
        };
        while !has_disconnected(socket) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.input_ended();
    }
}

/// The file descriptor of the stream's socket. `None` in a simulation.
pub(super) fn socket_of(stream: &ClientStream) -> Option<RawFd> {
    match stream {
        ClientStream::Plain(plain) => Some(plain.as_raw_fd()),
        ClientStream::Tls(encrypted) => Some(encrypted.get_ref().0.as_raw_fd()),
        ClientStream::Simulated(_) => None,
    }
}

#[allow(unsafe_code)]
fn has_disconnected(fd: RawFd) -> bool {
    #[cfg(target_os = "linux")]
    let events = libc::POLLRDHUP;
    #[cfg(not(target_os = "linux"))]
    let events = libc::POLLHUP;
    let mut polled = libc::pollfd { fd, events, revents: 0 };
    // SAFETY: the call writes only to `polled`, and does not wait.
    unsafe { libc::poll(&raw mut polled, 1, 0) > 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_disconnect_is_seen_behind_unread_requests() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        client.write_all(b"unread").unwrap();
        server.peek(&mut [0]).unwrap();
        assert!(!has_disconnected(server.as_raw_fd()));
        drop(client);
        let seen = async {
            while !has_disconnected(server.as_raw_fd()) {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(30), seen).await.unwrap();
    }
}
