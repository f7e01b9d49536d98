//! The clients' reports, and a check of them: no record is lost, duplicated or reordered.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// A report of a client: see tests/clients/balanced.py.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClientReport {
    /// Microseconds since the epoch. All clients use the same machine's clock.
    pub at: u64,
    /// Partition, offset, number.
    pub acked: Vec<(i32, i64, u64)>,
    pub sent: Option<u64>,
    /// Partition, offset, value.
    pub read: Vec<(i32, i64, String)>,
    /// Partition, next offset.
    pub committed: Vec<(i32, i64)>,
    pub assigned: Vec<i32>,
    pub revoked: Vec<i32>,
    pub failed: Option<String>,
    pub left: bool,
}

/// Values of a partition, by offset.
pub type Log = BTreeMap<i32, Vec<String>>;

#[derive(Default)]
pub struct History {
    said: BTreeMap<String, Vec<ClientReport>>,
    // Updated with each report, because long runs have many.
    acked: BTreeMap<(String, i32), i64>,
    ends: BTreeMap<i32, i64>,
}

impl History {
    pub fn add(&mut self, client: &str, said: ClientReport) {
        for (partition, offset, _) in &said.acked {
            let last = self.acked.entry((client.to_owned(), *partition)).or_insert(0);
            *last = (*offset).max(*last);
        }
        for (partition, offset, _) in &said.read {
            let end = self.ends.entry(*partition).or_insert(0);
            *end = (offset + 1).max(*end);
        }
        self.said.entry(client.to_owned()).or_default().push(said);
    }

    /// By client and partition, the last acknowledged offset.
    pub fn acked(&self) -> &BTreeMap<(String, i32), i64> {
        &self.acked
    }

    /// Total number of records that the client sent, once it has stopped producing.
    pub fn sent(&self, client: &str) -> Option<u64> {
        self.of(client).find_map(|said| said.sent)
    }

    pub fn has_read(&self, client: &str) -> bool {
        self.of(client).any(|said| !said.read.is_empty())
    }

    /// By partition, the offset after the last record that any client has read.
    pub fn ends(&self) -> &BTreeMap<i32, i64> {
        &self.ends
    }

    /// For each client's producer and consumer, the longest time between two records of a partition, in milliseconds.
    /// Only waits that end after `since` count.
    pub fn longest_waits(&self, since: u64) -> BTreeMap<String, u64> {
        let mut longest = BTreeMap::new();
        for (client, reports) in &self.said {
            let mut last = BTreeMap::new();
            for said in reports {
                let writes = said.acked.iter().map(|(partition, ..)| ("writes", *partition));
                let reads = said.read.iter().map(|(partition, ..)| ("reads", *partition));
                for (side, partition) in writes.chain(reads) {
                    if let Some(before) = last.insert((side, partition), said.at).filter(|_| said.at > since) {
                        let wait = longest.entry(format!("{client} {side}")).or_insert(0);
                        *wait = (said.at.saturating_sub(before) / 1000).max(*wait);
                    }
                }
            }
        }
        longest
    }

    fn of(&self, client: &str) -> impl Iterator<Item = &ClientReport> {
        self.said.get(client).into_iter().flatten()
    }

    pub fn check(&self, log: &Log, partitions: i32) -> Result<(), String> {
        self.check_produced(log, partitions)?;
        self.check_acknowledged(log)?;
        self.check_consumed(log)
    }

    /// Each client's records are in the log once, in the order in which they were sent.
    fn check_produced(&self, log: &Log, partitions: i32) -> Result<(), String> {
        let mut next: BTreeMap<(&str, i32), u64> = BTreeMap::new();
        for (partition, values) in log {
            for (offset, value) in values.iter().enumerate() {
                let (client, number) = split(value)?;
                let expected = next.entry((client, *partition)).or_insert(*partition as u64);
                if number != *expected {
                    return Err(format!(
                        "{value} at {partition}/{offset} where {client}-{expected} belongs"
                    ));
                }
                *expected += partitions as u64;
            }
        }
        for client in self.said.keys() {
            let sent = self
                .sent(client)
                .ok_or_else(|| format!("{client} did not end producing"))?;
            for partition in 0..partitions {
                let first = partition as u64;
                let count = sent.saturating_sub(first).div_ceil(partitions as u64);
                let end = first + count * partitions as u64;
                let stored = *next.get(&(client.as_str(), partition)).unwrap_or(&first);
                if stored != end {
                    return Err(format!("{client}-{stored} is missing in partition {partition}"));
                }
            }
        }
        Ok(())
    }

