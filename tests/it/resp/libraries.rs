//! Libraries on top of Redis streams run with their defaults.

use super::creating_node;
use harness::install;
use harness::program::piped;
use std::process::Command;

#[test]
#[ignore = "needs Python"]
fn faststream_subscribers_get_all_messages() {
    let python = install::environment("faststream", &install::program("faststream/requirements.txt"));
    let node = creating_node();
    let url = format!("redis://127.0.0.1:{}", node.resp);
    piped(
        Command::new(python).arg(install::program("faststream/app.py")).arg(url),
        b"",
    );
}

#[test]
#[ignore = "needs Go"]
fn watermill_publishes_and_subscribes() {
    let node = creating_node();
    let address = format!("127.0.0.1:{}", node.resp);
    install::run(
        Command::new("go")
            .args(["run", ".", &address])
            .current_dir(install::program("watermill")),
    );
}
