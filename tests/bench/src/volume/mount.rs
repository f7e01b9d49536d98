//! A real file system on a loop device, which the model backs.
//!
//! Each volume has a server process, which unmounts it when its standard input closes. So a bench that is interrupted
//! or killed leaves no mount and no loop device behind.

use super::model::{Limits, Model};
use super::{Role, child};
use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use harness::wait::poll;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// Where the brokers store their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum FileSystem {
    /// ext4 with its journal, on the model.
    Ext4,
    /// XFS on the model.
    Xfs,
    /// The disk of `--dir`, without the model.
    Local,
}

impl FileSystem {
    /// Its name in a report.
    pub fn title(self) -> &'static str {
        match self {
            Self::Ext4 => "model of a cloud volume",
            Self::Xfs => "model of a cloud volume, with XFS",
            Self::Local => "local disk",
        }
    }
}

/// A new volume. Dropping it unmounts the volume, so the processes that use it must end first.
pub struct Mount {
    server: Option<Child>,
}

impl Mount {
    /// Creates the directory, and mounts a volume there unless the file system is the local one.
    pub fn new(file_system: FileSystem, limits: Limits, dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        if file_system == FileSystem::Local {
            return Ok(Self { server: None });
        }
        let mut command = child(&Role::Server(file_system, limits, dir.to_owned()))?;
        // In its own process group, the server does not get the signal of Ctrl-C.
        let mut server = command.process_group(0).stdin(Stdio::piped()).spawn()?;
        let mut output = server.stdout.take().context("the server has no output")?;
        let mount = Self { server: Some(server) };
        let ready = output.read_exact(&mut [0]);
        ready.context("can't mount a volume: run as root, with /dev/fuse, e2fsprogs and xfsprogs")?;
        Ok(mount)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            // This closes the server's standard input first.
            let _ = server.wait();
        }
    }
}

/// Mounts a volume at `dir`, prints an empty line, and serves the volume until the standard input closes.
pub fn serve(file_system: FileSystem, limits: Limits, dir: &Path) -> Result<()> {
    // By default, each sleep of the model could take 50 µs longer.
    fs::write("/proc/self/timerslack_ns", "1")?;
    let image = tempfile::NamedTempFile::new()?.into_temp_path();
    let is_limited = Arc::new(AtomicBool::new(false));
    let model = Model::new(limits, is_limited.clone());
    let _session = fuser::spawn_mount(model, &image, &fuser::Config::default())?;
    let device = LoopDevice::attach(&image)?;
    let mkfs = match file_system {
        FileSystem::Ext4 => "mkfs.ext4 -q -i 131072 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0",
        FileSystem::Xfs => "mkfs.xfs -q -K",
        FileSystem::Local => bail!("the local disk needs no server"),
    };
    run(mkfs, &[&device.0])?;
    run("mount", &[&device.0, dir])?;
    let _mounted = MountPoint(dir);
    is_limited.store(true, Relaxed);
    println!();
    std::io::stdin().read_to_end(&mut Vec::new())?;
    is_limited.store(false, Relaxed);
    Ok(())
}

struct MountPoint<'a>(&'a Path);

impl Drop for MountPoint<'_> {
    fn drop(&mut self) {
        // After an interrupt, the brokers may still be stopping.
        if poll(Duration::from_secs(10), || run("umount", &[self.0])).is_err() {
            let _ = run("umount --lazy", &[self.0]);
        }
    }
}

struct LoopDevice(PathBuf);

impl LoopDevice {
    fn attach(image: &Path) -> Result<Self> {
        let device = Self(run("losetup --find --show --direct-io=on", &[image])?.trim().into());
        // A cloud volume has no volatile cache, and counts at most 256 KiB as one request.
        device.set("write_cache", "write through")?;
        device.set("max_sectors_kb", "256")?;
        Ok(device)
    }

    fn set(&self, setting: &str, value: &str) -> Result<()> {
        let device = Path::new("/sys/block").join(self.0.strip_prefix("/dev")?);
        fs::write(device.join("queue").join(setting), value).with_context(|| format!("can't set {setting}"))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        // The kernel would keep the settings for the device's next user. 0 stands for the default.
        let _ = self.set("write_cache", "write back");
        let _ = self.set("max_sectors_kb", "0");
        let _ = run("losetup --detach", &[&self.0]);
    }
}

/// Writes the dirty pages of the directory's file system to its device.
pub fn sync(dir: &Path) -> Result<()> {
    run("sync --file-system", &[dir]).map(drop)
}

/// Runs a command line with paths as its last arguments. Returns its output.
fn run(line: &str, paths: &[&Path]) -> Result<String> {
    let words = Vec::from_iter(line.split(' '));
    let done = Command::new(words[0]).args(&words[1..]).args(paths).output();
    let done = done.with_context(|| format!("can't run {line}"))?;
    ensure!(
        done.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
    Ok(String::from_utf8(done.stdout)?)
}
