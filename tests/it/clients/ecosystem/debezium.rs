//! Debezium publishes the rows and the changes of a table in a real PostgreSQL.

use super::store::TestStore;
use super::worker::{Worker, documented};
use super::{run, until};
use crate::support::install;
use crate::support::process::free_port;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The user `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

#[test]
#[ignore = "needs Java, PostgreSQL"]
fn changes_of_a_table_arrive_on_one_node() {
    run(scenario, 1);
}

#[test]
#[ignore = "needs Java, PostgreSQL"]
fn changes_of_a_table_arrive_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let (store, database) = (TestStore::start(members), Postgres::start());
    install::run(&mut database.psql(
        "CREATE SCHEMA inventory; CREATE TABLE inventory.customers (id int PRIMARY KEY, name text);
         INSERT INTO inventory.customers VALUES (1, 'Ada')",
    ));
    let connector = format!(
        "{}database.port={}",
        documented("Debezium", "properties"),
        database.port
    );
    let _worker = Worker::standalone(&store.bootstrap(), &[&connector]);
    let customers = store.topic("dbserver1.inventory.customers");
    customers.until_values(&["Ada"]);
    install::run(&mut database.psql(
        "INSERT INTO inventory.customers VALUES (2, 'Grace'); UPDATE inventory.customers SET name = 'Edsger' WHERE id = 1",
    ));
    customers.until_values(&["Ada", "Grace", "Edsger"]);
}

struct Postgres {
    port: u16,
    server: Child,
    _dir: TempDir,
}

impl Postgres {
    fn start() -> Self {
        let (dir, port) = (tempfile::tempdir().expect("a temporary folder"), free_port());
        // SAFETY: the call has no arguments, and can't fail.
        let user = (unsafe { libc::geteuid() } == 0).then_some(NOBODY);
        std::os::unix::fs::chown(&dir, user, user).expect("the folder's owner");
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
        let server = command("postgres")
            .args([
                "-p",
                &port.to_string(),
                "-h",
                "127.0.0.1",
                "-k",
                "",
                "--wal_level=logical",
            ])
            .stderr(Stdio::null())
            .spawn()
            .expect("PostgreSQL starts");
        let database = Self {
            port,
            server,
            _dir: dir,
        };
        let ask = || database.psql("SELECT 1").output().expect("psql starts");
        until("PostgreSQL answers", ask, |output| output.status.success());
        database
    }

    fn psql(&self, script: &str) -> Command {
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
        // SAFETY: the process is our child. At this signal it ends its own children, too.
        unsafe { libc::kill(self.server.id() as i32, libc::SIGQUIT) };
        let _ = self.server.wait();
    }
}

/// A program of the newest PostgreSQL, where Debian keeps it.
fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
    let programs = versions.map(|version| version.expect("a folder").path().join("bin").join(name));
    programs.filter(|program| program.exists()).max().expect("the program")
}
