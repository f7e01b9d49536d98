//! Input as editors and Windows save it, and the lines of other tools.

use super::{command, fail, node, stored, succeed};
use harness::process::{Process, run};
use harness::wait::until;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

/// `text` with Windows line ends, a byte order mark and a blank last line: in UTF-8, and in UTF-16.
fn saved_forms(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{text}\n").replace('\n', "\r\n");
    let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into_bytes(), wide]
}

#[test]
fn produce_stores_the_same_records_however_the_file_was_saved() {
    let node = node();
    let json = "{\"key\":\"é\",\"value\":\"1\"}\n\n{\"key\":\"é\",\"value\":null}\n";
    for (flags, text) in [("-K : -Z", "é:1\né:\n"), ("--format json", json)] {
        for form in saved_forms(text) {
            let mut command = command(node.http, &format!("produce one {flags}"));
            let mut producer = command.stdin(Stdio::piped()).spawn().unwrap();
            producer.stdin.take().unwrap().write_all(&form).unwrap();
            assert!(producer.wait().unwrap().success(), "{flags}");
        }
    }
    assert_eq!(stored(&node, "one -K : --null <null>"), "é:1\né:<null>\n".repeat(4));
}

#[test]
fn blank_lines_count_in_the_numbers_of_lines() {
    let node = node();
    let errors = fail(node.http, "produce one -K :", "\na:1\n \n\nb\nc:3\n", "line 5: ");
    assert!(errors.contains("stored: lines 1 to 4;"), "{errors}");
    let refused = "{\"value\":\"2\"}\n\n{\"value\":\"3\",\"partition\":1}\n";
    fail(node.http, "produce one --format json", refused, "line 3: ");
    succeed(node.http, "produce one -K : -k k", "\n");
    assert_eq!(stored(&node, "one"), "1\n2\n\n");
}

#[test]
fn a_first_line_of_one_character_is_stored_at_once() {
    let node = node();
    let mut producer = command(node.http, "produce one").stdin(Stdio::piped()).spawn().unwrap();
    producer.stdin.as_mut().unwrap().write_all(b"a\n").unwrap();
    until("the line is stored", || stored(&node, "one") == "a\n");
    assert!(producer.wait().unwrap().success());
}

#[test]
fn keys_and_separators_are_read_as_in_kcat() {
    let node = node();
    succeed(node.http, "produce one -K : -Z", ":2\n");
    succeed(node.http, "produce one -K :", ":3\n");
    succeed(node.http, r"produce one -K \x1f", "k\x1f4\n");
    assert_eq!(stored(&node, r"one -K \x1F"), "null\x1f2\n\x1f3\nk\x1f4\n");
}

#[test]
fn a_tombstone_differs_from_an_empty_value_and_can_be_copied() {
    let node = node();
    succeed(node.http, "produce one -K :", "a:\n");
    succeed(node.http, "produce one -K : -Z", "b:\n");
    assert_eq!(succeed(node.http, "consume one --until-end", ""), "\nnull\n");
    succeed(
        node.http,
        "produce three -K : -Z",
        &succeed(node.http, "consume one -e -o 1 -K : --null=", ""),
    );
    assert_eq!(stored(&node, "three -K :"), "b:null\n");
}

#[test]
fn produce_takes_the_json_values_and_headers_of_the_connector() {
    let node = node();
    let lines = r#"{"key": "c-17", "value": {"total": 3.10}, "headers": [["a", "b"], ["c", null]]}
{"key": 17, "value": {"base64": "aGk="}, "headers": [{"key": "a", "value": "b"}]}
{"key": "", "value": {"base64": "aGk=", "n": [1]}}
"#;
    succeed(node.http, "produce one --format json", lines);
    assert_eq!(
        stored(&node, "one --print key,headers,value -K |"),
        "c-17|a=b,c=null|{\"total\": 3.10}\n17|a=b|hi\n||{\"base64\": \"aGk=\", \"n\": [1]}\n"
    );
    fail(
        node.http,
        "produce one --format json",
        r#"{"value": {"base64": "%"}}"#,
        "invalid base64",
    );
}

fn run_file(node: &Process, content: &[u8]) -> (Option<i32>, String, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    let at = format!("--at=localhost:{}", node.http);
    run(&[&at, "-f", file.path().to_str().unwrap()], Path::new("."))
}

#[test]
fn a_script_runs_the_same_however_it_was_saved() {
    let node = node();
    for form in saved_forms("CREATE one = { a: 'é\nb' }; -- a comment\n") {
        let (status, output, errors) = run_file(&node, &form);
        assert!(status == Some(0) && output.contains(r"'é\nb'"), "{output}{errors}");
    }
    let (status, _, errors) = run_file(&node, b"\nCREATE one = { a: '\xe9' }");
    assert!(status == Some(2) && errors.contains("line 2 is not UTF-8"), "{errors}");
}

#[test]
fn an_error_in_a_file_names_its_line() {
    let node = node();
    for wrong in [
        "DEFINE TOPIC",
        "DEFINE TOPIC one",
        "READ FROM missing",
        "READ FROM missing FOLLOW",
    ] {
        let script = format!("{}{wrong};\n", "INFO FOR STORE; -- é\n".repeat(36));
        let (status, _, errors) = run_file(&node, script.as_bytes());
        assert!(status == Some(1) && errors.starts_with("line 37: "), "{errors}");
        assert!(!errors.contains("(at "), "{errors}");
    }
}
