//! Finds the git commit of a source tree. If in doubt, reports the commit as unknown. The tests are in `tests/it`,
//! because they need git.

use std::path::{Path, PathBuf};
use std::process::Command;

/// `git archive` writes the commit into this file.
const EXPORTED: &str = "src/version/exported-commit";
/// The programs are built from these paths. Changes to other paths do not mark a build as "modified".
const SOURCES: [&str; 7] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "cluster",
    "connect",
    "proto",
    "src",
];
const DIGITS: usize = 12;

pub(crate) struct Commit {
    /// `0123456789ab`, `0123456789ab-modified` or `unknown commit`.
    pub name: String,
    /// Files that Cargo must watch for a rebuild: at least one of them changes or disappears when the source tree moves
    /// to another commit.
    pub inputs: Vec<PathBuf>,
}

impl Commit {
    /// Finds the commit of the source tree at `root`, from git or from the file that `git archive` fills in. If that
    /// fails, falls back to the commit name `given`, which may be outdated.
    pub fn of(root: &Path, given: &str) -> Self {
        // Ask git only if `root` itself has a `.git`. Otherwise git could find another project's repository in a parent
        // directory.
        let found = if root.join(".git").exists() {
            Self::checked_out(root)
        } else {
            Self::exported(root)
        };
        found.unwrap_or_else(|| Self {
            name: if given.is_empty() { "unknown commit" } else { given }.to_owned(),
            inputs: Vec::new(),
        })
    }

    fn checked_out(root: &Path) -> Option<Self> {
        let file = |name: &str| {
            let path = root.join(git(root, &["rev-parse", "--git-path", name])?);
            path.is_file().then_some(path)
        };
        let branch = git(root, &["rev-parse", "--symbolic-full-name", "HEAD"])?;
        let inputs = match file("reftable/tables.list") {
            Some(tables) => vec![tables],
            // Watch `HEAD` and the branch's ref file. A branch in `packed-refs` has no such file, so watch the reflog
            // instead, which grows with each commit.
            None => vec![file("HEAD")?, file(&branch).or_else(|| file("logs/HEAD"))?],
        };
        let mut name = abbreviate(&git(root, &["rev-parse", "HEAD"])?)?;
        let status = [
            &["status", "--porcelain", "--untracked-files=no", "--"][..],
            &SOURCES[..],
        ]
        .concat();
        if !git(root, &status)?.is_empty() {
            name += "-modified";
        }
        Some(Self { name, inputs })
    }

    fn exported(root: &Path) -> Option<Self> {
        let file = root.join(EXPORTED);
        let name = abbreviate(&std::fs::read_to_string(&file).ok()?)?;
        Some(Self {
            name,
            inputs: vec![file],
        })
    }
}

fn abbreviate(hash: &str) -> Option<String> {
    let digits = hash.get(..DIGITS)?;
    digits
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit())
        .then(|| digits.to_owned())
}

/// The output of git, or `None` if git is missing or fails.
pub(crate) fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // Clear the variables that point git at a repository. If the build runs in a git hook, they name the hook's
    // repository, which may not be the one at `root`.
    for variable in ["GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"] {
        command.env_remove(variable);
    }
    command.current_dir(root).arg("--no-optional-locks").args(arguments);
    let output = command.output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
