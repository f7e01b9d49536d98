//! Brokers on a model of a cloud volume, with the requests that they make to the device.

mod backlog;
mod clients;
mod device;
mod model;
mod mount;
mod report;
mod rows;
mod steady;
mod store;
mod writes;

pub use model::Limits;
pub use mount::{FileSystem, Mount, sync};

use crate::apache::{kafka_home, start_kafka};
use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use report::Report;
use rows::Row;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use store::{APACHE_KAFKA, Store, Subject};

/// The environment variable that holds the [`Role`] of a child process.
const ROLE: &str = "BENCH_VOLUME_ROLE";
/// These rows make Kafka's JVM compile the code for producers and consumers.
const WARM_UP: [Row; 3] = [Row::FirstRecord, Row::SmallBatches, Row::Neighbour];

/// What to measure, and on which volumes.
#[derive(Clone, Debug, Args)]
pub struct Volume {
    /// The rows to measure. Default: all but `steady`.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// A release build, as "[VARIABLE=VALUE].. PROGRAM [ARGUMENT]..". Repeat it to compare builds or settings: the
    /// ratios are to the first.
    #[arg(long, default_value = "target/release/tessaridb")]
    tessaridb: Vec<String>,
    /// Also measure Apache Kafka on an equal volume, in the rows that apply to it. The ratios are then to Kafka.
    #[arg(long)]
    kafka: bool,
    /// Seconds of load that Kafka gets before the first row.
    #[arg(long, default_value_t = 30)]
    warm_up_seconds: u64,
    /// Seconds that a row measures. A row with a backlog first writes for as long.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Seconds that the row `steady` measures.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(20..))]
    steady_seconds: u64,
    /// librdkafka's `batch.size` for small batches. The batches are up to 1 KiB smaller.
    #[arg(long, default_value_t = 16_384)]
    batch_bytes: u32,
    /// The file system.
    #[arg(long, value_enum, default_value_t = FileSystem::Ext4)]
    fs: FileSystem,
    #[command(flatten)]
    limits: Limits,
    /// Where the scratch directories are created.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
    /// Further arguments of every tessaridb node.
    #[arg(last = true)]
    node_arguments: Vec<String>,
}

/// The job of a child process.
#[derive(Serialize, Deserialize)]
enum Role {
    /// Serves a volume at this directory.
    Server(FileSystem, Limits, PathBuf),
    /// Measures a row and prints its [`Report`] as JSON. The row's clients and threads end with the process.
    Row { row: Row, subject: Subject, seconds: u64 },
}

fn child(role: &Role) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    match role {
        Role::Server(..) => command.arg("volume"),
        Role::Row { .. } => command.args(std::env::args_os().skip(1)),
    };
    command.env(ROLE, serde_json::to_string(role)?);
    command.env("RUST_LIB_BACKTRACE", "0");
    command.stdout(Stdio::piped()).stderr(Stdio::inherit());
    Ok(command)
}

fn measure(row: Row, subject: &Subject, seconds: u64) -> Result<Report> {
    let subject = subject.clone();
    let output = child(&Role::Row { row, subject, seconds })?.output()?;
    ensure!(output.status.success(), "{}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}

impl Volume {
    /// Prints a line for each row and broker. A row that fails does not stop the others.
    pub fn run(&self) -> Result<()> {
        let Ok(role) = std::env::var(ROLE) else {
            return self.compare();
        };
        match serde_json::from_str(&role)? {
            Role::Server(file_system, limits, dir) => mount::serve(file_system, limits, &dir),
            Role::Row { row, subject, seconds } => {
                let store = Store::start(self, row, &subject, seconds)?;
                println!("{}", serde_json::to_string(&row.measure(&store)?)?);
                Ok(())
            }
        }
    }

    fn compare(&self) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        if !self.kafka {
            return self.print_rows(None);
        }
        let scratch = tempfile::tempdir_in(&self.dir)?;
        let dir = scratch.path();
        let _mount = Mount::new(self.fs, self.limits, dir)?;
        let _broker = start_kafka(&kafka_home(&std::env::current_dir()?)?, dir, 1, APACHE_KAFKA, "")?;
        let kafka = Subject::Kafka(dir.to_owned());
        for row in WARM_UP {
            measure(row, &kafka, (self.warm_up_seconds / WARM_UP.len() as u64).max(1))?;
        }
        self.print_rows(Some(&kafka))
    }

    fn print_rows(&self, kafka: Option<&Subject>) -> Result<()> {
        let mut rows = self.rows.clone();
        if rows.is_empty() {
            rows.extend(Row::value_variants().iter().filter(|row| **row != Row::Steady));
        }
        let width = self.tessaridb.iter().map(String::len).max().unwrap_or(0);
        let mut failures = 0;
        for row in rows {
            let seconds = match row {
                Row::Steady => self.steady_seconds,
                _ => self.seconds,
            };
            let mut first = None;
            for subject in self.subjects(row, kafka) {
                let title = format!("{:19} {:width$}", row.name(), subject.title());
                match measure(row, &subject, seconds) {
                    Ok(report) => {
                        println!("{title}  {}", report.line(first.as_ref()));
                        first.get_or_insert(report);
                    }
                    Err(error) => {
                        println!("{title}  FAILED: {error}");
                        failures += 1;
                    }
                }
            }
        }
        ensure!(failures == 0, "{failures} measurements failed");
        Ok(())
    }

    fn subjects(&self, row: Row, kafka: Option<&Subject>) -> Vec<Subject> {
        if row == Row::Device {
            return vec![Subject::Device];
        }
        let mut subjects = Vec::from_iter(kafka.filter(|_| row.applies_to_kafka()).cloned());
        subjects.extend(self.tessaridb.iter().cloned().map(Subject::Tessaridb));
        subjects
    }
}
