//! Every test belongs to `.ci/run` or to `.ci/long`.
//!
//! `.ci/run` runs `cargo test` and the simulation. `.ci/long` runs the ignored tests through `tests/with-tools`, which
//! selects them by their marks. So a test is lost if it has an unknown mark, or if it is in a package that neither
//! script tests.

use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// The directories of the test targets in which `tests/with-tools` looks for marks.
const TARGETS_WITH_TOOLS: [&str; 2] = ["tests/it", "connect/tests/registry"];

pub fn read(file: impl AsRef<Path>) -> String {
    let file = Path::new(ROOT).join(file);
    std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// The Rust files below a directory, relative to the repository.
fn sources_in(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in Path::new(ROOT).join(directory).read_dir().expect("a directory") {
        let entry = entry.expect("an entry");
        let path = directory.join(entry.file_name());
        if entry.path().is_dir() {
            files.extend(sources_in(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

pub fn sources() -> impl Iterator<Item = PathBuf> {
    ["cluster", "connect", "proto", "src", "tests"]
        .map(Path::new)
        .into_iter()
        .flat_map(sources_in)
}

struct IgnoredTest {
    file: PathBuf,
    function: String,
    /// The reason in `#[ignore]`. It is empty if the attribute has none.
    mark: String,
}

impl IgnoredTest {
    fn all() -> Vec<Self> {
        let mut tests = Vec::new();
        for file in sources() {
            let text = read(&file);
            let mut lines = text.lines().map(str::trim);
            while let Some(attribute) = lines.find(|line| line.starts_with("#[ignore")) {
                let function = lines.find_map(|line| line.split_once("fn ")?.1.split('(').next());
                tests.push(Self {
                    file: file.clone(),
                    function: function.expect("a function").to_owned(),
                    mark: attribute.split('"').nth(1).unwrap_or_default().to_owned(),
                });
            }
        }
        assert!(tests.len() > 100, "{} ignored tests", tests.len());
        tests
    }

    /// The test's name for `tests/with-tools`, if it is in one of [`TARGETS_WITH_TOOLS`].
    fn name(&self) -> Option<String> {
        let file = TARGETS_WITH_TOOLS
            .iter()
            .find_map(|target| self.file.strip_prefix(target).ok())?;
        Some(
            file.with_extension("")
                .join(&self.function)
                .to_str()?
                .replace('/', "::"),
        )
    }
}

#[test]
fn a_script_runs_every_ignored_test() {
    let long = read(".ci/long");
    for call in ["step tests/with-tools\n", "step tests/with-tools --alone\n"] {
        assert!(long.contains(call), ".ci/long lacks {call}");
    }
    let script = read("tests/with-tools");
    let table = script.split("TOOLS='").nth(1).and_then(|rest| rest.split('\'').next());
    let tools = Vec::from_iter(
        table
            .expect("the tools")
            .lines()
            .filter_map(|row| row.split('|').next()),
    );
    let tests = IgnoredTest::all();
    let runs = |test: &IgnoredTest| {
        let mark = test.mark.strip_suffix("; alone").unwrap_or(&test.mark);
        if test.name().is_none() {
            // `cargo test --lib -- --ignored` covers the product's crates, and does not look for tools.
            test.mark == "slow" && !test.file.starts_with("tests")
        } else if let Some(needed) = mark.strip_prefix("needs ") {
            needed.split(", ").all(|tool| tools.contains(&tool))
        } else {
            let is_part_of = |whole: &IgnoredTest| mark == format!("a part of {}, which runs it", whole.function);
            mark == "slow" || tests.iter().any(is_part_of)
        }
    };
    let lost = Vec::from_iter(
        tests
            .iter()
            .filter(|test| !runs(test))
            .map(|test| (&test.file, &test.function)),
    );
    assert!(
        lost.is_empty(),
        "no script runs {lost:#?}: mark them as tests/with-tools says"
    );
}

#[test]
fn a_script_tests_every_package_that_has_tests() {
    let workspace = read("Cargo.toml");
    let it = read("tests/it/Cargo.toml");
    let long = read(".ci/long");
    let defaults = workspace
        .split("default-members = [")
        .nth(1)
        .and_then(|rest| rest.split(']').next());
    let defaults = defaults.expect("the default members");
    let is_test = |line: &str| line.trim() == "#[test]" || line.trim().starts_with("#[tokio::test");
    for file in sources().filter(|file| read(file).lines().any(is_test)) {
        let has_manifest = |directory: &&Path| Path::new(ROOT).join(directory).join("Cargo.toml").exists();
        let package = file.ancestors().find(has_manifest).expect("a package");
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        let is_default = name.is_empty() || package.starts_with("src") || defaults.contains(&format!("{package:?}"));
        let is_switched_off = read(package.join("Cargo.toml"))
            .split("\n[")
            .any(|table| table.starts_with("lib]") && table.contains("\ntest = false"));
        let is_named = it.contains(&format!("\npath = \"../{name}/")) || long.contains(&format!(" -p {name} "));
        assert!(
            (is_default && !is_switched_off) || is_named,
            "no script runs the tests in {}",
            file.display()
        );
    }
}

#[test]
fn the_short_run_includes_the_simulation() {
    assert!(read(".ci/run").contains(" cargo test --locked --test sim\n"));
}

#[test]
fn the_short_run_names_only_tests_that_it_can_run() {
    let tests = IgnoredTest::all();
    let names = Vec::from_iter(
        tests
            .iter()
            .filter(|test| !test.mark.ends_with("; alone"))
            .filter_map(IgnoredTest::name),
    );
    for line in read(".ci/short-tests").lines() {
        let is_known = line.is_empty() || line.starts_with('#') || names.iter().any(|name| name == line);
        assert!(
            is_known,
            ".ci/short-tests names {line}, which is no ignored test, or runs alone"
        );
    }
}

#[test]
fn the_promised_rust_version_is_the_one_that_ci_uses() {
    let pin = concat!("RUSTUP_TOOLCHAIN=", env!("CARGO_PKG_RUST_VERSION"), ".");
    assert!(
        read(".ci/common").contains(pin),
        "change rust-version in Cargo.toml together with .ci/common"
    );
}
