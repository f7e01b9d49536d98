//! The version and the commit that `--version` prints.
//!
//! They come from a procedural macro, to keep rebuilds small. If a library held the commit in a constant, each new
//! commit would rebuild all crates that depend on it. A macro is evaluated in the crate that calls it. Only the two
//! `main.rs` files call this one, so a new commit rebuilds nothing else.

mod commit;

use commit::Commit;
use proc_macro::TokenStream;
use std::path::PathBuf;

/// The environment variable that gives the Git commit when the build has no Git repository, as in `docker build`.
const VARIABLE: &str = "TESSARIDB_COMMIT";

/// Expands to the version and the commit, as a `&'static str` such as `0.1.0 (0123456789ab)`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the compiler"));
    let root = package.ancestors().find(|path| path.join("Cargo.lock").exists());
    let given = std::env::var(VARIABLE).unwrap_or_default();
    let Commit { name, inputs } = Commit::of(root.unwrap_or(&package), &given);
    // Emit unused constants that include the environment variable and the files that identify the commit. Cargo then
    // recompiles the calling crate when one of them changes. The constants take no space in the binary.
    let mut watched = format!("const _: Option<&str> = option_env!({VARIABLE:?});");
    for input in inputs {
        watched += &format!("const _: &[u8] = include_bytes!({input:?});");
    }
    let code = format!(r#"{{ {watched} concat!(env!("CARGO_PKG_VERSION"), " (", {name:?}, ")") }}"#);
    code.parse().expect("an expression")
}
