//! Generates the types of the peer protocol from `proto/`. It does not need `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    const FILES: [&str; 7] = [
        "tessaridb/peer/v1/raft.proto",
        "tessaridb/peer/v1/membership.proto",
        "tessaridb/peer/v1/links.proto",
        "tessaridb/peer/v1/forward.proto",
        "tessaridb/peer/v1/members.proto",
        "tessaridb/peer/v1/requests.proto",
        "tessaridb/peer/v1/ranges.proto",
    ];
    println!("cargo:rerun-if-changed=../proto");
    let files = protox::compile(FILES, ["../proto"])?;
    tonic_prost_build::configure()
        // Decoded payloads are slices of the receive buffer, so they are not copied.
        .bytes(".")
        // Sorted maps ensure that equal states have equal encodings.
        .btree_map(".tessaridb.peer.v1.AppendClockRow")
        .btree_map(".tessaridb.peer.v1.LogRow")
        .btree_map(".tessaridb.peer.v1.ProducerRow")
        .btree_map(".tessaridb.peer.v1.ReaderRow")
        .btree_map(".tessaridb.peer.v1.StatusReport.copied")
        .message_attribute(".tessaridb.peer.v1.EntryId", "#[derive(PartialOrd, Ord)]")
        .compile_fds(files)?;
    Ok(())
}
