//! Runs the scenarios for the Helm chart in tests/deploy. They take their commands from docs/operate/kubernetes.md.

use super::life::run;
use super::output;
use harness::install;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory with Helm.
pub(super) fn installed() -> PathBuf {
    install::conda_package("helm", "kubernetes-helm=4.2.0")
}

/// The directories with Helm and a control plane.
fn cluster_tools() -> Vec<PathBuf> {
    vec![
        installed(),
        install::conda_package("kubectl", "kubernetes-client=1.34.3"),
        install::conda_package("kube-apiserver", "kubernetes-server=1.34.3"),
        install::conda_package("etcd", "etcd=3.4.16"),
    ]
}

/// The directory with the source of a Go module, given as `path@version`.
fn go_module(module: &str) -> PathBuf {
    let report = output(Command::new("go").args(["mod", "download", "-json", module]));
    let report: Value = serde_json::from_str(&report).expect("JSON");
    Path::new(report["Dir"].as_str().expect("a directory")).to_owned()
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn invalid_values_are_refused_with_advice() {
    run("chart.py", "invalid_values", &[installed()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn members_trust_only_the_ca_that_the_operator_names() {
    run("chart.py", "members_trust_only_the_named_ca", &[installed()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn the_grace_period_of_a_connector_follows_its_timeout() {
    run("chart.py", "grace_period", &[installed()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn keda_watches_each_topic_with_the_credentials_of_the_connector() {
    run("chart.py", "keda_triggers", &[installed()]);
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn a_pod_with_a_new_volume_is_ready_only_when_the_next_one_may_stop() {
    run("pods.py", "lose_a_volume", &cluster_tools());
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn a_pod_can_be_added_and_is_removed_only_after_its_member() {
    run("pods.py", "grow_and_shrink", &cluster_tools());
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn a_single_pod_grows_into_a_cluster() {
    run("pods.py", "grow_from_one", &cluster_tools());
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn secured_pods_form_a_store_back_it_up_and_feed_a_connector() {
    run("pods.py", "secure_with_a_bucket", &cluster_tools());
}

#[test]
#[ignore = "needs Python, micromamba, user namespaces"]
fn held_pods_can_be_checked_and_recover_from_a_lost_majority() {
    run("pods.py", "recover_from_a_lost_majority", &cluster_tools());
}

fn run_with_cert_manager(scenario: &str) {
    let mut directories = cluster_tools();
    directories.push(go_module("github.com/cert-manager/cert-manager@v1.19.1"));
    run("pods.py", scenario, &directories);
}

#[test]
#[ignore = "needs Python, Go, micromamba, user namespaces"]
fn with_cert_manager_renewals_and_new_pods_restart_no_member() {
    run_with_cert_manager("certificates_from_cert_manager");
}

#[test]
#[ignore = "needs Python, Go, micromamba, user namespaces"]
fn certificates_are_renewed_by_hand_and_cert_manager_takes_over_their_ca() {
    run_with_cert_manager("certificates_by_hand_and_then_from_cert_manager");
}

#[test]
#[ignore = "needs Python, Go, micromamba, user namespaces"]
fn the_objects_for_keda_and_prometheus_follow_their_definitions() {
    let mut directories = cluster_tools();
    directories.push(go_module("github.com/kedacore/keda/v2@v2.17.2"));
    directories.push(go_module("github.com/prometheus-operator/prometheus-operator@v0.85.0"));
    run("pods.py", "operators", &directories);
}
