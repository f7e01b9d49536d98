//! Applies `patches/` to librdkafka, however the connector is built.
//!
//! The crate rdkafka-sys has built the unchanged library, and can't be told to patch it. So this compiles each patched
//! file again. These objects are always linked, and define all symbols of their originals, which the linker therefore
//! never takes from the library. A program gets the patches if it links this crate.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

/// Each patch, and the file that it changes. No two may change the same file.
const PATCHES: [(&str, &str); 4] = [
    ("batch-by-batch", "rdkafka_msgset_reader.c"),
    ("failover-deadlock", "rdkafka_offset.c"),
    ("header-name-size", "rdkafka_header.c"),
    ("no-cleanup-at-exit", "rdkafka_ssl.c"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=patches");
    if fs::read_dir("patches")?.count() != PATCHES.len() {
        return Err("PATCHES in build.rs must list each file of patches/".into());
    }
    let root = env::var_os("DEP_RDKAFKA_ROOT").ok_or("the connector needs the librdkafka that rdkafka-sys builds")?;
    let root = PathBuf::from(root);
    let config = fs::read_to_string(root.join("Makefile.config"))?;
    let flags = config.lines().filter_map(|line| line.strip_prefix("CFLAGS+="));
    let mut build = cc::Build::new();
    build.include(root.join("src")).warnings(false);
    build.flags(flags.flat_map(str::split_whitespace));
    build.link_lib_modifier("+whole-archive");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    for (name, file) in PATCHES {
        let patch = fs::read_to_string(format!("patches/{name}.patch"))?;
        let original = fs::read_to_string(root.join("src").join(file))?;
        let patched = diffy::apply(&original, &diffy::Patch::from_str(&patch)?);
        fs::write(
            out.join(file),
            patched.map_err(|error| format!("{name}.patch: {error}"))?,
        )?;
        build.file(out.join(file));
    }
    Ok(build.try_compile("rdkafka-patches")?)
}
