//! A file of [`MemoryFs`]: what processes see, and what is on the simulated disk.

use super::{MemoryFs, State, count_down};
use crate::fs::File;
use crate::threads;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

/// The sector size in bytes. A simulated crash keeps or loses each sector as a whole.
const SECTOR: usize = 512;
/// Page size of the simulated page cache.
const CACHE_PAGE: usize = 4096;

#[derive(Default, derive_more::Debug)]
#[debug("{} bytes", bytes.len())]
pub(super) struct Content {
    pub bytes: Vec<u8>,
    /// The bytes on disk, without the `unsynced` changes.
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// The numbers of the pages that were freed by punching holes. They take no space on the simulated disk.
    holes: BTreeSet<usize>,
    /// The numbers of the pages in the simulated page cache. `None` means that all pages are cached.
    pub cached: Option<BTreeSet<usize>>,
}

enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

#[derive(Debug)]
pub(super) struct MemoryFile {
    pub fs: MemoryFs,
    pub content: Arc<Mutex<Content>>,
    pub generation: u64,
    /// The path under which the file was opened.
    pub path: PathBuf,
}

/// A faster `Vec::resize` with zeros. `Vec::resize` itself sets one byte at a time in a test build.
fn resize(file: &mut Vec<u8>, len: usize) {
    file.truncate(len);
    file.extend_from_slice(&vec![0; len - file.len()]);
}

fn overwrite(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if file.len() < end {
        resize(file, end);
    }
    file[offset..end].copy_from_slice(bytes);
}

impl Content {
    pub fn allocated(&self) -> u64 {
        self.bytes.len().saturating_sub(self.holes.len() * CACHE_PAGE) as u64
    }

    /// Simulates a crash: keeps the synced content, and a random subset of the later changes.
    pub fn crash(&mut self, random: &mut StdRng) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::SetLen(len) => {
                    if random.random() {
                        resize(&mut self.durable, len);
                    }
                }
                Change::Write { offset, bytes } => {
                    let all: bool = random.random_bool(0.3);
                    let mut at = 0;
                    while at < bytes.len() {
                        let end = ((offset + at) / SECTOR * SECTOR + SECTOR - offset).min(bytes.len());
                        if all || random.random() {
                            overwrite(&mut self.durable, offset + at, &bytes[at..end]);
                        }
                        at = end;
                    }
                }
            }
        }
        self.bytes.clone_from(&self.durable);
    }

    /// Completes a sync. As on Linux, the pages count as clean even after a failed sync, although they never reached
    /// the disk.
    pub fn end_sync(&mut self, succeeded: bool) {
        for change in self.unsynced.drain(..).filter(|_| succeeded) {
            match change {
                Change::SetLen(len) => resize(&mut self.durable, len),
                Change::Write { offset, bytes } => overwrite(&mut self.durable, offset, &bytes),
            }
        }
    }

    pub fn flip_bit(&mut self, bit: u64) {
        for bytes in [&mut self.bytes, &mut self.durable] {
            if let Some(byte) = bytes.get_mut((bit / 8) as usize) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }
}

impl MemoryFile {
    fn alive(&self, state: &State) -> io::Result<()> {
        if state.generation != self.generation {
            return Err(io::Error::other("a handle from before the crash"));
        }
        state.alive()
    }

