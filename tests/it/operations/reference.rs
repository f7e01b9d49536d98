//! Generates the lists in docs/reference/ from the code, and checks that the pages have them.
//!
//! With the variable `RENEW_PAGES`, the tests write the pages instead.

mod flags;
mod metrics;

use crate::support::docs::{page, sections};
use differential::allowed;
use harness::paths;
use kafka::{Api, TABLE};
use kafka_protocol::messages::ApiKey;
use std::collections::BTreeSet;
use std::process::Command;

const BEGIN: &str = "<!-- Generated from the code. CONTRIBUTING.md says how to renew this part. -->\n\n";
const END: &str = "\n<!-- End of the generated part. -->";

/// Fails unless the page `name` in docs/ has the text `expected`.
fn check_page(name: &str, expected: &str) {
    if std::env::var_os("RENEW_PAGES").is_some() {
        std::fs::write(paths::root().join("docs").join(name), expected).expect("a page");
    }
    let kept = page(name);
    let difference = kept.lines().zip(expected.lines()).find(|(old, new)| old != new);
    assert!(
        kept == expected,
        "docs/{name} is out of date: run `RENEW_PAGES=1 cargo test --test it operations::reference`\n{difference:#?}"
    );
}

/// Fails unless the generated parts of the page `name` are `parts`. The rest of the page is written by hand.
fn check_parts(name: &str, parts: &[String]) {
    let kept = page(name);
    let pieces = Vec::from_iter(kept.split(BEGIN));
    assert_eq!(pieces.len() - 1, parts.len(), "the generated parts of {name}");
    let mut expected = pieces[0].to_owned();
    for (piece, part) in pieces[1..].iter().zip(parts) {
        let (_, rest) = piece.split_once(END).expect("the end of a generated part");
        expected.extend([BEGIN, part, END, rest]);
    }
    check_page(name, &expected);
}

/// A Markdown table.
fn table<const COLUMNS: usize>(head: [&str; COLUMNS], rows: impl IntoIterator<Item = [String; COLUMNS]>) -> String {
    let line = |cells: String| format!("| {cells} |\n").replace("|  ", "| ");
    let mut text = line(head.join(" | ")) + &"|---".repeat(COLUMNS) + "|\n";
    text.extend(rows.into_iter().map(|row| line(row.join(" | "))));
    text
}

/// The texts in backticks, separated by commas.
fn code_list(texts: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    Vec::from_iter(texts.into_iter().map(|text| format!("`{text}`"))).join(", ")
}

#[test]
fn the_differences_from_kafka_are_current() {
    let rows = allowed::rows().expect("the differences");
    check_page("reference/compatibility.md", &allowed::document(&rows));
}

#[test]
fn the_kafka_requests_are_current() {
    const PAGE: &str = "reference/kafka-requests.md";
    let rows = TABLE.iter().map(|api| {
        let versions = if api.decoded_from == api.max {
            api.max.to_string()
        } else {
            format!("{}–{}", api.decoded_from, api.max)
        };
        [format!("{:?}", api.key), (api.key as i16).to_string(), versions]
    });
    check_parts(PAGE, &[table(["request", "key", "versions"], rows)]);

    let text = page(PAGE);
    let (_, section) = sections(&text)
        .find(|(title, _)| *title == "Not served")
        .expect("a section");
    let first_cells = section.lines().filter_map(|row| row.split('|').nth(1));
    let listed = BTreeSet::from_iter(first_cells.flat_map(|cell| cell.split([' ', ','])));
    for key in ApiKey::iter() {
        let is_listed = listed.contains(format!("{key:?}").as_str());
        assert_eq!(is_listed, Api::of(key as i16).is_none(), "{key:?} under \"Not served\"");
    }
}

#[test]
fn the_settings_are_current_and_name_every_variable() {
    const PAGE: &str = "reference/settings.md";
    // `export` has no flags but those that the commands share.
    let [shared, connector] = [&["export"][..], &["connect", "run"]].map(flags::of_command);
    check_parts(PAGE, &[flags::of_node(), shared, connector]);

    let mut grep = Command::new("grep");
    grep.args(["-rhoE", "--include=*.rs", r#""TESSARIDB_[A-Z0-9_]*[A-Z0-9]""#]);
    grep.args(["src", "cluster", "connect/src"]).current_dir(paths::root());
    let literals = String::from_utf8(grep.output().expect("grep runs").stdout).expect("UTF-8");
    assert!(literals.contains("TESSARIDB_PASSWORD"), "{literals}");
    let text = page(PAGE);
    for variable in literals.replace('"', "`").lines() {
        assert!(text.contains(variable), "docs/{PAGE} lacks {variable}");
    }
}

#[test]
fn the_metrics_are_current() {
    check_parts("reference/metrics.md", &[metrics::of_node_and_connector()]);
}
