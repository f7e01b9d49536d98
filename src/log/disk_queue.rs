//! Bounds what the partition logs have queued at the disk, so that the write-ahead log's syncs find a short queue.
//!
//! A cloud's volume serves its requests in order. If read-ahead asked for 60 MB at once, the next acknowledgement would
//! wait for half a second. So reads and write-backs go to the disk one *window* at a time, and each waits for the one
//! before. A window keeps a disk busy, and takes about 4 ms at 125 MB/s.
//!
//! A bulk producer queues megabytes, and would leave little of the disk to such small windows. The window therefore
//! grows to what producers have appended while the last one was served.

use parking_lot::Mutex;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use storage::fs::{File, PAGE};
use storage::threads::WakeSignal;

/// The most bytes that a cloud's volume counts as one request.
pub(super) const REQUEST_BYTES: u64 = 256 << 10;
/// A smaller request counts as this many bytes, because a volume also limits the requests per second.
const MIN_COST: u64 = 32 << 10;
pub(super) const MIN_WINDOW: u64 = 2 * REQUEST_BYTES;
/// As much as one write of the write-ahead log.
pub(super) const MAX_WINDOW: u64 = 8 << 20;
/// Requests that keep the next thread waiting for this long count as hung. They no longer take up the window.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// Consecutive bytes of a file.
pub(super) struct FileSpan {
    pub file: Arc<dyn File>,
    pub bytes: Range<u64>,
}

impl FileSpan {
    fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    fn into_requests(self) -> impl Iterator<Item = Self> {
        let Range { start, end } = self.bytes;
        let first_page = if start < end { start - start % PAGE as u64 } else { end };
        (first_page..end).step_by(REQUEST_BYTES as usize).map(move |at| Self {
            file: self.file.clone(),
            bytes: at..end.min(at + REQUEST_BYTES),
        })
    }
}

/// The partition logs' share of the disk's queue. Reads and writes have a window each, so that no number of consumers
/// can hold up the copying on which appends depend.
#[derive(Default)]
pub(super) struct DiskQueue {
    reads: Window,
    writes: Window,
    /// The bytes that were appended since the start.
    appended: AtomicU64,
}

impl DiskQueue {
    pub fn note_append(&self, bytes: u64) {
        self.appended.fetch_add(bytes, Relaxed);
    }

    /// Fills `buffer` with the bytes of `file` at `position`, once the window has room for them. Blocks.
    pub fn read(&self, file: &dyn File, buffer: &mut [u8], position: u64) -> io::Result<()> {
        let cost = MIN_COST.max(buffer.len() as u64);
        let appended = self.serve(&self.reads, cost, || file.read_exact_at(buffer, position))?;
        // A quick read does not show that the disk is idle: its bytes may have been loaded already.
        let mut state = self.reads.state.lock();
        state.appended_meanwhile = state.appended_meanwhile.max(appended);
        Ok(())
    }

    /// Whether producers keep the disk so busy that a reader must queue several requests at once to get its share.
    pub fn is_busy(&self) -> bool {
        self.reads.state.lock().size() > MIN_WINDOW
    }

    /// Loads `spans` into the page cache. Blocks. The read that follows reports any error.
    pub fn load(&self, spans: impl IntoIterator<Item = FileSpan>) {
        let _ = self.run(&self.reads, spans, <dyn File>::prefetch, |file, at, len| {
            file.preload(at, len);
            Ok(())
        });
    }

    /// Writes the dirty pages of `spans` to the disk, so that a later sync has little to do. Blocks.
    ///
    /// # Errors
    /// See [`File::wait_for_write_back`].
    pub fn write_back(&self, spans: impl IntoIterator<Item = FileSpan>) -> io::Result<()> {
        self.run(
            &self.writes,
            spans,
            <dyn File>::write_back,
            <dyn File>::wait_for_write_back,
        )
    }

