//! Partition logs on top of a real write-ahead log.

use super::*;
use futures::executor::block_on;
use std::path::Path;
use std::time::{Duration, Instant};
use storage::fs::MemoryFs;
use storage::ids::RangeId;
use storage::machine::Payload;
use storage::wal::{Body, Entry, GroupLog, LogId, Wal, WalConfig};

pub const WAL_SEGMENT: u64 = 256 << 10;
/// Batches of at least this many bytes become extents. Smaller batches are copied into segments.
pub const LARGE: usize = 500;

pub struct Store {
    pub logs: Arc<Logs>,
    pub wal: Wal,
    pub fs: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    segment_bytes: u64,
    durable: Vec<(PartitionId, LogCheckpoint)>,
}

impl Store {
    pub fn in_memory(seed: u64, segment_bytes: u64) -> (MemoryFs, Self) {
        let memory = MemoryFs::new(seed);
        let store = Self::open(Arc::new(memory.clone()), Path::new("/"), segment_bytes, Vec::new());
        (memory, store)
    }

    pub fn open(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        segment_bytes: u64,
        durable: Vec<(PartitionId, LogCheckpoint)>,
    ) -> Self {
        let sizes = WalConfig {
            segment_bytes: WAL_SEGMENT,
            spare_segments: 0,
            headroom: 0,
            extent_bytes: LARGE,
            extent_share: 0.0,
            ..WalConfig::default()
        };
        let wal = Wal::open(fs.clone(), &dir.join("wal"), sizes).unwrap();
        let config = LogConfig {
            segment_bytes,
            extents: Some(wal.extents()),
            ..config(dir.join("logs"))
        };
        Self {
            logs: open(&fs, &config, &durable),
            wal,
            fs,
            dir: dir.to_path_buf(),
            segment_bytes,
            durable,
        }
    }

    /// Cuts the power, and opens the last checkpoint.
    pub fn crash(self, memory: &MemoryFs) -> Self {
        memory.power_off_at_sync(0);
        assert!(memory.sync_dir(Path::new("/")).is_err());
        self.logs.close();
        self.wal.close();
        memory.crash();
        Self::open(self.fs, &self.dir, self.segment_bytes, self.durable)
    }

    pub fn log(&self, partition: u32) -> Arc<PartitionLog> {
        self.logs.partition(id(partition))
    }

    fn group(&self) -> GroupLog {
        self.wal.group(RangeId(1))
    }

    /// Writes bytes to the write-ahead log. Returns their place, if their file takes extents.
    fn write(&self, bytes: &Bytes) -> Option<Extent> {
        let group = self.group();
        let command = Payload::new("head", [bytes.clone()]);
        let index = group.state().last.map_or(1, |last| last.index + 1);
        let entry = Entry {
            id: LogId { term: 1, index },
            body: Body::Normal(command.clone()),
        };
        group.append(vec![entry], Box::new(drop)).unwrap();
        let stored = block_on(group.locate(index, &command))?;
        Some(Extent {
            segment: stored.segment,
            position: stored.position,
            len: bytes.len() as u32,
        })
    }

    pub fn append(&self, partition: u32, batch: &Bytes, append_ms: i64) {
        let mut stamped = StampedBatch::stored(&BatchHeader::parse(batch).unwrap(), batch, append_ms);
        stamped.extent = self.write(&stamped.rest);
        self.log(partition).append(stamped);
    }

    pub fn checkpoint(&mut self) {
        self.durable = checkpoint(&self.logs, &[id(0), id(1)]).unwrap();
        for (id, at) in &self.durable {
            self.logs.partition(*id).checkpointed(at.log_end);
        }
    }

    /// Releases all current segments of the write-ahead log, and makes that log reuse the segments that it no longer
    /// needs.
    pub fn release(&self) {
        for _ in 0..4 {
            self.group().purge(self.group().state().last.unwrap());
            self.write(&vec![0xEE; WAL_SEGMENT as usize / 2].into());
        }
    }

    /// The files in `directory` whose names end with `suffix`.
    pub fn files(&self, directory: &str, suffix: &str) -> Vec<PathBuf> {
        let directory = self.dir.join(directory);
        let names = self.fs.list(&directory).unwrap().into_iter().map(|entry| entry.name);
        names
            .filter(|name| name.ends_with(suffix))
            .map(|name| directory.join(name))
            .collect()
    }

    /// Bytes on the disk of the files in a directory.
    pub fn allocated(&self, directory: &str) -> u64 {
        let files = self.files(directory, "").into_iter();
        files
            .filter_map(|path| self.fs.open(&path).ok()?.allocated().ok())
            .sum()
    }
}

pub fn eventually(what: &str, holds: impl Fn() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < Duration::from_secs(120), "waited in vain: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
