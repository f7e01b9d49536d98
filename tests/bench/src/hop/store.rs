//! Three members with delayed links, and one round of load at one of them.

use super::links::Links;
use super::workloads::{LINK_BYTES, Workload};
use crate::compare::machine::settle;
use crate::compare::subject::{Kind, run_load};
use crate::meter::round;
use crate::partitions::USE;
use crate::peer::{Brokers, TIMEOUT, declare_database, peer_address, script, start_nodes};
use crate::workload::Mode;
use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use harness::http::Api;
use harness::info::TopicInfo;
use harness::launch::form_store;
use harness::wait::poll;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const NODES: u16 = 3;
/// A round is repeated if its leader has changed.
const ATTEMPTS: usize = 3;

/// The member that clients reach.
#[derive(Clone, Copy)]
pub enum Entry {
    /// The leader of the first partition.
    Leader,
    /// A follower of the first partition.
    Follower,
}

impl Entry {
    /// Its name in a table.
    pub fn title(self) -> &'static str {
        match self {
            Self::Leader => "at the leader",
            Self::Follower => "at another member",
        }
    }
}

/// A running store.
pub struct Store {
    /// Which build runs.
    pub kind: Kind,
    binary: PathBuf,
    brokers: Brokers,
    links: Arc<Links>,
    /// The HTTP port of the first member.
    http: u16,
}

impl Store {
    /// Starts the members in a new directory below `dir`.
    pub fn start(kind: Kind, binary: PathBuf, dir: &Path) -> Result<Self> {
        let http = kind.port() + 10;
        let brokers = start_nodes(&binary, &dir.join(kind.title()), NODES, kind.port(), http)?;
        let links = Arc::new(Links::default());
        let proxies = (0..NODES).map(|member| Ok(links.proxy(peer_address(http, member))?.to_string()));
        form_store(Api::local(http), &proxies.collect::<Result<Vec<_>>>()?)?;
        declare_database(&binary, http)?;
        Ok(Self {
            kind,
            binary,
            brokers,
            links,
            http,
        })
    }

    /// Creates the workload's topic, and writes the records that a consumer needs.
    pub fn prepare(&self, workload: &Workload) -> Result<()> {
        let topic = workload.topic();
        let partitions = workload.partitions;
        self.script(0, &format!("DEFINE TOPIC {topic} PARTITIONS {partitions} BY id"))?;
        if workload.mode == Mode::Consume {
            let fill = Workload {
                mode: Mode::Produce,
                ..*workload
            };
            self.round(&fill, Entry::Leader, Duration::ZERO)?;
        }
        Ok(())
    }

    /// Runs one round. Returns the report of `bench load`, with the bytes between the members.
    pub fn round(&self, workload: &Workload, entry: Entry, round_trip: Duration) -> Result<Value> {
        for _ in 0..ATTEMPTS {
            let leader = self.leader(workload)?;
            let member = match entry {
                Entry::Leader => leader,
                Entry::Follower => (leader + 1) % NODES,
            };
            self.advertise_only(member)?;
            self.links.set_round_trip(round_trip);
            settle(&self.brokers.pids());
            let before = self.links.bytes();
            let mut result = self.load(workload, member, leader)?;
            let per_byte = (self.links.bytes() - before) as f64 / (workload.records * workload.size) as f64;
            result[LINK_BYTES.key] = json!(round(per_byte, 3));
            self.links.set_round_trip(Duration::ZERO);
            if self.leader(workload)? == leader {
                return Ok(result);
            }
        }
        bail!("the leader has changed in {ATTEMPTS} rounds in a row: measure on an idle machine")
    }

    fn load(&self, workload: &Workload, member: u16, leader: u16) -> Result<Value> {
        let pids = Vec::from_iter(self.brokers.pids().iter().map(u32::to_string));
        let mode = workload.mode.to_possible_value().context("the mode has no name")?;
        let args = [
            format!("--mode={}", mode.get_name()),
            format!("--bootstrap={}", self.address(member)),
            format!("--produce-at={}", self.address(leader)),
            format!("--pid={}", pids.join(",")),
            format!("--topic=bench.bench.{}", workload.topic()),
            format!("--partitions={}", workload.partitions),
            format!("--size={}", workload.size),
            format!("--records={}", workload.records),
            "--create=false".to_owned(),
        ];
        run_load(args.iter().map(String::as_str).chain(workload.args.iter().copied()))
    }

    /// Gives all members one address, as behind a load balancer that has chosen `member`.
    fn advertise_only(&self, member: u16) -> Result<()> {
        let address = self.address(member);
        let statements = (0..NODES).map(|other| format!("ALTER REPLICA m{other} KAFKA AT '{address}';"));
        self.script(member, &String::from_iter(statements)).map(drop)
    }

    /// The member that leads the first partition.
    fn leader(&self, workload: &Workload) -> Result<u16> {
        poll(TIMEOUT, || {
            let topic: TopicInfo =
                Api::local(self.http).value(&format!("{USE} INFO FOR TOPIC {}", workload.topic()))?;
            Ok(topic.leaders().context("a partition has no leader")?[0] as u16)
        })
    }

    fn address(&self, member: u16) -> String {
        format!("127.0.0.1:{}", self.kind.port() + member)
    }

    fn script(&self, member: u16, text: &str) -> Result<String> {
        script(&self.binary, self.http + member, &format!("{USE} {text}"))
    }
}
