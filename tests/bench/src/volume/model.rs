//! A model of a cloud's network volume: one file, served over FUSE from memory.
//!
//! Requests overlap. Each waits for its share of the IOPS and of the bandwidth, and then for the latency.

use clap::Args;
use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, INodeNo, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData,
    ReplyWrite, Request, WriteFlags,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The unused capacity of this much time may be spent at once.
const BURST: Duration = Duration::from_millis(100);
/// The most requests in flight.
const QUEUE_DEPTH: u16 = 128;

/// What a volume can do. The IOPS and the bandwidth default to those of Amazon's gp3.
#[derive(Clone, Copy, Debug, Args, Serialize, Deserialize)]
pub struct Limits {
    /// Microseconds that each request to a volume takes.
    #[arg(long, default_value_t = 1000)]
    pub latency_us: u64,
    /// Requests a second of each volume.
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u32).range(1..))]
    pub iops: u32,
    /// Megabytes a second of each volume.
    #[arg(long, default_value_t = 125, value_parser = clap::value_parser!(u32).range(1..))]
    pub mb_s: u32,
    /// Size of each volume. Only the blocks that have been written take memory.
    #[arg(long, default_value_t = 8)]
    pub gib: usize,
}

/// Two token buckets. Each is stored as the time up to which its capacity is spent.
struct Throttle {
    limits: Limits,
    requests: Instant,
    bytes: Instant,
}

impl Throttle {
    fn new(limits: Limits, now: Instant) -> Self {
        Self {
            limits,
            requests: now,
            bytes: now,
        }
    }

    /// When a request completes that arrives `now`. A later request never completes earlier.
    fn admit(&mut self, now: Instant, bytes: usize) -> Instant {
        self.requests = self.requests.max(now - BURST) + Duration::from_secs(1) / self.limits.iops;
        self.bytes = self.bytes.max(now - BURST) + Duration::from_micros(bytes as u64) / self.limits.mb_s;
        now.max(self.requests).max(self.bytes) + Duration::from_micros(self.limits.latency_us)
    }
}

enum Response {
    Read(ReplyData, Range<usize>),
    Write(ReplyWrite, u32),
}

/// The FUSE file system, whose root is the file.
pub struct Model {
    content: Arc<Mutex<Vec<u8>>>,
    throttle: Mutex<Throttle>,
    is_limited: Arc<AtomicBool>,
    responses: SyncSender<(Instant, Response)>,
}

impl Model {
    /// A volume full of zeros. The limits apply only while `is_limited` is set.
    pub fn new(limits: Limits, is_limited: Arc<AtomicBool>) -> Self {
        let content = Arc::new(Mutex::new(vec![0; limits.gib << 30]));
        let (responses, queue) = sync_channel(QUEUE_DEPTH.into());
        let shared = content.clone();
        std::thread::spawn(move || respond(queue, &shared));
        Self {
            content,
            throttle: Mutex::new(Throttle::new(limits, Instant::now())),
            is_limited,
            responses,
        }
    }

    fn completion_time(&self, bytes: usize) -> Instant {
        if self.is_limited.load(Relaxed) {
            self.throttle.lock().admit(Instant::now(), bytes)
        } else {
            Instant::now()
        }
    }

    fn respond_at(&self, due: Instant, response: Response) {
        // A reply that is dropped reports an I/O error.
        let _ = self.responses.send((due, response));
    }
}

fn respond(queue: Receiver<(Instant, Response)>, content: &Mutex<Vec<u8>>) {
    for (due, response) in queue {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        match response {
            Response::Read(reply, range) => reply.data(&content.lock()[range]),
            Response::Write(reply, bytes) => reply.written(bytes),
        }
    }
}

impl Filesystem for Model {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        config.set_max_background(QUEUE_DEPTH).expect("not zero");
        config.set_congestion_threshold(QUEUE_DEPTH).expect("not zero");
        Ok(())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.content.lock().len() as u64,
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_hours(24), &attributes);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let range = offset as usize..offset as usize + size as usize;
        self.respond_at(self.completion_time(range.len()), Response::Read(reply, range));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let due = self.completion_time(data.len());
        self.content.lock()[offset as usize..][..data.len()].copy_from_slice(data);
        self.respond_at(due, Response::Write(reply, data.len() as u32));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds that a volume takes for simultaneous requests, after an idle minute.
    fn milliseconds(requests: usize, bytes: usize) -> u128 {
        let limits = Limits {
            latency_us: 1000,
            iops: 2000,
            mb_s: 100,
            gib: 0,
        };
        let mut throttle = Throttle::new(limits, Instant::now());
        let now = Instant::now() + Duration::from_secs(60);
        let last = (0..requests).map(|_| throttle.admit(now, bytes)).max();
        (last.unwrap() - now).as_millis()
    }

    #[test]
    fn requests_overlap_within_the_burst() {
        assert_eq!(milliseconds(1, 4096), 1);
        assert_eq!(milliseconds(200, 4096), 1);
    }

    #[test]
    fn the_scarcer_of_iops_and_bandwidth_limits_requests_beyond_the_burst() {
        assert_eq!(milliseconds(2200, 4096), 1001);
        assert_eq!(milliseconds(440, 250_000), 1001);
    }
}
