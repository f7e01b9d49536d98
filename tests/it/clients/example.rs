//! The examples in the README: the commands of its first screen, the first produce and consume of a client, and the
//! same records in TessariQL.

use harness::install;
use harness::paths;
use harness::process::Process;
use harness::program::piped;
use std::collections::BTreeSet;
use std::process::Command;

#[test]
fn the_commands_of_the_first_screen_write_a_record_and_read_it_back() {
    let readme = std::fs::read_to_string(paths::root().join("README.md")).expect("the README");
    let mut blocks = readme.split("```sh\n").filter_map(|rest| rest.split_once("```"));
    let (commands, _) = blocks
        .find(|(text, _)| text.contains("tessaridb produce"))
        .expect("a block");
    let node = Process::start(&["--kafka-plain-names", "--kafka-auto-create"]);
    let mut shell = Command::new("sh");
    shell
        .args(["-e", "-c", &commands.replace("tessaridb ", "\"$0\" ")])
        .arg(paths::broker());
    shell.env("TESSARIDB_AT", format!("127.0.0.1:{}", node.http));
    assert_eq!(piped(&mut shell, b""), b"greetings: created\nhello\n");
}

#[test]
#[ignore = "needs Python"]
fn the_first_produce_and_consume_print_what_the_readme_shows() {
    let root = paths::root();
    let readme = std::fs::read_to_string(root.join("README.md")).expect("the README");
    let shown = readme
        .split_once("```text\n")
        .and_then(|(_, rest)| rest.split_once("```"))
        .expect("a text block")
        .0;

    let node = Process::with_database();
    node.script("DEFINE TOPIC shop.orders.payments PARTITIONS 3 BY customer");
    let mut first = Command::new(install::python());
    first.arg(root.join("deploy/first.py")).arg(node.bootstrap());
    let out = String::from_utf8(piped(&mut first, b"")).expect("UTF-8");
    // The order of partitions is arbitrary.
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!(lines(&out), lines(shown));

    let read = node.script("READ FROM shop.orders.payments PARTITION 1 LIMIT 1");
    for part in [
        "position: 1",
        "headers: [{ key: 'source', value: 0x776562 }]",
        "key: 0x632d3137",
        "value: 0x3132302e3030",
    ] {
        assert!(read.contains(part), "{part} in {read}");
    }
    let info = node.script("INFO FOR TOPIC shop.orders.payments");
    for part in [
        "by: 'customer'",
        "'kafka:billing': { lag: 0, position: 2 }",
        "'kafka:billing': { lag: 0, position: 1 }",
    ] {
        assert!(info.contains(part), "{part} in {info}");
    }
}
