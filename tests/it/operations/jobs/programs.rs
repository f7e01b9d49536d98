//! Installs what the commands and programs of docs/use/jobs.md need, in pinned versions, into target/.

use harness::install;
use harness::program::piped;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const GO_CLIENT: [(&str, &str); 2] = [
    ("go.mod", include_str!("../../../jobs/go.mod")),
    ("go.sum", include_str!("../../../jobs/go.sum")),
];
const NODE_CLIENT: &str = "kafkajs@2.2.4";
const KAFKA_TOOLS: [(&str, &str); 1] = [("kafka-topics.sh", "TopicCommand")];

/// The command that runs a program of the page, for a shell.
pub fn command(language: &str, program: &str) -> String {
    let directory = directory(language);
    let write = |name: &str, text: &str| {
        let file = directory.join(name);
        fs::write(&file, text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        file
    };
    match language {
        "python" => quoted(Command::new(install::python()).arg(write("payments.py", program))),
        "java" => quoted(install::java().arg(write("Payments.java", program))),
        "go" => {
            write("main.go", program);
            for (name, text) in GO_CLIENT {
                write(name, text);
            }
            // Without optimisation, the client compiles in a third of the time.
            let fast = "-gcflags=github.com/twmb/...=-N -l";
            piped(
                Command::new("go")
                    .args(["build", fast, "-o", "payments"])
                    .current_dir(&directory),
                b"",
            );
            quoted(&Command::new(directory.join("payments")))
        }
        "js" => {
            // Node.js finds packages beside the program.
            let file = install::npm_package(NODE_CLIENT).join("payments.mjs");
            fs::write(&file, program).expect("written");
            quoted(Command::new("node").arg(file))
        }
        "rust" => {
            let compiled = include_str!("../../../jobs/payments.rs");
            assert_eq!(program, compiled, "copy the page's program to tests/jobs/payments.rs");
            let mut this = Command::new(std::env::current_exe().expect("this binary"));
            quoted(this.args(["--exact", "operations::jobs::rust::runs", "--ignored", "--nocapture"]))
        }
        _ => panic!("no test runs {language}"),
    }
}

/// A directory with Apache Kafka's tools under their usual names.
pub fn kafka_tools() -> PathBuf {
    let directory = directory("tools");
    for (name, class) in KAFKA_TOOLS {
        let java = quoted(install::java().arg(format!("org.apache.kafka.tools.{class}")));
        let file = directory.join(name);
        fs::write(&file, format!("#!/bin/sh\nexec {java} \"$@\"\n")).expect("written");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).expect("executable");
    }
    directory
}

fn directory(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("jobs").join(name);
    fs::create_dir_all(&directory).expect("a directory");
    directory
}

/// A command as a shell reads it.
fn quoted(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<String> = words
        .map(|word| format!("'{}'", word.to_str().expect("UTF-8")))
        .collect();
    words.join(" ")
}
