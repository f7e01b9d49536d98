//! Follows the steps in docs/connect.md and docs/connect-examples.md.

use super::registry::RegistryServer;
use crate::support::docs::{code, page, read, sections};
use crate::support::postgres::{self, Postgres};
use crate::support::program::Program;
use crate::support::{install, paths};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const EXAMPLES: &str = "connect-examples.md";

/// Lets port 8081 lead to the Unix socket `registry`.
const REGISTRY_PORT: &str = r#"python3 - <<'END'
import os, socket, threading
def copy(source, target):
    while data := source.recv(65536):
        target.sendall(data)
    target.shutdown(socket.SHUT_WR)
server = socket.create_server(("127.0.0.1", 8081))
if os.fork() == 0:
    while True:
        client, registry = server.accept()[0], socket.socket(socket.AF_UNIX)
        registry.connect("registry")
        for ends in [(client, registry), (registry, client)]:
            threading.Thread(target=copy, args=ends).start()
END
"#;

/// The code of one language in a section of a page.
fn documented(name: &str, title: &str, language: &str) -> String {
    let page = page(name);
    let (_, section) = sections(&page).find(|(found, _)| *found == title).expect(title);
    code(section, language)
}

/// A reader's machine: a folder with the examples, and maybe a database.
struct Machine {
    folder: TempDir,
    programs: Vec<PathBuf>,
    database: Option<Postgres>,
}

impl Machine {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        install::run(
            Command::new("cp")
                .arg("-r")
                .arg(paths::root().join("examples"))
                .arg(folder.path()),
        );
        Self {
            folder,
            programs: vec![paths::broker().into()],
            database: None,
        }
    }

    fn with_database() -> Self {
        let mut machine = Self::new();
        let python = install::environment("examples", &paths::root().join("examples/requirements.txt"));
        machine.programs.extend([python, postgres::program("psql")]);
        machine.database = Some(Postgres::start());
        machine
    }

    /// Runs `before` and the commands of a section unchanged, until they have printed its text. They get their own
    /// network namespace, because the pages use fixed ports.
    fn follow(&self, before: &str, name: &str, title: &str) {
        let expected = documented(name, title, "text");
        let expected: Vec<&str> = expected.lines().collect();
        assert!(expected.len() >= 2, "{expected:?}");
        let folders = self
            .programs
            .iter()
            .map(|program| program.parent().expect("a folder").display());
        let path: String = folders.map(|folder| format!("{folder}:")).collect();
        let mut command = Command::new("unshare");
        command
            .args(["--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"])
            .args(["bash", "-ec"])
            .arg(format!(
                "exec 2>&1\nip link set lo up\n{before}{}wait",
                documented(name, title, "sh")
            ))
            .current_dir(self.folder.path())
            .env("PATH", path + &std::env::var("PATH").expect("PATH"));
        if let Some(database) = &self.database {
            command
                .env("PGHOST", database.sockets.path())
                .env("PGPORT", database.port.to_string());
            command.env("PGUSER", "postgres");
        }
        Program::start(&mut command).until_all(&expected);
    }

    fn follow_example(&self, before: &str, title: &str) {
        let node = documented(EXAMPLES, "Before you begin", "sh");
        self.follow(&format!("{before}{node}"), EXAMPLES, title);
    }
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn the_first_event_is_handled_as_the_page_says() {
    Machine::new().follow("", "connect.md", "Your first event");
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn payments_are_checked_as_the_page_says() {
    Machine::new().follow_example("", "Check payments for fraud");
}

#[test]
#[ignore = "needs Python, PostgreSQL, user namespaces"]
fn orders_land_in_a_database_as_the_page_says() {
    Machine::with_database().follow_example("", "Land orders in a SQL database");
}

#[test]
#[ignore = "needs Python, PostgreSQL, user namespaces"]
fn changes_of_a_table_arrive_as_the_page_says() {
    let (machine, runtime) = (
        Machine::with_database(),
        tokio::runtime::Runtime::new().expect("a runtime"),
    );
    let registry = runtime.block_on(RegistryServer::start());
    runtime.block_on(registry.serve_at(&machine.folder.path().join("registry")));
    machine.follow_example(REGISTRY_PORT, "Publish the changes of a PostgreSQL table");
}

#[test]
fn the_page_shows_the_files_of_the_examples() {
    let (page, file) = (page(EXAMPLES), |name: &str| {
        read(&paths::root().join("examples").join(name))
    });
    for name in [
        "fraud-check/fraud.toml",
        "land-orders/land.py",
        "postgres-changes/publish.toml",
    ] {
        assert!(page.contains(&format!("\n{}```", file(name))), "{name}");
    }
    for replaced in code(&page, "diff").lines().filter_map(|line| line.strip_prefix('-')) {
        assert!(
            file("land-orders/land.py").lines().any(|line| line == replaced),
            "{replaced}"
        );
    }
}
