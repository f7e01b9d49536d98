//! Rules of style that neither rustfmt nor Clippy checks.

use crate::ci::{read, sources};
use proc_macro2::{TokenStream, TokenTree};

/// Words that names must not contain, each with the standard term. Words that also have a proper use, such as
/// "position" and "copy", are left to the review.
const BANNED: &[(&str, &str)] = &[
    ("answer", "response, or result if nothing is sent"),
    ("answered", "responded"),
    ("unanswered", "in flight"),
    ("folder", "data directory, or directory"),
    ("home", "group scope"),
    ("mend", "repair"),
    ("mover", "migrator"),
    ("pace", "throttle, or interval"),
    ("rights", "permissions"),
    ("room", "capacity"),
    ("sign_in", "authentication"),
    ("signed_in", "authenticated"),
    ("slip", "operator error"),
    ("sound", "intact, or healthy"),
    ("upkeep", "maintenance"),
];

/// Names in which "home" is a directory.
const ALLOWED: &[&str] = &["home", "_home", "home_dir", "kafka_home"];

/// The limit in rustfmt.toml. rustfmt does not apply it to strings, comments and macros, and leaves a statement with a
/// longer line unformatted.
const MAX_COLUMNS: usize = 120;

/// The standard term for the first banned word in a name, which may be in any case style.
fn replacement(name: &str) -> Option<&'static str> {
    let mut words = String::from("_");
    for character in name.chars() {
        if character.is_uppercase() && name.contains(char::is_lowercase) {
            words.push('_');
        }
        words.push(character.to_ascii_lowercase());
    }
    words.push('_');
    let is_used = |word: &str| words.contains(&format!("_{word}_")) || words.contains(&format!("_{word}s_"));
    let banned = BANNED.iter().find(|(word, _)| is_used(word));
    banned.filter(|_| !ALLOWED.contains(&name)).map(|(_, term)| *term)
}

fn identifiers(tokens: TokenStream, found: &mut Vec<String>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => identifiers(group.stream(), found),
            TokenTree::Ident(name) => found.push(name.to_string()),
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
}

/// The lines that are too long, although they could be wrapped. Diagrams, tables and raw strings cannot.
fn long_lines(source: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut is_in_diagram = false;
    let mut is_in_raw_string = false;
    for (number, line) in (1..).zip(source.lines()) {
        let comment = line.trim_start().strip_prefix("//");
        let comment = comment.map_or("", |text| text.trim_start_matches(['/', '!', ' ']));
        is_in_diagram ^= comment.starts_with("```");
        is_in_raw_string |= line.contains("r#\"");
        let can_wrap = !is_in_diagram && !is_in_raw_string && !comment.starts_with('|');
        if can_wrap && line.chars().count() > MAX_COLUMNS {
            found.push(number);
        }
        is_in_raw_string &= !line.contains("\"#");
    }
    found
}

#[test]
fn names_use_the_standard_terms() {
    let mut faults = Vec::new();
    for file in sources() {
        let mut names = Vec::from_iter(file.with_extension("").iter().map(|part| part.display().to_string()));
        identifiers(read(&file).parse().expect("valid Rust"), &mut names);
        names.sort();
        names.dedup();
        for name in names {
            faults.extend(replacement(&name).map(|term| format!("{}: {name}: say {term}", file.display())));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_banned_word_is_found_in_every_case_style_but_not_inside_another_word() {
    for name in ["PeerAnswer", "MAX_SIGN_INS", "SignIn", "read_answers", "folder"] {
        assert!(replacement(name).is_some(), "{name}");
    }
    for name in ["headroom", "DiskSpace", "assign_index", "kafka_home"] {
        assert_eq!(replacement(name), None, "{name}");
    }
}

#[test]
fn lines_fit_the_width() {
    assert_eq!(long_lines(&format!("\n// {:121}", "")), [2]);
    let mut faults = Vec::new();
    for file in sources() {
        let lines = long_lines(&read(&file));
        faults.extend(lines.iter().map(|line| format!("{}:{line}", file.display())));
    }
    assert!(faults.is_empty(), "over {MAX_COLUMNS} columns:\n{}", faults.join("\n"));
}
