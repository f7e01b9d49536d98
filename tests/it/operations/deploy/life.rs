//! Runs the scenarios in tests/deploy. They take their commands and probes from deploy/ and docs/operate/deploy.md.

use super::{file, output, python};
use harness::paths;
use std::path::PathBuf;
use std::process::Command;

/// Runs a function of a script, with the programs in `tools`. Its network, mounts and processes end with it.
pub(super) fn run(script: &str, scenario: &str, tools: &[PathBuf]) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child"]);
    command.arg(python()).arg("-B").arg(file("tests/deploy").join(script));
    command
        .arg(scenario)
        .arg(paths::broker().parent().expect("a directory"));
    output(command.args(tools).current_dir(directory.path()));
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn form_succeeds_on_a_formed_store_without_a_user_and_with_a_member_down() {
    run("docker.py", "down_and_up", &[]);
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn flags_add_to_the_defaults_of_the_image_and_its_health_check_follows_them() {
    run("docker.py", "added_flags", &[]);
}
