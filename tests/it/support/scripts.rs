//! Assertions about the responses to scripts.

use harness::process::Process;
use harness::wait::eventually;

#[track_caller]
pub fn assert_says(node: &Process, script: &str, expected: &str) {
    let response = node.script(script);
    assert!(response.contains(expected), "{script}: {response}");
}

#[track_caller]
pub fn assert_fails(node: &Process, script: &str, why: &str) {
    let (status, response) = node.try_script(script);
    assert!(status != 200 && response.contains(why), "{script}: {status} {response}");
}

#[track_caller]
pub fn until_says(node: &Process, script: &str, expected: &str) {
    eventually(expected, || match node.ask(script) {
        Some((200, response)) if response.contains(expected) => Ok(()),
        other => Err(other),
    });
}