    fn run(
        &self,
        window: &Window,
        spans: impl IntoIterator<Item = FileSpan>,
        start: impl Fn(&(dyn File + 'static), u64, u64),
        wait: impl Fn(&(dyn File + 'static), u64, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut requests = spans.into_iter().flat_map(FileSpan::into_requests).peekable();
        while requests.peek().is_some() {
            let size = window.state.lock().size();
            let mut cost = 0;
            let mut taken = Vec::new();
            while let Some(request) = requests.next_if(|_| cost < size) {
                cost += request.len().max(MIN_COST);
                taken.push(request);
            }
            let appended = self.serve(window, cost, || {
                for request in &taken {
                    start(&*request.file, request.bytes.start, request.len());
                }
                let mut started = taken.iter();
                started.try_for_each(|request| wait(&*request.file, request.bytes.start, request.len()))
            })?;
            window.state.lock().appended_meanwhile = appended;
        }
        Ok(())
    }

    /// Runs `requests` once `window` has room for their `cost`. Returns the bytes that were appended while they ran.
    fn serve(&self, window: &Window, cost: u64, requests: impl FnOnce() -> io::Result<()>) -> io::Result<u64> {
        let _permit = window.enter(cost);
        let before = self.appended.load(Relaxed);
        requests()?;
        Ok(self.appended.load(Relaxed) - before)
    }
}

/// A semaphore in bytes that admits threads in the order of their arrival.
struct Window {
    state: Mutex<WindowState>,
    changed: WakeSignal,
    max_wait: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            changed: WakeSignal::default(),
            max_wait: MAX_WAIT,
        }
    }
}

#[derive(Default)]
struct WindowState {
    /// The cost of the requests that are at the disk.
    queued: u64,
    /// Permits with a lower number count as hung, and are not part of `queued`.
    first_counted: u64,
    appended_meanwhile: u64,
    arrived: u64,
    admitted: u64,
}

impl WindowState {
    fn size(&self) -> u64 {
        self.appended_meanwhile.clamp(MIN_WINDOW, MAX_WINDOW)
    }
}

impl Window {
    /// Waits until the disk has served enough of the earlier requests.
    fn enter(&self, cost: u64) -> WindowPermit<'_> {
        let mut state = self.state.lock();
        let number = state.arrived;
        state.arrived += 1;
        while number != state.admitted {
            self.changed.wait(&mut state);
        }
        let deadline = Instant::now() + self.max_wait;
        while state.queued > state.size().saturating_sub(cost) {
            if self.changed.wait_until(&mut state, deadline) {
                state.queued = 0;
                state.first_counted = number;
            }
        }
        state.admitted += 1;
        state.queued += cost;
        self.changed.notify_all();
        WindowPermit {
            window: self,
            number,
            cost,
        }
    }
}

struct WindowPermit<'a> {
    window: &'a Window,
    number: u64,
    cost: u64,
}

impl Drop for WindowPermit<'_> {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        if self.number >= state.first_counted {
            state.queued -= self.cost;
        }
        self.window.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use storage::fs::{FileSystem, MemoryFs};

    /// Lets each of `threads` read 32 MiB. Returns the most bytes that were at the disk together.
    fn most_queued(threads: usize, appended_per_request: u64) -> u64 {
        let file = MemoryFs::new(1).create(Path::new("/file")).unwrap();
        let mut queue = DiskQueue::default();
        queue.reads.max_wait = Duration::from_secs(60);
        let queued = AtomicU64::new(0);
        let most = AtomicU64::new(0);
        let read = || {
            let span = FileSpan {
                file: file.clone(),
                bytes: 0..32 << 20,
            };
            let start = |_: &dyn File, _, len| {
                most.fetch_max(queued.fetch_add(len, Relaxed) + len, Relaxed);
            };
            let wait = |_: &dyn File, _, len| {
                std::thread::yield_now();
                queue.note_append(appended_per_request);
                queued.fetch_sub(len, Relaxed);
                Ok(())
            };
            queue.run(&queue.reads, [span], start, wait).unwrap();
        };
        std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(read))));
        most.into_inner()
    }

    #[test]
    fn all_readers_together_queue_one_window() {
        assert_eq!(most_queued(8, 100), MIN_WINDOW);
    }

    #[test]
    fn a_hung_request_delays_only_the_next_one() {
        let window = Window::default();
        let hung = window.enter(MIN_WINDOW);
        let _next = window.enter(MIN_COST);
        assert_eq!(window.state.lock().queued, MIN_COST);
        drop(hung);
        assert_eq!(window.state.lock().queued, MIN_COST);
    }

    #[test]
    fn a_read_of_loaded_bytes_does_not_narrow_the_window() {
        let file = MemoryFs::new(1).create(Path::new("/file")).unwrap();
        file.write_all_at(&[1], 0).unwrap();
        let queue = DiskQueue::default();
        queue.reads.state.lock().appended_meanwhile = MAX_WINDOW;
        queue.read(&*file, &mut [0], 0).unwrap();
        assert!(queue.is_busy());
        queue.load([FileSpan { file, bytes: 0..1 }]);
        assert!(!queue.is_busy());
    }

    #[test]
    fn a_bulk_producer_does_not_starve_a_reader() {
        assert_eq!(most_queued(1, 4 << 20), MAX_WINDOW);
    }
}
