//! Compares `proto/` with that of the last release, by `buf breaking`. "Compatibility checks" in
//! docs/internals/formats.md says what to do if this fails.

use harness::{install, paths};
use std::fs;
use std::path::Path;
use std::process::Command;
use storage::version::SUPPORTED_STORE_VERSION;

/// The weaker rules for the wire format would miss a removed call, and two fields that have swapped their numbers.
const RULES: &str = r#"{"version":"v1","breaking":{"use":["PACKAGE"]}}"#;

fn buf() -> Command {
    let root = install::npm_package("@bufbuild/buf@1.76.0");
    let mut command = Command::new(root.join("node_modules/.bin/buf"));
    command.env("BUF_CACHE_DIR", root.join("cache"));
    command
}

/// Compiles the `.proto` files below a directory into one file.
fn record(sources: &Path, image: &Path) {
    install::run(
        buf()
            .arg("build")
            .arg(sources)
            .args(["--exclude-source-info", "--output"])
            .arg(image),
    );
}

/// Fails with what `new` has changed or removed.
fn keeps_all_of(new: &Path, old: &Path) -> Result<(), String> {
    let mut command = buf();
    command
        .arg("breaking")
        .arg(new)
        .args(["--config", RULES, "--against"])
        .arg(old);
    let output = command.output().expect("buf");
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned());
    }
    Ok(())
}

fn check(released: &Path, current: &Path, has_new_version: bool) -> Result<(), String> {
    keeps_all_of(current, released)?;
    if !has_new_version {
        keeps_all_of(released, current)
            .map_err(|lost| format!("an addition needs a new store version. After a rollback:\n{lost}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs Node.js"]
fn messages_are_compatible_with_the_last_release() {
    let current = paths::root().join("proto");
    let released = paths::root().join("tests/data/formats/proto.binpb");
    if std::env::var_os("RECORD_FORMATS").is_some() {
        record(&current, &released);
    }
    let version = fs::read_to_string(released.with_file_name("store-version")).expect("a baseline");
    let has_new_version = SUPPORTED_STORE_VERSION > version.trim().parse::<u32>().expect("a number");
    if let Err(changes) = check(&released, &current, has_new_version) {
        panic!("see docs/internals/formats.md:\n{changes}");
    }
}

#[test]
#[ignore = "needs Node.js"]
fn a_change_fails_the_check_and_so_does_an_addition_without_a_new_version() {
    let directory = tempfile::tempdir().expect("a directory");
    let released = directory.path().join("released.binpb");
    let write = |fields: &str| {
        let source = format!(r#"syntax = "proto2"; package sample; message Row {{ {fields} }}"#);
        fs::write(directory.path().join("sample.proto"), source).expect("a file");
    };
    write("optional bool a = 1;");
    record(directory.path(), &released);
    let addition = "optional bool a = 1; optional bool b = 2;";
    for (fields, has_new_version, expected) in [
        ("optional string a = 1;", true, r#"from "bool" to "string""#),
        ("optional bool a = 2;", true, "was deleted"),
        ("optional bool a = 1; required bool b = 2;", true, "required field"),
        (addition, false, "needs a new store version"),
    ] {
        write(fields);
        let changes = check(&released, directory.path(), has_new_version).expect_err(fields);
        assert!(changes.contains(expected), "{changes}");
    }
    write(addition);
    let has_new_version = true;
    assert_eq!(check(&released, directory.path(), has_new_version), Ok(()));
}
