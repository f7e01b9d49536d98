//! Clocks move back and forth by days, while a producer writes to a topic with a retention of a week. Each deleted
//! record must be old enough by the append time that its producer was told, and by the clocks of the majority.
//!
//! Only a jump across a restart counts towards an age. So nothing may be deleted before the first restart, and in the
//! later phases all members restart.

use super::lasting::finish;
use crate::client::Client;
use crate::history::Violation;
use crate::invariants::watermarks::Bound;
use crate::plan::clocks::{ClockPhase, MAX_DAYS};
use crate::workload::sequence::SequenceWriter;
use crate::workload::{Clients, declare_expiring, list_offset};
use crate::world::World;
use storage::clock::own_ms;

/// Name of the invariant.
pub const NAME: &str = "retention";

const TOPIC: &str = "expiring";
const DAY_MS: i64 = 24 * 60 * 60 * 1000;
const RETAIN_DAYS: i64 = 7;
/// The least length of a phase. Members compare their clocks several times meanwhile.
const PHASE_MS: u64 = 3_000;
/// The longest pause between two writes. A phase should not fill a segment: retention would stop at that segment, and
/// never judge the next one, which has mixed times.
const MAX_PAUSE_MS: u64 = 800;

/// The producer of the topic, which also checks its deletions.
pub(super) struct Observer {
    writer: SequenceWriter,
    client: Client,
    /// The append time of each record, by offset.
    append_ms: Vec<i64>,
    /// The log start up to which deletions have been checked.
    start: usize,
    /// Whether any member has restarted.
    has_restarted: bool,
}

pub fn simulate(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    let mut observer = finish(
        world,
        clients,
        "the topic is not declared",
        Observer::new(clients.clone()),
    )?;
    let mut previous_days = 0;
    let phases = &clients.plan.clock_phases;
    for (number, phase) in phases.iter().enumerate() {
        let restarts_all = number >= phases.len() / 4;
        begin(world, *phase, restarts_all);
        observer.has_restarted |= restarts_all || phase.restarts.is_some();
        // The store keeps its previous time until the members have compared their clocks again.
        let work = observer.work(phase.days.max(previous_days));
        observer = finish(world, clients, "records are not stored", work)?;
        previous_days = phase.days;
    }
    let days = MAX_DAYS + RETAIN_DAYS + 1;
    let last = ClockPhase {
        days,
        ..ClockPhase::default()
    };
    let restarts_all = true;
    begin(world, last, restarts_all);
    finish(world, clients, "old records do not expire", async move {
        while observer.start < observer.append_ms.len() {
            observer.check_deletions(days).await;
        }
    })
}

fn begin(world: &mut World, phase: ClockPhase, restarts_all: bool) {
    world.history.note(format_args!("{phase:?}"));
    let majority = (0..world.endpoints.count()).map(|node| (node, phase.days));
    for (node, days) in majority.chain(phase.outlier) {
        world.set_clock(node, days * DAY_MS / 1000);
    }
    for node in (0..world.endpoints.count()).filter(|node| restarts_all || phase.restarts == Some(*node)) {
        let loses_power = true;
        let is_silent = false;
        world.kill(node, loses_power, is_silent);
        world.start(node);
    }
}

impl Observer {
    pub async fn new(clients: Clients) -> Self {
        declare_expiring(&clients.endpoints, TOPIC, (RETAIN_DAYS * DAY_MS) as u64).await;
        let mut writer = SequenceWriter::new(&clients, TOPIC).await;
        Self {
            append_ms: vec![writer.append(1).await],
            writer,
            client: Client::new(&clients, NAME),
            start: 0,
            has_restarted: false,
        }
    }

    /// Writes for one phase, in which the store's clock is at most `days` ahead.
    pub async fn work(mut self, days: i64) -> Self {
        let history = self.client.clients.endpoints.history.clone();
        let end = history.now() + PHASE_MS;
        // Some phases repeat the last batch under the new clocks, as if its response was lost. It must keep its offset.
        // The others keep writing, so that one segment gets times from before and after the change.
        let endpoints = &self.client.clients.endpoints;
        if endpoints.any(3) == 0 {
            endpoints.pause(PHASE_MS / 2).await;
            self.writer.end -= 1;
            self.writer.append(1).await;
        }
        while history.now() < end {
            self.append_ms.push(self.writer.append(1).await);
            self.check_deletions(days).await;
        }
        self
    }

    /// After a short pause, checks the records that were deleted since the last call.
    async fn check_deletions(&mut self, days: i64) {
        let endpoints = self.client.clients.endpoints.clone();
        let start = loop {
            endpoints.pause(MAX_PAUSE_MS).await;
            if let Some(start) = list_offset(&mut self.client, &self.writer.topic, 0, Bound::Start).await {
                break start as usize;
            }
        };
        for (offset, append_ms) in self.append_ms[..start].iter().enumerate().skip(self.start) {
            let mut age_ms = own_ms() + days * DAY_MS - append_ms;
            // Until a restart, only the time that has really passed counts.
            if !self.has_restarted {
                age_ms = age_ms.min(endpoints.history.now() as i64);
            }
            if age_ms < RETAIN_DAYS * DAY_MS {
                endpoints.history.violate(Violation {
                    invariant: NAME,
                    what: format!("offset {offset} is deleted at an age of {age_ms} ms"),
                });
            }
        }
        self.start = start;
    }
}
