//! Runs the same workloads on tessaridb and Apache Kafka, in alternating rounds of one run.
//! `docs/reference/performance.md` describes the method. Tables go to standard output, and a line for each round to
//! standard error.

mod access;
mod chart;
mod fresh_node;
pub mod machine;
pub mod report;
mod rounds;
pub mod subject;
pub mod workloads;

use crate::apache::{SYNC, kafka_home, start_kafka};
use crate::disk::DiskProbe;
use crate::peer::{Brokers, node_dir, start_tessaridb};
use crate::volume::{FileSystem, Limits, Mount};
use access::Access;
use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use report::Outcome;
use rounds::Rounds;
use std::path::{Path, PathBuf};
use std::time::Instant;
use subject::{Kind, Subject};
use workloads::{WORKLOADS, Workload};

/// What to compare, and for how long.
#[derive(Clone, Debug, Args)]
pub struct Compare {
    /// The tessaridb binary (a release build).
    #[arg(long, default_value = "target/release/tessaridb")]
    pub tessaridb: PathBuf,
    /// Another tessaridb binary to compare with, such as the previous build.
    #[arg(long)]
    pub baseline: Option<PathBuf>,
    /// What to measure. Ratios are those of the first to the others. Default: all, the baseline only if it is given.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub subjects: Vec<Kind>,
    /// What to run. Default: the main workloads for this number of nodes.
    #[arg(long, value_delimiter = ',', value_parser = workload_names())]
    pub workloads: Vec<String>,
    /// Nodes of each subject. Every node holds every partition.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub nodes: u16,
    /// Measured rounds of each subject; the median counts. Failover has at most three.
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// A subject's warm-up for a workload ends after this time, even if it still improves. The tables then mark its
    /// figures.
    #[arg(long, default_value_t = crate::warm_up::LIMIT_SECONDS)]
    pub warm_up_seconds: u64,
    /// Scales the number of records in a round.
    #[arg(long, default_value_t = 1.0)]
    pub scale: f64,
    /// Where the brokers store their data. Each value is one comparison. On the model of a cloud volume, each node has
    /// its own volume, and a round has a quarter of the records. The model needs root.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "local")]
    pub fs: Vec<FileSystem>,
    #[command(flatten)]
    pub limits: Limits,
    /// Draw the rates of all comparisons into this SVG file.
    #[arg(long)]
    pub chart: Option<PathBuf>,
    /// Scratch directory on the disk to measure; emptied. It takes up to 30 GB.
    #[arg(long, default_value = "target/bench")]
    pub dir: PathBuf,
    /// MiB of free memory to touch before each round. A virtual machine may return free memory to its host. The next
    /// use of such a page is slow, and chance decides which subject pays for it.
    #[arg(long, default_value_t = 0)]
    pub touch_mib: usize,
}

fn workload_names() -> PossibleValuesParser {
    PossibleValuesParser::new(
        WORKLOADS
            .iter()
            .map(|workload| workload.id)
            .chain([fresh_node::ID, "all"]),
    )
}

impl Compare {
    /// Runs the comparisons, and draws the chart.
    pub fn run(&self) -> Result<()> {
        let mut panels = Vec::new();
        for &file_system in &self.fs {
            panels.push((file_system.title(), self.run_on(file_system)?));
        }
        if let Some(file) = &self.chart {
            std::fs::write(file, chart::draw(&panels)).with_context(|| format!("can't write {}", file.display()))?;
        }
        Ok(())
    }

