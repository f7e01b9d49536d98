//! Follows the steps in docs/connect/connect.md and docs/connect/examples.md.

use crate::support::docs::{code, page, read};
use crate::support::machine::{Machine, documented};
use harness::paths;
use harness::registry::RegistryServer;

const EXAMPLES: &str = "connect/examples.md";

/// Lets port 8081 lead to the Unix socket `registry`.
const REGISTRY_PORT: &str = r#"python3 - <<'END'
import os, socket, threading
def copy(source, target):
    while data := source.recv(65536):
        target.sendall(data)
    target.shutdown(socket.SHUT_WR)
server = socket.create_server(("127.0.0.1", 8081))
if os.fork() == 0:
    while True:
        client, registry = server.accept()[0], socket.socket(socket.AF_UNIX)
        registry.connect("registry")
        for ends in [(client, registry), (registry, client)]:
            threading.Thread(target=copy, args=ends).start()
END
"#;

fn follow_example(machine: &Machine, before: &str, title: &str) {
    let node = documented(EXAMPLES, "Before you begin", "sh");
    machine.follow(&format!("{before}{node}"), EXAMPLES, title);
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn the_first_event_is_handled_as_the_page_says() {
    Machine::new().follow("", "connect/connect.md", "Your first event");
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn payments_are_checked_as_the_page_says() {
    follow_example(&Machine::new(), "", "Check payments for fraud");
}

#[test]
#[ignore = "needs Python, PostgreSQL, user namespaces"]
fn orders_land_in_a_database_as_the_page_says() {
    follow_example(&Machine::with_database(), "", "Land orders in a SQL database");
}

#[test]
#[ignore = "needs Python, PostgreSQL, user namespaces"]
fn changes_of_a_table_arrive_as_the_page_says() {
    let machine = Machine::with_database();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    runtime.block_on(registry.serve_at(&machine.directory.path().join("registry")));
    follow_example(&machine, REGISTRY_PORT, "Publish the changes of a PostgreSQL table");
}

#[test]
#[ignore = "needs Python, PostgreSQL, user namespaces"]
fn a_new_column_is_explained_and_its_change_arrives_as_the_page_says() {
    let machine = Machine::with_database();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    runtime.block_on(registry.serve_at(&machine.directory.path().join("registry")));
    let steps = ["Before you begin", "Publish the changes of a PostgreSQL table"];
    let before = steps.map(|title| documented(EXAMPLES, title, "sh")).concat();
    let title = "Add a column to the published table";
    machine.follow(&format!("{REGISTRY_PORT}{before}"), EXAMPLES, title);
}

#[test]
fn the_page_shows_the_files_of_the_examples() {
    let page = page(EXAMPLES);
    let file = |name: &str| read(&paths::root().join("examples").join(name));
    for name in [
        "fraud-check/fraud.toml",
        "land-orders/land.py",
        "land-orders/landing.toml",
        "postgres-changes/publish.toml",
    ] {
        assert!(page.contains(&format!("\n{}```", file(name))), "{name}");
    }
    for replaced in code(&page, "diff").lines().filter_map(|line| line.strip_prefix('-')) {
        assert!(
            file("land-orders/land.py").lines().any(|line| line == replaced),
            "{replaced}"
        );
    }
}
