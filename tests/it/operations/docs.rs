//! The links of the pages, and the steps of those that begin from nothing.

use crate::support::docs::{anchors, prose, read};
use crate::support::machine::Machine;
use harness::install;
use harness::paths;
use std::path::PathBuf;

/// The README, the index, and all pages in the directories of docs/.
fn pages() -> Vec<PathBuf> {
    let entries = |directory: PathBuf| {
        directory
            .read_dir()
            .expect("a directory")
            .map(|entry| entry.expect("an entry").path())
    };
    let (directories, mut files): (Vec<_>, Vec<_>) =
        entries(paths::root().join("docs")).partition(|path| path.is_dir());
    files.extend(directories.into_iter().flat_map(entries));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "md"));
    files.push(paths::root().join("README.md"));
    files
}

#[test]
fn the_index_names_every_page() {
    let docs = paths::root().join("docs");
    let index = read(&docs.join("README.md"));
    for page in pages().iter().filter(|page| !page.ends_with("README.md")) {
        let link = format!("]({})", page.strip_prefix(&docs).expect("a page").display());
        assert!(index.contains(&link), "{link}");
    }
}

#[test]
fn links_lead_to_a_file_and_a_heading() {
    let others = ["CHANGELOG.md", "CONTRIBUTING.md"].map(|name| paths::root().join(name));
    for file in pages().into_iter().chain(others) {
        let page = prose(&read(&file));
        let links = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => file.clone(),
                path => file.with_file_name(path),
            };
            assert!(target.exists(), "{}: {link}", file.display());
            let is_found = anchor.is_empty() || anchors(&read(&target)).iter().any(|known| known == anchor);
            assert!(is_found, "{}: {link}", file.display());
        }
    }
}

#[test]
#[ignore = "needs kcat, user namespaces"]
fn a_secured_cluster_forms_as_the_page_says() {
    Machine::new().follow("", "operate/secure-cluster.md", "The steps");
}

#[test]
#[ignore = "needs Python, user namespaces"]
fn the_defaults_of_the_program_work_as_the_page_says() {
    let mut machine = Machine::new();
    machine.programs.push(install::python().into());
    machine.follow("", "use/full-names.md", "A walk-through");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_dropped_topic_returns_as_the_page_says() {
    Machine::new().follow("", "operate/backup.md", "Try it");
}