    /// Runs one comparison. A failure ends only one subject's part in one workload, and is returned at the end.
    fn run_on(&self, file_system: FileSystem) -> Result<Vec<Outcome>> {
        let start = Instant::now();
        let kinds = self.kinds();
        let is_local = file_system == FileSystem::Local;
        let _ = std::fs::remove_dir_all(&self.dir);
        let probe = {
            let _mount = Mount::new(file_system, self.limits, &self.dir)?;
            let dir = self.dir.clone();
            DiskProbe { dir, writes: 500 }.run()?
        };
        println!(
            "\nNodes: {}, on the {}. Appending 4 KiB and syncing takes {} us (p50).",
            self.nodes,
            file_system.title(),
            probe["p50_us"]
        );
        let mut failures = 0;
        let mut note = |kind: Kind, error: anyhow::Error| {
            println!("\n{} failed: {error:#}", kind.title());
            failures += 1;
        };

        if is_local && self.nodes == 1 && self.is_chosen(fresh_node::ID, &[1]) {
            report::print_header(&fresh_node::HEADER.map(String::from));
            for &kind in kinds.iter().filter(|kind| !kind.is_kafka()) {
                let dir = self.dir.join("fresh");
                match self
                    .binary(kind)
                    .and_then(|binary| fresh_node::measure(kind, &binary, &dir, self.rounds))
                {
                    Ok(row) => report::print_row(&row),
                    Err(error) => note(kind, error),
                }
            }
        }

        let mut subjects = Vec::new();
        for &kind in &kinds {
            match self.start(kind, file_system) {
                Ok(subject) => subjects.push(subject),
                Err(error) => note(kind, error),
            }
        }
        let mut outcomes = Vec::new();
        for workload in WORKLOADS.iter().filter(|workload| self.runs(workload, file_system)) {
            let mut own = Vec::new();
            if workload.access != Access::Direct {
                own = kinds
                    .iter()
                    .map(|kind| self.start_with_access(*kind, workload))
                    .collect::<Result<_>>()?;
            }
            let series = Rounds {
                options: self,
                file_system,
                workload,
                subjects: if own.is_empty() { &mut subjects } else { &mut own },
            }
            .run();
            drop(own);
            // This directory exists only if the workload has started subjects of its own.
            let _ = std::fs::remove_dir_all(self.dir.join(workload.id));
            failures += series.iter().filter(|series| series.error.is_some()).count();
            let outcome = [(workload, series)];
            report::print_medians(&kinds, &outcome);
            report::print_rounds(&outcome);
            outcomes.extend(outcome);
        }
        drop(subjects);

        println!("\nAll workloads, after {} s:", start.elapsed().as_secs());
        report::print_medians(&kinds, &outcomes);
        ensure!(
            failures == 0,
            "{failures} failures; the brokers' logs are in {}",
            self.dir.display()
        );
        std::fs::remove_dir_all(&self.dir)?;
        Ok(outcomes)
    }

    fn kinds(&self) -> Vec<Kind> {
        if !self.subjects.is_empty() {
            return self.subjects.clone();
        }
        let mut kinds = vec![Kind::Tessaridb, Kind::Kafka, Kind::KafkaSync];
        kinds.extend(self.baseline.is_some().then_some(Kind::Baseline));
        kinds
    }

    fn is_chosen(&self, id: &str, default_for: &[u16]) -> bool {
        if self.workloads.is_empty() {
            return default_for.contains(if self.nodes == 1 { &1 } else { &3 });
        }
        self.workloads.iter().any(|name| name == id || name == "all")
    }

    fn runs(&self, workload: &Workload, file_system: FileSystem) -> bool {
        // Fewer than three nodes have no majority after a kill.
        let fits = if workload.mode.kills() {
            self.nodes >= 3
        } else {
            workload.access == Access::Direct || (self.nodes == 1 && file_system == FileSystem::Local)
        };
        fits && self.is_chosen(workload.id, workload.default_for)
    }

    fn binary(&self, kind: Kind) -> Result<PathBuf> {
        let path = match kind {
            Kind::Baseline => self.baseline.as_ref().context("--baseline is missing")?,
            _ => &self.tessaridb,
        };
        path.canonicalize()
            .with_context(|| format!("{}: build it with --release first", path.display()))
    }

    fn start(&self, kind: Kind, file_system: FileSystem) -> Result<Subject> {
        let dir = self.dir.canonicalize()?.join(format!("{kind:?}").to_lowercase());
        let data_dir = |number: u16| match kind.is_kafka() {
            true => dir.join(number.to_string()),
            false => node_dir(&dir, self.nodes, number).join("data"),
        };
        let mut volumes = Vec::from_iter((0..self.nodes).map(data_dir));
        let mounts = volumes.iter().map(|dir| Mount::new(file_system, self.limits, dir));
        let mounts = mounts.collect::<Result<_>>()?;
        let mut client_args = Vec::new();
        if file_system == FileSystem::Local {
            volumes.truncate(1);
        } else if kind == Kind::Kafka {
            // Above the volume's bandwidth, Kafka would only fill the page cache.
            client_args.push(format!("--max-mb-s={}", self.limits.mb_s));
        }
        let port = kind.port();
        let brokers = match kind {
            Kind::Tessaridb | Kind::Baseline => start_tessaridb(&self.binary(kind)?, &dir, self.nodes, port, port + 10),
            Kind::Kafka | Kind::KafkaSync => self.start_kafka(kind, &dir, port, ""),
        }?;
        Ok(Subject {
            kind,
            brokers,
            dir,
            volumes,
            client_args,
            _balancer: None,
            _mounts: mounts,
        })
    }

    fn start_kafka(&self, kind: Kind, dir: &Path, port: u16, settings: &str) -> Result<Brokers> {
        let sync = if kind == Kind::KafkaSync { SYNC } else { "" };
        start_kafka(
            &kafka_home(&std::env::current_dir()?)?,
            dir,
            self.nodes,
            port,
            &format!("{settings}{sync}"),
        )
    }
}
