//! Writes responses: small ones from one buffer, and stored batches by vectored writes.

use bytes::{Buf, Bytes};
use connections::ConnectionActivity;
use futures::FutureExt;
use partition_log::{Piece, release_buffers, reload_front};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// Maximum number of slices per vectored write.
const MAX_SLICES: usize = 64;
/// A client has this long to take the records that are in memory. Those from files are then released, and read again
/// when the client is ready for them. Only slow clients pay for that, and they need few bytes per second.
const BUFFER_TIME: Duration = Duration::from_secs(1);
/// The bytes that a slow client's response keeps. Their write ends once the client reads again.
const KEPT_BYTES: usize = 4096;

/// Writes one buffer completely, and flushes the sink.
pub(crate) async fn write_buffer<S: AsyncWrite + Unpin>(
    sink: &mut S,
    mut bytes: impl Buf,
    activity: &ConnectionActivity,
) -> io::Result<()> {
    write_all(sink, &mut bytes, activity).await?;
    flush(sink, activity).await
}

async fn write_all<S: AsyncWrite + Unpin>(
    sink: &mut S,
    bytes: &mut impl Buf,
    activity: &ConnectionActivity,
) -> io::Result<()> {
    while bytes.has_remaining() {
        activity.write_progress();
        match sink.write_buf(bytes).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            n => activity.sent(n),
        }
    }
    Ok(())
}

/// Ends a response: flushes what the TLS session has buffered.
async fn flush<S: AsyncWrite + Unpin>(sink: &mut S, activity: &ConnectionActivity) -> io::Result<()> {
    sink.flush().await?;
    activity.write_done();
    Ok(())
}

/// Writes a response in pieces, and flushes the sink.
///
/// # Errors
/// Besides the sink's errors: a released piece can't be read again, or has changed. The connection must then close,
/// because the response has announced its length.
pub(crate) async fn pieces<S: AsyncWrite + Unpin>(
    sink: &mut S,
    pieces: Vec<Piece>,
    activity: &ConnectionActivity,
) -> io::Result<()> {
    let mut rest = VecDeque::from(pieces);
    while let Some(first) = rest.front() {
        if first.buffered().is_none() {
            // Cached bytes are read on this thread, so let other connections run in between.
            tokio::task::yield_now().await;
            let log = |error: &io::Error| tracing::error!(%error, "can't read records again: closing their connection");
            rest = reload_front(rest).await.inspect_err(log)?;
        }
        // While the read buffers are used up, no client may keep one waiting.
        let is_scarce = rest.iter().take(MAX_SLICES).any(Piece::is_memory_scarce);
        let writing = write_buffered(sink, &mut rest, activity);
        let written = if is_scarce {
            writing.now_or_never()
        } else {
            timeout(BUFFER_TIME, writing).await.ok()
        };
        match written {
            Some(written) => written?,
            None => {
                let next = rest.front().and_then(Piece::buffered).unwrap_or_default();
                let mut kept = Bytes::copy_from_slice(&next[..next.len().min(KEPT_BYTES)]);
                advance(&mut rest, kept.len());
                rest = release_buffers(rest).into();
                write_all(sink, &mut kept, activity).await?;
            }
        }
    }
    flush(sink, activity).await
}

/// Writes and removes pieces, up to the first one that is not in memory. Cancel safe.
async fn write_buffered<S: AsyncWrite + Unpin>(
    sink: &mut S,
    pieces: &mut VecDeque<Piece>,
    activity: &ConnectionActivity,
) -> io::Result<()> {
    // Drop empty pieces at the front, whose write would look like a closed socket.
    advance(pieces, 0);
    while pieces.front().is_some_and(|piece| piece.buffered().is_some()) {
        let buffered = pieces.iter().take(MAX_SLICES).map_while(Piece::buffered);
        let slices: SmallVec<IoSlice<'_>, MAX_SLICES> = buffered.map(IoSlice::new).collect();
        activity.write_progress();
        let sent = sink.write_vectored(&slices).await?;
        drop(slices);
        if sent == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        activity.sent(sent);
        advance(pieces, sent);
    }
    Ok(())
}

/// Removes the first `count` bytes, which must be in memory, and any empty pieces after them.
fn advance(pieces: &mut VecDeque<Piece>, mut count: usize) {
    while let Some(piece) = pieces.pop_front_if(|piece| piece.size() <= count) {
        count -= piece.size();
    }
    if count > 0 {
        pieces[0].advance(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test(start_paused = true)]
    async fn pieces_of_all_sizes_arrive_whole_at_a_client_that_pauses() {
        let sizes = [0, 1, 5000, 0, 100_000].into_iter().chain([3; 200]);
        let sent = Vec::from_iter(sizes.zip(0u8..).map(|(size, byte)| Bytes::from(vec![byte; size])));
        let expected = sent.concat();
        let (mut sink, mut client) = tokio::io::duplex(7000);
        let writing = tokio::spawn(async move {
            let sent = sent.into_iter().map(Piece::Memory).collect();
            pieces(&mut sink, sent, &ConnectionActivity::new(true)).await
        });
        let mut got = Vec::new();
        while (&mut client).take(9000).read_to_end(&mut got).await.unwrap() > 0 {
            tokio::time::sleep(2 * BUFFER_TIME).await;
        }
        writing.await.unwrap().unwrap();
        assert!(got == expected, "{} bytes of {}", got.len(), expected.len());
    }
}
