//! Generates the backup's types from `proto/`. They are generated in this crate, so that it can give them methods.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../proto");
    let files = protox::compile(
        [
            "tessaridb/backup/v1/requests.proto",
            "tessaridb/declarations/v1/declarations.proto",
        ],
        ["../../proto"],
    )?;
    tonic_prost_build::configure()
        .bytes(".tessaridb.backup.v1")
        .btree_map(".")
        .extern_path(".tessaridb.peer.v1", "::cluster::peer::proto")
        .extern_path(".tessaridb.queues.v1", "::broker::queues")
        .message_attribute(".tessaridb.backup.v1.ObjectId", "#[derive(PartialOrd, Ord)]")
        .compile_fds(files)?;
    Ok(())
}
