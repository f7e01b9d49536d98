//! Results that do not fit into one response, and the formats for pipes.

use super::terminal::{CTRL_C, Terminal};
use super::{PASSWORD, address, shell};
use harness::process::{Process, run};
use harness::wait::TIMEOUT;
use harness::{install, paths};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

const BIG: &str = "shop.orders.big";
/// About 30 records of this size fit into a response, and a search examines about 135.
const RECORD_BYTES: usize = 500_000;

/// A node with a topic of large records. Their keys are `c-1`, `c-2` and so on.
fn node_with(records: usize) -> Process {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC big; DEFINE TOPIC log");
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .set("enable.idempotence", "true")
        .create()
        .unwrap();
    // Random letters keep their size in the log.
    let value: Vec<u8> = (0..RECORD_BYTES).map(|_| rand::random_range(b'A'..=b'Z')).collect();
    for number in 1..=records {
        let key = format!("c-{number}");
        assert!(producer.send(BaseRecord::to(BIG).key(&key).payload(&value)).is_ok());
    }
    producer.flush(TIMEOUT).unwrap();
    node
}

fn command(node: &Process, script: &str) -> Command {
    let mut command = Command::new(paths::broker());
    command.args(["--at", &address(node.http), "-e", script]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn positions(output: &[u8]) -> Vec<usize> {
    let lines = std::str::from_utf8(output).unwrap().lines();
    lines.filter_map(|line| line.split_once(':')?.0.parse().ok()).collect()
}

#[track_caller]
fn assert_ends(output: &Output, status: i32, error: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{errors}");
    assert!(
        errors.contains(error) && errors.is_empty() == error.is_empty(),
        "{errors}"
    );
}

/// The positions that a script prints. It must succeed without a note.
#[track_caller]
fn read(node: &Process, script: &str) -> Vec<usize> {
    let output = command(node, script).output().unwrap();
    assert_ends(&output, 0, "");
    positions(&output.stdout)
}

/// Reads the whole topic, and calls `change` while the shell waits to write its first page.
fn read_during(node: &mut Process, change: impl FnOnce(&mut Process)) -> Output {
    let mut child = command(node, &format!("READ FROM {BIG}")).spawn().unwrap();
    let mut pipe = BufReader::new(child.stdout.take().unwrap());
    pipe.fill_buf().unwrap();
    change(node);
    let stdout = std::io::read_to_string(pipe).unwrap().into_bytes();
    Output {
        stdout,
        ..child.wait_with_output().unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn a_read_runs_to_its_end_between_writes_that_run_once() {
    let node = node_with(40);
    let script = "USE NAMESPACE shop DATABASE orders; CREATE log = {}; READ FROM big SINCE 1h LIMIT $n; \
                  BEGIN; DEFINE TOPIC more; COMMIT; CREATE log = {}; READ FROM missing";
    let output = command(&node, script).args(["--param", "n=39"]).output().unwrap();
    let expected: Vec<usize> = [1].into_iter().chain(1..=39).chain([2]).collect();
    assert_eq!(positions(&output.stdout), expected);
    let span = format!("(at {}..{})", script.rfind("READ").unwrap(), script.len());
    assert_ends(&output, 1, &span);
    let wrong = "CREATE shop.orders.log = {}; READ FROM shop.orders.log; READ FORM";
    assert_ends(&command(&node, wrong).output().unwrap(), 1, "expected FROM");
    assert_eq!(read(&node, "READ FROM shop.orders.log"), [1, 2]);
}

#[test]
#[ignore = "slow"]
fn searches_and_the_newest_messages_are_read_to_their_end() {
    let mut node = node_with(200);
    let search = format!("READ FROM {BIG} WHERE key = 'c-199'");
    assert!(node.script(&search).starts_with("-- unfinished: "));
    assert_eq!(read(&node, &search), [199]);
    assert_eq!(read(&node, &format!("READ FROM {BIG} WHERE key = 'c-2' LAST 1")), [2]);
    assert_eq!(
        read(&node, &format!("READ FROM {BIG} LAST 70")),
        Vec::from_iter(131..=200)
    );

    let mut terminal = shell(&node);
    terminal.enter(&format!("READ FROM {BIG} WHERE key = 'new' WAIT 30s;"));
    terminal.see("0 messages so far, up to ");
    terminal.see("waiting for a message");
    node.script(&format!("PRODUCE INTO {BIG} {{ key: 'new', value: 'arrived' }}"));
    terminal.see("| arrived\n(1 row)");
    terminal.see("\n> ");
    terminal.enter(&format!("READ FROM {BIG} WHERE key = 'none' WAIT 30s;"));
    terminal.see("messages so far");
    terminal.press(CTRL_C);
    terminal.see("stopped; the result is incomplete");
    terminal.see("\n> ");

    node.terminate();
    let (status, found, errors) = run(&[node.data().to_str().unwrap(), "-e", &search], Path::new("."));
    assert_eq!((status, positions(found.as_bytes())), (Some(0), vec![199]), "{errors}");
}

#[test]
#[ignore = "slow"]
fn a_read_outlasts_growth_and_a_restart_but_not_its_topic() {
    let mut node = node_with(40);
    let grown = read_during(&mut node, |node| {
        node.script(&format!("CREATE {BIG} = {{}}"));
        node.kill();
        node.restart();
    });
    assert_ends(&grown, 0, "");
    assert_eq!(positions(&grown.stdout), Vec::from_iter(1..=40));
    assert_ends(&read_during(&mut node, Process::kill), 2, "the result is incomplete");
    node.restart();
    let recreated = read_during(&mut node, |node| {
        node.script(&format!("DROP TOPIC {BIG}; DEFINE TOPIC {BIG}"));
    });
    assert_ends(&recreated, 1, "dropped and created again");
}

#[test]
#[ignore = "slow"]
fn a_read_fails_if_its_later_pages_are_deleted() {
    let trimmed = read_during(&mut node_with(40), |node| {
        node.script(&format!("TRIM TOPIC {BIG} TO POSITION 39"));
    });
    assert_ends(&trimmed, 1, "the result is incomplete");
}

#[test]
#[ignore = "slow"]
fn reads_that_move_a_position_or_take_jobs_run_once_and_say_so() {
    let node = node_with(40);
    node.script(&format!(
        "DEFINE GROUP 'workers' ON TOPIC {BIG} ACK DEADLINE 10m IN FLIGHT 100"
    ));
    for name in ["reader", "workers"] {
        let script = format!("READ FROM {BIG} FOR CONSUMER '{name}'");
        let output = command(&node, &script).output().unwrap();
        assert_ends(&output, 0, "-- unfinished: the response is full");
        assert_eq!(
            read(&node, &format!("{script} LIMIT 1")),
            [positions(&output.stdout).len() + 1]
        );
    }
}

#[test]
fn nothing_changes_after_output_that_could_not_be_written() {
    let node = node_with(1);
    let script = format!("READ FROM {BIG}; READ FROM {BIG} FOR CONSUMER 'r'; CREATE shop.orders.log = {{}}");
    let full = File::options().write(true).open("/dev/full").unwrap();
    assert_ends(
        &command(&node, &script).stdout(full).output().unwrap(),
        2,
        "No space left",
    );
    let mut child = command(&node, &script).spawn().unwrap();
    drop(child.stdout.take());
    assert_ends(&child.wait_with_output().unwrap(), 1, "did not run");
    assert!(read(&node, "READ FROM shop.orders.log").is_empty());
    let (_, closed) = std::io::pipe().unwrap();
    let reads = format!("READ FROM {BIG}; INFO FOR STORE");
    assert_ends(&command(&node, &reads).stdout(closed).output().unwrap(), 0, "");
    assert_eq!(read(&node, &format!("READ FROM {BIG} FOR CONSUMER 'r'")), [1]);
}

#[test]
fn a_script_that_loses_its_access_midway_is_not_sent_again() {
    let node = node_with(0);
    let script = format!("CREATE {BIG} = {{}}; DEFINE USER ada ROLE owner PASSWORD '{PASSWORD}'; INFO FOR STORE");
    let mut terminal = Terminal::start(&["--at", &address(node.http), "-e", &script]);
    terminal.see("authentication required");
    assert_eq!(terminal.ended(), Some(1), "it asks for no password");
}

#[test]
fn json_and_raw_show_keys_and_values_as_text() {
    let node = node_with(0);
    node.script(&format!(
        "PRODUCE INTO {BIG} {{ key: 'c-17', value: 0xff00 }}; CREATE {BIG} = {{ a: 0x6869 }}"
    ));
    let script = format!("READ FROM {BIG}");
    let print = |format: &str| {
        command(&node, &script)
            .args(["--format", format])
            .output()
            .unwrap()
            .stdout
    };
    assert_eq!(print("raw"), b"c-17\t\xff\x00\n{\"a\":\"hi\"}\n");
    let json = String::from_utf8(print("json")).unwrap();
    assert_eq!(json.lines().count(), 2);
    assert!(
        json.contains(r#""key":"c-17""#) && json.contains(r#""value":{"base64":"/wA="}"#),
        "{json}"
    );
}

#[test]
fn the_default_limit_has_a_note_and_a_long_table_one_count() {
    let node = node_with(0);
    node.script(&format!("INSERT INTO {BIG} (a) VALUES {}", ["(1)"; 1001].join(",")));
    Terminal::start(&["--at", &address(node.http), "-e", &format!("READ FROM {BIG}")]).see("-- limited: ");
    assert_eq!(read(&node, &format!("READ FROM {BIG}")).len(), 1001);
    let script = format!("READ FROM {BIG} LIMIT 2000");
    Terminal::start(&["--at", &address(node.http), "-e", &script]).see("(1001 rows)");
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_console_says_that_a_result_is_partial() {
    let node = node_with(200);
    let checks = crate::operations::console::checks();
    let mut browser = Command::new(checks.get_program());
    browser.envs(checks.get_envs().filter_map(|(name, value)| Some((name, value?))));
    browser.arg(paths::root().join("tests/console/partial.mjs"));
    install::run(browser.arg(format!("http://{}/", address(node.http))));
}
