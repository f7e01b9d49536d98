//! A member under test: its process, disk and clock.

use anyhow::ensure;
use harness::daemon::{Daemon, free_port};
use harness::http::Api;
use harness::launch::{add_node_arguments, member_arguments, node_id};
use std::fs::{self, File};
use std::net::SocketAddr;
#[cfg(target_os = "linux")]
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// Size of a disk that can be filled. A member refuses records when less than 256 MiB are free.
const DISK: &str = "1g";

/// Environment of a member.
pub struct MemberSettings {
    /// The program.
    pub program: PathBuf,
    /// The member's data directory.
    pub directory: PathBuf,
    /// Directory with certificates: `ca.pem`, and one per address.
    pub pki: PathBuf,
    /// The member's address.
    pub address: String,
    /// Its network namespace.
    pub namespace: Option<String>,
    /// Whether it has its own disk, which can be filled.
    pub disk: bool,
    /// The library that changes its clock, if available.
    pub clock: Option<PathBuf>,
    /// The value of `--lease-ms`.
    pub lease_ms: u64,
}

/// A member.
pub struct Member {
    number: usize,
    settings: MemberSettings,
    ports: [u16; 3],
    child: Option<Daemon>,
    mounted: bool,
}

impl Member {
    /// Prepares a member without starting it.
    ///
    /// # Errors
    /// The member's data directory or disk can't be created.
    pub fn new(number: usize, settings: MemberSettings) -> anyhow::Result<Self> {
        let ports = match &settings.namespace {
            // In its own namespace, all ports are free.
            Some(_) => [9080, 9092, 9180],
            None => [free_port(), free_port(), free_port()],
        };
        let mut member = Self {
            number,
            settings,
            ports,
            child: None,
            mounted: false,
        };
        fs::create_dir_all(member.disk())?;
        if member.settings.disk {
            let disk = member.disk();
            let size = format!("size={DISK}");
            let done = Command::new("mount")
                .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
                .arg(&disk)
                .status()?;
            ensure!(done.success(), "no disk at {}", disk.display());
            member.mounted = true;
        }
        member.set_clock(0)?;
        Ok(member)
    }

    /// The address of its Kafka port.
    pub fn kafka(&self) -> SocketAddr {
        self.at(self.ports[1])
    }

    /// Its HTTP port.
    pub fn api(&self) -> Api<'static> {
        Api::at(self.at(self.ports[0]))
    }

    /// The address of its port for other members.
    pub fn peer(&self) -> String {
        self.at(self.ports[2]).to_string()
    }

    fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.settings.address.parse().expect("an address of numbers"), port)
    }

    /// Its log file.
    pub fn log(&self) -> PathBuf {
        self.settings.directory.join("log")
    }

    fn disk(&self) -> PathBuf {
        self.settings.directory.join("disk")
    }

    /// Starts the process without waiting for it.
    ///
    /// # Errors
    /// The process can't be started.
    #[allow(unsafe_code)]
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "member {} runs already", self.number);
        let MemberSettings {
            program,
            pki,
            address,
            namespace,
            ..
        } = &self.settings;
        let mut command = match namespace {
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(program);
                command
            }
            None => Command::new(program),
        };
        add_node_arguments(
            &mut command,
            &self.disk().join("data"),
            address,
            self.ports[0],
            self.ports[1],
        );
        command
            .args(member_arguments(&self.peer(), pki, address))
            .args(["--cluster-members", &self.peer()])
            .args(["--node-id", &node_id(self.number)])
            .args(["--lease-ms", &self.settings.lease_ms.to_string()])
            // Small sizes, so that faults also hit checkpoints and segment rolls.
            .args(["--checkpoint-bytes", "2097152", "--segment-bytes", "1048576"])
            .args(crate::Table::FLAGS);
        if let Some(library) = &self.settings.clock {
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME_TIMESTAMP_FILE", self.clock())
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
                .env("FAKETIME_CACHE_DURATION", "1")
                .env("FAKETIME_NO_CACHE", "0");
        }
        #[cfg(target_os = "linux")]
        // SAFETY: a single call that touches no memory. The signal is sent when the spawning thread ends, which is the
        // main thread.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            });
        }
        self.child = Some(Daemon::spawn(&mut command, &self.log())?);
        Ok(())
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Errors
    /// The process ended, or did not become ready.
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        let api = self.api();
        self.child
            .as_mut()
            .expect("just started")
            .until_ready(|| api.is_ready())
    }

    /// The exit status, if the process ended by itself.
    pub fn ended(&mut self) -> Option<std::process::ExitStatus> {
        self.child.as_mut()?.exit_status()
    }

    /// kill -9.
    pub fn kill(&mut self) {
        self.child = None;
    }

    /// Suspends or resumes the process.
    pub fn pause(&self, pause: bool) {
        if let Some(child) = &self.child {
            child.signal(if pause { libc::SIGSTOP } else { libc::SIGCONT });
        }
    }

    /// Fills its disk, or frees the space again.
    ///
    /// # Errors
    /// The member has no disk of its own.
    pub fn fill(&self, full: bool) -> anyhow::Result<()> {
        ensure!(self.mounted, "no disk of its own");
        let ballast = self.disk().join("ballast");
        if !full {
            return Ok(fs::remove_file(&ballast)?);
        }
        fill_disk(&File::create(&ballast)?)
    }

    fn clock(&self) -> PathBuf {
        self.settings.directory.join("clock")
    }

    /// Sets its clock to this many seconds from the real time, if its clock can be changed.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn set_clock(&self, seconds: i64) -> anyhow::Result<()> {
        let new = self.clock().with_extension("new");
        fs::write(&new, format!("{seconds:+}\n"))?;
        Ok(fs::rename(new, self.clock())?)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if self.mounted {
            let _ = Command::new("umount").arg(self.disk()).status();
        }
    }
}

/// Grows `file` until its disk is full.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn fill_disk(file: &File) -> anyhow::Result<()> {
    let mut step: i64 = 64 << 20;
    let mut size = 0;
    while step >= 64 << 10 {
        // SAFETY: the file descriptor is open.
        let done = unsafe { libc::fallocate(std::os::fd::AsRawFd::as_raw_fd(file), 0, size, step) };
        match done {
            0 => size += step,
            _ => step /= 2,
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn fill_disk(_file: &File) -> anyhow::Result<()> {
    anyhow::bail!("filling a disk needs Linux")
}
