//! The sides of a row, which are the programs under test and the peer, and their servers.

use super::input::Input;
use super::table::letter;
use super::trial::until;
use crate::peer::{Brokers, add_members, start_nodes_with};
use anyhow::Result;
use harness::http::Api;
use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Each side has 200 ports from here. Those of a family's Kafka are below, and its controllers are 1,000 higher.
const FIRST_PORT: u16 = 25_200;
pub const KAFKA_PORT: u16 = 24_100;
/// The flags of every node. The scrubber's reads would count as a row's CPU time.
pub const NODE_FLAGS: [&str; 2] = ["--kafka-plain-names", "--scrub-pause-seconds=86400"];

/// What the rows of a family share.
pub struct Shared {
    pub dir: PathBuf,
    pub redis_server: Option<PathBuf>,
    kafka: OnceCell<Rc<Brokers>>,
}

impl Shared {
    pub fn new(dir: PathBuf, redis_server: Option<PathBuf>) -> Self {
        Self {
            dir,
            redis_server,
            kafka: OnceCell::new(),
        }
    }

    /// The family's Kafka. It keeps running between the rows, so that it stays warm.
    pub fn kafka(&self, start: impl FnOnce(&Path) -> Result<Brokers>) -> Result<Rc<Brokers>> {
        if let Some(running) = self.kafka.get() {
            return Ok(running.clone());
        }
        let started = Rc::new(start(&self.dir.join("apache"))?);
        Ok(self.kafka.get_or_init(|| started).clone())
    }
}

pub struct Side {
    /// 0 for the peer. The programs count from 1.
    pub number: usize,
    pub is_peer: bool,
    /// The program `tessaridb`. The peer has the first.
    pub program: PathBuf,
    /// An empty directory of its own.
    pub dir: PathBuf,
    pub input: Input,
    pub shared: Rc<Shared>,
}

impl Side {
    /// The peer is first, so that no connection of the others is idle during its long warm-up.
    pub fn all(programs: &[PathBuf], dir: &Path, input: &Input, shared: &Rc<Shared>) -> impl Iterator<Item = Self> {
        (0..=programs.len()).map(move |number| Self {
            number,
            is_peer: number == 0,
            program: programs[number.saturating_sub(1)].clone(),
            dir: dir.join(number.to_string()),
            input: input.clone(),
            shared: shared.clone(),
        })
    }

    pub fn title(&self) -> String {
        let index = self.number.checked_sub(1);
        index.map_or_else(|| "peer".to_owned(), |index| letter(index).to_string())
    }

    /// The Kafka port of its first node.
    pub fn port(&self) -> u16 {
        FIRST_PORT + 200 * self.number as u16
    }

    /// The HTTP port of its first node.
    pub fn http(&self) -> u16 {
        self.port() + 10
    }

    /// A port for whatever else the row needs.
    pub fn spare_port(&self) -> u16 {
        self.port() + 20
    }

    /// Starts an empty store with so many members and these further flags. An earlier one must have ended.
    pub fn store(&self, members: u16, flags: &[&str]) -> Result<Brokers> {
        let dir = self.dir.join("store");
        if dir.exists() {
            std::fs::remove_dir_all(&dir)?;
        }
        let store = start_nodes_with(&self.program, &dir, members, self.port(), self.http(), |command| {
            command.args(NODE_FLAGS).args(flags);
        })?;
        if members > 1 {
            add_members(members, self.http())?;
        }
        until("the node is ready", || Ok(Api::local(self.http()).is_ready()))?;
        Ok(store)
    }

    /// Like [`Self::store`], with one member.
    pub fn node(&self, flags: &[&str]) -> Result<Rc<Brokers>> {
        self.store(1, flags).map(Rc::new)
    }
}
