//! Damage to a single file.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::io;
use std::path::{Path, PathBuf};
use storage::fs::{self, FileSystem, MemoryFs};

/// What happens to which file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Damage {
    /// The end of the file's name.
    pub suffix: &'static str,
    pub how: How,
    /// Whether the node is stopped meanwhile.
    pub stops: bool,
    /// Chooses among such files, and the place in it.
    place: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum How {
    Flipped,
    Zeroed,
    Cut,
    Removed,
    /// It is restored as it was when it was chosen.
    Restored,
    /// Its beginning is written over another part.
    Misplaced,
}

/// The files that a running node repairs.
const RECORDS: [&str; 8] = [".log", ".log", ".log", ".index", ".index", ".data", ".list", "sums"];
/// The files without which it can't start.
const DATA_DIR: [&str; 6] = [".wal", ".wal", ".wal", "meta.redb", "wal.anchor", "meta.anchor"];

/// A file that will be damaged, with its content so far.
pub struct Victim {
    pub path: PathBuf,
    earlier: Vec<u8>,
}

impl Damage {
    pub fn of_records(random: &mut StdRng) -> Self {
        Self::among(&RECORDS, random)
    }

    pub fn of_data_dir(random: &mut StdRng) -> Self {
        Self {
            stops: random.random_bool(0.6),
            ..Self::among(&DATA_DIR, random)
        }
    }

    pub fn while_stopped(self) -> Self {
        Self { stops: true, ..self }
    }

    /// Damage to the write-ahead log of a node that keeps running.
    pub fn of_running_log(random: &mut StdRng) -> Self {
        Self::among(&[".wal"], random)
    }

    fn among(suffixes: &[&'static str], random: &mut StdRng) -> Self {
        let ways = [
            How::Flipped,
            How::Flipped,
            How::Zeroed,
            How::Cut,
            How::Removed,
            How::Restored,
            How::Misplaced,
        ];
        Self {
            suffix: suffixes.choose(random).expect("suffixes"),
            how: *ways.choose(random).expect("ways"),
            place: random.random(),
            stops: false,
        }
    }

    /// Whether only a start reads the file.
    pub fn is_of_data_dir(&self) -> bool {
        DATA_DIR.contains(&self.suffix)
    }

    /// Whether this damage alone may force the node to empty its data directory and copy everything again.
    pub fn may_cost_data_dir(&self) -> bool {
        self.stops || self.suffix == "meta.redb"
    }

    /// Whether it zeroes the end of the write-ahead log, which only its anchor can tell from entries never written.
    pub fn loses_last_writes(&self) -> bool {
        self.suffix == ".wal" && self.how == How::Zeroed
    }

    /// Chooses the file, if there is one.
    pub fn choose(&self, files: &MemoryFs) -> Option<Victim> {
        let mut paths = Vec::new();
        for dir in ["/data", "/data/topics", "/data/wal", "/data/wal/extents"].map(Path::new) {
            let names = files.list(dir).unwrap_or_default().into_iter().map(|entry| entry.name);
            paths.extend(
                names
                    .filter(|name| name.ends_with(self.suffix))
                    .map(|name| dir.join(name)),
            );
        }
        let path = if self.loses_last_writes() {
            let seq = |path: &PathBuf| {
                let mut seq = [0; 8];
                files.open(path).ok()?.read_exact_at(&mut seq, 16).ok()?;
                Some(u64::from_le_bytes(seq))
            };
            paths.into_iter().max_by_key(seq)?
        } else {
            paths.get((self.place >> 32) as usize % paths.len().max(1))?.clone()
        };
        let earlier = fs::read(files, &path, u64::MAX).ok()?;
        Some(Victim { path, earlier })
    }

    /// Damages the file. Fails if it is gone, or if the disk is full.
    pub fn apply(&self, files: &MemoryFs, Victim { path, earlier }: &Victim) -> io::Result<()> {
        let file = files.open(path)?;
        let now = fs::read(files, path, u64::MAX)?;
        // Unused parts of files are zeros, and damage there would prove little.
        let used = now.iter().rposition(|byte| *byte != 0).ok_or(io::ErrorKind::NotFound)? + 1;
        let at = self.place as u32 as usize % used;
        let len = (now.len() - at).min(512);
        match self.how {
            _ if self.loses_last_writes() => file.write_all_at(&vec![0; now.len() - at], at as u64),
            How::Flipped => files.flip_bit(path, at as u64 * 8 + self.place % 7),
            How::Zeroed => file.write_all_at(&vec![0; len], at as u64),
            How::Cut => file.set_len(at as u64),
            How::Removed => files.remove(path),
            How::Restored => file
                .set_len(earlier.len() as u64)
                .and_then(|()| file.write_all_at(earlier, 0)),
            How::Misplaced => file.write_all_at(&now[..len], at as u64),
        }
    }
}

/// Finds the first extent file that contains the bytes `wanted`. Returns its path, and the position of the bytes in the
/// file.
pub fn find_in_extents(files: &MemoryFs, wanted: &[u8]) -> io::Result<(PathBuf, u64)> {
    let dir = Path::new("/data/wal/extents");
    for entry in files.list(dir)? {
        let path = dir.join(entry.name);
        let content = fs::read(files, &path, u64::MAX)?;
        if let Some(at) = content.windows(wanted.len()).position(|bytes| bytes == wanted) {
            return Ok((path, at as u64));
        }
    }
    Err(io::ErrorKind::NotFound.into())
}
