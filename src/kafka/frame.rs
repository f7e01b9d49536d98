//! Reads frames: a 32-bit length, then that many bytes.
//!
//! Incomplete frames and complete requests have separate memory budgets, so a client that never finishes its frame
//! can't block complete requests. While a frame arrives, its received bytes count against the budget for incomplete
//! frames, unless the frame is small. Once it is complete, it counts against the budget for requests.
//!
//! The port closes connections whose frames stall. If all incomplete frames wait for memory that the others hold, it
//! closes the connections with the largest frames.

use super::pool::Pool;
use bytes::{BufMut, Bytes};
use connections::{BytePermit, BytePool, ConnectionActivity};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Read-ahead buffer size: one system call then reads a small frame with its length.
const READ_AHEAD: usize = 8 << 10;
/// The memory reserved when a frame's length prefix is read, before its content arrives. More is reserved only as bytes
/// arrive.
const INITIAL_RESERVATION: usize = 64 << 10;
/// The most memory that is reserved for a frame before its content arrives. Only a connection that has sent large
/// frames before gets this much.
const MAX_RESERVATION: usize = 4 << 20;

/// Why no frame was read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("closed by the client")]
    End,
    #[error("closed by the client within a frame")]
    Cut,
    #[error(
        "invalid frame length {length}, expected 1 to {limit}{}",
        .hint.map(|h| format!(": {h}")).unwrap_or_default()
    )]
    Length {
        length: i32,
        limit: usize,
        /// The protocol that the client seems to speak instead of Kafka's, such as TLS, if recognised.
        hint: Option<&'static str>,
    },
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) struct KafkaFrame {
    /// The content, without the length.
    pub bytes: Bytes,
    /// The reservation for the frame's memory. It is released when the response is written.
    pub permit: BytePermit,
}

pub(crate) struct FrameReader {
    ahead: Vec<u8>,
    taken: usize,
    reservation: usize,
    /// Whether the next frame is the first of the connection.
    first: bool,
    pool: Arc<Pool>,
}

impl FrameReader {
    pub(crate) fn new(pool: Arc<Pool>) -> Self {
        Self {
            ahead: Vec::new(),
            taken: 0,
            reservation: INITIAL_RESERVATION,
            first: true,
            pool,
        }
    }

    /// Number of buffered bytes.
    fn left(&self) -> usize {
        self.ahead.len() - self.taken
    }

    /// Reads the next frame, of at most `limit` bytes. While the frame is being received, its memory is charged to the
    /// pool `arriving`. Once it is complete, it is charged to the pool `whole`.
    pub(crate) async fn next<R: AsyncRead + Unpin>(
        &mut self,
        source: &mut R,
        limit: usize,
        arriving: &BytePool,
        whole: &BytePool,
        activity: &ConnectionActivity,
    ) -> Result<KafkaFrame, FrameError> {
        let prefix = self.length(source, activity).await?;
        let length = i32::from_be_bytes(prefix);
        // Check for TLS explicitly. The first bytes of a TLS ClientHello look like a large frame length, which a high
        // `limit` would accept.
        let tls = std::mem::take(&mut self.first) && prefix.starts_with(&TLS_PREFIX);
        if length <= 0 || length as usize > limit || tls {
            let hint = hint(prefix);
            return Err(FrameError::Length { length, limit, hint });
        }
        let length = length as usize;
        let mut permit = BytePermit::default();
        if self.left() >= length {
            activity.frame_paused();
            whole.grow(&mut permit, length).await;
            let bytes = Bytes::copy_from_slice(&self.ahead[self.taken..self.taken + length]);
            self.taken += length;
            return Ok(KafkaFrame { bytes, permit });
        }
        // Decide how much memory to reserve before the frame's bytes arrive. A connection that has sent large frames
        // before gets more, unless memory is short.
        let trusted = if arriving.is_half_free() {
            self.reservation
        } else {
            INITIAL_RESERVATION
        };
        let mut space = length.min(trusted);
        let mut part = BytePermit::default();
        activity.set_frame_length(length);
        activity.frame_paused();
        arriving.grow(&mut part, space).await;
        let mut buffer = self.pool.take(space);
        // The read-ahead buffer holds the start of this frame, and nothing of the next one. Move these bytes to the
        // frame's own buffer, which is large enough for them.
        buffer.buffer().extend_from_slice(&self.ahead[self.taken..]);
        self.ahead.clear();
        self.taken = 0;
        loop {
            let have = buffer.buffer().len();
            if have == length {
                break;
            }
            if have == space {
                let more = length.min(space * 2);
                activity.frame_paused();
                arriving.grow(&mut part, more - space).await;
                buffer.grow(more);
                space = more;
            }
            activity.frame_progress();
            let got = source.read_buf(&mut buffer.buffer().limit(space - have)).await?;
            activity.received(got);
            if got == 0 {
                return Err(FrameError::Cut);
            }
        }
        activity.frame_paused();
        activity.set_frame_length(0);
        self.reservation = self.reservation.max(length.min(MAX_RESERVATION));
        whole.grow(&mut permit, length).await;
        Ok(KafkaFrame {
            bytes: buffer.freeze(),
            permit,
        })
    }

    async fn length<R: AsyncRead + Unpin>(
        &mut self,
        source: &mut R,
        activity: &ConnectionActivity,
    ) -> Result<[u8; 4], FrameError> {
        while self.left() < 4 {
            self.ahead.drain(..self.taken);
            self.taken = 0;
            if self.ahead.is_empty() {
                activity.frame_paused();
                // Allocate the buffer only after the first byte, so that a silent connection takes no memory.
                if self.ahead.capacity() == 0 {
                    let mut first = [0; 1];
                    if source.read(&mut first).await? == 0 {
                        return Err(FrameError::End);
                    }
                    activity.received(1);
                    self.ahead.reserve_exact(READ_AHEAD);
                    self.ahead.push(first[0]);
                    continue;
                }
            } else {
                activity.frame_progress();
            }
            let space = READ_AHEAD - self.ahead.len();
            let got = source.read_buf(&mut (&mut self.ahead).limit(space)).await?;
            activity.received(got);
            if got == 0 {
                return Err(if self.ahead.is_empty() {
                    FrameError::End
                } else {
                    FrameError::Cut
                });
            }
        }
        let at = self.taken;
        self.taken += 4;
        Ok(std::array::from_fn(|i| self.ahead[at + i]))
    }
}

/// The first bytes of a TLS client: a handshake record of version 3 (RFC 8446, section 5.1).
const TLS_PREFIX: [u8; 2] = [0x16, 0x03];

/// Returns a hint for the error message about an invalid length prefix: the protocol that the client seems to speak
/// instead of Kafka's.
fn hint(prefix: [u8; 4]) -> Option<&'static str> {
    match &prefix {
        [0x16, 0x03, ..] => Some("a TLS client on a port without TLS"),
        b"GET " | b"POST" | b"PUT " | b"HEAD" | b"OPTI" | b"DELE" | b"PRI " => Some("an HTTP client on the Kafka port"),
        b"*1\r\n" | b"*2\r\n" | b"*3\r\n" => Some("a RESP client on the Kafka port"),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
