//! Whether more members take more writes. All share one disk here, so a control group limits the writes of each.

use crate::meter::{median, round};
use crate::partitions::{HTTP, KAFKA, Setup, TOPIC, USE, until};
use crate::peer::{add_members, declare_database, script, start_nodes};
use anyhow::{Context, Result};
use clap::Args;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const PARTITIONS: u32 = 24;

/// Where, and how fast.
#[derive(Clone, Debug, Args)]
pub struct Growth {
    #[command(flatten)]
    setup: Setup,
    /// Megabytes per second that each member may write to the disk.
    #[arg(long, default_value_t = 15)]
    disk_rate: u64,
    /// Rounds on each number of members; the median counts.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// A control group that limits the writes of a process. The process must end before it is dropped.
struct DiskLimit(PathBuf);

impl DiskLimit {
    fn new(pid: u32, dir: &Path, bytes_per_second: u64) -> Result<Self> {
        let number = fs::metadata(dir)?.dev();
        let device = format!("{}:{}", libc::major(number as _), libc::minor(number as _));
        let (root, file, limit) = if Path::new("/sys/fs/cgroup/blkio").exists() {
            (
                "/sys/fs/cgroup/blkio",
                "blkio.throttle.write_bps_device",
                format!("{device} {bytes_per_second}"),
            )
        } else {
            ("/sys/fs/cgroup", "io.max", format!("{device} wbps={bytes_per_second}"))
        };
        let group = Self(Path::new(root).join(format!("tessaridb-bench-{pid}")));
        fs::create_dir(&group.0)?;
        fs::write(group.0.join(file), limit)?;
        fs::write(group.0.join("cgroup.procs"), pid.to_string())?;
        Ok(group)
    }
}

impl Drop for DiskLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Whether nothing moves, and each member leads an even share of the partitions, give or take one.
fn is_settled(node: &str, members: u32) -> bool {
    let share = PARTITIONS / members;
    let leading = |partitions| node.matches(&format!("leading_partitions: {partitions},")).count();
    node.contains("ranges: 0") && (share - 1..=share + 1).map(leading).sum::<usize>() == members as usize
}

impl Growth {
    /// Prints a line for each run, and how the medians compare.
    pub fn run(&self) -> Result<()> {
        let binary = self.setup.prepare()?;
        let dir = &self.setup.dir;
        let mut limits = Vec::new();
        let brokers = start_nodes(&binary, dir, 6, KAFKA, HTTP)?;
        for pid in brokers.pids() {
            limits.push(DiskLimit::new(pid, dir, self.disk_rate * 1_000_000).context("can't limit the disk")?);
        }
        declare_database(&binary, HTTP)?;
        script(
            &binary,
            HTTP,
            &format!("{USE} DEFINE TOPIC {TOPIC} PARTITIONS {PARTITIONS} BY id"),
        )?;
        let mut rates = Vec::new();
        for members in [3, 6] {
            add_members(members, HTTP)?;
            until("the members have even shares", || {
                Ok(is_settled(&script(&binary, HTTP, "INFO FOR NODE")?, members.into()))
            })?;
            // Ten seconds at the best rate.
            let records = self.disk_rate * 1000 * 10 * u64::from(members) / 3;
            let runs = (0..self.rounds).map(|_| {
                let report = self.setup.produce(PARTITIONS, records, 1000)?;
                println!("{members} members: {report}");
                report["mb_s"].as_f64().context("no rate")
            });
            rates.push(median(runs.collect::<Result<_>>()?).context("no rounds")?);
        }
        println!(
            "\nthree members {} MB/s, six {} MB/s: {} times",
            rates[0],
            rates[1],
            round(rates[1] / rates[0], 2)
        );
        drop(brokers);
        Ok(fs::remove_dir_all(dir)?)
    }
}