    /// Checks that the file system has space for this file to have `len` bytes.
    fn check_capacity(&self, state: &State, len: usize) -> io::Result<()> {
        let more = len.saturating_sub(self.content.lock().bytes.len()) as u64;
        if more > 0 && state.used() + more > state.capacity {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        Ok(())
    }
}

/// The numbers of the cache pages that the bytes `offset .. offset + len` lie in.
fn pages_of(offset: u64, len: u64) -> std::ops::Range<usize> {
    offset as usize / CACHE_PAGE..((offset + len) as usize).div_ceil(CACHE_PAGE)
}

impl File for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        self.alive(&self.fs.state.lock())?;
        Ok(self.content.lock().bytes.len() as u64)
    }

    fn is_cached(&self, offset: u64, len: u64) -> bool {
        let last = offset.saturating_add(len.max(1)) - 1;
        let content = self.content.lock();
        let is_cached = |pages: &BTreeSet<usize>| pages.contains(&(last as usize / CACHE_PAGE));
        content.cached.as_ref().is_none_or(is_cached)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        let has_all = |pages: &BTreeSet<usize>| pages_of(offset, buf.len() as u64).all(|page| pages.contains(&page));
        if !self.content.lock().cached.as_ref().is_none_or(has_all) {
            return Ok(false);
        }
        self.read_exact_at(buf, offset).map(|()| true)
    }

    fn prefetch(&self, offset: u64, len: u64) {
        if let Some(pages) = &mut self.content.lock().cached {
            pages.extend(pages_of(offset, len));
        }
    }

    fn preload(&self, offset: u64, len: u64) {
        let _ = self.read_at(&mut vec![0; len as usize], offset);
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = &mut *self.fs.state.lock();
        self.alive(state)?;
        let content = &mut *self.content.lock();
        let from = (offset as usize).min(content.bytes.len());
        let n = buf.len().min(content.bytes.len() - from);
        if let Some(pages) = &mut content.cached {
            let before = pages.len();
            pages.extend(from / CACHE_PAGE..(from + n).div_ceil(CACHE_PAGE));
            if pages.len() > before {
                state.waited.push(std::thread::current().id());
            }
        }
        buf[..n].copy_from_slice(&content.bytes[from..from + n]);
        Ok(n)
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let state = &mut *self.fs.state.lock();
        self.alive(state)?;
        if count_down(&mut state.faults.write_error) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        let mut bytes = bufs.iter().map(|buf| &**buf).collect::<Vec<_>>().concat();
        let end = offset as usize + bytes.len();
        let is_atomic = end <= self.content.lock().bytes.len() && offset as usize % SECTOR + bytes.len() <= SECTOR;
        if state.faults.short_writes && bytes.len() > 1 && !is_atomic {
            let n = state.random.random_range(1..=bytes.len());
            bytes.truncate(n);
        }
        let offset = offset as usize;
        let n = bytes.len();
        self.check_capacity(state, offset + n)?;
        let content = &mut *self.content.lock();
        overwrite(&mut content.bytes, offset, &bytes);
        if let Some(pages) = &mut content.cached {
            pages.extend(offset / CACHE_PAGE..(offset + n).div_ceil(CACHE_PAGE));
        }
        content.unsynced.push(Change::Write { offset, bytes });
        Ok(n)
    }

    fn sync_data(&self) -> io::Result<()> {
        let slow = self.fs.state.lock().slow.clone();
        if let Some((_, time)) = slow.filter(|(dir, _)| self.path.parent() == Some(dir)) {
            let part = self.fs.state.lock().random.random_range(0.0..1.0);
            threads::sleep(*time.start() + (*time.end() - *time.start()).mul_f64(part));
        }
        let state = &mut *self.fs.state.lock();
        self.alive(state)?;
        let synced = state.sync();
        if !state.faults.off {
            self.content.lock().end_sync(synced.is_ok());
        }
        synced
    }

    /// As on Linux, a failed write-back loses the pages, and the next sync does not report that.
    fn wait_for_write_back(&self, _offset: u64, _len: u64) -> io::Result<()> {
        let state = &mut *self.fs.state.lock();
        self.alive(state)?;
        if count_down(&mut state.faults.write_error) {
            self.content.lock().end_sync(false);
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let state = &mut *self.fs.state.lock();
        self.alive(state)?;
        self.check_capacity(state, len as usize)?;
        let content = &mut *self.content.lock();
        resize(&mut content.bytes, len as usize);
        content.unsynced.push(Change::SetLen(len as usize));
        Ok(())
    }

    fn allocated(&self) -> io::Result<u64> {
        self.alive(&self.fs.state.lock())?;
        Ok(self.content.lock().allocated())
    }

    /// The simulated hole is durable at once, without a sync. That is the worst case: it exposes code that frees data
    /// which is still needed after a crash.
    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        self.alive(&self.fs.state.lock())?;
        let content = &mut *self.content.lock();
        let from = offset as usize;
        let to = (offset + len) as usize;
        for bytes in [&mut content.bytes, &mut content.durable] {
            let end = to.min(bytes.len());
            bytes[from.min(end)..end].fill(0);
        }
        content.holes.extend(from / CACHE_PAGE..to / CACHE_PAGE);
        Ok(())
    }

    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let end = offset + len;
        if end > self.len()? { self.set_len(end) } else { Ok(()) }
    }
}
