//! Writes responses: small ones from one buffer, stored bytes by vectored write or `sendfile`.

use bytes::Buf;
use connections::ConnectionActivity;
use partition_log::Piece;
use std::io::{self, IoSlice};
use std::sync::Arc;
use storage::fs::File;
use tls::ClientStream;
#[cfg(target_os = "linux")]
use tokio::io::Interest;
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::net::{TcpStream, tcp};

/// Maximum number of slices per vectored write.
const MAX_SLICES: usize = 64;
/// Bytes per read if `sendfile` can't be used.
const COPY_BYTES: usize = 256 << 10;
#[cfg(target_os = "linux")]
/// Bytes per `sendfile` call, so that a connection does not occupy the thread for long.
const SENDFILE_BYTES: usize = 1 << 20;

/// The writing half of a client connection: a TCP socket, or a stream that wraps a socket.
pub(crate) trait ResponseSink: AsyncWrite + Unpin + Send {
    /// Sends up to `_len` bytes of a file without copying them through this process, and returns how many were sent.
    /// Returns `None` if they can't be sent that way.
    fn send_file(
        &self,
        _file: &Arc<dyn File>,
        _position: u64,
        _len: usize,
    ) -> impl Future<Output = io::Result<Option<usize>>> + Send {
        async { Ok(None) }
    }
}

impl ResponseSink for tcp::WriteHalf<'_> {
    #[cfg(target_os = "linux")]
    async fn send_file(&self, file: &Arc<dyn File>, position: u64, len: usize) -> io::Result<Option<usize>> {
        let Some(from) = file.descriptor() else { return Ok(None) };
        let len = len.min(SENDFILE_BYTES);
        // Load uncached data on a blocking thread first. `sendfile` would wait for the disk on this thread and delay
        // all its connections.
        if !file.is_cached(position, len as u64) {
            let file = file.clone();
            let warm = move || file.preload(position, len as u64);
            storage::threads::blocking(warm).await.map_err(io::Error::other)?;
        }
        let stream: &TcpStream = self.as_ref();
        let send = || Ok(rustix::fs::sendfile(stream, from, Some(&mut { position }), len)?);
        stream.async_io(Interest::WRITABLE, send).await.map(Some)
    }
}

/// With TLS, this process must encrypt each byte, so `sendfile` can't be used. Records in files are instead read into
/// memory, in pieces of limited size.
impl ResponseSink for WriteHalf<&mut ClientStream> {}

/// Writes one buffer completely, and flushes the sink.
pub(crate) async fn write_buffer<S: ResponseSink>(
    sink: &mut S,
    mut bytes: impl Buf,
    activity: &ConnectionActivity,
) -> io::Result<()> {
    write_all(sink, &mut bytes, activity).await?;
    flush(sink, activity).await
}

