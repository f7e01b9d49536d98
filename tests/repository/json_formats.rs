//! Compares the types that are stored or exchanged as JSON, or as the number of a variant, with those of the last
//! release. "Compatibility checks" in docs/internals/formats.md says what to do if this fails.

mod schema;

use schema::{DERIVES, Schema, describe, has_word};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use storage::version::SUPPORTED_STORE_VERSION;

/// Files and directories without such types. `http` decodes the requests of clients, which have their own tests.
const SKIPPED: [&str; 5] = ["benches", "http", "registry", "testing", "tests"];

/// Adds the sources below `directory` that may have an encoded type.
fn find_sources(directory: &Path, sources: &mut Vec<String>) {
    for entry in directory.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        if SKIPPED.iter().any(|name| path.with_extension("").ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            find_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).expect("text");
            if DERIVES.iter().any(|name| source.contains(name)) {
                sources.push(source);
            }
        }
    }
}

/// One line for each change that the released build or this one could not read.
fn incompatible_changes(released: &Schema, current: &Schema, has_new_version: bool) -> Vec<String> {
    let before = BTreeMap::from_iter(released.iter().cloned());
    let now = BTreeMap::from_iter(current.iter().cloned());
    let mut changes = Vec::new();
    for (path, form) in released {
        match now.get(path) {
            None => changes.push(format!("{path} was removed or renamed")),
            Some(new) if new != form => changes.push(format!("{path} has changed from `{form}` to `{new}`")),
            Some(_) => {}
        }
    }
    for (path, form) in current.iter().filter(|(path, _)| !before.contains_key(path)) {
        if !has_new_version {
            changes.push(format!("{path} is new, and needs a new store version"));
        }
        let extends_released = path
            .split_once('.')
            .is_some_and(|(owner, _)| before.contains_key(owner));
        let is_optional = has_word(form, "default") && has_word(form, "skip_serializing_if");
        if extends_released && !is_optional {
            changes.push(format!(
                "{path} is new, and needs serde's `default` and `skip_serializing_if`"
            ));
        }
    }
    // The order decides between untagged variants, and members compare hashes of their encoded catalogs.
    let in_both = |schema: &Schema| {
        let mut entries = schema.clone();
        entries.retain(|(path, _)| before.contains_key(path) && now.contains_key(path));
        // The order of the types themselves does not matter.
        entries.sort_by_key(|(path, _)| path.split([':', '.']).next().map(str::to_owned));
        entries
    };
    let old_order = in_both(released).into_iter();
    let new_order = in_both(current);
    if let Some(((old, _), (new, _))) = old_order.zip(new_order).find(|(old, new)| old.0 != new.0) {
        changes.push(format!("{new} was moved before {old}"));
    }
    changes
}

#[test]
fn encoded_types_are_compatible_with_the_last_release() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    find_sources(&root.join("cluster"), &mut sources);
    find_sources(&root.join("src"), &mut sources);
    let current = describe(&sources);

    let schema_file = root.join("tests/data/formats/json.txt");
    let version_file = root.join("tests/data/formats/store-version");
    if std::env::var_os("RECORD_FORMATS").is_some() {
        let lines = Vec::from_iter(current.iter().map(|(path, form)| format!("{path} = {form}\n")));
        fs::write(&schema_file, lines.concat()).expect("a file");
        fs::write(&version_file, format!("{SUPPORTED_STORE_VERSION}\n")).expect("a file");
    }
    let mut released = Schema::new();
    for line in fs::read_to_string(schema_file).expect("a baseline").lines() {
        let (path, form) = line.split_once(" = ").expect("a path and its form");
        released.push((path.to_owned(), form.to_owned()));
    }
    let version = fs::read_to_string(version_file).expect("a baseline");
    let has_new_version = SUPPORTED_STORE_VERSION > version.trim().parse::<u32>().expect("a number");
    let changes = incompatible_changes(&released, &current, has_new_version).join("\n");
    assert!(changes.is_empty(), "see docs/internals/formats.md:\n{changes}");
}

const SAMPLE: &str = r#"
    type Size = u32;
    #[derive(Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Command { Define { is_new: bool, size: Size }, Drop(u64), Stop }
    #[derive(Deserialize)]
    struct Row { id: i64 }
    #[derive(strum::FromRepr)]
    enum Code { Read = 3 }
"#;

/// What the check reports after an edit of [`SAMPLE`]: without a new store version, and with one.
fn after_edit(from: &str, to: &str) -> [String; 2] {
    let released = describe(&[SAMPLE.to_owned()]);
    let current = describe(&[SAMPLE.replace(from, to)]);
    [false, true].map(|has_new_version| incompatible_changes(&released, &current, has_new_version).join("\n"))
}

#[test]
fn a_released_form_must_not_change_in_any_store_version() {
    for (from, to, expected) in [
        ("bool", "String", "Command::Define.is_new has changed"),
        ("is_new", "is_fresh", "Command::Define.is_new was removed"),
        (", Stop", "", "Command::Stop was removed"),
        ("(u64)", "(u64, u8)", "Command::Drop has changed"),
        ("snake_case", "camelCase", "Command has changed"),
        ("u32", "u8", "Size has changed"),
        ("= 3", "= 4", "Code::Read has changed"),
        ("Drop(u64), Stop", "Stop, Drop(u64)", "Command::Stop was moved"),
        ("i64", "i64, age: u8", "Row.age is new, and needs serde's"),
        (
            "i64",
            "i64, #[serde(default)] age: u8",
            "Row.age is new, and needs serde's",
        ),
    ] {
        for reported in after_edit(from, to) {
            assert!(reported.contains(expected), "{to}: {reported}");
        }
    }
}

#[test]
fn a_new_name_in_rust_is_compatible_if_serde_keeps_the_stored_name() {
    for (from, to) in [
        ("is_new", r#"#[serde(rename = "is_new")] is_fresh"#),
        ("Stop", r#"#[serde(rename = "stop")] Halt"#),
    ] {
        assert_eq!(after_edit(from, to), ["", ""]);
    }
}

#[test]
fn an_addition_needs_a_new_store_version() {
    let field = r#"i64, #[serde(default, skip_serializing_if = "is_default")] age: u8"#;
    for (from, to) in [("i64", field), ("Stop", "Pause { ms: u64 }, Stop")] {
        let [without_version, with_version] = after_edit(from, to);
        assert!(without_version.contains("needs a new store version"), "{to}");
        assert_eq!(with_version, "");
    }
}
