//! Executes docs/use/jobs.md as it stands, on a node from the Debian package in a [`Sandbox`].

mod programs;

use crate::support::docs::{code, page, sections};
use crate::support::sandbox::{DONE, Sandbox};
use harness::process::Process;
use harness::program::piped;
use harness::{install, paths};
use std::process::Command;

/// Printed when the commands of the page begin.
const BEGIN: &str = "the commands begin";
/// The values that deploy/first.py writes, as `values` in tests/jobs/functions prints them.
const ALL_VALUES: &str = "[120.00 33.10 8.50]";

/// The page's program in Rust is part of this binary, because only cargo can compile it with its libraries.
mod rust {
    include!("../../jobs/payments.rs");

    #[test]
    #[ignore = "a part of each_program_reads_what_it_wrote, which runs it"]
    fn runs() {
        main().expect("no error");
    }
}

/// How a section is tested: what prepares the sandbox, with tests/sandbox/functions; what runs after the commands; and
/// what all of this prints, in this order.
fn recipe(section: &str) -> (&'static str, &'static str, &'static [&'static str]) {
    match section {
        "Create a topic" => (
            "quickstart_store",
            "kcat -b localhost -L",
            &[
                "7d, 10 GB per partition",
                " invoices |",
                "\"refunds\" with 12 partitions",
                DONE,
            ],
        ),
        "Produce the lines of a file" => (
            "quickstart_store",
            "values payments",
            &["[120.00 19.99 33.10 5.00 8.50]", DONE],
        ),
        // The last command does not end. New records are written only once it runs.
        "Print and follow records" => (
            "quickstart_store; write_once_followed &",
            "",
            &["33.10", "a new record"],
        ),
        "Export or copy a topic" => (
            "quickstart_store",
            "diff <(records payments) <(records payments-copy); values payments-copy",
            &[ALL_VALUES, DONE],
        ),
        "Find records" => (
            "quickstart_store",
            "",
            &["c-17\t120.00", "c-17\t33.10", "c-42\t8.50", "\"value\":\"8.50\"", DONE],
        ),
        "Delete records" => (
            "quickstart_store",
            "echo later | kcat -b localhost -P -t payments; values payments",
            &["[later]", DONE],
        ),
        "Reset a consumer group" => ("quickstart_store", "group_values billing error", &[ALL_VALUES, DONE]),
        "Delete a consumer group" => (
            "quickstart_store",
            "tessaridb group list; group_values billing earliest",
            &["(0 rows)", ALL_VALUES, DONE],
        ),
        "Find and limit a busy client" => (
            "quickstart_store; backfill",
            "backfill & until tessaridb -e 'INFO FOR CLIENTS' | grep 'throttled_ms: [1-9]'; do sleep 0.1; done",
            &["client_id: 'backfill'", DONE],
        ),
        "Check the store, and ask for help" => (
            "quickstart_store",
            "grep -o -m1 payments bundle.json",
            &["all is well", "payments", DONE],
        ),
        "Add a user who reads one topic" => (
            "quickstart_store",
            "export TESSARIDB_USER=reports TESSARIDB_PASSWORD='another long one'
             tessaridb group list --format json
             echo 1 | tessaridb produce payments || true",
            &["33.10", "\"lag\":0", "not granted write", DONE],
        ),
        "Turn on TLS" => ("quickstart_store", "", &["\"payments\" with 3 partitions", DONE]),
        "Replace a member's disk" => (
            "three_members; python3 deploy/first.py",
            "values payments",
            &["all is well", ALL_VALUES, DONE],
        ),
        "Upgrade" => (
            "three_members; python3 deploy/first.py; later_package",
            "values payments",
            &["+later) ...", "all is well", ALL_VALUES, DONE],
        ),
        _ => panic!("{section:?} is not tested"),
    }
}

#[test]
#[ignore = "needs Python, Java, kcat, root"]
fn every_recipe_works_as_it_stands() {
    let tools = programs::kafka_tools();
    let python = install::python().parent().expect("a directory");
    let page = page("use/jobs.md");
    let recipes = sections(&page).map(|(title, text)| (title, code(text, "sh")));
    let recipes: Vec<_> = recipes.filter(|(_, commands)| !commands.is_empty()).collect();
    assert!(recipes.len() >= 14, "{recipes:#?}");
    for (title, commands) in recipes {
        // Shown if the test fails.
        println!("{title}");
        let (before, after, prints) = recipe(title);
        let script = format!(". tests/jobs/functions\n{before}\necho {BEGIN}\n{commands}\n{after}");
        let mut sandbox = Sandbox::start(&script, &[&tools, python]);
        sandbox.program.until(BEGIN);
        prints.iter().for_each(|text| sandbox.program.until(text));
    }
}

#[test]
fn the_table_has_working_commands_for_topics_and_groups() {
    let node = Process::start(&["--kafka-plain-names"]);
    // The offset in a second topic keeps the group after its offsets in T are deleted.
    node.script("DEFINE TOPIC other; RESET NEW GROUP 'G' ON other TO LATEST");
    let page = page("use/jobs.md");
    let commands: Vec<&str> = page
        .lines()
        .filter_map(|line| line.strip_suffix("` |")?.split_once("| `tessaridb "))
        .map(|(_, command)| command)
        // These two have a recipe.
        .filter(|command| !["status", "bundle"].contains(command))
        .collect();
    assert!(commands.len() >= 14, "{commands:?}");
    let address = format!("127.0.0.1:{}", node.http);
    for line in commands {
        let input = if line.starts_with("produce") { "a record\n" } else { "" };
        let mut command = Command::new(paths::broker());
        piped(command.args(line.split(' ')).args(["--at", &address]), input.as_bytes());
    }
}

#[test]
#[ignore = "needs Python, Java, Go, Node.js, root"]
fn each_program_reads_what_it_wrote() {
    let page = page("use/jobs.md");
    let (_, section) = sections(&page)
        .find(|(title, _)| *title == "Connect an application")
        .expect("the section");
    let mut script = "quickstart_store\n".to_owned();
    let mut expected = Vec::new();
    for (language, name) in [
        ("python", "Python"),
        ("java", "Java"),
        ("go", "Go"),
        ("js", "Node.js"),
        ("rust", "Rust"),
    ] {
        let command = programs::command(language, &code(section, language));
        script += &format!("{command} | sed -u 's/^/{name} reads /' &\n");
        expected.push(format!("{name} reads c-17 from {name}"));
    }
    script += "wait";
    let python = install::python().parent().expect("a directory");
    let mut sandbox = Sandbox::start(&script, &[python]);
    let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
    sandbox.program.until_all(&expected);
}
