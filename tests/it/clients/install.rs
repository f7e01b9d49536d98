//! Installs the stock clients, once per set of pinned versions.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

const REQUIREMENTS: &str = include_str!("../../clients/requirements.txt");
const KCAT: &str = "kcat=1.7.1-2";

pub fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(name)
}

/// A Python interpreter with the clients of requirements.txt.
pub fn python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| environment("clients", REQUIREMENTS, &program("requirements.txt")))
}

/// A Python interpreter of an environment in target/ with these requirements. Installed once per set of pinned
/// versions.
pub(crate) fn environment(name: &str, requirements: &str, file: &Path) -> PathBuf {
    let mut pins = DefaultHasher::new();
    requirements.hash(&mut pins);
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{:016x}", pins.finish()));
    let (done, python) = (root.join("complete"), root.join("bin/python"));
    std::fs::create_dir_all(env!("CARGO_TARGET_TMPDIR")).expect("target/tmp");
    // Another test process may be installing it.
    let lock = File::create(root.with_extension("lock")).expect("a lock file");
    lock.lock().expect("the lock");
    if !done.exists() {
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&root));
        run(Command::new(&python)
            .args([
                "-m",
                "pip",
                "install",
                "--quiet",
                "--disable-pip-version-check",
                "--no-deps",
                "-r",
            ])
            .arg(file));
        File::create(&done).expect("a mark");
    }
    python
}

/// Java with its Kafka client on the class path; add the program. `None` if Java 17 or, the first time, Maven is
/// missing. Both are required if `CI` is set.
pub fn java() -> Option<Command> {
    static CLASSES: OnceLock<Option<PathBuf>> = OnceLock::new();
    let classes = CLASSES.get_or_init(|| class_path("java-clients", "java/pom.xml"));
    classes.as_deref().map(java_with)
}

/// The class path with the dependencies of a POM in tests/clients, installed in target/. `None` as for [`java`].
pub(crate) fn class_path(name: &str, pom: &str) -> Option<PathBuf> {
    let pom = program(pom);
    let mut pins = DefaultHasher::new();
    std::fs::read_to_string(&pom).expect("a POM").hash(&mut pins);
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{:016x}", pins.finish()));
    let done = root.join("complete");
    std::fs::create_dir_all(env!("CARGO_TARGET_TMPDIR")).expect("target/tmp");
    let lock = File::create(root.with_extension("lock")).expect("a lock file");
    lock.lock().expect("the lock");
    let runs = |program: &str| quiet(Command::new(program).arg("-version"));
    if !runs("java") || !(done.exists() || runs("mvn")) {
        assert!(std::env::var_os("CI").is_none(), "Java or Maven is missing");
        eprintln!("Java or Maven is missing: with Java 17 and Maven the tests use Java's client, too");
        return None;
    }
    if !done.exists() {
        run(Command::new("mvn")
            .args(["-q", "-B", "-f"])
            .arg(pom)
            .arg("dependency:copy-dependencies")
            .arg(format!("-DoutputDirectory={}", root.display())));
        File::create(&done).expect("a mark");
    }
    Some(root.join("*"))
}

/// Java with this class path, tuned for a quick start.
pub(crate) fn java_with(classes: &Path) -> Command {
    let mut command = Command::new("java");
    command
        .args(["-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(classes);
    command
}

/// Whether kcat is available, as [`debian`] says.
pub fn kcat() -> bool {
    static RUNS: OnceLock<bool> = OnceLock::new();
    *RUNS.get_or_init(|| debian("kcat", "-V", KCAT))
}

/// The folder with these Debian packages, unpacked in target/. Nothing is installed on the machine. The versions are
/// those of its Debian release. `None` if the packages are not available; they are required if `CI` is set.
///
/// `runs` tells whether the program in the folder works.
pub(crate) fn unpacked(name: &str, packages: &[&str], runs: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&root).expect("target/tmp");
    let lock = File::create(root.with_extension("lock")).expect("a lock file");
    lock.lock().expect("the lock");
    let fetched = || unpack(&root, packages) && runs(&root);
    // The package lists may be missing or outdated.
    let found = runs(&root) || fetched() || quiet(Command::new("apt-get").arg("update")) && fetched();
    assert!(
        found || std::env::var_os("CI").is_none(),
        "{name} is missing and could not be fetched"
    );
    if !found {
        eprintln!("{name} is missing: `apt-get download {name}` is what the tests use");
    }
    found.then_some(root)
}

fn unpack(root: &Path, packages: &[&str]) -> bool {
    let mut download = Command::new("apt-get");
    if !quiet(download.arg("download").args(packages).current_dir(root)) {
        return false;
    }
    let files = std::fs::read_dir(root).expect("a folder").flatten();
    files
        .map(|file| file.path())
        .filter(|path| path.extension().is_some_and(|e| e == "deb"))
        .all(|path| quiet(Command::new("dpkg").arg("-x").arg(path).arg(root)))
}

/// Whether a program is available. Installs Debian's package if possible. Required if `CI` is set.
pub(crate) fn debian(program: &str, version: &str, package: &str) -> bool {
    let runs = || quiet(Command::new(program).arg(version));
    // SAFETY: a system call without arguments.
    let root = unsafe { libc::geteuid() } == 0;
    if !runs() && root {
        let apt = |arguments: &[&str]| {
            quiet(
                Command::new("apt-get")
                    .args(arguments)
                    .env("DEBIAN_FRONTEND", "noninteractive"),
            )
        };
        let install = ["install", "-y", "--no-install-recommends", package];
        // The package lists may be missing or outdated.
        let _ = apt(&install) || (apt(&["update"]) && apt(&install));
    }
    let runs = runs();
    assert!(
        runs || std::env::var_os("CI").is_none(),
        "{program} is missing and could not be installed"
    );
    if !runs {
        eprintln!("{program} is missing: `apt-get install {program}` lets the tests use it");
    }
    runs
}

pub(crate) fn run(command: &mut Command) {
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

/// Runs a command without its output. Returns whether it succeeded.
pub(crate) fn quiet(command: &mut Command) -> bool {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}
