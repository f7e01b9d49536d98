//! Several members in `--at`, and the causes that errors name.

use harness::process::{Process, run};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::path::Path;

fn at(addresses: &str, command: &str) -> (Option<i32>, String, String) {
    run(
        &Vec::from_iter(command.split(' ').chain(["--at", addresses])),
        Path::new("."),
    )
}

#[test]
fn a_command_uses_any_member_that_responds() {
    let node = Process::start(&["--kafka-plain-names"]);
    // Like a frozen member, this port accepts connections and never responds.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = format!("127.0.0.1:1,{},127.0.0.1:{}", frozen.local_addr().unwrap(), node.http);
    for command in [
        "topic create t",
        "-e CREATE\tt={}",
        "produce t",
        "consume t --last 1",
        "status",
    ] {
        let (status, _, error) = at(&addresses, command);
        assert_eq!(status, Some(0), "{command}: {error}");
    }
    for command in ["ready", "advertise a:1", "form a=a:1"] {
        let (status, _, error) = at(&addresses, command);
        assert!(
            status == Some(2) && error.contains("a single HOST:PORT"),
            "{command}: {error}"
        );
    }
}

#[test]
fn an_error_of_the_network_names_its_cause() {
    // The kernel routes no TCP to a multicast address.
    let (status, _, error) = at("127.0.0.1:1,host.invalid:9080,224.0.0.1:9080", "topic list");
    assert_eq!(status, Some(2));
    for cause in [
        "127.0.0.1:1: nothing is listening",
        "host.invalid:9080: the host is not known",
        "224.0.0.1:9080: can't connect: Network is unreachable",
    ] {
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn an_error_has_its_details_in_fields() {
    let node = Process::start(&["--kafka-plain-names"]);
    node.script("DEFINE TOPIC t");
    let error = |script: &str| serde_json::from_str::<Value>(&node.try_script(script).1).unwrap();
    let expected = json!({
        "error": "record 2: the partition 1 of t does not exist (at 0..37)",
        "code": "invalid",
        "reason": "unknown_partition",
        "message": "the partition 1 of t does not exist",
        "record": 2,
        "statement": 0,
        "span": { "start": 0, "end": 37 },
    });
    assert_eq!(error("PRODUCE INTO t [{}, { partition: 1 }]"), expected);
    for (script, reason) in [
        ("READ FORM t", "syntax"),
        ("READ FROM other", "unknown_topic"),
        ("USE NAMESPACE other", "unknown_namespace"),
        ("INFO FOR GROUP 'g'", "unknown_group"),
        ("DEFINE TOPIC t", "already_exists"),
        ("BEGIN", "other"),
    ] {
        assert_eq!(error(script)["reason"], reason, "{script}");
    }
}
