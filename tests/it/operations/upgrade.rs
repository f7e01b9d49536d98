//! A build reads what earlier releases wrote, and runs beside them. docs/internals/upgrades.md has the rule.
//!
//! * [`rolling`]: three members change between two builds under load;
//! * [`fixtures`] opens the data directories and the bucket of each release, and [`generate`] writes them;
//! * [`names`]: flags, metrics and the fields of `INFO` keep their names;
//! * [`transcript`] and [`kafka`]: the requests that fill and read the fixtures.

mod fixtures;
mod generate;
mod kafka;
mod names;
mod rolling;
mod transcript;

use super::migration_route::PASSWORD;
use harness::process::Process;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

fn bucket_url(directory: &Path) -> String {
    format!("file://{}", directory.display())
}

/// Gives a store without users the owner `root`.
fn define_root(node: &Process) {
    node.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
}

fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes)
}

/// The checksum of each file below a directory.
fn file_checksums(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut files = BTreeMap::new();
    for entry in directory.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(file_checksums(&path));
        } else {
            let content = std::fs::read(&path).expect("a file");
            files.insert(path, checksum(&content));
        }
    }
    files
}
