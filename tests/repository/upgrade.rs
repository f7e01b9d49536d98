//! `.ci/long upgrade` builds a broker with `tests/upgrade/example.patch`. This notices early when the patch is
//! outdated.

use std::path::Path;

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"))
}

#[test]
fn the_example_of_a_format_change_applies_to_the_tree() {
    let patch = read("tests/upgrade/example.patch");
    let diffs = Vec::from_iter(patch.split("\ndiff --git a/").skip(1));
    assert!(!diffs.is_empty(), "the patch changes no file");
    for diff in diffs {
        let (file, _) = diff.split_once(' ').expect("two names");
        let source = read(file);
        for hunk in diff.split("\n@@").skip(1) {
            let old_lines = hunk.lines().skip(1).filter_map(|line| line.strip_prefix([' ', '-']));
            let old_text = Vec::from_iter(old_lines).join("\n") + "\n";
            assert!(
                source.contains(&old_text),
                "{file} no longer has these lines. Update tests/upgrade/example.patch as its head says:\n{old_text}"
            );
        }
    }
}
