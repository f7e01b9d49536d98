//! Checks the rules of the source tree that the compiler can't: the order of the modules in `cluster`, who creates the
//! parts of a node, and who opens files. Between the crates in `src`, their manifests are the rule.
//!
//! It reads the sources as text, and finds paths that begin with `crate::`, or with enough `super::` to leave the
//! module. Tests may use any module.

use std::fs;
use std::path::{Path, PathBuf};

/// Each module with its allowed dependencies, separated by spaces.
type Table = &'static [(&'static str, &'static str)];

/// The modules of `cluster`, from top to bottom.
const CLUSTER: Table = &[
    ("membership", "catalog failures lease liveness peer raft routes timing"),
    // Any member can propose declarations: they are forwarded.
    ("catalog", "forward raft timing"),
    ("forward", "counters failures lease liveness peer raft routes timing"),
    ("routes", "raft"),
    ("raft", "counters failures lease liveness peer timing"),
    ("lease", "liveness peer timing"),
    ("peer", "liveness timing"),
    ("liveness", ""),
    ("timing", ""),
    ("counters", ""),
    ("failures", ""),
];

/// The same for `storage`.
const STORAGE: Table = &[
    ("wal", "anchor fs histogram ids machine planted threads"),
    ("planted", "ids machine"),
    ("meta", "anchor fs threads version"),
    ("version", "machine"),
    ("machine", "ids"),
    ("anchor", "fs"),
    ("fs", "threads"),
    ("clock", ""),
    ("histogram", ""),
    ("ids", ""),
    ("threads", "tasks"),
    ("tasks", ""),
];

/// Constructors of modules. Only `node` may call them.
const MAKERS: &[&str] = &[
    "Auth::new(",
    "Backup::new(",
    "Broker::start(",
    "Catalog::new(",
    "Coordinator::new(",
    "Engine::new(",
    "Forward::new(",
    "Logs::open(",
    "MetaStore::open(",
    "RangeHost::open",
    // Of all client ports.
    "Server::start(",
];

/// Modules that access files without `storage::fs`, and which ones. None of these files belong to a store.
const FILES: &[(&str, &str)] = &[
    ("backup", "a bucket that is a directory"),
    ("metrics", "the process's figures in /proc"),
    ("node", "the peers' certificates, and the process's memory"),
    ("registry", "the secrets and certificates of a Schema Registry"),
    ("shell", "scripts, and what was typed"),
    ("text_file", "the files that users give to a command"),
    ("tls", "certificates"),
    ("version", "the commit of the sources, during the build"),
];

/// The files that start tasks or threads without `storage::tasks`: how many, and who notices a panic.
const UNSUPERVISED: &[(&str, usize, &str)] = &[
    ("cluster/src/forward/requests.rs", 1, "the requesting member"),
    ("cluster/src/forward/serve.rs", 1, "the forwarding member"),
    ("cluster/src/raft/host.rs", 1, "the caller that starts the range"),
    ("src/backup/provider.rs", 1, "the caller of the bucket"),
    ("src/connections/port.rs", 2, "the client"),
    ("src/groups/offsets.rs", 1, "the client"),
    ("src/http/script.rs", 1, "the client"),
    ("src/log/logs.rs", 1, "the checkpoint that joins the threads"),
    ("src/logging/lib.rs", 1, "the count of dropped lines"),
    ("src/shell/pipe/input.rs", 1, "the user of the command"),
    ("src/shell/store.rs", 1, "the shell"),
];

/// The files that may write to standard output or error without the crate `terminal`, and why.
const UNESCAPED: &[(&str, &str)] = &[
    ("src/logging/lib.rs", "it escapes a line before it queues it"),
    ("src/shell/interactive.rs", "for `Output`, which escapes"),
    ("src/shell/lib.rs", "for `Output`, which escapes"),
    ("src/shell/pipe/output.rs", "`consume` keeps the bytes of records"),
    ("src/shell/script.rs", "it only syncs the output"),
    ("src/terminal/lib.rs", "the crate itself"),
];

struct Source {
    path: PathBuf,
    /// The path of its module, such as `["kafka", "handlers", "fetch"]`.
    module: Vec<String>,
    text: String,
}

impl Source {
    fn layer(&self) -> &str {
        &self.module[0]
    }

    /// The modules that the file uses, including its own.
    fn uses(&self) -> Vec<String> {
        let mut named = Vec::new();
        for (at, _) in self.text.match_indices("crate::") {
            named.push(word(&self.text[at + "crate::".len()..]));
        }
        let out = "super::".repeat(self.module.len());
        for (at, _) in self.text.match_indices(&out) {
            if !self.text[..at].ends_with("super::") {
                named.push(word(&self.text[at + out.len()..]));
            }
        }
        named
    }
}

/// The identifier at the start of the text.
fn word(text: &str) -> String {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    text[..end.unwrap_or(text.len())].to_owned()
}

fn is_test(name: &str) -> bool {
    ["benches", "test", "testing", "tests"].contains(&name) || name.ends_with("_test") || name.ends_with("_tests")
}

/// All source files below `root`, without `lib.rs`, `main.rs` and tests.
fn sources(root: &str) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(root);
    let mut directories = vec![root.clone()];
    let mut found = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let inner = path.strip_prefix(&root).expect("below it").with_extension("");
            let parts = inner.iter().map(|part| part.to_str().expect("UTF-8").to_owned());
            let module: Vec<String> = parts.collect();
            let is_root = ["lib", "main"].contains(&module[0].as_str());
            if path.extension().is_some_and(|e| e == "rs") && !is_root && !module.iter().any(|part| is_test(part)) {
                let text = without_tests(&fs::read_to_string(&path).expect("text"));
                found.push(Source { path, module, text });
            }
        }
    }
    assert!(found.len() > 20, "{} files below {}", found.len(), root.display());
    found
}