async fn write_all<S: ResponseSink>(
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
async fn flush<S: ResponseSink>(sink: &mut S, activity: &ConnectionActivity) -> io::Result<()> {
    sink.flush().await?;
    activity.write_done();
    Ok(())
}

pub(crate) async fn pieces<S: ResponseSink>(
    sink: &mut S,
    pieces: &[Piece],
    activity: &ConnectionActivity,
) -> io::Result<()> {
    let mut rest = pieces;
    while let Some(first) = rest.first() {
        match first {
            Piece::Memory(_) => {
                let run = rest.iter().take(MAX_SLICES).map_while(|p| match p {
                    Piece::Memory(bytes) => Some(IoSlice::new(bytes)),
                    Piece::File { .. } => None,
                });
                let mut slices: smallvec::SmallVec<[IoSlice<'_>; MAX_SLICES]> = run.collect();
                rest = &rest[slices.len()..];
                vectored(sink, &mut slices, activity).await?;
            }
            Piece::File { file, position, len } => {
                rest = &rest[1..];
                send(sink, file, *position, *len, activity).await?;
            }
        }
    }
    flush(sink, activity).await
}

async fn vectored<S: ResponseSink>(
    sink: &mut S,
    mut slices: &mut [IoSlice<'_>],
    activity: &ConnectionActivity,
) -> io::Result<()> {
    // Advancing by 0 drops any empty slices at the front, whose write would look like a closed socket.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        activity.write_progress();
        match sink.write_vectored(slices).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            n => {
                activity.sent(n);
                IoSlice::advance_slices(&mut slices, n);
            }
        }
    }
    Ok(())
}

async fn send<S: ResponseSink>(
    sink: &mut S,
    file: &Arc<dyn File>,
    mut position: u64,
    mut len: usize,
    activity: &ConnectionActivity,
) -> io::Result<()> {
    while len > 0 {
        activity.write_progress();
        let sent = match sink.send_file(file, position, len).await? {
            Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Some(n) => {
                activity.sent(n);
                n
            }
            None => {
                let file = file.clone();
                let at = position;
                let want = len.min(COPY_BYTES);
                let read = move || {
                    let mut buffer = vec![0; want];
                    file.read_exact_at(&mut buffer, at).map(|()| buffer)
                };
                let buffer = storage::threads::blocking(read).await.map_err(io::Error::other)??;
                write_all(sink, &mut &buffer[..], activity).await?;
                want
            }
        };
        position += sent as u64;
        len -= sent;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use std::path::Path;
    use storage::fs::{Disk, FileSystem, MemoryFs};
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    /// Pieces of all types and sizes, and the bytes they stand for.
    fn mixed(file: &Arc<dyn File>, content: &[u8]) -> (Vec<Piece>, Vec<u8>) {
        let mut all = Vec::new();
        let mut expected = Vec::new();
        for (n, (position, len)) in [(0, 1), (5, 0), (7, 3_000_000), (1 << 20, 100_000)]
            .into_iter()
            .enumerate()
        {
            for size in [0, 1, 5000 * n] {
                let bytes = Bytes::from(vec![n as u8 + 100; size]);
                expected.extend_from_slice(&bytes);
                all.push(Piece::Memory(bytes));
            }
            expected.extend_from_slice(&content[position..position + len]);
            all.push(Piece::File {
                file: file.clone(),
                position: position as u64,
                len,
            });
        }
        for n in 0..200u8 {
            all.push(Piece::Memory(Bytes::from(vec![n; 3])));
            expected.extend_from_slice(&[n; 3]);
        }
        (all, expected)
    }

    async fn round_trip(files: &dyn FileSystem, path: &Path) {
        let content: Vec<u8> = (0..4u32 << 20).map(|i| (i ^ (i >> 9)) as u8).collect();
        let file = files.create(path).unwrap();
        file.write_all_at(&content, 0).unwrap();
        let (sent, expected) = mixed(&file, &content);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let writing = tokio::spawn(async move {
            let (_, mut sink) = server.split();
            let activity = ConnectionActivity::new(true);
            pieces(&mut sink, &sent, &activity).await.unwrap();
        });
        let mut got = Vec::new();
        client.read_to_end(&mut got).await.unwrap();
        writing.await.unwrap();
        assert!(got == expected, "{} bytes of {}", got.len(), expected.len());
    }

    #[tokio::test]
    async fn pieces_arrive_whole_from_a_disk() {
        let dir = tempfile::tempdir().unwrap();
        round_trip(&Disk, &dir.path().join("f")).await;
    }

    #[tokio::test]
    async fn pieces_arrive_whole_where_the_kernel_cannot_send() {
        let files = MemoryFs::new(7);
        round_trip(&files, Path::new("/f")).await;
    }

    #[tokio::test]
    async fn a_file_that_ends_early_ends_the_connection() {
        let dir = tempfile::tempdir().unwrap();
        let file = Disk.create(&dir.path().join("f")).unwrap();
        file.write_all_at(b"short", 0).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let (_, mut sink) = server.split();
        let piece = Piece::File {
            file,
            position: 0,
            len: 6,
        };
        let error = pieces(&mut sink, &[piece], &ConnectionActivity::new(true))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
