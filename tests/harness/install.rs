//! Installs libraries and programs for the tests into target/, in pinned versions. Nothing is installed on the machine.
//!
//! A missing tool fails the test. `tests/with-tools` starts only the tests whose tools are present.

use crate::paths;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// A file in tests/clients.
pub fn program(name: &str) -> PathBuf {
    paths::root().join("tests/clients").join(name)
}

/// A Python interpreter with the clients of tests/clients/requirements.txt.
pub fn python() -> &'static Path {
    static PYTHON: LazyLock<PathBuf> = LazyLock::new(|| environment("clients", &program("requirements.txt")));
    &PYTHON
}

/// The Python interpreter of an environment with these requirements.
pub fn environment(name: &str, requirements: &Path) -> PathBuf {
    let python = |root: &Path| root.join("bin/python");
    python(&installed(name, &read(requirements), |root| {
        run(Command::new("python3").args(["-m", "venv"]).arg(root));
        run(Command::new(python(root))
            .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
            .args(["--no-deps", "-r"])
            .arg(requirements));
    }))
}

/// Java with its Kafka client on the class path. Add the program.
pub fn java() -> Command {
    java_with("java-clients", "java/pom.xml")
}

/// Java with the dependencies of a POM in tests/clients on its class path, tuned for a quick start.
pub fn java_with(name: &str, pom: &str) -> Command {
    let pom = program(pom);
    let jars = installed(name, &read(&pom), |root| {
        run(Command::new("mvn")
            .args(["-q", "-B", "-f"])
            .arg(&pom)
            .arg("dependency:copy-dependencies")
            .arg(format!("-DoutputDirectory={}", root.display())));
    });
    let mut command = Command::new("java");
    command
        .args(["-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(jars.join("*"));
    command
}

/// A directory whose `node_modules` has one npm package, given as `name@version`.
pub fn npm_package(package: &str) -> PathBuf {
    installed("npm", package, |root| {
        run(Command::new("npm")
            .args(["install", "--no-audit", "--no-fund", "--prefix"])
            .arg(root)
            .arg(package));
    })
}

/// A directory with the files of these Debian packages, in the versions of the machine's Debian release.
pub fn unpacked(packages: &[&str]) -> PathBuf {
    installed(packages[0], &packages.join(" "), |root| {
        run(Command::new("apt-get").arg("download").args(packages).current_dir(root));
        let files: Vec<_> = std::fs::read_dir(root).expect("a directory").collect();
        for file in files {
            run(Command::new("dpkg")
                .arg("-x")
                .arg(file.expect("a file").path())
                .arg(root));
        }
    })
}

/// A directory that `install` has filled, once for each value of `pins`. An interrupted installation starts again with
/// an empty directory.
pub fn installed(name: &str, pins: &str, install: impl FnOnce(&Path)) -> PathBuf {
    assert!(
        std::env::args().any(|argument| argument == "--ignored" || argument == "--include-ignored"),
        "plain `cargo test` installs nothing: mark this test with #[ignore = \"needs ..\"], as tests/with-tools says"
    );
    let mut hasher = DefaultHasher::new();
    pins.hash(&mut hasher);
    let root = paths::cache().join(format!("{name}-{:016x}", hasher.finish()));
    std::fs::create_dir_all(paths::cache()).expect("target/tmp");
    // Another test may be installing it.
    let lock = File::create(root.with_extension("lock")).expect("a lock file");
    lock.lock().expect("the lock");
    let complete = root.join("complete");
    if !complete.exists() {
        if root.exists() {
            std::fs::remove_dir_all(&root).expect("an incomplete installation");
        }
        std::fs::create_dir(&root).expect("an empty directory");
        install(&root);
        File::create(complete).expect("a mark");
    }
    root
}

fn read(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// The directory with the programs of a pinned package from conda-forge.
pub fn conda_package(name: &str, package: &str) -> PathBuf {
    let root = installed(name, package, |root| {
        run(Command::new("micromamba")
            .args([
                "create",
                "--yes",
                "--quiet",
                "--channel",
                "conda-forge",
                package,
                "--prefix",
            ])
            .arg(root.join("env")));
    });
    root.join("env/bin")
}

/// Runs a command. A failure fails the test.
pub fn run(command: &mut Command) {
    let out = command
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        out.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&out.stderr)
    );
}

/// Compiles a C file, whose path is relative to the repository, into a library for `LD_PRELOAD` in `dir`.
pub fn preload_library(source: &str, dir: &Path) -> PathBuf {
    let library = dir.join("preload.so");
    run(Command::new("cc")
        .args(["-std=c23", "-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(paths::root().join(source)));
    library
}