/// Removes comments and the test module, which comes last.
fn without_tests(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let is_tests = |at: usize| {
        let opens = |line: &&str| line.contains("mod ") && line.ends_with('{');
        lines[at] == "#[cfg(test)]" && lines[at + 1..].iter().take(2).any(opens)
    };
    let end = (0..lines.len()).find(|at| is_tests(*at)).unwrap_or(lines.len());
    let code = lines[..end]
        .iter()
        .map(|line| line.split_once("//").map_or(*line, |(code, _)| code));
    code.collect::<Vec<_>>().join("\n")
}

/// Dependencies that the table does not allow.
fn beyond(table: Table, sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        let row = table.iter().find(|(layer, _)| *layer == source.layer());
        let Some((layer, may)) = row else {
            found.push(format!(
                "{}: a module that the table does not know",
                source.path.display()
            ));
            continue;
        };
        for used in source.uses() {
            if used != *layer && !may.split_whitespace().any(|name| name == used) {
                found.push(format!("{}: {layer} uses {used:?}", source.path.display()));
            }
        }
    }
    found
}

#[test]
fn modules_depend_only_on_lower_layers() {
    assert_layers(CLUSTER, "cluster/src");
    assert_layers(STORAGE, "cluster/storage");
}

fn assert_layers(table: Table, directory: &str) {
    assert_eq!(beyond(table, &sources(directory)), Vec::<String>::new());
    let below = |layer: &str| table.iter().position(|(name, _)| *name == layer);
    for (layer, may) in table {
        for used in may.split_whitespace() {
            assert!(below(used) > below(layer), "{layer} is below {used}");
        }
    }
}

#[test]
fn programs_print_only_escaped_text() {
    let is_product = |path: &PathBuf| {
        ["src", "cluster", "connect"].iter().any(|root| path.starts_with(root))
            && !path
                .with_extension("")
                .iter()
                .any(|part| is_test(&part.to_string_lossy()))
            && !path.ends_with("build.rs")
    };
    let mut found = Vec::new();
    for path in crate::ci::sources().filter(is_product) {
        let may_open = UNESCAPED.iter().any(|(file, _)| path.ends_with(file));
        let prints = |line: &str| {
            let has = |words: &[&str]| words.iter().any(|word| line.contains(word));
            let opens = has(&["stdout()", "stderr()"]) && !has(&["use_stderr()", "is_terminal()", "terminal_size_of"]);
            opens && !may_open || has(&["print!(", "println!("]) && !path.starts_with("src/terminal")
        };
        if without_tests(&crate::ci::read(&path)).lines().any(prints) {
            found.push(path);
        }
    }
    assert_eq!(found, Vec::<PathBuf>::new());
}

#[test]
fn only_node_creates_modules_and_only_fs_opens_store_files() {
    for source in sources("src") {
        let layer = source.layer();
        let path = source.path.display();
        let makes = MAKERS.iter().find(|maker| source.text.contains(**maker));
        assert!(layer == "node" || makes.is_none(), "{path}: {makes:?}");
        if !FILES.iter().any(|(has, _)| *has == layer) {
            assert!(!touches_files(&source), "{path}");
        }
    }
    for source in ["cluster/src", "cluster/storage"].into_iter().flat_map(sources) {
        assert!(
            source.layer() == "fs" || !touches_files(&source),
            "{}",
            source.path.display()
        );
    }
}

#[test]
fn background_tasks_start_with_a_name() {
    for source in ["src", "cluster/src", "cluster/storage"].into_iter().flat_map(sources) {
        if ["tasks", "threads"].contains(&source.layer()) {
            continue;
        }
        let calls = ["tokio::spawn(", "task::spawn(", "thread::spawn(", ".spawn("].into_iter();
        let arguments = calls.flat_map(|call| source.text.split(call).skip(1));
        let unnamed = arguments.filter(|rest| !rest.trim_start().starts_with('"')).count();
        let listed = UNSUPERVISED.iter().find(|(file, ..)| source.path.ends_with(file));
        let allowed = listed.map_or(0, |(_, count, _)| *count);
        assert_eq!(unnamed, allowed, "{}: use storage::tasks", source.path.display());
    }
}

fn touches_files(source: &Source) -> bool {
    ["std::fs", "tokio::fs"].iter().any(|files| source.text.contains(files))
}

#[test]
fn every_form_of_an_upward_dependency_is_found() {
    let source = |module: &[&str], text: &str| Source {
        path: PathBuf::from("x.rs"),
        module: module.iter().map(|part| part.to_string()).collect(),
        text: without_tests(text),
    };
    let beyond = |module: &[&str], text: &str| beyond(STORAGE, &[source(module, text)]).len();
    assert_eq!(
        beyond(&["wal", "read"], "use crate::raft::Range;\nuse crate::fs::File;"),
        1
    );
    assert_eq!(
        beyond(&["wal", "read"], "fn f() { super::super::peer::f(); super::f() }"),
        1
    );
    assert_eq!(beyond(&["meta"], "use super::{raft, fs};"), 1, "one at a time");
    assert_eq!(
        beyond(
            &["wal"],
            "// crate::raft\n#[cfg(test)]\nmod tests {\n use crate::raft::Range;"
        ),
        0
    );
    assert_eq!(beyond(&["cellar"], ""), 1);
}
