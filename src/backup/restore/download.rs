//! Downloads and verifies the backup runs of a restore before the restore needs them.
//!
//! Parallel requests hide the bucket's latency, but on a slow link they would all time out together. So the number of
//! bytes in flight is limited. The limit grows while responses are quick, and shrinks when they are slow.

use super::order::Span;
use crate::error::{BackupError, Result};
use crate::manifest::Run;
use crate::{Backup, blocking};
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::RemoteHandle;
use partition_log::StampedBatch;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use storage::tasks;
use tokio::time::Instant;

const FIRST_WINDOW_BYTES: u64 = 8 << 20;
const MAX_WINDOW_BYTES: u64 = 64 << 20;
/// Maximum number of concurrent download requests. It is below the node's limit on reads from the bucket, so that
/// backup rounds can continue during a restore.
const MAX_REQUESTS: usize = 48;
/// If a download from the bucket takes longer than this, the restore halves the number of bytes that it reads ahead.
const SLOW_RESPONSE: Duration = Duration::from_secs(3);
/// After a download fails, its byte range is read again in pieces of this size, so that another failure loses only one
/// piece.
const PIECE_BYTES: u64 = 512 << 10;

/// A backup run that was downloaded: either its verified batches, or the error that describes its damage.
pub(super) struct DownloadedRun {
    /// The index that identifies the run's partition. It is copied from the run's entry in [`Span::runs`].
    pub partition: usize,
    pub run: Run,
    pub batches: Result<Vec<StampedBatch>>,
}

struct DownloadedSpan {
    runs: Vec<DownloadedRun>,
    bytes: u64,
    elapsed: Duration,
}

/// Downloads the planned byte ranges of a restore's objects in order, with read-ahead. Dropping the value cancels its
/// requests.
pub(super) struct Download {
    backup: Arc<Backup>,
    waiting: VecDeque<Span>,
    running: VecDeque<RemoteHandle<Result<DownloadedSpan>>>,
    running_bytes: u64,
    window_bytes: u64,
}

impl Download {
    pub fn new(backup: Arc<Backup>, spans: Vec<Span>) -> Self {
        Self {
            backup,
            waiting: spans.into(),
            running: VecDeque::new(),
            running_bytes: 0,
            window_bytes: FIRST_WINDOW_BYTES,
        }
    }

    /// Waits for the next planned download, which is a byte range of an object, and returns the backup runs in it.
    /// Returns `None` after the last download. Keeps waiting while the bucket is unavailable.
    pub async fn next(&mut self) -> Result<Option<Vec<DownloadedRun>>> {
        self.fill_window();
        let Some(oldest) = self.running.pop_front() else {
            return Ok(None);
        };
        let span = oldest.await?;
        self.running_bytes -= span.bytes;
        self.window_bytes = if span.elapsed < SLOW_RESPONSE {
            MAX_WINDOW_BYTES.min(self.window_bytes + 2 * span.bytes)
        } else {
            self.window_bytes / 2
        };
        self.fill_window();
        Ok(Some(span.runs))
    }

    fn fill_window(&mut self) {
        while self.running.len() < MAX_REQUESTS
            && self.running_bytes <= self.window_bytes
            && let Some(span) = self.waiting.pop_front()
        {
            self.running_bytes += span.size();
            let (task, handle) = download(self.backup.clone(), span).boxed().remote_handle();
            tasks::spawn("restore-download", task);
            self.running.push_back(handle);
        }
    }
}

async fn download(backup: Arc<Backup>, span: Span) -> Result<DownloadedSpan> {
    let begun = Instant::now();
    let mut runs = read(&backup, span.clone()).await?;
    if runs.iter().any(|run| run.batches.is_err()) {
        // Every object looks damaged while a directory is not mounted, or while a gateway sends its own page. So damage
        // counts only if it is still there when the bucket shows the backup.
        backup.repeat(|| backup.check_bucket()).await?;
        runs = read(&backup, span.clone()).await?;
    }
    Ok(DownloadedSpan {
        elapsed: begun.elapsed(),
        bytes: span.size(),
        runs,
    })
}

async fn read(backup: &Backup, span: Span) -> Result<Vec<DownloadedRun>> {
    let bucket = backup.bucket()?;
    let content = match bucket.get(&span.object.name(), Some(span.bytes.clone())).await {
        Err(BackupError::Unavailable(_)) => read_in_pieces(backup, &span).await,
        content => content,
    };
    blocking(move || Ok(verify(&span, &content))).await
}

async fn read_in_pieces(backup: &Backup, span: &Span) -> Result<Bytes> {
    let bucket = backup.bucket()?;
    let name = span.object.name();
    let mut content = BytesMut::new();
    for from in span.bytes.clone().step_by(PIECE_BYTES as usize) {
        let to = span.bytes.end.min(from + PIECE_BYTES);
        let piece = backup.repeat(|| bucket.get(&name, Some(from..to))).await?;
        content.extend_from_slice(&piece);
    }
    Ok(content.freeze())
}

/// Verifies each backup run in a downloaded byte range separately, so that damage affects only the runs that it
/// touches.
fn verify(span: &Span, content: &Result<Bytes>) -> Vec<DownloadedRun> {
    let runs = span.runs.iter().map(|&(partition, run)| {
        let batches = content.clone().and_then(|content| {
            let position = run.position - span.bytes.start;
            let [from, to] = [position, position + run.bytes].map(|at| content.len().min(at as usize));
            run.batches(content.slice(from..to))
        });
        DownloadedRun {
            partition,
            run,
            batches,
        }
    });
    runs.collect()
}
