//! Generates the types of queues from `proto/`. They are generated in this crate, so that it can give them methods.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../proto");
    let files = protox::compile(["tessaridb/queues/v1/requests.proto"], ["../../proto"])?;
    tonic_prost_build::configure()
        .extern_path(".tessaridb.peer.v1", "::cluster::peer::proto")
        .message_attribute(".tessaridb.queues.v1.QueuePartition", "#[derive(PartialOrd, Ord)]")
        .compile_fds(files)?;
    Ok(())
}
