//! No output lets a name or a record control a terminal.

use super::address;
use super::terminal::Terminal;
use harness::process::{Process, run};
use harness::wait::until_some;
use std::path::Path;

const HOSTILE: &str = "a\u{1b}[2J\u{9b}1m\u{7f}\u{202e}z";
const ESCAPED: &str = r"a\u001b[2J\u009b1m\u007f\u202ez";
/// Text that counts as printable in a record, and is therefore not shown in hexadecimal or Base64.
const REVERSED: &str = "b\u{202e}y";
const REVERSED_ESCAPED: &str = r"b\u202ey";

/// A node with the topic `t`, which has two records and a consumer group.
fn node(arguments: &[&str]) -> Process {
    let node = Process::start(&[&["--kafka-plain-names"], arguments].concat());
    node.script(&format!(
        "DEFINE TOPIC t; PRODUCE INTO t [{{ value: '{HOSTILE}' }}, {{ value: '{REVERSED}' }}]; \
         COMMIT GROUP '{HOSTILE}' ON t OFFSETS [[0, NONE, 1]]"
    ));
    node
}

#[track_caller]
fn assert_escaped(text: &str, escaped: &str) {
    let is_harmful = |c: char| c == '\u{202e}' || c.is_control() && !matches!(c, '\n' | '\t');
    assert!(text.contains(escaped) && !text.contains(is_harmful), "{text:?}");
}

/// What a command prints to pipes, and what it shows on a terminal.
fn outputs(node: &Process, arguments: &[&str]) -> [String; 2] {
    let at = address(node.http);
    let arguments = [arguments, &["--at", &at]].concat();
    let (_, out, errors) = run(&arguments, Path::new("."));
    [out + &errors, Terminal::start(&arguments).read_to_end()]
}

#[test]
fn commands_escape_names_on_a_terminal_and_in_a_pipe() {
    let node = node(&[]);
    let missing = format!("INFO FOR GROUP '{HOSTILE}?'");
    for arguments in [
        &["-e", "INFO FOR GROUPS", "--format", "table"][..],
        &["-e", "INFO FOR GROUPS", "--format", "tessariql"],
        &["-e", "INFO FOR GROUPS", "--format", "json"],
        &["-e", &missing],
        &["group", "list"],
        &["group", "list", "--format", "json"],
        &["topic", "describe", "t", "--format", "json"],
        &["bundle", "--output", "-"],
    ] {
        for output in outputs(&node, arguments) {
            assert_escaped(&output, ESCAPED);
        }
    }
    for output in outputs(
        &node,
        &["consume", "t", "--from-beginning", "--until-end", "--format", "json"],
    ) {
        assert_escaped(&output, REVERSED_ESCAPED);
    }
}

#[test]
fn raw_bytes_are_unchanged_except_on_a_terminal() {
    let node = node(&[]);
    for arguments in [
        &["-e", "READ FROM t", "--format", "raw"][..],
        &["consume", "t", "--from-beginning", "--until-end"],
    ] {
        let [piped, shown] = outputs(&node, arguments);
        assert_eq!(piped, format!("{HOSTILE}\n{REVERSED}\n"));
        assert_eq!(shown, format!("{ESCAPED}\n{REVERSED_ESCAPED}\n"));
    }
}

#[test]
fn escaped_json_and_tessariql_keep_their_values() {
    let node = node(&[]);
    let [json, _] = outputs(&node, &["-e", "INFO FOR GROUPS", "--format", "json"]);
    let groups: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(groups[0]["name"], HOSTILE);
    let [_, text] = outputs(&node, &["-e", "INFO FOR GROUPS", "--format", "tessariql"]);
    let groups = ql::parse_literal(&text).unwrap();
    assert_eq!(groups.items()[0].field("name").as_str(), Some(HOSTILE));
}

#[test]
fn http_responses_are_escaped() {
    let node = node(&[]);
    assert_escaped(&node.script("INFO FOR GROUPS"), ESCAPED);
    assert_escaped(&node.try_script(&format!("INFO FOR GROUP '{HOSTILE}?'")).1, ESCAPED);
    let with_group = |(_, metrics): (u16, String)| metrics.contains("group=").then_some(metrics);
    let metrics = until_some("the group's metrics", || node.get("/metrics").and_then(with_group));
    assert_escaped(&metrics, &ESCAPED.replace('\\', r"\\"));
}

#[test]
fn the_log_is_escaped() {
    for format in ["text", "json"] {
        let node = node(&["--log-format", format]);
        assert_escaped(&node.until_logged("COMMIT GROUP"), "202e");
    }
}
