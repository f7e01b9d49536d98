//! What a request costs, in counts instead of times. A busy host hardly changes them, so they show a regression that
//! the other benches can't resolve.

mod bytes;
mod instructions;

use crate::admin::leader_once_in_sync;
use crate::client::producer;
use crate::peer::{Brokers, add_members, declare_database, node_dir, start_nodes_with};
use crate::volume::{FileSystem, Limits, Mount};
use crate::workload::Load;
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use tempfile::TempDir;

/// Each store gets new ports for Kafka, because the clients of earlier rows are never closed, and would connect to it.
static NEXT_KAFKA: AtomicU16 = AtomicU16::new(27_100);
const HTTP: u16 = 27_010;

/// What to count.
#[derive(Clone, Debug, Args)]
pub struct Counts {
    /// A release build. Repeat it for further columns.
    #[arg(long, default_value = "target/release/tessaridb")]
    tessaridb: Vec<PathBuf>,
    /// The rows to count. Default: all, which takes about five minutes for each build.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    #[command(flatten)]
    limits: Limits,
    /// Where the scratch directories are created. It must be on a disk.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Row {
    /// Instructions for a produce of 200 B, one at a time.
    Lone,
    /// Instructions for such a produce, with 32 producers on 12 partitions.
    Producers,
    /// The same, of three members together.
    ThreeMembers,
    /// Instructions for a lone produce beside 2,000 waiting fetches of another topic, as a multiple of those without.
    WaitingFetches,
    /// Bytes read for each byte sent to a consumer.
    Read,
    /// Bytes written for each byte, with a large batch after each hundred of 16 KB, in the third minute.
    Written,
    /// Batches in a sync on the model of a cloud volume, from one idempotent producer of 16 KiB batches. Needs root.
    Sync,
}

impl Counts {
    /// Prints a table with a line for each row, and a column for each build.
    pub fn run(&self) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let titles = Vec::from_iter(self.tessaridb.iter().map(|program| program.display().to_string()));
        println!(
            "| counted | {} |\n|---|{}",
            titles.join(" | "),
            "---|".repeat(titles.len())
        );
        let is_chosen = |row: &&Row| self.rows.is_empty() || self.rows.contains(row);
        for &row in Row::value_variants().iter().filter(is_chosen) {
            let mut cells = Vec::new();
            for program in &self.tessaridb {
                let count = self.count(row, program).with_context(|| format!("{row:?}"))?;
                let digits = if count < 100.0 { 2 } else { 0 };
                cells.push(format!("{count:.digits$}"));
            }
            let value = row.to_possible_value().context("a hidden row")?;
            let title = value.get_help().context("a row without a description")?;
            println!("| {title} | {} |", cells.join(" | "));
        }
        Ok(())
    }

    fn count(&self, row: Row, program: &Path) -> Result<f64> {
        let store = Store::start(self, row, &program.canonicalize()?)?;
        match row {
            Row::Lone => instructions::per_produce(&store, &store.topic("t", 1)?, 1),
            Row::Producers | Row::ThreeMembers => instructions::per_produce(&store, &store.topic("t", 12)?, 32),
            Row::WaitingFetches => instructions::beside_waiting_fetches(&store),
            Row::Read => bytes::read_per_byte(&store),
            Row::Written => bytes::written_per_byte(&store),
            Row::Sync => bytes::batches_per_sync(&store),
        }
    }
}

/// The nodes of one row. The fields must be dropped in this order.
struct Store {
    nodes: Brokers,
    _mount: Mount,
    scratch: TempDir,
}

impl Store {
    fn start(options: &Counts, row: Row, program: &Path) -> Result<Self> {
        let scratch = tempfile::tempdir_in(options.dir.canonicalize()?)?;
        let dir = scratch.path();
        let count = if row == Row::ThreeMembers { 3 } else { 1 };
        let file_system = match row {
            Row::Sync => FileSystem::Ext4,
            _ => FileSystem::Local,
        };
        let mount = Mount::new(file_system, options.limits, &node_dir(dir, count, 0).join("data"))?;
        let launcher = match row {
            Row::Read | Row::Written | Row::Sync => program.to_owned(),
            _ => instructions::under_callgrind(program, dir)?,
        };
        let kafka = NEXT_KAFKA.fetch_add(10, Relaxed);
        let nodes = start_nodes_with(&launcher, dir, count, kafka, HTTP, |command| {
            // The scrubber's reads would be counted. A node under callgrind would miss a short lease.
            command.args(["--scrub-pause-seconds=86400", "--lease-ms=20000"]);
        })?;
        if count > 1 {
            add_members(count, HTTP)?;
        }
        declare_database(program, HTTP)?;
        Ok(Self {
            nodes,
            _mount: mount,
            scratch,
        })
    }

    /// Creates a topic, and returns a load for it.
    fn topic(&self, name: &str, partitions: u32) -> Result<Load> {
        let bootstrap = self.nodes.bootstrap();
        let topic = format!("bench.bench.{name}");
        producer(&bootstrap, "0", &[])?.create_topic(&topic, partitions)?;
        leader_once_in_sync(&bootstrap, &topic)?;
        Ok(Load {
            bootstrap,
            topic,
            partitions,
            create: false,
            ..Load::default()
        })
    }
}

/// Runs a load, all of whose records must succeed.
fn run_all(load: &Load) -> Result<Value> {
    let result = load.run()?;
    ensure!(result["failed"] == 0, "records have failed: {result}");
    Ok(result)
}
