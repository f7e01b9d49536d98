//! Assertions about the answers to scripts.

use harness::process::Process;
use harness::wait::eventually;

#[track_caller]
pub fn assert_says(node: &Process, script: &str, expected: &str) {
    let answer = node.script(script);
    assert!(answer.contains(expected), "{script}: {answer}");
}

#[track_caller]
pub fn assert_fails(node: &Process, script: &str, why: &str) {
    let (status, answer) = node.try_script(script);
    assert!(status != 200 && answer.contains(why), "{script}: {status} {answer}");
}

#[track_caller]
pub fn until_says(node: &Process, script: &str, expected: &str) {
    eventually(expected, || match node.ask(script) {
        Some((200, answer)) if answer.contains(expected) => Ok(()),
        other => Err(other),
    });
}
