//! What it costs to be served by a member that does not lead, as most clients of a load balancer are. The table goes to
//! standard output, and a line for each round to standard error.

mod links;
mod store;
mod workloads;

use crate::compare::report::{number, print_header, print_row};
use crate::compare::subject::Kind;
use crate::meter::median;
use crate::partitions::Setup;
use anyhow::{Context, Result};
use clap::Args;
use clap::builder::PossibleValuesParser;
use std::path::PathBuf;
use std::time::Duration;
use store::{Entry, Store};
use workloads::{WORKLOADS, Workload};

/// What to measure, and for how long.
#[derive(Clone, Debug, Args)]
pub struct Hop {
    #[command(flatten)]
    setup: Setup,
    /// Another tessaridb binary to compare with, such as the previous build.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// What to run. Default: all.
    #[arg(long, value_delimiter = ',', value_parser = workload_names())]
    workloads: Vec<String>,
    /// Milliseconds that are added to a round trip between members. Each workload runs with each value.
    #[arg(long, value_delimiter = ',', default_value = "2,20")]
    round_trip_ms: Vec<u64>,
    /// Rounds of each; the median counts.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Scales the number of records in a round.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
}

fn workload_names() -> PossibleValuesParser {
    PossibleValuesParser::new(WORKLOADS.iter().map(|workload| workload.id))
}

/// A column of the table.
struct Column<'a> {
    title: String,
    store: &'a Store,
    entry: Entry,
}

impl Hop {
    /// Runs each workload at the leader and at another member, in alternating rounds.
    pub fn run(&self) -> Result<()> {
        let dir = &self.setup.dir;
        let mut stores = vec![Store::start(Kind::Tessaridb, self.setup.prepare()?, dir)?];
        if let Some(baseline) = &self.baseline {
            stores.push(Store::start(Kind::Baseline, baseline.clone(), dir)?);
        }
        let mut columns = Vec::new();
        for store in &stores {
            for entry in [Entry::Leader, Entry::Follower] {
                let title = format!("{} {}", store.kind.title(), entry.title());
                columns.push(Column { title, store, entry });
            }
        }
        let mut header = Vec::from(["workload", "round trip, ms", "figure"].map(String::from));
        header.extend(columns.iter().map(|column| column.title.clone()));
        print_header(&header);
        for workload in WORKLOADS.iter().filter(|workload| self.is_chosen(workload)) {
            let workload = Workload {
                records: (workload.records as f64 * self.scale).ceil() as u64,
                ..*workload
            };
            stores.iter().try_for_each(|store| store.prepare(&workload))?;
            for &round_trip_ms in &self.round_trip_ms {
                self.measure(&workload, round_trip_ms, &columns)?;
            }
        }
        drop(stores);
        Ok(std::fs::remove_dir_all(dir)?)
    }

    fn is_chosen(&self, workload: &Workload) -> bool {
        self.workloads.is_empty() || self.workloads.iter().any(|id| id == workload.id)
    }

    /// Runs the rounds of one workload, and prints a row for each figure.
    fn measure(&self, workload: &Workload, round_trip_ms: u64, columns: &[Column<'_>]) -> Result<()> {
        let mut results = vec![Vec::new(); columns.len()];
        for round in 0..self.rounds {
            // The order rotates, so that each column is first in turn.
            for turn in 0..columns.len() {
                let index = (round + turn) % columns.len();
                let Column { title, store, entry } = &columns[index];
                let name = format!("{}, {round_trip_ms} ms, {title}", workload.id);
                let result = store
                    .round(workload, *entry, Duration::from_millis(round_trip_ms))
                    .with_context(|| name.clone())?;
                eprintln!("{name}: {result}");
                results[index].push(result);
            }
        }
        for figure in workload.figures {
            let mut row = vec![
                workload.title.to_owned(),
                round_trip_ms.to_string(),
                figure.label.to_owned(),
            ];
            for rounds in &results {
                row.push(number(
                    median(figure.values(rounds)).context("no rounds")?,
                    figure.digits,
                ));
            }
            print_row(&row);
        }
        Ok(())
    }
}
