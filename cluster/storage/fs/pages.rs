//! Page-aligned memory for direct I/O.

use memmap2::MmapMut;
use std::io;
use std::ops::Deref;

/// The size in bytes of the blocks that direct I/O writes. It is part of the log's format, and so is the same where the
/// kernel's pages are larger, as they may be on ARM.
pub const PAGE: usize = 4096;

/// A reusable buffer of whole pages, filled from the front. Pages take memory only once they are filled.
#[derive(Debug)]
pub struct Pages {
    memory: MmapMut,
    len: usize,
}

impl Pages {
    /// Creates an empty buffer whose memory is zeroed. `capacity` is in bytes, and is rounded up to whole pages, at
    /// least one.
    pub fn new(capacity: usize) -> io::Result<Self> {
        let memory = MmapMut::map_anon(capacity.max(1).next_multiple_of(PAGE))?;
        // Huge pages make the transfer to the disk cheaper. Only a hint, so errors don't matter.
        #[cfg(target_os = "linux")]
        let _ = memory.advise(memmap2::Advice::HugePage);
        Ok(Self { memory, len: 0 })
    }

    /// `len` zeros, rounded up to whole pages. They take no memory until they are written to.
    pub fn zeros(len: usize) -> io::Result<Self> {
        let mut pages = Self::new(len)?;
        pages.len = pages.memory.len();
        Ok(pages)
    }

    /// Appends as many of `bytes` as fit into the buffer, and returns their number.
    pub fn fill(&mut self, bytes: &[u8]) -> usize {
        let n = bytes.len().min(self.memory.len() - self.len);
        self.memory[self.len..][..n].copy_from_slice(&bytes[..n]);
        self.len += n;
        n
    }

    pub fn is_full(&self) -> bool {
        self.len == self.memory.len()
    }

    pub fn clear(&mut self) {
        self.len = 0;
    }
}

impl Deref for Pages {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}
