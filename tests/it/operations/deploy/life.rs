//! Runs the scenarios in tests/deploy. They take their commands and probes from deploy/ and docs/operate/deploy.md.

use super::{file, output, python};
use harness::{install, paths};
use std::path::PathBuf;
use std::process::Command;

/// Runs a function of a script, with the programs in `tools`. Its network, mounts and processes end with it.
fn run(script: &str, scenario: &str, tools: &[PathBuf]) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child"]);
    command.arg(python()).arg("-B").arg(file("tests/deploy").join(script));
    command
        .arg(scenario)
        .arg(paths::broker().parent().expect("a directory"));
    output(command.args(tools).current_dir(directory.path()));
}

/// The directory with kubectl.
fn kubectl() -> PathBuf {
    install::conda_package("kubectl", "kubernetes-client=1.34.3")
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn a_pod_with_a_new_volume_is_ready_only_when_the_next_one_may_stop() {
    run("pods.py", "lose_a_volume", &[kubectl()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn a_fourth_pod_can_be_added_removed_and_added_again() {
    run("pods.py", "grow_and_shrink", &[kubectl()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn secured_pods_form_a_store_and_back_it_up() {
    run("pods.py", "secure_with_a_bucket", &[kubectl()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn kubernetes_accepts_another_image_tag() {
    run(
        "api_server.py",
        "change_the_tag",
        &[
            kubectl(),
            install::conda_package("kube-apiserver", "kubernetes-server=1.34.3"),
            install::conda_package("etcd", "etcd=3.4.16"),
        ],
    );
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
