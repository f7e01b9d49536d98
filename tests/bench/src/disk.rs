//! What the disk itself can do, and what it has read and written.

use crate::client::now_ns;
use crate::meter::percentiles;
use clap::Args;
use serde_json::{Map, Value, json};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// One appended 4 KiB pwrite + fdatasync at a time.
#[derive(Clone, Debug, Args)]
pub struct DiskProbe {
    /// Directory on the disk to measure.
    #[arg(long)]
    pub dir: PathBuf,
    /// How many writes.
    #[arg(long, default_value_t = 2000)]
    pub writes: u64,
}

impl DiskProbe {
    /// Measures in a file that is removed afterwards.
    pub fn run(&self) -> anyhow::Result<Value> {
        std::fs::create_dir_all(&self.dir)?;
        let path = self.dir.join("disk-probe");
        let file = File::create(&path)?;
        let block = [0x5a; 4096];
        let mut times = Vec::with_capacity(self.writes as usize);
        for i in 0..self.writes {
            let start = now_ns();
            file.write_all_at(&block, i * 4096)?;
            file.sync_data()?;
            times.push(now_ns() - start);
        }
        std::fs::remove_file(&path)?;
        let mut out = Map::new();
        out.insert("mode".into(), json!("disk"));
        percentiles(times, &mut out);
        Ok(Value::Object(out))
    }
}

/// The megabytes a second that the disk takes in writes of 4 MiB, each with a sync.
pub fn synced_mb_s(dir: &Path) -> anyhow::Result<f64> {
    const WRITES: u64 = 128;
    let file = tempfile::tempfile_in(dir)?;
    let block = vec![0x5a; 4 << 20];
    let start = now_ns();
    for number in 0..WRITES {
        file.write_all_at(&block, number * block.len() as u64)?;
        file.sync_data()?;
    }
    Ok((WRITES * block.len() as u64) as f64 * 1e3 / (now_ns() - start) as f64)
}

/// What the block device of a directory has read and written since the machine started.
pub struct DeviceCounters {
    pub reads: f64,
    pub read_bytes: f64,
    pub writes: f64,
    pub written_bytes: f64,
}

impl DeviceCounters {
    /// `None` if the directory is on no block device.
    pub fn of(dir: &Path) -> Option<Self> {
        const SECTOR_BYTES: f64 = 512.0;
        let device = dir.metadata().ok()?.dev();
        let stat = std::fs::read_to_string(format!(
            "/sys/dev/block/{}:{}/stat",
            libc::major(device),
            libc::minor(device)
        ))
        .ok()?;
        let field = |number| stat.split_whitespace().nth(number)?.parse::<f64>().ok();
        Some(Self {
            reads: field(0)?,
            read_bytes: field(2)? * SECTOR_BYTES,
            writes: field(4)?,
            written_bytes: field(6)? * SECTOR_BYTES,
        })
    }
}
