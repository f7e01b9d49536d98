//! Runs a real PostgreSQL for a test.

use harness::daemon::free_port;
use harness::install;
use harness::wait::until;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The user `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// A running server. Dropping it ends it.
pub struct Postgres {
    pub port: u16,
    /// The directory of the server's Unix socket, which every user may open.
    pub sockets: TempDir,
    command: Command,
    server: Child,
    _dir: TempDir,
}

impl Postgres {
    #[allow(unsafe_code)]
    pub fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        // SAFETY: the call has no arguments, and can't fail.
        let user = (unsafe { libc::geteuid() } == 0).then_some(NOBODY);
        std::os::unix::fs::chown(&dir, user, user).expect("the directory's owner");
        let command = |name| {
            let mut command = Command::new(program(name));
            command.current_dir(&dir).args(["-D", "."]);
            if let Some(user) = user {
                command.uid(user).gid(user);
            }
            command
        };
        install::run(command("initdb").args([
            "--username=postgres",
            "--auth=trust",
            "--no-sync",
            "--no-locale",
            "-E",
            "UTF8",
        ]));
        let sockets = tempfile::tempdir().expect("a temporary directory");
        std::fs::set_permissions(&sockets, Permissions::from_mode(0o777)).expect("the directory's mode");
        let mut command = command("postgres");
        command
            .args(["-p", &port.to_string(), "-h", "127.0.0.1", "--wal_level=logical", "-k"])
            .arg(sockets.path())
            .stderr(Stdio::null());
        let database = Self {
            port,
            sockets,
            server: command.spawn().expect("PostgreSQL starts"),
            command,
            _dir: dir,
        };
        database.until_ready();
        database
    }

    fn until_ready(&self) {
        until("PostgreSQL does not respond", || {
            self.psql("SELECT 1").output().expect("psql starts").status.success()
        });
    }

    /// Ends the server without a clean shutdown.
    #[allow(unsafe_code)]
    pub fn crash(&mut self) {
        if let Ok(None) = self.server.try_wait() {
            // SAFETY: the process is our child. At this signal it ends its own children, too.
            unsafe { libc::kill(self.server.id() as i32, libc::SIGQUIT) };
            let _ = self.server.wait();
        }
    }

    /// Starts the server again after [`Postgres::crash`].
    pub fn restart(&mut self) {
        self.server = self.command.spawn().expect("PostgreSQL starts");
        self.until_ready();
    }

    pub fn psql(&self, script: &str) -> Command {
        let mut command = Command::new(program("psql"));
        command.args([
            "-h",
            "127.0.0.1",
            "-p",
            &self.port.to_string(),
            "-U",
            "postgres",
            "-c",
            script,
        ]);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

/// A program of the newest PostgreSQL, where Debian keeps it.
pub fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
    let programs = versions.map(|version| version.expect("a directory").path().join("bin").join(name));
    programs.filter(|program| program.exists()).max().expect("the program")
}
