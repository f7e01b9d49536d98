//! The brokers and volumes of one row.

use super::Volume;
use super::mount::{FileSystem, Mount, sync};
use super::rows::Row;
use crate::admin::{delete_topic, leader_once_in_sync};
use crate::client::producer;
use crate::compare::machine::await_deletions;
use crate::peer::{Brokers, add_members, declare_database, node_dir, script, start_nodes_with};
use crate::workload::Load;
use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

const KAFKA: u16 = 26_000;
/// The HTTP port of the first node.
pub const HTTP: u16 = 26_010;
/// The port of Apache Kafka.
pub const APACHE_KAFKA: u16 = 26_200;

/// What a row measures.
#[derive(Clone, Serialize, Deserialize)]
pub enum Subject {
    /// A volume without a broker.
    Device,
    /// New nodes with this value of `--tessaridb`.
    Tessaridb(String),
    /// The running Apache Kafka, whose volume is at this directory.
    Kafka(PathBuf),
}

impl Subject {
    /// Its name in the output.
    pub fn title(&self) -> &str {
        match self {
            Self::Device => "",
            Self::Tessaridb(line) => line,
            Self::Kafka(_) => "Kafka",
        }
    }
}

/// A subject that is ready for clients.
pub struct Store {
    pub options: Volume,
    /// How long the row measures.
    pub duration: Duration,
    /// The directory of each volume. The first has the partitions of the first node.
    pub volumes: Vec<PathBuf>,
    /// The tessaridb program.
    pub program: PathBuf,
    is_kafka: bool,
    bootstrap: String,
    topics: Mutex<Vec<String>>,
    // The last three fields must be dropped in this order.
    nodes: Brokers,
    mounts: Vec<Mount>,
    pub scratch: TempDir,
}

impl Store {
    /// Mounts the volumes and starts the nodes that the row needs.
    pub fn start(options: &Volume, row: Row, subject: &Subject, seconds: u64) -> Result<Self> {
        let is_kafka = matches!(subject, Subject::Kafka(_));
        let mut store = Self {
            options: options.clone(),
            duration: Duration::from_secs(seconds),
            volumes: Vec::new(),
            program: PathBuf::new(),
            is_kafka,
            bootstrap: format!("127.0.0.1:{}", if is_kafka { APACHE_KAFKA } else { KAFKA }),
            topics: Mutex::default(),
            nodes: Brokers::default(),
            mounts: Vec::new(),
            scratch: tempfile::tempdir_in(options.dir.canonicalize()?)?,
        };
        match subject {
            Subject::Device => store.mount(&store.scratch.path().join("data"))?,
            Subject::Tessaridb(line) => store.start_nodes(row, line)?,
            Subject::Kafka(dir) => store.volumes.push(dir.clone()),
        }
        Ok(store)
    }

    fn mount(&mut self, dir: &Path) -> Result<()> {
        self.mounts.push(Mount::new(self.options.fs, self.options.limits, dir)?);
        // All local directories are on one device, whose requests must be counted once.
        if self.options.fs != FileSystem::Local || self.volumes.is_empty() {
            self.volumes.push(dir.to_owned());
        }
        sync(dir)
    }

    fn start_nodes(&mut self, row: Row, line: &str) -> Result<()> {
        let dir = self.scratch.path().to_owned();
        for number in 0..row.nodes() {
            self.mount(&node_dir(&dir, row.nodes(), number).join("data"))?;
        }
        if row == Row::LogVolume {
            self.mount(&dir.join("second"))?;
            std::fs::create_dir(dir.join("second/wal"))?;
            std::os::unix::fs::symlink(dir.join("second/wal"), dir.join("data/wal"))?;
        }
        let variables = Vec::from_iter(line.split_whitespace().map_while(|word| word.split_once('=')));
        let mut words = line.split_whitespace().skip(variables.len());
        self.program = words.next().context("--tessaridb names no program")?.into();
        self.nodes = start_nodes_with(&self.program, &dir, row.nodes(), KAFKA, HTTP, |command| {
            command.envs(row.settings(self.duration, &dir)).envs(variables.clone());
            command.args(words.clone()).args(&self.options.node_arguments);
        })?;
        if row.nodes() > 1 && row != Row::Snapshot {
            add_members(row.nodes(), HTTP)?;
            self.bootstrap = self.nodes.bootstrap();
        }
        declare_database(&self.program, HTTP)
    }

    /// Creates a topic. Returns a load for it with records of `size` bytes, and without a limit on their number.
    pub fn topic(&self, partitions: u32, size: usize) -> Result<Load> {
        let topic = format!("bench.bench.t{}_{}", std::process::id(), self.topics.lock().len());
        producer(&self.bootstrap, "0", &[])?.create_topic(&topic, partitions)?;
        self.topics.lock().push(topic.clone());
        leader_once_in_sync(&self.bootstrap, &topic)?;
        // Kafka does not sync. Above the volume's bandwidth, it would only fill the page cache.
        let is_limited = self.is_kafka && self.options.fs != FileSystem::Local;
        Ok(Load {
            bootstrap: self.bootstrap.clone(),
            topic,
            partitions,
            size,
            create: false,
            records: u64::MAX,
            max_mb_s: is_limited.then_some(self.options.limits.mb_s.into()),
            ..Load::default()
        })
    }

    /// Runs TessariQL on the first node.
    pub fn script(&self, text: &str) -> Result<()> {
        script(&self.program, HTTP, text).map(drop)
    }

    /// Writes the dirty pages of all volumes.
    pub fn sync(&self) -> Result<()> {
        self.volumes.iter().try_for_each(|dir| sync(dir))
    }
}

impl Drop for Store {
    /// Kafka keeps running, so that it stays warm. The next row needs its volume empty and idle.
    fn drop(&mut self) {
        if self.is_kafka {
            for topic in self.topics.get_mut() {
                let _ = delete_topic(&self.bootstrap, topic);
            }
            await_deletions(&self.volumes[0]);
            let _ = self.sync();
        }
    }
}
