//! Warns if librdkafka was built without the patch in `.cargo/librdkafka.mk`.

use std::path::Path;

fn main() {
    // Cargo also reruns this script whenever librdkafka is rebuilt, so the check below stays current.
    println!("cargo::rerun-if-changed=build.rs");
    let root = std::env::var_os("DEP_RDKAFKA_ROOT");
    if !root.is_some_and(|root| Path::new(&root).join("src/rdkafka_offset.patched").exists()) {
        println!(
            "cargo::warning=librdkafka lacks its patch, so the connector can deadlock during a failover. Run \
             `cargo clean`, and build from inside the source tree, in a path without spaces"
        );
    }
}
