//! Generates the Rust types of all `.proto` files, without a `protoc` to install.

use std::error::Error;
use std::path::Path;

const PEER_FILES: [&str; 7] = [
    "tessaridb/peer/v1/raft.proto",
    "tessaridb/peer/v1/membership.proto",
    "tessaridb/peer/v1/links.proto",
    "tessaridb/peer/v1/forward.proto",
    "tessaridb/peer/v1/members.proto",
    "tessaridb/peer/v1/requests.proto",
    "tessaridb/peer/v1/ranges.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=tessaridb");
    let compile = |files: &[&str]| protox::compile(files, ["."]);

    tonic_prost_build::configure()
        .bytes(".tessaridb.backup.v1")
        .btree_map(".")
        .extern_path(".tessaridb.peer.v1", "::proto")
        .extern_path(".tessaridb.queues.v1", "::broker::queues")
        .message_attribute(".tessaridb.backup.v1.ObjectId", "#[derive(PartialOrd, Ord)]")
        .compile_fds(compile(&[
            "tessaridb/backup/v1/requests.proto",
            "tessaridb/declarations/v1/declarations.proto",
        ])?)?;
    tonic_prost_build::configure()
        .extern_path(".tessaridb.peer.v1", "::proto")
        .message_attribute(".tessaridb.queues.v1.QueuePartition", "#[derive(PartialOrd, Ord)]")
        .compile_fds(compile(&["tessaridb/queues/v1/requests.proto"])?)?;
    tonic_prost_build::configure()
        // Byte fields are slices of the buffer that they arrived in, so payloads are not copied.
        .bytes(".")
        // Use sorted maps, so that equal states always encode to the same bytes.
        .btree_map(".tessaridb.peer.v1.AppendClockRow")
        .btree_map(".tessaridb.peer.v1.LogRow")
        .btree_map(".tessaridb.peer.v1.ProducerRow")
        .btree_map(".tessaridb.peer.v1.ReaderRow")
        .btree_map(".tessaridb.peer.v1.StatusReport.copied")
        .message_attribute(".tessaridb.peer.v1.EntryId", "#[derive(PartialOrd, Ord)]")
        .message_attribute(".tessaridb.peer.v1.MemberLoad", "#[derive(Eq)]")
        .compile_fds(compile(
            &[&PEER_FILES[..], &["tessaridb/log/v1/transfer.proto"]].concat(),
        )?)?;

    // Other crates add methods to the backup and queue types, and Rust allows inherent methods only in the crate that
    // defines a type. So wrap the generated code in macros, which those crates expand to define the types themselves.
    let out = std::env::var("OUT_DIR")?;
    let mut macros = String::new();
    for package in ["backup", "queues"] {
        let code = std::fs::read_to_string(Path::new(&out).join(format!("tessaridb.{package}.v1.rs")))?;
        macros += &format!("#[macro_export] macro_rules! define_{package}_types {{ () => {{ {code} }} }}\n");
    }
    Ok(std::fs::write(Path::new(&out).join("macros.rs"), macros)?)
}
