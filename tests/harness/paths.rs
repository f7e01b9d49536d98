//! Where the sources and the programs under test are.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The top directory of the repository.
pub fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("tests/harness")
}

/// The program `tessaridb`, with `tessaridb-connect` beside it. `TESSARIDB_UNDER_TEST` names another build of it.
///
/// Cargo builds a program with the integration tests of its own package. So select tests with `--test it`, which
/// names those, too. `-p it` would leave the programs as they are.
pub fn broker() -> &'static Path {
    static BROKER: LazyLock<PathBuf> = LazyLock::new(|| {
        let broker = std::env::var_os("TESSARIDB_UNDER_TEST").map_or_else(testing_broker, PathBuf::from);
        assert!(
            broker.is_file(),
            "{} is missing: run `cargo test --test it`",
            broker.display()
        );
        broker
    });
    &BROKER
}

/// The program `tessaridb` that cargo has built with these tests. Unlike other builds, it has the feature `testing`.
pub fn testing_broker() -> PathBuf {
    profile_directory().join("tessaridb")
}

/// Where tests keep what they install: `tmp` in cargo's target directory.
pub fn cache() -> PathBuf {
    profile_directory().with_file_name("tmp")
}

/// The directory of this binary's profile, such as `target/debug`. Cargo does not promise how deep below it a test's
/// binary lies, so this looks for cargo's lock file.
fn profile_directory() -> PathBuf {
    let tests = std::env::current_exe().expect("this binary");
    let profile = tests.ancestors().find(|path| path.join(".cargo-lock").exists());
    profile.expect("a directory of cargo above this binary").to_owned()
}
