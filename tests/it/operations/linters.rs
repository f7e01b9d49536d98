//! `.ci/lint`, in a repository that has only the scripts of this test.

use harness::{install, paths};
use std::process::Command;

#[test]
#[ignore = "needs Python, Node.js, micromamba, git"]
fn a_fault_in_a_new_script_fails_ci_and_one_in_an_exempt_script_does_not() {
    let run = std::fs::read_to_string(paths::root().join(".ci/run")).unwrap();
    assert!(run.contains("\ntimed scripts .ci/lint\n"));
    let dir = tempfile::tempdir().unwrap();
    install::run(Command::new("git").args(["init", "--quiet"]).arg(dir.path()));
    install::run(
        Command::new("cp")
            .arg("-r")
            .arg(paths::root().join(".ci"))
            .arg(dir.path()),
    );
    let write = |files: &[(&str, &str)]| {
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
    };
    let lint = || {
        let mut command = Command::new(dir.path().join(".ci/lint"));
        let output = command
            .env("CARGO_TARGET_DIR", paths::cache().parent().unwrap())
            .output()
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8(text).unwrap())
    };
    let untyped_python = "def same(x):\n    return x\n";
    let untyped_javascript = "export const same = (x) => x;\n";
    write(&[
        ("deploy/first.py", "import os\n"),
        ("src/http/console/dom.js", untyped_javascript),
        ("src/http/console/new.js", "export { same } from './dom.js';\n"),
        ("tests/new.py", untyped_python),
        ("tests/new.mjs", untyped_javascript),
    ]);
    assert_eq!(lint(), (true, String::new()));
    write(&[
        ("tests/bad", "#!/bin/sh\necho $1\n"),
        ("tests/bad.py", "import os\n"),
        ("tests/bad.mjs", "unknown();\n"),
        ("examples/bad.py", untyped_python),
        ("src/http/console/bad.js", untyped_javascript),
    ]);
    let (passes, findings) = lint();
    assert!(!passes);
    for code in ["SC2086", "F401", "no-undef", "no-untyped-def", "TS7006"] {
        assert!(findings.contains(code), "{code}: {findings}");
    }
}
