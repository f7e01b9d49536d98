//! Follows the commands of a page in docs/, as a reader would.

use crate::support::docs::{code, page, sections};
use crate::support::postgres::{self, Postgres};
use harness::program::Program;
use harness::{install, paths};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// The code of one language in a section of a page.
pub fn documented(name: &str, title: &str, language: &str) -> String {
    let page = page(name);
    let (_, section) = sections(&page).find(|(found, _)| *found == title).expect(title);
    code(section, language)
}

/// The machine of a person who follows the documentation: a directory with the examples, and possibly a database.
pub struct Machine {
    pub directory: TempDir,
    pub programs: Vec<PathBuf>,
    database: Option<Postgres>,
}

impl Machine {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        install::run(
            Command::new("cp")
                .arg("-r")
                .arg(paths::root().join("examples"))
                .arg(directory.path()),
        );
        Self {
            directory,
            programs: vec![paths::broker().into()],
            database: None,
        }
    }

    pub fn with_database() -> Self {
        let mut machine = Self::new();
        let python = install::environment("examples", &paths::root().join("examples/requirements.txt"));
        machine.programs.extend([python, postgres::program("psql")]);
        machine.database = Some(Postgres::start());
        machine
    }

    /// Runs `before` and the commands of a section unchanged, until they have printed its text. They get their own
    /// network namespace, because the pages use fixed ports.
    pub fn follow(&self, before: &str, name: &str, title: &str) {
        let expected = documented(name, title, "text");
        let expected: Vec<&str> = expected.lines().collect();
        assert!(expected.len() >= 2, "{expected:?}");
        let directories = self
            .programs
            .iter()
            .map(|program| program.parent().expect("a directory").display());
        let path: String = directories.map(|directory| format!("{directory}:")).collect();
        let mut command = Command::new("unshare");
        command
            .args(["--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"])
            .args(["bash", "-ec"])
            .arg(format!(
                "exec 2>&1\nip link set lo up\n{before}{}wait",
                documented(name, title, "sh")
            ))
            .current_dir(self.directory.path())
            .envs(harness::launch::NO_DISK_WARNINGS)
            .envs(harness::launch::NO_INSTANCE_ROLE)
            .env("PATH", path + &std::env::var("PATH").expect("PATH"));
        if let Some(database) = &self.database {
            command
                .env("PGHOST", database.sockets.path())
                .env("PGPORT", database.port.to_string());
            command.env("PGUSER", "postgres");
        }
        Program::start(&mut command).until_all(&expected);
    }
}
