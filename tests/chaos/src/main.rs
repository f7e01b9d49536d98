//! `cargo run -p chaos -- --minutes 30 --seed 7`: a cluster of real processes under load and faults.

use chaos::{Plan, Tools};
use clap::Parser;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Starts a cluster and clients, injects faults (killed, paused, isolated and slow members, full disks, wrong clocks),
/// and checks what the clients observed.
#[derive(Parser)]
struct Arguments {
    /// Duration of the faults, in minutes.
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Seed of the random faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of members, at least three.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// The program under test. Default: the one next to this program.
    #[arg(long)]
    program: Option<PathBuf>,
    /// New directory for data, logs and the history. Default: a temporary one, which is kept if the check fails.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Only faults that don't need root: kill -9 and SIGSTOP.
    #[arg(long)]
    plain: bool,
    /// Only checks the history of an earlier run.
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(history) = &arguments.check {
        return Ok(verdict(&chaos::judge(history)?));
    }
    let program = match arguments.program {
        Some(program) => program,
        None => std::env::current_exe()?.with_file_name("tessaridb"),
    };
    let clock = chaos::faketime();
    let root = !arguments.plain && chaos::namespaces_are_possible();
    let tools = Tools {
        net: root,
        disk: root,
        clock: !arguments.plain && clock.is_some(),
    };
    let (directory, temporary) = match arguments.directory {
        Some(directory) => (directory, false),
        None => (tempfile::Builder::new().prefix("chaos-").tempdir()?.keep(), true),
    };
    eprintln!("seed {}, {tools:?}, in {}", arguments.seed, directory.display());
    let outcome = chaos::run(&Plan {
        program: std::path::absolute(program)?,
        directory: std::path::absolute(&directory)?,
        members: arguments.members,
        length: Duration::try_from_secs_f64(arguments.minutes * 60.0)?,
        seed: arguments.seed,
        tools,
        clock,
    })?;
    println!(
        "{} steps of faults, {} records acknowledged; the history is {}",
        outcome.steps,
        outcome.acknowledged,
        outcome.history.display()
    );
    if outcome.wrong.is_empty() && temporary {
        remove(&directory);
    }
    Ok(verdict(&outcome.wrong))
}

fn remove(directory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(directory) {
        eprintln!("{}: {error}", directory.display());
    }
}

fn verdict(wrong: &[chaos::HistoryViolation]) -> ExitCode {
    for wrong in wrong {
        println!("WRONG: {wrong:?}");
    }
    if wrong.is_empty() {
        println!("nothing is wrong");
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
