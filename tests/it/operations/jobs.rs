//! Executes docs/use/jobs.md as it stands, on a node from the Debian package in a [`Sandbox`].

mod programs;

use crate::support::docs::{code, page, sections};
use crate::support::sandbox::{DONE, Sandbox};
use harness::install;

/// Printed when the commands of the page begin.
const BEGIN: &str = "the commands begin";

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
        "Create a topic" => ("quickstart_store", "", &["Created topic invoices", DONE]),
        "Reset a consumer group" => (
            "quickstart_store",
            "",
            // Twice, because PREVIEW changes nothing.
            &[
                "from: 2, lag: 2, partition: 1, to: 0",
                "from: 2, lag: 2, partition: 1, to: 0",
                DONE,
            ],
        ),
        "Find and follow messages" => (
            "quickstart_store",
            "",
            // 120.00 and 33.10 have the key, 33.10 has the text, and the key c-42 is only in the whole topic. The last
            // command does not end.
            &["0x3132302e3030", "0x33332e3130", "0x33332e3130", "0x632d3432"],
        ),
        "Delete records" => ("quickstart_store", "", &["low_watermark: 1", DONE]),
        "Add a user who reads one topic" => ("quickstart_store", "", &["33.10", DONE]),
        "Turn on TLS" => ("quickstart_store", "", &["\"payments\" with 3 partitions", DONE]),
        "Replace a member's disk" => ("three_members", "", &["all is well", DONE]),
        "Upgrade" => (
            "three_members; later_package",
            "",
            &["+later) ...", "all is well", DONE],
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
    assert!(recipes.len() >= 8, "{recipes:#?}");
    for (title, commands) in recipes {
        // Shown if the test fails.
        println!("{title}");
        let (before, after, prints) = recipe(title);
        let script = format!("{before}\necho {BEGIN}\n{commands}\n{after}");
        let mut sandbox = Sandbox::start(&script, &[&tools, python]);
        sandbox.program.until(BEGIN);
        prints.iter().for_each(|text| sandbox.program.until(text));
    }
}

#[test]
#[ignore = "needs Python, Java, Go, Node.js, root"]
fn each_program_reads_what_it_wrote() {
    let page = page("use/jobs.md");
    let (_, section) = sections(&page)
        .find(|(title, _)| *title == "Produce and consume")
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
