//! What a new node of tessaridb costs: the time to start, and CPU time and memory while idle.

use super::report::number;
use super::subject::{Kind, run_load};
use crate::meter::{median, usage_of};
use crate::peer::{start_tessaridb, tessaridb_command};
use anyhow::{Context, Result};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

/// Its name for `--workloads`.
pub const ID: &str = "startup";
/// The columns of the row that [`measure`] returns.
pub const HEADER: [&str; 4] = [
    "new node",
    "start to first acknowledgement, ms",
    "idle, % of a core",
    "idle, MB",
];
const IDLE: Duration = Duration::from_secs(5);

/// Measures nodes in new directories below `dir`, and returns a row of a table.
pub fn measure(kind: Kind, binary: &Path, dir: &Path, rounds: usize) -> Result<[String; 4]> {
    let kafka = kind.port();
    let http = kind.port() + 10;
    let mut times = Vec::new();
    for _ in 0..rounds {
        // The namespace is declared beforehand: the clock runs from process start to the first acknowledged record.
        drop(start_tessaridb(binary, dir, 1, kafka, http)?);
        let spawn = format!("--spawn={:?}", tessaridb_command(binary, dir, kafka, http));
        let bootstrap = format!("--bootstrap=127.0.0.1:{kafka}");
        let result = run_load(["--mode=startup", "--topic=bench.bench.startup", &bootstrap, &spawn])?;
        times.extend(result["first_ack_s"].as_f64());
        std::fs::remove_dir_all(dir)?;
    }
    let node = start_tessaridb(binary, dir, 1, kafka, http)?;
    let usage = || usage_of(&node.pids()).context("the idle node has ended");
    sleep(Duration::from_secs(2));
    let before = usage()?;
    sleep(IDLE);
    let after = usage()?;
    drop(node);
    std::fs::remove_dir_all(dir)?;
    Ok([
        kind.title().to_owned(),
        number(median(times).context("no rounds")? * 1e3, 0),
        number((after.cpu_s - before.cpu_s) / IDLE.as_secs_f64() * 100.0, 2),
        number(after.rss_mb, 0),
    ])
}
