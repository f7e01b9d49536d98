//! Generates the Protobuf types for transfers of partition logs from `proto/`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../proto/tessaridb/log");
    let files = protox::compile(["tessaridb/log/v1/transfer.proto"], ["../../proto"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}
