//! Consumers of Java or librdkafka with default settings, and what they report: tests/clients/watcher.py.

use harness::install;
use harness::wait::TIMEOUT;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The clients that speak both group protocols.
pub const CLIENTS: [&str; 2] = ["java", "librdkafka"];

/// What has happened in a group.
#[derive(Debug, Default)]
pub struct GroupEvents {
    /// The consumer that owns each partition.
    pub owners: BTreeMap<i32, String>,
    /// Each callback: its time, the consumer, `assigned`, `revoked` or `lost`, and the partitions.
    pub callbacks: Vec<(Instant, String, String, Vec<i32>)>,
    /// The next offset of each partition.
    pub next: BTreeMap<i32, i64>,
    /// The topic names in the records.
    pub topics: BTreeSet<String>,
    /// Errors, lost partitions, second owners, and records that were repeated or skipped.
    pub problems: Vec<String>,
}

impl GroupEvents {
    /// Whether so many consumers have equal shares of so many partitions.
    pub fn is_shared(&self, consumers: usize, partitions: usize) -> bool {
        let share = |owner| self.owners.values().filter(|other| *other == owner).count();
        self.owners.len() == partitions && self.owners.values().all(|owner| share(owner) == partitions / consumers)
    }

    fn add(&mut self, consumer: &str, event: &str, rest: &[&str]) {
        let mut is_fine = event != "error" && event != "lost";
        if event == "read" {
            let partition = rest[0].parse().unwrap();
            let offset = rest[1].parse::<i64>().unwrap();
            is_fine = self.next.insert(partition, offset + 1).unwrap_or(0) == offset;
            self.topics.insert(rest[2].to_owned());
        } else if event != "error" {
            let partitions: Vec<i32> = rest.iter().map(|word| word.parse().unwrap()).collect();
            for partition in &partitions {
                if event == "assigned" {
                    is_fine &= self.owners.insert(*partition, consumer.to_owned()).is_none();
                } else {
                    self.owners.remove(partition);
                }
            }
            self.callbacks
                .push((Instant::now(), consumer.to_owned(), event.to_owned(), partitions));
        }
        if !is_fine {
            self.problems.push(format!("{consumer} {event} {rest:?}"));
        }
    }
}

/// A process that runs consumers. A consumer's name is its group, a slash, and any text.
pub struct Watcher {
    pub client: &'static str,
    child: Child,
    groups: Arc<Mutex<BTreeMap<String, GroupEvents>>>,
}

impl Watcher {
    /// `client`: one of [`CLIENTS`].
    pub fn start(client: &'static str, bootstrap: &str) -> Self {
        Self::start_with(client, bootstrap, |command| command)
    }

    /// The same, with a change to the command.
    pub fn start_with(
        client: &'static str,
        bootstrap: &str,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let (mut command, program) = match client {
            "java" => (install::java(), "java/Watcher.java"),
            _ => (Command::new(install::python()), "watcher.py"),
        };
        change(&mut command).arg(install::program(program)).arg(bootstrap);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let groups = Arc::<Mutex<BTreeMap<String, GroupEvents>>>::default();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let noted = groups.clone();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if let [consumer, event, rest @ ..] = &line.split(' ').collect::<Vec<_>>()[..] {
                    let group = consumer.split('/').next().unwrap().to_owned();
                    noted
                        .lock()
                        .unwrap()
                        .entry(group)
                        .or_default()
                        .add(consumer, event, rest);
                }
            }
        });
        Self { client, child, groups }
    }

    /// Starts a consumer. `protocol`: `classic` or `consumer`.
    pub fn join(&self, consumer: &str, protocol: &str, topic: &str) {
        let group = consumer.split('/').next().unwrap();
        self.groups().entry(group.to_owned()).or_default();
        writeln!(
            self.child.stdin.as_ref().unwrap(),
            "start {consumer} {group} {protocol} {topic}"
        )
        .unwrap();
    }

    pub fn leave(&self, consumer: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "stop {consumer}").unwrap();
    }

    pub fn groups(&self) -> MutexGuard<'_, BTreeMap<String, GroupEvents>> {
        self.groups.lock().unwrap()
    }

    /// Waits until the condition holds for each group. Fails at the first problem.
    pub fn until(&self, what: &str, holds: impl Fn(&str, &GroupEvents) -> bool) {
        let start = Instant::now();
        loop {
            let groups = self.groups();
            let problems: Vec<_> = groups.values().flat_map(|group| &group.problems).collect();
            assert!(
                problems.is_empty() && start.elapsed() < 3 * TIMEOUT,
                "{}, {what}: {problems:?} in {groups:?}",
                self.client
            );
            if groups.iter().all(|(name, group)| holds(name, group)) {
                return;
            }
            drop(groups);
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until each group has read at least so many more records of each partition.
    pub fn reads_on(&self, what: &str, partitions: usize, records: i64) {
        let groups = self.groups();
        let before: BTreeMap<_, _> = groups
            .iter()
            .map(|(name, group)| (name.clone(), group.next.clone()))
            .collect();
        drop(groups);
        self.until(what, |name, group| {
            let has_more = |(partition, next)| next - before[name].get(partition).unwrap_or(&0) >= records;
            group.next.len() == partitions && group.next.iter().all(has_more)
        });
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
