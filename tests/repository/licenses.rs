//! Checks the licenses of all dependencies on Linux. Works offline.

use std::process::Command;

/// License ids that allow use in a product under the Apache License 2.0. Add one only after reading it.
const ALLOWED: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "LLVM-exception",
    "MIT",
    "MIT-0",
    "MPL-2.0+",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

#[test]
fn every_dependency_has_an_allowed_license() {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let arguments = ["metadata", "--format-version=1", "--locked", "--offline"];
    let platform = "--filter-platform=x86_64-unknown-linux-gnu";
    let output = Command::new(cargo)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(arguments)
        .arg(platform)
        .output()
        .expect("cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    assert!(packages.len() > 100, "{} packages", packages.len());
    for package in packages {
        let license = package["license"].as_str().unwrap_or_default();
        let words = license.split([' ', '/', '(', ')']).filter(|word| !word.is_empty());
        let mut ids = words.filter(|word| !["AND", "OR", "WITH"].contains(word)).peekable();
        assert!(
            ids.peek().is_some() && ids.all(|id| ALLOWED.contains(&id)),
            "{}: {license:?}",
            package["name"]
        );
    }
}
