//! Assertions about the responses to scripts.

use harness::info::{Health, Problem};
use harness::process::Process;
use harness::wait::{TIMEOUT, eventually, poll};
use std::thread::sleep;
use std::time::Duration;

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

/// Waits until health reports a problem whose description contains `what`, and whose advice contains `advice`.
#[track_caller]
pub fn until_advises(node: &Process, what: &str, advice: &str) {
    let matches = |problem: &Problem| problem.what.contains(what) && problem.advice.contains(advice);
    eventually(&format!("{what}: {advice}"), || {
        match node.api().value::<Health>("INFO FOR HEALTH") {
            Ok(health) if health.problems.iter().any(matches) => Ok(()),
            other => Err(other),
        }
    });
}

/// Waits until health reports an operation without progress, which takes five minutes.
#[track_caller]
pub fn until_stuck(node: &Process) {
    let health = poll(8 * TIMEOUT, || match node.ask("INFO FOR HEALTH") {
        Some((200, health)) if health.contains("has made no progress") => Ok(()),
        other => {
            sleep(Duration::from_secs(1));
            Err(other)
        }
    });
    health.expect("a stuck operation");
}
