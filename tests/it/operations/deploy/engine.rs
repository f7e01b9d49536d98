//! Builds the image, and runs it alone and with Compose. The cases are in tests/deploy/engine. Also runs the recipes of
//! docs/use/testing.md.

use super::{file, output};
use crate::support::sandbox::packages;
use harness::{install, paths};
use std::path::{Path, PathBuf};
use std::process::Command;

fn python() -> PathBuf {
    install::environment("engine", &file("tests/deploy/engine/requirements.txt"))
}

/// Completes `python` to a command that runs one file of cases, with `programs` on its `PATH`.
fn run_cases(mut python: Command, cases: &str, programs: &Path) {
    let path = std::env::var("PATH").expect("a PATH");
    python.env("PATH", format!("{}:{path}", programs.display()));
    python.args([
        "-B",
        "-m",
        "pytest",
        "-p",
        "no:cacheprovider",
        "--tb=short",
        "--verbose",
    ]);
    println!("{}", output(python.arg(file("tests/deploy/engine").join(cases))));
}

/// Python with access to an engine: Docker if it runs, and podman otherwise.
fn python_with_engine() -> Command {
    let docker = Command::new("docker").arg("info").output();
    if docker.is_ok_and(|docker| docker.status.success()) {
        return Command::new(python());
    }
    let packages = "--include=ca-certificates,haproxy,busybox,netcat-traditional,git";
    let debian = install::installed("debian", packages, |root| {
        let mut bootstrap = Command::new("unshare");
        bootstrap.args(["--mount", "debootstrap", "--variant=minbase", packages, "bookworm"]);
        install::run(bootstrap.arg(root));
    });
    let mut command = Command::new(file("tests/deploy/engine/with-podman"));
    command.arg(debian).arg(python());
    command
}

#[test]
#[ignore = "needs Python, git, micromamba, containers; alone"]
fn the_image_and_both_compose_setups_run() {
    let mut python = python_with_engine();
    let name = format!(
        "tessaridb-{}-linux-{}.tar.gz",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::ARCH
    );
    python.env("RELEASE_ARCHIVE", packages().join(name));
    let compose = install::conda_package("docker-compose", "docker-compose=5.5.1");
    run_cases(python, "in_containers.py", &compose);
}

#[test]
#[ignore = "needs Python"]
fn an_applications_tests_start_a_process_as_the_page_says() {
    let programs = paths::broker().parent().expect("a directory");
    run_cases(Command::new(python()), "recipes.py", programs);
}
