//! Processes that run in the background, and their ports.

use crate::wait::{TIMEOUT, poll};
use anyhow::{Context, Result, anyhow, bail};
use rand::RngExt;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;

/// A running process. Dropping it kills the process, and waits until it has ended.
pub struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts the command. Its output is appended to `log`.
    ///
    /// # Errors
    /// The log can't be opened, or the program can't be started.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(Self {
            child: command.spawn().with_context(|| format!("{command:?}"))?,
            log: log.to_owned(),
        })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal. The process must not be known to have ended.
    #[allow(unsafe_code)]
    pub fn signal(&self, signal: i32) {
        // SAFETY: a signal to a child that has not been waited for.
        unsafe { libc::kill(self.pid() as i32, signal) };
    }

    /// The exit status, if the process has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the status of a child")
    }

    /// Kills the process, and waits until it has ended.
    pub fn kill(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits until `is_ready` holds.
    ///
    /// # Errors
    /// The process has ended, or two minutes have passed. The message has its log.
    pub fn until_ready(&mut self, mut is_ready: impl FnMut() -> bool) -> Result<()> {
        let waited = poll(2 * TIMEOUT, || {
            (self.exit_status().is_some() || is_ready()).then_some(()).ok_or(())
        });
        let ended = self.exit_status();
        let log = || fs::read_to_string(&self.log).unwrap_or_default();
        if let Some(status) = ended {
            bail!("the process ended with {status}: {}", log());
        }
        waited.map_err(|()| anyhow!("the process is not ready: {}", log()))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The first panic in the log of a node, with its message. Those of redb do not count: it panics at some damaged
/// files, and the node catches that.
pub fn first_panic(log: &Path) -> Option<String> {
    let bytes = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines();
    let place = lines.find(|line| line.contains(" panicked at ") && !line.contains("/redb-"))?;
    Some(format!("{place} {}", lines.next().unwrap_or_default()))
}

/// A free port that this process has not handed out before. It is outside the range for outgoing connections: one of
/// those could take it before the member does, or while the member is down.
pub fn free_port() -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut random = rand::rng();
    loop {
        let port = random.random_range(10_000..32_000);
        // Not tested by listening: a child that another thread starts meanwhile would hold the port until its `exec`.
        let is_free = TcpStream::connect(("127.0.0.1", port)).is_err();
        if is_free && GIVEN.lock().expect("no thread panicked").insert(port) {
            return port;
        }
    }
}
