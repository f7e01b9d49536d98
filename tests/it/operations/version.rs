//! The commit in `--version`.

// A crate of macros cannot export anything else.
#[path = "../../../src/version/commit.rs"]
mod commit;

use commit::Commit;
use harness::paths;
use std::fs;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

fn git(root: &Path, line: &str) -> String {
    let line = format!("-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false {line}");
    commit::git(root, &Vec::from_iter(line.split(' '))).unwrap_or_else(|| panic!("git {line} has failed"))
}

fn head(root: &Path) -> String {
    git(root, "rev-parse --short=12 HEAD")
}

fn repository() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let attributes = "src/version/.gitattributes";
    fs::create_dir_all(root.join("src/version")).unwrap();
    fs::copy(paths::root().join(attributes), root.join(attributes)).unwrap();
    fs::write(root.join("src/version/exported-commit"), "$Format:%H$\n").unwrap();
    fs::write(root.join("src/main.rs"), "").unwrap();
    for line in ["init", "add .", "commit -m first"] {
        git(root, line);
    }
    directory
}

#[test]
fn both_programs_print_their_version_and_commit() {
    let connector = paths::broker().with_file_name("tessaridb-connect");
    for (program, name) in [
        (paths::broker(), "tessaridb"),
        (connector.as_path(), "tessaridb connect"),
    ] {
        let output = Command::new(program).arg("--version").output().unwrap();
        let line = String::from_utf8(output.stdout).unwrap();
        let start = format!("{name} {} (", env!("CARGO_PKG_VERSION"));
        assert!(line.starts_with(&start) && line.ends_with(")\n"), "{line}");
    }
}

#[test]
#[ignore = "needs git"]
fn each_move_to_another_commit_changes_a_file_that_cargo_watches() {
    let directory = repository();
    let root = directory.path();
    let assert_noticed = |root: &Path, line: &str| {
        let inputs = Commit::of(root, "").inputs;
        let contents = || Vec::from_iter(inputs.iter().map(|file| fs::read(file).ok()));
        let before = contents();
        git(root, line);
        assert_ne!(contents(), before, "{line}");
        assert_eq!(Commit::of(root, "outdated").name, head(root), "{line}");
    };
    assert_noticed(root, "commit --allow-empty -m second");
    git(root, "pack-refs --all");
    assert_noticed(root, "commit --allow-empty -m packed");
    assert_noticed(root, "checkout HEAD~");
    assert_noticed(root, "commit --allow-empty -m detached");
    git(root, "worktree add linked");
    assert_noticed(&root.join("linked"), "commit --allow-empty -m linked");
}

#[test]
#[ignore = "needs git"]
fn changed_sources_are_marked_as_modified() {
    let directory = repository();
    let root = directory.path();
    fs::write(root.join("src/main.rs"), "fn main() {}").unwrap();
    assert_eq!(Commit::of(root, "").name, head(root) + "-modified");
}

#[test]
#[ignore = "needs git"]
fn sources_without_a_repository_never_take_the_commit_of_one_around_them() {
    let directory = repository();
    let root = directory.path();
    let exported = head(root);
    git(root, "archive --prefix=exported/ --output=sources.tar HEAD");
    let unpacked = Command::new("tar")
        .current_dir(root)
        .args(["-xf", "sources.tar"])
        .status();
    assert!(unpacked.unwrap().success());
    git(root, "commit --allow-empty -m later");
    assert_eq!(Commit::of(&root.join("exported"), "outdated").name, exported);

    git(root, "checkout-index --all --prefix=copied/");
    assert_eq!(Commit::of(&root.join("copied"), "").name, "unknown commit");
    assert_eq!(Commit::of(&root.join("copied"), "given").name, "given");
}
