//! Start, stop, and command-line errors.

use harness::http::http_get;
use harness::process::{Process, run};
use std::net::TcpListener;

#[test]
fn a_node_starts_on_an_empty_directory_and_stops_on_sigterm() {
    let mut node = Process::start(&[]);
    assert_eq!(http_get(node.http, "/health").map(|r| r.0), Some(200));
    let status = node.terminate();
    assert!(status.success(), "{status:?}: {}", node.log());
    let log = node.log();
    assert!(log.contains(&node.bootstrap()), "the addresses are logged: {log}");
    node.restart();
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let node = Process::start(&[]);
    let data = node.data();
    let (status, _, error) = run(
        &[data.to_str().unwrap(), "-e", "INFO FOR STORE;"],
        data.parent().unwrap(),
    );
    assert_eq!(status, Some(2), "{error}");
    assert!(error.contains("in use"), "{error}");
    assert_eq!(error.trim_end().lines().count(), 1, "one sentence: {error}");
}

#[test]
fn a_taken_port_is_one_sentence_and_status_2() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for flag in ["--kafka", "--serve", "--resp"] {
        let (status, _, error) = run(&["data", flag, &address], directory.path());
        assert_eq!(status, Some(2), "{error}");
        assert!(error.contains(&address), "{error}");
        assert_eq!(error.trim_end().lines().count(), 1, "one sentence: {error}");
    }
}

#[test]
fn a_wrong_flag_is_one_sentence_and_status_2() {
    let directory = tempfile::tempdir().unwrap();
    for wrong in [
        &["data", "--kafke", "x"][..],
        &["data", "--kafka", "9092"],
        &["data", "--node-id", "7"],
        &[],
    ] {
        let (status, _, error) = run(wrong, directory.path());
        assert_eq!(status, Some(2), "{wrong:?}: {error}");
        assert_eq!(error.trim_end().lines().count(), 1, "{wrong:?}: {error}");
    }
}

#[test]
fn the_error_for_a_misspelt_flag_suggests_the_right_one() {
    let directory = tempfile::tempdir().unwrap();
    let (_, _, error) = run(&["data", "--kafka-databse", "shop.orders"], directory.path());
    assert!(error.contains("'--kafka-database'"), "{error}");
}

/// Regression: `tessaridb serve` created a new store and reported that it was empty.
#[test]
fn an_unknown_command_creates_no_store() {
    let directory = tempfile::tempdir().unwrap();
    for word in ["stats", "serve"] {
        let (status, _, error) = run(&[word], directory.path());
        assert_eq!(status, Some(2), "{error}");
        assert!(error.contains(&format!("there is no store at {word}")), "{error}");
        assert!(!directory.path().join(word).exists());
    }
    let (status, reported, error) = run(&["new", "--create", "-e", "INFO FOR STORE"], directory.path());
    assert_eq!(
        (status, reported.contains("namespaces: []")),
        (Some(0), true),
        "{error}"
    );
}

#[test]
fn help_and_version_are_printed() {
    let directory = tempfile::tempdir().unwrap();
    let (status, help, _) = run(&["--help"], directory.path());
    assert_eq!(status, Some(0));
    for flag in [
        "--serve",
        "--kafka",
        "--resp",
        "--kafka-database",
        "--kafka-advertise",
        "TESSARIDB_KAFKA_DATABASE",
    ] {
        assert!(help.contains(flag), "{flag} in {help}");
    }
    let (status, version, _) = run(&["--version"], directory.path());
    assert_eq!(status, Some(0));
    assert!(version.starts_with("tessaridb "), "{version}");
}

#[test]
fn ready_never_asks_the_member_that_the_environment_names() {
    let mut ready = std::process::Command::new(harness::paths::broker());
    let output = ready.arg("ready").env("TESSARIDB_AT", "127.0.0.1:1").output().unwrap();
    assert!(
        !String::from_utf8_lossy(&output.stderr).contains("127.0.0.1:1:"),
        "{output:?}"
    );
}

#[test]
fn only_a_missing_data_or_bucket_directory_becomes_private() {
    use std::os::unix::fs::PermissionsExt;
    let root = tempfile::tempdir().unwrap();
    let mode = |name: &str| std::fs::metadata(root.path().join(name)).unwrap().permissions().mode() & 0o777;
    for (name, mode) in [("existing", 0o755), ("shared", 0o2775)] {
        std::fs::create_dir(root.path().join(name)).unwrap();
        std::fs::set_permissions(root.path().join(name), PermissionsExt::from_mode(mode)).unwrap();
    }
    for name in ["new/data", "existing", "shared/data"] {
        let (status, _, error) = run(&[name, "--create", "-e", "INFO FOR STORE"], root.path());
        assert_eq!(status, Some(0), "{error}");
    }
    assert_eq!((mode("new/data"), mode("existing")), (0o700, 0o755));
    assert_eq!(
        mode("shared/data"),
        mode("new") & 0o770,
        "only the umask limits the group"
    );
    let node = Process::start(&["--bucket", &format!("file://{}/bucket", root.path().display())]);
    node.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    assert_eq!(mode("bucket"), 0o700);
}

#[test]
fn a_misspelt_variable_stops_a_node_and_those_of_kubernetes_do_not() {
    let mut node = Process::start_in(&[], &[("TESSARIDB_PORT", "tcp"), ("TESSARIDB_KAFKA_SERVICE_HOST", "h")]);
    node.terminate();
    node.add_variable("TESSARIDB_TLS_CERTIFICATE", "node.pem");
    node.begin();
    assert_eq!(node.ended().code(), Some(2));
    node.until_logged("TESSARIDB_TLS_CERTIFICATE is unknown; did you mean TESSARIDB_TLS_CERT?");
}