    /// Every acknowledged record is at its acknowledged offset, and each sent record was acknowledged.
    fn check_acknowledged(&self, log: &Log) -> Result<(), String> {
        for client in self.said.keys() {
            let mut reported = BTreeSet::new();
            for (partition, offset, number) in self.of(client).flat_map(|said| &said.acked) {
                if !reported.insert(number) {
                    return Err(format!("{client}-{number} was acknowledged twice"));
                }
                if *offset < 0 {
                    // librdkafka: the response was lost, and a later one implied that the record is stored, at an
                    // unknown offset.
                    continue;
                }
                let stored = stored(log, *partition, *offset);
                if stored != Some(&format!("{client}-{number}")) {
                    return Err(format!(
                        "{client}-{number} was acknowledged at {partition}/{offset}, where {stored:?} is"
                    ));
                }
            }
            let sent = self.sent(client).unwrap_or(0);
            if reported.len() as u64 != sent {
                return Err(format!("{client} sent {sent} and got {} acknowledged", reported.len()));
            }
        }
        Ok(())
    }

    /// A new owner of a partition begins at the committed offset, and never skips unread records. It then reads each
    /// record once, as stored. In the end, all records were read.
    fn check_consumed(&self, log: &Log) -> Result<(), String> {
        let mut all: Vec<(&str, &ClientReport)> = self
            .said
            .iter()
            .flat_map(|(client, said)| said.iter().map(move |said| (client.as_str(), said)))
            .collect();
        // A stable sort keeps the order of each client's reports.
        all.sort_by_key(|(_, said)| said.at);
        let mut committed: BTreeMap<i32, i64> = BTreeMap::new();
        let mut furthest: BTreeMap<i32, i64> = BTreeMap::new();
        // The next offset of each owner; `None` before its first record.
        let mut owned: BTreeMap<(&str, i32), Option<i64>> = BTreeMap::new();
        for (client, said) in all {
            for partition in &said.assigned {
                owned.insert((client, *partition), None);
            }
            for (partition, offset, value) in &said.read {
                let at = format!("{client} at {partition}/{offset}");
                let Some(next) = owned.get_mut(&(client, *partition)) else {
                    return Err(format!("{at}: reads a partition that it was not given"));
                };
                let end = furthest.entry(*partition).or_insert(0);
                match *next {
                    Some(next) if next != *offset => return Err(format!("{at}: reads on, not at {next}")),
                    Some(_) => {}
                    None => {
                        let known = *committed.get(partition).unwrap_or(&0);
                        if *offset < known {
                            return Err(format!("{at}: begins again before {known}, which was committed"));
                        }
                        if *offset > *end {
                            return Err(format!("{at}: passes over what follows {end}"));
                        }
                    }
                }
                if stored(log, *partition, *offset) != Some(value) {
                    return Err(format!("{at}: {value} is not what is stored"));
                }
                *next = Some(offset + 1);
                *end = (offset + 1).max(*end);
            }
            for (partition, next) in &said.committed {
                committed.insert(*partition, *next);
            }
            for partition in &said.revoked {
                owned.remove(&(client, *partition));
            }
        }
        for (partition, values) in log {
            let end = *furthest.get(partition).unwrap_or(&0);
            if end != values.len() as i64 {
                return Err(format!(
                    "partition {partition} was read up to {end} of {}",
                    values.len()
                ));
            }
        }
        Ok(())
    }
}

fn stored(log: &Log, partition: i32, offset: i64) -> Option<&String> {
    log.get(&partition)?.get(usize::try_from(offset).ok()?)
}

fn split(value: &str) -> Result<(&str, u64), String> {
    value
        .split_once('-')
        .and_then(|(client, number)| Some((client, number.parse().ok()?)))
        .ok_or_else(|| format!("{value} belongs to no client"))
}

