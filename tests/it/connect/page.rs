//! Follows the steps in docs/connect.md.

use crate::support::docs::{code, page, sections};
use crate::support::paths;
use crate::support::program::Program;
use std::process::Command;

/// Runs the commands unchanged, in their own network namespace, because the page uses fixed ports.
#[test]
#[ignore = "needs Python, user namespaces"]
fn the_first_event_is_handled_as_the_page_says() {
    let page = page("connect.md");
    let (_, section) = sections(&page)
        .find(|(title, _)| *title == "Your first event")
        .expect("the section");
    let (script, expected) = (code(section, "sh"), code(section, "text"));
    let expected: Vec<&str> = expected.lines().collect();
    assert_eq!(expected.len(), 2, "{expected:?}");

    let folder = tempfile::tempdir().expect("a temporary folder");
    let programs = paths::broker().parent().expect("a folder");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("PATH"));
    let mut newcomer = Program::start(
        Command::new("unshare")
            .args(["--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"])
            .args(["bash", "-ec"])
            .arg(format!("exec 2>&1\nip link set lo up\n{script}"))
            .current_dir(folder.path())
            .env("PATH", path),
    );
    newcomer.until_all(&expected);
}
