//! `tessaridb export`, `tessaridb apply`, and a node's `--config`. The rules of a plan are tested in `src/ql`.

mod under_load;

use crate::support::machine::Machine;
use crate::support::requests::create;
use harness::paths;
use harness::process::{Process, run};
use harness::wire::Wire;
use std::path::Path;
use std::process::{Command, Stdio};

/// The exit status of a dry run that finds differences.
const DIFFERS: i32 = 3;

/// Runs a command in `directory`. Returns its exit status, and all that it has printed.
fn command(node: &Process, directory: &Path, line: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = Command::new(paths::broker());
    command
        .args(line.split(' '))
        .current_dir(directory)
        .stdin(Stdio::null());
    command.env("TESSARIDB_AT", format!("127.0.0.1:{}", node.http));
    let output = command.envs(variables.iter().copied()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn assert_ends((status, text): (i32, String), expected: i32, part: &str) {
    assert!(status == expected && text.contains(part), "status {status}: {text}");
}

/// A text as Notepad saves it, in UTF-8 and in UTF-16.
fn as_on_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.clone().into(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ]
}

#[test]
fn a_changed_file_changes_the_store_and_a_deletion_needs_consent() {
    let node = Process::start(&["--kafka-plain-names"]);
    let directory = tempfile::tempdir().unwrap();
    let apply = |flags: &str, setup: &str| {
        std::fs::write(directory.path().join("store.tql"), setup).unwrap();
        command(&node, directory.path(), format!("apply store.tql {flags}").trim(), &[])
    };
    let topic = "DEFINE TOPIC IF NOT EXISTS orders.v1 RETAIN";
    assert_ends(
        apply("--dry-run", &format!("{topic} 1h")),
        DIFFERS,
        "DEFINE TOPIC main.main.`orders.v1`",
    );
    assert_ends(apply("", &format!("{topic} 1h")), 0, "Applied 1 change");
    assert_ends(apply("", &format!("{topic} 2h")), 0, "RETAIN 2h;  -- was RETAIN 1h\n");
    assert_ends(apply("--dry-run", &format!("{topic} 2h")), 0, "The store matches");

    assert_ends(apply("--dry-run", "-- Nothing\n"), 2, "has no statement");

    let shorter = format!("DEFINE TOPIC other;\n{topic} 1m");
    assert_ends(apply("", &shorter), 1, "DELETES DATA");
    assert_ends(apply("--dry-run --yes", &shorter), DIFFERS, "differs by 2 changes");
    assert_ends(apply("--yes", &shorter), 0, "Applied 2 changes");
    for (fault, message) in [
        ("DEFINE TOPC u", "line 3: expected"),
        (
            "DEFINE TOPIC other PARTITIONS 1 BY id",
            "line 3: the topic main.main.other has BY NONE",
        ),
        ("DEFINE TOPIC u PARTITIONS 1 BY $PATH", "line 3: only a PASSWORD"),
        (
            "DEFINE USER root ROLE owner PASSWORD $MISSING",
            "line 3: the user root is new",
        ),
    ] {
        assert_ends(apply("", &format!("-- é\nDEFINE TOPIC t;\n{fault};")), 1, message);
    }

    node.script("ALTER STORE DEFAULT RETAIN 1h; CREATE other = {}");
    assert_ends(
        command(&node, directory.path(), "topic create kept --retain none", &[]),
        0,
        "created",
    );
    let (_, export) = command(&node, directory.path(), "export", &[]);
    assert!(
        export.contains("kept PARTITIONS 1 BY NONE\n    RETAIN NONE"),
        "{export}"
    );
    let pruned = format!("DEFINE NAMESPACE main; DEFINE DATABASE main; {topic} 1m");
    assert_ends(apply("--prune --yes", &pruned), 0, "add --drop main.main.other");
    assert_ends(apply("--prune --drop main.main.other", &pruned), 1, "add --yes");
    assert_ends(
        apply("--prune --drop main.main.other --yes", &pruned),
        0,
        "Applied 1 change",
    );
    assert_eq!(node.try_script("READ FROM other").0, 400);
}

#[test]
fn an_export_with_its_secrets_gives_another_store_the_same_setup() {
    let [source, copy] = [(); 2].map(|()| Process::start(&["--kafka-database", "shop.orders"]));
    source.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let configs = [
        ("compression.type", "zstd"),
        ("message.timestamp.type", "LogAppendTime"),
        ("retention.ms", "9223372036854775807"),
    ];
    create(&mut Wire::connect(source.kafka), "orders", 2, &configs);
    source.script(
        "USE shop.orders; DEFINE GROUP 'a\\u001b\\r\\n' ON TOPIC orders ACK DEADLINE 1s; BEGIN; \
         DEFINE USER root ROLE owner PASSWORD 'root secret'; \
         DEFINE USER app ON shop.orders ROLE none PASSWORD 'it\\'s secret '; GRANT read ON orders TO app; COMMIT",
    );
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let as_root = [("TESSARIDB_USER", "root"), ("TESSARIDB_PASSWORD", "root secret")];
    let (_, export) = command(&source, directory, "export", &as_root);
    assert!(
        export.contains("APPEND TIME MAX") && export.contains("COMPRESSION zstd"),
        "{export}"
    );
    assert!(!export.contains("secret") && !export.contains("argon"), "{export}");

    std::fs::create_dir(directory.join("secrets")).unwrap();
    for (setup, password) in as_on_windows(&export).into_iter().zip(as_on_windows("it's secret \n")) {
        std::fs::write(directory.join("store.tql"), setup).unwrap();
        std::fs::write(directory.join("secrets/PASSWORD_APP"), password).unwrap();
        let checked = command(
            &source,
            directory,
            "apply store.tql --dry-run --secrets secrets",
            &as_root,
        );
        assert_ends(checked, 0, "stay unchanged: $PASSWORD_ROOT\nThe store matches");
    }
    let root = [("PASSWORD_ROOT", "root secret")];
    assert_ends(
        command(&copy, directory, "apply store.tql --secrets secrets", &root),
        0,
        "Applied",
    );
    assert_eq!(command(&copy, directory, "export", &as_root), (0, export));
    copy.script_as("app", "it's secret ", "READ FROM orders");

    let rotated = [&as_root[..], &[("PASSWORD_APP", "new secret")]].concat();
    assert_ends(
        command(&copy, directory, "apply store.tql", &rotated),
        0,
        "the old password stays valid",
    );
    for password in ["it's secret ", "new secret"] {
        copy.script_as("app", password, "READ FROM orders");
    }
    let log = copy.until_logged("RETAIN CURRENT PASSWORD");
    assert!(
        log.contains("RETAIN CURRENT PASSWORD") && !copy.log().contains(" secret"),
        "{log}"
    );
}

#[test]
fn a_node_takes_its_variables_from_a_file_and_refuses_an_unknown_one() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.env");
    let shipped = std::fs::read_to_string(paths::root().join("deploy/systemd/tessaridb.env")).unwrap();
    let owner = "TESSARIDB_INITIAL_USER=root\nTESSARIDB_INITIAL_PASSWORD=a $b #c\n";
    // The node logs the proxy that it has found for its bucket. This listener stands for both.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let bucket = format!(
        "TESSARIDB_BUCKET=s3://name\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\nAWS_ENDPOINT={url}\n\
         HTTPS_PROXY={url}\n"
    );
    for saved in as_on_windows(&format!("{owner}{shipped}{bucket}")) {
        std::fs::write(&file, saved).unwrap();
        // The node's flags override the file's ports, and the file overrides this variable.
        let node = Process::start_in(
            &["--config", file.to_str().unwrap()],
            &[("TESSARIDB_INITIAL_USER", "other")],
        );
        assert!(
            node.script_as("root", "a $b #c", "INFO FOR STORE")
                .contains("main.main")
        );
        node.until_logged("HTTPS_PROXY");
    }
    for (line, message) in [
        ("TESSARIDB_TLS_CERTIFICATE=secret", "did you mean TESSARIDB_TLS_CERT?"),
        ("TESSARIDB_ANYTHING=secret", "TESSARIDB_ANYTHING is unknown"),
        ("secret", "write NAME=VALUE"),
    ] {
        std::fs::write(&file, format!("# Settings\n{line}\n")).unwrap();
        let (status, _, error) = run(&["data", "--config", "node.env"], directory.path());
        assert_eq!(status, Some(2), "{error}");
        assert!(
            error.contains("node.env, line 2: ") && error.contains(message),
            "{error}"
        );
        assert!(!error.contains("secret"), "{error}");
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_setup_is_exported_changed_and_checked_as_the_page_says() {
    Machine::new().follow("", "operate/setup.md", "Try it");
}