/// A valid history of two clients and two partitions.
fn valid() -> (History, Log) {
    let values = |all: &[&str]| all.iter().map(|v| (*v).to_owned()).collect::<Vec<_>>();
    let log = Log::from([(0, values(&["a-0", "b-0", "a-2"])), (1, values(&["b-1", "a-1", "a-3"]))]);
    let mut history = History::default();
    let read = |partition: i32, from: usize, to: usize| {
        (from..to)
            .map(|at| (partition, at as i64, log[&partition][at].clone()))
            .collect()
    };
    let mut at = 0;
    let mut say = |client: &str, said: ClientReport| {
        at += 1;
        history.add(client, ClientReport { at, ..said });
    };
    let acked = |acked: &[(i32, i64, u64)]| ClientReport {
        acked: acked.to_vec(),
        ..ClientReport::default()
    };
    say("a", acked(&[(0, 0, 0), (1, 1, 1), (0, 2, 2), (1, 2, 3)]));
    say("b", acked(&[(0, 1, 0), (1, 0, 1)]));
    say(
        "a",
        ClientReport {
            sent: Some(4),
            assigned: vec![0, 1],
            ..ClientReport::default()
        },
    );
    say(
        "b",
        ClientReport {
            sent: Some(2),
            ..ClientReport::default()
        },
    );
    say(
        "a",
        ClientReport {
            read: read(0, 0, 2),
            committed: vec![(0, 1)],
            ..ClientReport::default()
        },
    );
    say(
        "a",
        ClientReport {
            revoked: vec![0],
            ..ClientReport::default()
        },
    );
    say(
        "b",
        ClientReport {
            assigned: vec![0],
            ..ClientReport::default()
        },
    );
    // A record that was read but not committed is read again.
    say(
        "b",
        ClientReport {
            read: read(0, 1, 3),
            ..ClientReport::default()
        },
    );
    say(
        "a",
        ClientReport {
            read: read(1, 0, 3),
            ..ClientReport::default()
        },
    );
    (history, log)
}

fn wrong(what: impl FnOnce(&mut History, &mut Log)) -> String {
    let (mut history, mut log) = valid();
    what(&mut history, &mut log);
    history.check(&log, 2).expect_err("it is wrong")
}

#[test]
fn a_valid_history_is_accepted() {
    let (history, log) = valid();
    assert_eq!(history.check(&log, 2), Ok(()));
}

#[test]
fn what_is_lost_doubled_reordered_or_passed_over_is_found() {
    let said = |history: &mut History, client: &str, at: usize, change: &dyn Fn(&mut ClientReport)| {
        change(&mut history.said.get_mut(client).expect("a client")[at]);
    };
    for (expected, error) in [
        (
            "a-2 is missing",
            wrong(|_, log| drop(log.get_mut(&0).expect("it").pop())),
        ),
        (
            "where b-2 belongs",
            wrong(|_, log| log.get_mut(&0).expect("it")[2] = "b-0".into()),
        ),
        (
            "where a-1 belongs",
            wrong(|_, log| log.get_mut(&1).expect("it").swap(1, 2)),
        ),
        (
            "acknowledged at",
            wrong(|history, _| said(history, "a", 0, &|s| s.acked[0].1 = 1)),
        ),
        (
            "acknowledged twice",
            wrong(|history, _| said(history, "a", 0, &|s| s.acked.push((0, 0, 0)))),
        ),
        (
            "got 3 acknowledged",
            wrong(|history, _| said(history, "a", 0, &|s| s.acked.truncate(3))),
        ),
        (
            "begins again before 2",
            wrong(|history, _| said(history, "a", 2, &|s| s.committed[0].1 = 2)),
        ),
        (
            "passes over",
            wrong(|history, _| said(history, "a", 2, &|s| drop(s.read.drain(..)))),
        ),
        (
            "not at 2",
            wrong(|history, _| said(history, "b", 3, &|s| s.read[1].1 = 1)),
        ),
        (
            "not what is stored",
            wrong(|history, _| said(history, "b", 3, &|s| s.read[1].2 = "a-9".into())),
        ),
        (
            "not given",
            wrong(|history, _| said(history, "b", 2, &|s| s.assigned.clear())),
        ),
        (
            "was read up to 2 of 3",
            wrong(|history, _| said(history, "a", 4, &|s| drop(s.read.pop()))),
        ),
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}
