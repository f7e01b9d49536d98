//! Runs all scenarios against one server.

use crate::recording;
use crate::scenarios::{self, Scenario, Setup};
use crate::session::{Exchange, Session};
use crate::{allowed, compare};
use anyhow::{Context, Result, ensure};
use harness::process::Process;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

/// Exchanges by scenario.
pub type Runs = BTreeMap<String, Vec<Exchange>>;

/// The scenarios whose name contains one of `filters`; all if there are none.
pub fn chosen(filters: &[String]) -> Vec<Scenario> {
    let fits = |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str()));
    scenarios::all()
        .into_iter()
        .filter(|scenario| fits(scenario.name))
        .collect()
}

/// Runs the scenarios in order. A scenario that fails keeps its exchanges up to then.
pub fn all(address: SocketAddr, chosen: &[Scenario]) -> Result<Runs> {
    let mut runs = Runs::new();
    for scenario in chosen {
        let began = Instant::now();
        let mut session = Session::new(address, scenario.name)?;
        let outcome = (scenario.run)(&mut session);
        let mut exchanges = session.finish();
        if let Err(error) = outcome {
            eprintln!("{} stopped: {error:#}", scenario.name);
            exchanges.push(Exchange {
                step: "the scenario goes on to its end".to_owned(),
                api: -1,
                version: -1,
                response: format!("{error:#}").into(),
            });
        }
        if began.elapsed() > Duration::from_secs(5) {
            eprintln!(
                "{}: {} exchanges in {:?}",
                scenario.name,
                exchanges.len(),
                began.elapsed()
            );
        }
        runs.insert(scenario.name.to_owned(), exchanges);
    }
    Ok(runs)
}

/// Kafka's recorded responses for `chosen`.
pub fn recorded(chosen: &[Scenario]) -> Result<Runs> {
    let directory = recording::directory();
    chosen
        .iter()
        .map(|scenario| Ok((scenario.name.to_owned(), recording::read(&directory, scenario.name)?)))
        .collect()
}

/// All differences in the scenarios of `ours`.
pub fn differences(kafka: &Runs, ours: &Runs) -> Result<Vec<compare::Difference>> {
    let mut found = Vec::new();
    for (scenario, mine) in ours {
        let theirs = kafka.get(scenario).with_context(|| format!("{scenario} was not run"))?;
        found.extend(compare::runs(scenario, theirs, mine));
    }
    Ok(found)
}

/// Runs on `binary` each scenario that applies to `setup` and has a run in `kafka`. Prints the unexplained differences,
/// and returns true if there are none.
pub fn replay(binary: &Path, setup: Setup, kafka: &Runs) -> Result<bool> {
    let mut chosen = scenarios::all();
    let is_complete = chosen.len() == kafka.len();
    chosen.retain(|scenario| scenario.runs_in(setup) && kafka.contains_key(scenario.name));
    let mut store = start_node(binary, setup);
    let ours = all(store.bootstrap().parse()?, &chosen)?;
    ensure!(store.is_running(), "tessaridb ended: {}", store.log());
    let mut rows = allowed::rows()?;
    rows.retain(|row| setup == Setup::Declared || !row.only_without_plain_names);
    Ok(judge(
        &rows,
        &differences(kafka, &ours)?,
        is_complete && setup == Setup::Declared,
    ))
}

/// With a selection of scenarios (`whole` is false), rows may cover too little.
fn judge(rows: &[allowed::Row], found: &[compare::Difference], whole: bool) -> bool {
    let judged = allowed::judge(rows, found);
    for difference in &judged.unexplained {
        println!("{difference}");
    }
    if whole {
        for stale in &judged.stale {
            println!("no difference for row {stale}");
        }
        for (title, said, covered) in &judged.miscounted {
            println!("row {title:?} says {said} differences and covers {covered}");
        }
    }
    println!(
        "{} differences, {} explained by {} rows, {} not; {} patterns without a difference, {} rows with \
         another number",
        found.len(),
        judged.covered.iter().sum::<usize>(),
        rows.len(),
        judged.unexplained.len(),
        judged.stale.len(),
        judged.miscounted.len(),
    );
    judged.unexplained.is_empty() && (!whole || judged.stale.is_empty() && judged.miscounted.is_empty())
}

/// Starts `binary`. Without plain names, declares the database of the scenarios' topics.
fn start_node(binary: &Path, setup: Setup) -> Process {
    // Compaction waits for both.
    let mut arguments = vec!["--checkpoint-seconds", "1", "--retention-check-seconds", "1"];
    if setup == Setup::Plain {
        arguments.extend(["--kafka-plain-names", "--kafka-auto-create"]);
    }
    let node = Process::start_program(binary, &arguments);
    if setup == Setup::Declared {
        node.script("DEFINE NAMESPACE d; USE NAMESPACE d; DEFINE DATABASE d");
    }
    node
}
