//! A build refuses a data directory or a backup that it can't read. It changes nothing, and reports no damage.

use crate::support::scripts::assert_fails;
use crc_fast::crc32_iscsi;
use harness::process::Process;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use storage::version::SUPPORTED_STORE_VERSION;

const NEXT_VERSION: u32 = SUPPORTED_STORE_VERSION + 1;
const TOO_OLD: &str = "written by a newer version of tessaridb: upgrade this node";

/// The modification time and the checksum of each file below `directory`.
fn files(directory: &Path) -> BTreeMap<PathBuf, (SystemTime, u32)> {
    let mut all = BTreeMap::new();
    for entry in directory.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            let modified = path.metadata().and_then(|file| file.modified()).expect("a time");
            let checksum = crc32_iscsi(&fs::read(&path).expect("a file"));
            all.insert(path, (modified, checksum));
        }
    }
    all
}

#[test]
fn a_newer_or_unreleased_directory_is_refused_and_left_untouched() {
    let mut node = Process::with_database();
    // After a kill, opening the directory would repair the metadata store and replay the log.
    node.kill();
    fs::remove_file(node.data().join("lock")).expect("a lock file");
    for (version, why) in [
        (format!("v{NEXT_VERSION}"), TOO_OLD),
        ("8".to_owned(), "an unknown format"),
    ] {
        let text = format!("tessaridb-node {version} unknown fields");
        let line = format!("{text} {:08x}\n", crc32_iscsi(text.as_bytes()));
        fs::write(node.data().join("node"), line).expect("a file");
        let before = files(&node.data());
        node.begin();
        assert!(!node.ended().success());
        let log = node.log();
        assert!(log.contains(why) && !log.contains("damaged"), "{log}");
        assert_eq!(files(&node.data()), before);
    }
}

#[test]
fn a_newer_backup_is_refused_and_left_untouched() {
    let bucket = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", bucket.path().display());
    let mut node = Process::start(&["--kafka-plain-names", "--bucket", &url]);
    node.script("DEFINE TOPIC paid; INSERT INTO paid (n) VALUES (1); ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    node.terminate();
    // The manifest has no mirror. If it counted as damaged, the backup would continue from the previous restore point.
    let content = [&b"TSDB-MAN"[..], &NEXT_VERSION.to_be_bytes(), b"unknown fields"].concat();
    let manifest = [&crc32_iscsi(&content).to_be_bytes(), &content[..]].concat();
    fs::write(bucket.path().join("manifest/000000000099"), manifest).expect("a file");
    let before = files(bucket.path());
    node.restart();
    for statement in [
        "BACKUP STORE",
        "BACKUP STORE FORCE",
        "CHECK BACKUP",
        "RESTORE TOPIC paid AS again",
    ] {
        assert_fails(&node, statement, TOO_OLD);
    }
    node.terminate();
    assert_eq!(files(bucket.path()), before);
}
