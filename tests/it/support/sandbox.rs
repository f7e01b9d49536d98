//! Runs shell scripts as root on a copy-on-write view of this machine, with a network of its own.
//!
//! tests/sandbox has the functions that the scripts can use, such as one that installs the Debian package.

use harness::paths;
use harness::program::Program;
use harness::program::piped;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use tempfile::TempDir;

/// Printed when a script has succeeded.
pub const DONE: &str = "the script is done";

pub struct Sandbox {
    pub program: Program,
    /// Where the program's files are mounted, so it is dropped last.
    _directory: TempDir,
}

impl Sandbox {
    /// Starts a script in the source directory. It stops at the first command that fails. Programs are searched in
    /// `paths` first.
    pub fn start(script: &str, paths: &[&Path]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let source = paths::root().display();
        let script = format!("exec 2>&1\ncd '{source}'\n. tests/sandbox/functions\n{script}\necho {DONE}");
        let system = std::env::var_os("PATH").unwrap_or_default();
        let paths = paths.iter().map(PathBuf::from).chain(std::env::split_paths(&system));
        let mut command = command(directory.path(), &script);
        command
            .envs(harness::launch::NO_DISK_WARNINGS)
            .envs(harness::launch::NO_INSTANCE_ROLE)
            .env("PACKAGE", debian_package())
            .env("PATH", std::env::join_paths(paths).expect("no colons"));
        Self {
            program: Program::start(&mut command),
            _directory: directory,
        }
    }
}

/// Runs a script in a sandbox in this empty directory.
fn command(directory: &Path, script: &str) -> Command {
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--net", "--pid", "--fork", "--kill-child"])
        .arg(paths::root().join("tests/sandbox/enter"))
        .arg(directory)
        .arg(script);
    command
}

/// The Debian package for this machine.
fn debian_package() -> PathBuf {
    let architecture = piped(Command::new("dpkg").arg("--print-architecture"), b"");
    let architecture = String::from_utf8(architecture).expect("UTF-8");
    let version = env!("CARGO_PKG_VERSION");
    packages().join(format!("tessaridb_{version}_{}.deb", architecture.trim()))
}

/// The directory with the release files of the programs under test.
pub fn packages() -> &'static Path {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| {
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("package");
        let mut package = Command::new(paths::root().join("deploy/package"));
        package.args(["--fast", "--binary"]).arg(paths::broker());
        piped(package.arg(&directory), b"");
        directory
    })
}
