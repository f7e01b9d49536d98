//! Uses the files that deploy/package makes: runs the quickstart from the archive, and installs the Debian package.

use super::output;
use crate::support::sandbox::{DONE, Sandbox, packages};
use harness::daemon::free_port;
use std::net::TcpListener;
use std::process::Command;

#[test]
#[ignore = "needs Python"]
fn the_quickstart_runs_from_the_archive() {
    let name = format!(
        "tessaridb-{}-linux-{}",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::ARCH
    );
    let archive = packages().join(format!("{name}.tar.gz"));
    let listed = output(Command::new("tar").args(["--numeric-owner", "-tvzf"]).arg(&archive));
    assert!(listed.lines().all(|line| line.contains(" 0/0 ")), "{listed}");
    let directory = tempfile::tempdir().expect("a temporary directory");
    output(
        Command::new("tar")
            .arg("-C")
            .arg(directory.path())
            .arg("-xzf")
            .arg(&archive),
    );
    let root = directory.path().join(name);
    for file in [
        "LICENSE",
        "NOTICES",
        "docs/use/jobs.md",
        "examples/fraud-check/fraud.toml",
        "bin/tessaridb-connect",
        "share/man/man1/tessaridb-status.1.gz",
        "deploy/systemd/tessaridb.service",
    ] {
        assert!(root.join(file).exists(), "{file} in {listed}");
    }

    let http = free_port();
    let kafka = free_port();
    let mut quickstart = Command::new(root.join("deploy/quickstart"));
    quickstart
        .arg("--once")
        .env("TESSARIDB_HTTP", format!("127.0.0.1:{http}"))
        .env("TESSARIDB_BROKER", format!("127.0.0.1:{kafka}"));
    let printed = output(&mut quickstart);
    assert!(
        printed.contains("partition 1, offset 1: c-17 33.10\n"),
        "by the client: {printed}"
    );
    assert_eq!(
        printed.matches("c-42").count(),
        2,
        "and as text by TessariQL: {printed}"
    );

    let _other = TcpListener::bind(("127.0.0.1", kafka)).expect("the port");
    let refused = quickstart.output().expect("bash");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{error}");
    assert!(
        error.starts_with(&format!("127.0.0.1:{kafka} is in use")) && error.contains("TESSARIDB_BROKER="),
        "{error}"
    );
}

#[test]
#[ignore = "needs Python, root"]
fn the_debian_package_runs_a_confined_node_and_keeps_messages_when_it_is_purged() {
    let script = r#"
        set -x
        [ "$(dpkg-deb -c "$PACKAGE" | awk '$2 != "root/root"')" = "" ]
        install_package
        [ "$(systemd-analyze verify --man=no tessaridb.service 2>&1)" = "" ]
        [ "$(stat -c %U:%a /var/lib/tessaridb)" = tessaridb:700 ]
        [ "$(stat -c %U:%a /etc/tessaridb/tessaridb.env)" = root:600 ]
        [ "$(stat -c %U "/proc/$(</run/tessaridb.pid)")" = tessaridb ]
        dpkg-deb --fsys-tarfile "$PACKAGE" | tar -xO ./usr/share/man/man1/tessaridb.1.gz | zgrep -c TESSARIDB_LEASE_MS
        source /usr/share/bash-completion/completions/tessaridb
        COMP_WORDS=(tessaridb status --tls) COMP_CWORD=2
        _tessaridb tessaridb --tls status
        [ "${COMPREPLY[*]}" = --tls-authority ]
        declare_payments 127.0.0.1:9080
        dpkg --purge tessaridb
        [ ! -e /run/tessaridb.pid ]
        [ ! -e /etc/tessaridb ]
        [ -d /var/lib/tessaridb/wal ]"#;
    Sandbox::start(script, &[]).program.until(DONE);
}
