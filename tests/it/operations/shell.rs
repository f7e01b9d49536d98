//! The shell as someone at a terminal sees it, and `tessaridb status`.

mod cancelling;
mod escaping;
mod exports;
mod paging;
mod terminal;

use harness::daemon::free_port;
use harness::paths;
use harness::process::{Process, run};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use terminal::{CTRL_C, Terminal};

const PASSWORD: &str = "Xk3-shell-wQ8";

fn node() -> Process {
    let node = Process::with_database();
    node.script("DEFINE TOPIC shop.orders.payments; CREATE shop.orders.payments = { account: 'acct-17' }");
    node
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// A shell that is ready for input.
fn shell(node: &Process) -> Terminal {
    let mut shell = Terminal::start(&["--at", &address(node.http)]);
    shell.see(&format!("Connected to tessaridb at {}, version", address(node.http)));
    shell.see("\n> ");
    shell
}

#[test]
fn tab_completes_keywords_and_names() {
    let node = node();
    let mut shell = shell(&node);
    shell.press("rea\tfr\tsh\tord\tpay\t");
    shell.see("> read from shop.orders.payments ");
    shell.enter("limit 1;");
    shell.see("account: 'acct-17'");
    shell.see("(1 row)");
    shell.see("\n> ");
    shell.enter("\\c shop.orders");
    shell.see("shop.orders> ");
    shell.press("\\d pay\t");
    shell.see("> \\d payments ");
    shell.enter("");
    shell.see("payments\n");
    shell.see("shop.orders> ");
    // If there are several possibilities, they are listed.
    shell.press("DROP \t");
    shell.see("NAMESPACE");
    shell.see("> DROP ");
    shell.press(CTRL_C);
    shell.see("\nshop.orders> ");
    shell.enter("exit");
    assert_eq!(shell.ended(), Some(0));
}

#[test]
fn the_shell_asks_before_it_drops_records() {
    let node = node();
    node.script("DEFINE TOPIC shop.orders.unused");
    let mut shell = shell(&node);
    shell.enter("DROP TOPIC shop.orders.unused;");
    shell.see("done");
    for (response, result, status) in [("", "Nothing was run.", 200), ("y", "done", 400)] {
        shell.see("\n> ");
        shell.enter("USE NAMESPACE shop DATABASE orders; DROP TOPIC payments;");
        shell.see("Drop payments and its 1 message? [y/N] ");
        shell.enter(response);
        shell.see(result);
        assert_eq!(node.try_script("INFO FOR TOPIC shop.orders.payments").0, status);
    }
}

#[test]
fn a_terminal_is_asked_before_a_trim() {
    let node = node();
    let mut shell = shell(&node);
    shell.enter("tri\ttop\tshop.orders.payments to lat\t;");
    shell.see("Delete 1 message of shop.orders.payments? [y/N] ");
    shell.enter("");
    shell.see("Nothing was run.");
    for (response, status) in [("n", 1), ("y", 0)] {
        let mut trim = Terminal::start(&[
            "topic",
            "--at",
            &address(node.http),
            "trim",
            "shop.orders.payments",
            "--all",
        ]);
        trim.see("Delete 1 message of shop.orders.payments? [y/N] ");
        trim.enter(response);
        assert_eq!(trim.ended(), Some(status));
    }
    assert!(node.script("INFO FOR TOPICS").contains("messages: 0"));
}

#[test]
fn a_statement_may_span_lines_and_ctrl_c_drops_it() {
    let node = node();
    let mut shell = shell(&node);
    shell.enter("INFO FOR");
    shell.see("-> ");
    shell.enter("exit");
    shell.see("The statement above is not finished: a semicolon ends it, Ctrl-C drops it.");
    shell.see("-> ");
    shell.enter("STORE;");
    shell.see(" | shop\n");
    shell.see("\n> ");
    shell.enter("CREATE shop.orders.payments = { text: 'it");
    shell.see("'> ");
    shell.press(CTRL_C);
    shell.see("\n> ");
    shell.enter("INFO FOR STORE;");
    shell.see(" | shop\n");
    shell.see("\n> ");
    shell.enter("\\q");
    assert_eq!(shell.ended(), Some(0));
    assert_eq!(
        node.script("INFO FOR TOPIC shop.orders.payments")
            .matches("last: 1")
            .count(),
        1
    );
}

#[test]
fn an_error_underlines_its_place() {
    let node = node();
    let mut shell = shell(&node);
    shell.enter("READ FORM payments;");
    shell.see("expected FROM, found `FORM`");
    shell.see("\n  READ FORM payments;\n       ^^^^");
    shell.see("\n> ");
    shell.enter("READ FROM shop.orders.paymets;");
    shell.see("does not exist");
    shell.see("\n  READ FROM shop.orders.paymets;\n                        ^^^^^^^");
    shell.see("\n> ");
    shell.enter("\\z");
    shell.see("\\z is not a command; \\? lists them");
}

#[test]
fn follow_ends_if_its_topic_is_replaced_between_two_reads() {
    let node = node();
    let mut command = Command::new(paths::broker());
    let script = "READ FROM shop.orders.payments FOLLOW";
    command.args(["--at", &address(node.http), "-e", script]);
    let mut shell = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(shell.stdout.take().unwrap());
    // The shell sends no read while it waits to write this message into the full pipe.
    node.script(&format!(
        "CREATE shop.orders.payments = {{ large: '{}' }}",
        "x".repeat(900_000)
    ));
    output.skip_until(b'x').unwrap();
    node.script(
        "USE shop.orders; DROP TOPIC payments; DEFINE TOPIC payments;
         INSERT INTO payments (fresh) VALUES (1), (2), (3), (4), (5)",
    );
    for line in output.lines() {
        assert!(!line.unwrap().contains("fresh"), "it has continued in the new topic");
    }
    let ended = shell.wait_with_output().unwrap();
    let error = String::from_utf8_lossy(&ended.stderr);
    assert!(error.contains("dropped and created again"), "{error}");
    assert_eq!(ended.status.code(), Some(1));
}

#[test]
fn follow_prints_the_same_values_as_a_read() {
    let node = node();
    let create = |n: u32| {
        node.script(&format!(
            "CREATE shop.orders.payments = {{ headers: [], key: 'cafe', timestamp: {n}h, value: dec 1.50 }}"
        ))
    };
    for (n, clause) in [
        (1, "LAST 1"),
        (3, "FOR CONSUMER 'r' LAST 1"),
        (5, "AFTER 5 WHERE value CONTAINS 'cafe'"),
    ] {
        let stored = create(n);
        let mut command = Command::new(paths::broker());
        let script = format!("READ FROM shop.orders.payments {clause} FOLLOW");
        command.args(["--at", &address(node.http), "-e", &script]);
        let mut shell = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
        let first = lines.next();
        let arrived = create(n + 1);
        let printed = [first, lines.next()];
        shell.kill().unwrap();
        shell.wait().unwrap();
        assert_eq!(printed.map(|line| line.unwrap().unwrap() + "\n"), [stored, arrived]);
    }
}

#[test]
fn follow_shows_new_messages_until_ctrl_c() {
    let node = node();
    let mut shell = shell(&node);
    shell.enter("READ FROM shop.orders.payments FOLLOW;");
    shell.see("{ account: 'acct-17' }\n");
    for account in ["acct-42", "acct-43"] {
        node.script(&format!("CREATE shop.orders.payments = {{ account: '{account}' }}"));
        let between = shell.see(&format!("{{ account: '{account}' }}\n"));
        assert!(!between.contains("acct-"), "each message once: {between}");
    }
    shell.press(CTRL_C);
    shell.see("\n> ");
    shell.enter("INFO FOR STORE;");
    shell.see(" | shop\n");
    shell.see("\n> ");
    shell.enter("\\q");
    assert_eq!(shell.ended(), Some(0));
}

#[test]
fn a_store_with_users_asks_for_a_password_and_does_not_show_it() {
    let environment = [
        ("TESSARIDB_INITIAL_USER", "root"),
        ("TESSARIDB_INITIAL_PASSWORD", PASSWORD),
    ];
    let node = Process::start_in(&[], &environment);
    let mut shell = Terminal::start(&["--at", &address(node.http)]);
    shell.see("User: ");
    shell.enter("root");
    shell.see("Password for root: ");
    shell.enter("wrong");
    shell.see("authentication failed: wrong user name or password");
    shell.see("Password for root: ");
    shell.enter(PASSWORD);
    shell.see("Connected to tessaridb");
    shell.see("\n> ");
    shell.enter("\\du");
    shell.see("root");
    shell.see("\n> ");
    shell.enter("\\q");
    assert_eq!(shell.ended(), Some(0));
    let text = shell.text();
    assert!(!text.contains(PASSWORD) && !text.contains(": wrong\n"), "{text}");

    let mut status = Terminal::start(&["status", "--at", &address(node.http), "--user", "root"]);
    status.see("Password for root: ");
    status.press(CTRL_C);
    assert_eq!(status.ended(), Some(2));
}

#[test]
fn the_shell_says_why_it_cannot_connect() {
    let plain = Process::start(&[]);
    let tls = Process::start_tls(&[]);
    let ca = tls.certificates().path("ca.pem");
    let unused_port = free_port();
    for (port, flags, says) in [
        (plain.http, &["--tls-authority", &ca][..], "does not speak HTTPS"),
        (unused_port, &[], "nothing is listening there"),
        (plain.kafka, &[], "does not speak HTTP"),
        (plain.resp, &[], "does not speak HTTP"),
        (tls.http, &[], "add --tls-authority"),
    ] {
        let address = address(port);
        let mut arguments = vec!["--at", &address];
        arguments.extend(flags);
        let mut shell = Terminal::start(&arguments);
        shell.see(&format!("{address}: "));
        shell.see(says);
        assert_eq!(shell.ended(), Some(2));
        assert!(!shell.text().contains("Connected"), "{}", shell.text());
    }
}

#[test]
fn tables_show_keys_and_values_as_text() {
    let node = node();
    node.script("PRODUCE INTO shop.orders.payments { key: 'c-17', value: '120.00', headers: { source: 'web' } }");
    let at = address(node.http);
    let script = "READ FROM shop.orders.payments AFTER 1";
    let read = |format: &[&str]| {
        let (status, out, error) = run(&[&["--at", &at, "-e", script][..], format].concat(), Path::new("."));
        assert_eq!(status, Some(0), "{error}");
        out
    };
    let table = read(&["--format", "table"]);
    assert!(table.contains("| c-17 | source=web | 120.00\n"), "{table}");
    // Programs get TessariQL.
    assert!(read(&[]).contains("key: 0x632d3137"), "{}", read(&[]));
}

#[test]
fn status_is_one_screen_and_an_exit_status() {
    let mut node = node();
    let at = address(node.http);
    let status = || run(&["status", "--at", &at], Path::new("."));
    let (code, out, error) = status();
    // The machine that runs the tests may have a full disk.
    let says = ["all is well", "something needs attention"];
    let expected = says.iter().position(|says| out.starts_with(&format!("{at}: {says}")));
    assert_eq!(code.map(|code| code as usize), expected, "{out}{error}");
    assert!(out.contains("voting"), "{out}");
    node.kill();
    let (code, out, error) = status();
    assert_eq!((code, out.as_str()), (Some(2), ""));
    assert!(error.contains("nothing is listening there"), "{error}");
}
