//! Times each feature through each interface, beside its peer. `docs/reference/performance.md` describes the method.
//! The table goes to standard output, and a line for each round to standard error.
//!
//! To add a row, add an entry to the `ROWS` of its family.

mod commands;
mod connector;
mod copies;
mod http;
mod input;
mod kafka;
mod members;
mod redis;
mod side;
mod table;
mod topic;
mod trial;

pub use connector::handler::Handler;

use crate::compare::machine::settle;
use crate::warm_up::{State, WarmUp, compiler_seconds};
use anyhow::{Context, Result, ensure};
use clap::Args;
use input::{Input, Size};
use side::{Shared, Side};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};
use table::Series;
use trial::{Sample, Trial};

const FAMILIES: [(&str, &[Row]); 7] = [
    ("redis", redis::ROWS),
    ("kafka", kafka::ROWS),
    ("connect", connector::ROWS),
    ("http", http::ROWS),
    ("commands", commands::ROWS),
    ("copies", copies::ROWS),
    ("members", members::ROWS),
];
const QUICK_SCALE: f64 = 0.01;

/// A feature, and the peer that it is timed against.
struct Row {
    name: &'static str,
    /// What counts as one operation.
    unit: &'static str,
    peer: &'static str,
    sizes: &'static [Size],
    /// Starts what one side needs, and stores its input.
    open: fn(Side) -> Result<Trial>,
}

impl Row {
    /// A row with a small and a large input.
    const fn new(name: &'static str, unit: &'static str, peer: &'static str, open: fn(Side) -> Result<Trial>) -> Self {
        Self {
            name,
            unit,
            peer,
            sizes: &[Size::Small, Size::Large],
            open,
        }
    }

    /// The row's full names, each with its input.
    fn cases(&self, family: &str) -> impl Iterator<Item = (String, Size)> {
        let case = move |size: &Size| (format!("{family}/{}/{size:?}", self.name).to_lowercase(), *size);
        self.sizes.iter().map(case)
    }
}

/// What to time, and for how long.
#[derive(Clone, Debug, Args)]
#[command(after_help = list_rows())]
pub struct Interfaces {
    /// A release build, with tessaridb-connect beside it. Repeat it to compare builds. Where a peer needs a node, it
    /// gets the first.
    #[arg(long, default_value = "target/release/tessaridb")]
    tessaridb: Vec<PathBuf>,
    /// The rows to time. A row's name is FAMILY/ROW/small or FAMILY/ROW/large, and you may leave out any of the parts:
    /// redis,commit/large. Default: all.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Decides the sizes, keys and positions. Default: a new one.
    #[arg(long)]
    seed: Option<u64>,
    /// Measured rounds of each side; the median counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Scales the records and the time of a round.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// A JVM's warm-up for a row ends after this time, even if it still improves. The table then marks the row.
    #[arg(long, default_value_t = crate::warm_up::LIMIT_SECONDS)]
    warm_up_seconds: u64,
    /// Only show that the rows work: one tiny round, without a warm-up. The figures mean nothing.
    #[arg(long, conflicts_with_all = ["rounds", "scale", "warm_up_seconds"])]
    quick: bool,
    /// Leave out the peers, as for a profile.
    #[arg(long)]
    without_peers: bool,
    /// The program redis-server. Default: micromamba installs it into target/redis.
    #[arg(long)]
    redis_server: Option<PathBuf>,
    /// Where the scratch directory is created. It must be on the disk to measure.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

fn list_rows() -> String {
    let line = |(family, rows): (&str, &[Row])| {
        let names = Vec::from_iter(rows.iter().map(|row| row.name));
        format!("  {family}: {}", names.join(", "))
    };
    format!("Families and their rows:\n{}", FAMILIES.map(line).join("\n"))
}

/// Whether each part of `pattern` is a part of `name`.
fn selects(pattern: &str, name: &str) -> bool {
    pattern.split('/').all(|part| name.split('/').any(|own| own == part))
}

impl Interfaces {
    /// Prints the table. A failure ends only its row, and is returned at the end.
    pub fn run(&self) -> Result<()> {
        self.check_patterns()?;
        let find = |path: &PathBuf| path.canonicalize().with_context(|| path.display().to_string());
        let programs = self.tessaridb.iter().map(find).collect::<Result<Vec<_>>>()?;
        std::fs::create_dir_all(&self.dir)?;
        let scratch = tempfile::tempdir_in(self.dir.canonicalize()?)?;
        let seed = self.seed.unwrap_or_else(|| rand::random::<u32>().into());
        let scale = if self.quick { QUICK_SCALE } else { self.scale };
        let start = Instant::now();
        table::print_header(&programs, seed);
        let mut failures = 0;
        for (family, rows) in FAMILIES {
            let shared = Rc::new(Shared::new(scratch.path().join(family), self.redis_server.clone()));
            for row in rows {
                for (name, size) in row.cases(family).filter(|(name, _)| self.is_chosen(name)) {
                    let dir = scratch.path().join(&name);
                    let input = Input::new(seed, size, scale);
                    let sides = Side::all(&programs, &dir, &input, &shared);
                    let sides = sides.filter(|side| !(side.is_peer && self.without_peers));
                    match self.measure(&name, row, sides) {
                        Ok(series) => {
                            table::print_row(&name, row, &series, programs.len());
                            std::fs::remove_dir_all(dir)?;
                        }
                        Err(error) => {
                            println!("| {name} | failed |");
                            eprintln!("{name} failed: {error:#}");
                            failures += 1;
                        }
                    }
                }
            }
        }
        println!("\nThe run took {} s.", start.elapsed().as_secs());
        ensure!(
            failures == 0,
            "{failures} rows failed; their logs are in {}",
            scratch.keep().display()
        );
        Ok(())
    }

