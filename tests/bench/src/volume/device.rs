//! What the device itself can do. Direct I/O to blocks that were written before leaves the file system no work.

use super::clients::joined;
use super::report::{Per, Report, Window};
use super::store::Store;
use crate::meter::median;
use anyhow::{Context, Result};
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::{Duration, Instant};

const FILE_BYTES: usize = 64 << 20;
const PAGE: usize = 4096;
const SMALL: usize = 16 << 10;
const LARGE: usize = 1 << 20;

pub fn measure(store: &Store) -> Result<Report> {
    let path = store.volumes[0].join("probe");
    std::fs::write(&path, vec![0x5a; FILE_BYTES])?;
    store.sync()?;
    let mut options = File::options();
    let file = options.read(true).write(true).custom_flags(libc::O_DIRECT).open(path)?;
    let read = |block: &mut [u8], offset| file.read_exact_at(block, offset);
    let write = |block: &mut [u8], offset| {
        file.write_all_at(block, offset)?;
        file.sync_data()
    };
    let duration = store.duration / 4;
    let rate = |times: Vec<f64>| times.len() as f64 / duration.as_secs_f64();
    let window = Window::open(store)?;
    let latency = median(repeat(1, SMALL, duration, write)?).context("no write has completed")?;
    let iops = rate(repeat(16, PAGE, duration, read)?);
    let writes = rate(repeat(2, LARGE, duration, write)?);
    let reads = rate(repeat(2, LARGE, duration, read)?);
    Ok(window
        .close(Per::Second)?
        .with("write_16k_p50_ms", latency)
        .with("iops", iops)
        .with("write_mb_s", writes * LARGE as f64 / 1e6)
        .with("read_mb_s", reads * LARGE as f64 / 1e6))
}

/// Makes requests at random offsets, `depth` at a time. Returns the milliseconds of each.
fn repeat(
    depth: usize,
    bytes: usize,
    duration: Duration,
    request: impl Fn(&mut [u8], u64) -> std::io::Result<()> + Sync,
) -> Result<Vec<f64>> {
    // The first requests spend the volume's burst, and are not counted.
    let start = Instant::now() + Duration::from_millis(200);
    let run = || {
        let mut buffer = vec![0x5a_u8; bytes + PAGE];
        let aligned = buffer.as_ptr().align_offset(PAGE);
        let mut times = Vec::new();
        while start.elapsed() < duration {
            let offset = rand::random_range(0..FILE_BYTES / bytes) * bytes;
            let sent = Instant::now();
            request(&mut buffer[aligned..][..bytes], offset as u64)?;
            if sent >= start {
                times.push(sent.elapsed().as_secs_f64() * 1e3);
            }
        }
        Ok(times)
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..depth).map(|_| scope.spawn(run)));
        let times = Result::<Vec<_>>::from_iter(threads.into_iter().map(|thread| joined(thread.join())))?;
        Ok(times.concat())
    })
}