    fn check_patterns(&self) -> Result<()> {
        for pattern in &self.rows {
            let has_match = |(family, rows): &(&str, &[Row])| {
                let mut cases = rows.iter().flat_map(|row| row.cases(family));
                cases.any(|(name, _)| selects(pattern, &name))
            };
            ensure!(FAMILIES.iter().any(has_match), "no row is {pattern}. {}", list_rows());
        }
        Ok(())
    }

    fn is_chosen(&self, name: &str) -> bool {
        self.rows.is_empty() || self.rows.iter().any(|pattern| selects(pattern, name))
    }

    /// Warms up each side, and then alternates their measured rounds.
    fn measure(&self, name: &str, row: &Row, sides: impl Iterator<Item = Side>) -> Result<Vec<Series>> {
        let mut all = Vec::new();
        for side in sides {
            let mut series = Series::new(&side);
            let title = format!("{name}, {}", side.title());
            std::fs::create_dir_all(&side.dir)?;
            let mut trial = (row.open)(side).context(title.clone())?;
            series.is_warm = !self.quick && self.warm_up(&title, &mut trial)? == State::Warm;
            all.push((title, trial, series));
        }
        let rounds = if self.quick { 1 } else { self.rounds };
        for _ in 0..rounds {
            for (title, trial, series) in &mut all {
                series.samples.push(round(title, "measured", trial)?);
            }
            all.rotate_left(1);
        }
        Ok(all.into_iter().map(|(.., series)| series).collect())
    }

    /// A program without a JIT compiler gets one round, which fills its buffers and first files.
    fn warm_up(&self, title: &str, trial: &mut Trial) -> Result<State> {
        let mut warm_up = WarmUp::new(&trial.pids, Duration::from_secs(self.warm_up_seconds));
        loop {
            let sample = round(title, "warm-up", trial)?;
            if compiler_seconds(&trial.pids).is_none() {
                return Ok(State::Warm);
            }
            match warm_up.add(sample.rate(), sample.cpu_us()) {
                State::Improving => {}
                state => return Ok(state),
            }
        }
    }
}

/// Runs one round, and leaves the machine quiet.
fn round(title: &str, phase: &str, trial: &mut Trial) -> Result<Sample> {
    let sample = (trial.round)().context(title.to_owned())?;
    ensure!(sample.rate().is_normal(), "{title}: a round has no rate: {sample}");
    settle(&trial.pids);
    let compiler = compiler_seconds(&trial.pids).map(|seconds| format!(", JIT compiler so far {seconds:.1} s"));
    eprintln!("{title}, {phase}: {sample}{}", compiler.unwrap_or_default());
    Ok(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_selects_by_whole_parts_of_a_name() {
        for pattern in ["redis", "xrange-1", "xrange-1/small", "redis/small"] {
            assert!(selects(pattern, "redis/xrange-1/small"), "{pattern}");
        }
        for pattern in ["xrange", "xrange-1/large", "xrange-1000", ""] {
            assert!(!selects(pattern, "redis/xrange-1/small"), "{pattern}");
        }
    }
}
