//! `connect redrive`: hands dead letters to the handler again, with their original id and offset.
//!
//! The command reads the dead-letter topic with its own group, whose commits say which dead letters were accepted. It
//! writes to no topic. An accepted dead letter is repeated only if the process is killed before its next commit.

mod deliveries;
mod progress;
mod reader;
mod renewal;
mod selection;

pub(crate) use renewal::keep_progress;
pub use selection::Selection;

use crate::check::{self, Needs};
use crate::config::{Batch, ConfigError, ConnectorConfig, Source};
use crate::dead_letter::DeadLetter;
use crate::decode::text_or_binary;
use crate::engine::{EngineError, Work};
use crate::event;
use crate::exit::{ConnectError, exit_on_panic, outln, stop_signal};
use crate::inspector::{ClusterInspector, PartitionReader};
use crate::ledger::{Marks, TopicTag};
use crate::record::Record;
use deliveries::{Deliveries, Location, Report};
use progress::Progress;
use rdkafka::Offset;
use reader::DeadLetterReader;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use terminal::errln;
use tessaridb_registry::Part;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The longest time between two checks for a stop signal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two commits, and between two checks that the connector's group has no members.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

/// Hands the selected dead letters to the handler, up to the current end of the dead-letter topic. A dry run only lists
/// them.
pub async fn run(config: ConnectorConfig, selection: Selection, dry_run: bool) -> Result<(), ConnectError> {
    let (Some(source), Some(deliver), Some(topic)) = (&config.source, &config.deliver, config.dead_letter()) else {
        let missing = "deliver.dead_letter is missing: it names the topic of the dead letters";
        return Err(ConfigError(missing.into()).into());
    };
    let group = group(&config);
    let mut needs = Needs::default();
    needs.reads(topic);
    source.topics.iter().for_each(|topic| needs.reads(topic));
    needs.joins(config.group().to_owned());
    needs.joins(group.clone());

    let mut work = Work::new(&config, source, deliver, None)?;
    work.dead_letters = None;
    let stop = CancellationToken::new();
    let signal = tokio::spawn({
        let stop = stop.clone();
        async move {
            stop_signal().await;
            stop.cancel();
        }
    });
    let result = tokio::task::block_in_place(|| {
        let cluster = ClusterInspector::connect(&config.kafka)?;
        work.origin.cluster = cluster.cluster_id();
        let topics = cluster.topics(&Vec::from_iter(source.topics.iter().map(String::as_str)))?;
        let tags = (topics.into_iter())
            .filter_map(|(name, topic)| Some((name, TopicTag::new(&work.origin.cluster, topic.id?))))
            .collect();
        let mut redrive = Redrive {
            config: &config,
            source,
            tags,
            selection,
            dry_run,
            cluster,
            dead_letters: DeadLetterReader::open(&config.kafka, &group, topic)?,
            deliveries: Arc::new(Deliveries {
                work,
                order: source.order,
                concurrency: source.concurrency,
                batch: deliver.batch.unwrap_or(Batch::SINGLE),
                retry: deliver.retry.clone(),
                stop,
            }),
            commit_due: Instant::now(),
            tally: Tally::default(),
        };
        let result = redrive.run();
        Handle::current().block_on(redrive.deliveries.work.run.close());
        result.map(|()| redrive.tally)
    });
    let tally = match result {
        Ok(tally) => tally,
        Err(error) => return Err(check::explain(&config.kafka, needs, error).await),
    };
    let text = tally.text(if dry_run { "to redrive" } else { "accepted" });
    if signal.is_finished() {
        return Err(ConnectError::Interrupted(text));
    }
    if tally.failed + tally.gone + tally.dropped > 0 || tally.obstacle.is_some() {
        return Err(ConnectError::Incomplete(text));
    }
    outln!("{text}");
    Ok(())
}

/// The group whose commits hold the progress.
fn group(config: &ConnectorConfig) -> String {
    format!("{}-redrive", config.group())
}

/// What a redrive has done with the dead letters that it has read.
#[derive(Default)]
struct Tally {
    /// Accepted, or listed by a dry run.
    accepted: u64,
    failed: u64,
    left_out: u64,
    gone: u64,
    /// Left, because their topic was dropped and created again.
    dropped: u64,
    /// Why the redrive ended early.
    obstacle: Option<String>,
}

impl Tally {
    fn text(&self, outcome: &str) -> String {
        let mut text = format!("{} dead letters {outcome}", self.accepted);
        for (count, what) in [
            (self.failed, "failed again"),
            (self.left_out, "left out"),
            (self.gone, "gone from their source topic: publish those again"),
            (
                self.dropped,
                "from a dropped topic: add --include-dropped if the handler compares no offsets",
            ),
        ] {
            text.extend((count > 0).then(|| format!(", {count} {what}")));
        }
        text.extend(self.obstacle.iter().map(|obstacle| format!("; {obstacle}")));
        text
    }
}

/// One run of the command. Its methods block the thread.
struct Redrive<'a> {
    config: &'a ConnectorConfig,
    source: &'a Source,
    /// The present tag of each source topic that has an id.
    tags: BTreeMap<String, TopicTag>,
    selection: Selection,
    dry_run: bool,
    cluster: ClusterInspector,
    dead_letters: DeadLetterReader,
    deliveries: Arc<Deliveries>,
    commit_due: Instant,
    tally: Tally,
}

impl Redrive<'_> {
    fn run(&mut self) -> Result<(), EngineError> {
        // For each partition, the offset after the last dead letter of this connector. Other groups' dead letters count
        // as finished together with the next one of ours, so that they take no space in a commit.
        let mut starts: BTreeMap<i32, i64> = (self.dead_letters.progress.iter())
            .map(|(number, progress)| (*number, progress.frontier()))
            .collect();
        self.commit_if_due()?;
        while !self.dead_letters.unread.is_empty() && !self.deliveries.stop.is_cancelled() {
            let records = self.read(&mut starts)?;
            self.deliver(records)?;
        }
        if self.dry_run {
            return Ok(());
        }
        if !self.deliveries.stop.is_cancelled() {
            for (progress, start) in self.dead_letters.progress.values_mut().zip(starts.into_values()) {
                if progress.has_capacity_for(start..progress.end) {
                    progress.finish(start..progress.end);
                }
            }
        }
        self.dead_letters.commit()?;
        if (self.dead_letters.progress.values()).all(|progress| progress.frontier() >= progress.end)
            && let Err(e) = self.clear_marks()
        {
            tracing::warn!("the store's health may still report dead letters: {e}");
        }
        Ok(())
    }

    /// Reads as many selected dead letters as fit into memory, and as a commit can list if all are accepted.
    fn read(&mut self, starts: &mut BTreeMap<i32, i64>) -> Result<Vec<(Location, Record)>, EngineError> {
        let capacities = self.dead_letters.progress.values().map(Progress::capacity);
        let capacity = capacities.min().unwrap_or(0);
        let mut records = Vec::new();
        let mut taken = 0;
        let mut bytes = 0;
        while taken < capacity.max(1)
            && bytes < self.source.buffer.as_u64() / 4
            && !self.dead_letters.unread.is_empty()
            && !self.deliveries.stop.is_cancelled()
        {
            let Some(stored) = self.dead_letters.next(POLL_INTERVAL)? else {
                continue;
            };
            let partition = stored.partition;
            let end = stored.offset + 1;
            let Some(dead_letter) = DeadLetter::parse(stored).filter(|found| found.group == self.config.group()) else {
                continue;
            };
            let offsets = starts.insert(partition, end).unwrap_or(end - 1)..end;
            let is_source = self
                .source
                .topics
                .iter()
                .any(|topic| **topic == *dead_letter.record.topic);
            if !is_source || !self.selection.admits(&dead_letter) {
                self.tally.left_out += 1;
                continue;
            }
            let original = self.original(&dead_letter)?;
            let record = original.as_ref().unwrap_or(&dead_letter.record);
            if !self.selection.key.is_empty() && !self.key(record).is_some_and(|key| self.selection.key.contains(&key))
            {
                self.tally.left_out += 1;
                continue;
            }
            if self.is_of_dropped_topic(&dead_letter) && !self.selection.include_dropped {
                errln!(
                    "{} is from a topic that was dropped and created again",
                    event::id(record)
                );
                self.tally.dropped += 1;
                continue;
            }
            if capacity == 0
                && !self.dry_run
                && !self.dead_letters.progress[&partition].has_capacity_for(offsets.clone())
            {
                self.give_up(format!(
                    "too many are left between the accepted ones in partition {partition}: redrive the oldest, or \
                     delete them from the dead-letter topic"
                ));
                break;
            }
            taken += 1;
            let id = event::id(record);
            if dead_letter.reference.is_some() && original.is_none() {
                errln!("{id} is gone: it was deleted or compacted, or its topic was created again");
                self.tally.gone += 1;
                self.finish((partition, offsets));
            } else if self.dry_run {
                let time = dead_letter
                    .written
                    .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
                let key = self
                    .key(record)
                    .map_or_else(|| "no key".into(), |key| format!("key {key}"));
                outln!("{id}  {}  {key}  {}", time.unwrap_or_default(), dead_letter.reason);
                self.tally.accepted += 1;
            } else {
                bytes += record.size() as u64;
                records.push(((partition, offsets), original.unwrap_or(dead_letter.record)));
            }
        }
        Ok(records)
    }

    /// Whether the dead letter's offset could outrank those of newer records, which are in another topic of the same
    /// name. A reference never does, because it is delivered only if the present topic has its record.
    fn is_of_dropped_topic(&self, dead_letter: &DeadLetter) -> bool {
        let tags = self.tags.get(&*dead_letter.record.topic).zip(dead_letter.topic);
        dead_letter.reference.is_none() && tags.is_some_and(|(present, former)| present.replaces(former))
    }

    /// The record that a reference stands for. `None` if the dead letter is no reference, or if the record is gone.
    fn original(&self, dead_letter: &DeadLetter) -> Result<Option<Record>, EngineError> {
        let DeadLetter { record, reference, .. } = dead_letter;
        let Some(digest) = reference else { return Ok(None) };
        let reader = PartitionReader::new(&self.config.kafka, self.config.group())?;
        if !reader.partitions(&record.topic)?.contains(&record.partition) {
            return Ok(None);
        }
        let partition = record.partition..record.partition + 1;
        let found = reader.first(&record.topic, partition, Offset::Offset(record.offset))?;
        let found = found.filter(|found| found.offset == record.offset && found.digest() == *digest);
        Ok(found.map(|found| Record {
            event_id: record.event_id.clone(),
            ..found
        }))
    }

    /// The record's key, as its event has it in `subject`. A key that can't be decoded is shown as text or base64.
    fn key(&self, record: &Record) -> Option<String> {
        let bytes = record.key.as_ref()?;
        let decoded = Handle::current().block_on(self.deliveries.work.decoder.fetch_and_decode(record, Part::Key));
        event::subject(&decoded.map_or_else(|| text_or_binary(bytes), |key| key.json))
    }

    /// Delivers the records, and commits meanwhile. Returns only when no delivery is in flight.
    fn deliver(&mut self, records: Vec<(Location, Record)>) -> Result<(), EngineError> {
        let mut result = self.commit_if_due();
        let (sender, reports) = mpsc::channel();
        tokio::spawn(exit_on_panic(
            "a redrive",
            self.deliveries.clone().deliver(records, sender),
        ));
        loop {
            match reports.recv_timeout(POLL_INTERVAL) {
                Ok(Report::Accepted(location)) => {
                    self.tally.accepted += 1;
                    self.finish(location);
                }
                Ok(Report::Failed(id, reason)) => {
                    self.tally.failed += 1;
                    errln!("{id} failed again: {reason}");
                }
                Ok(Report::Unavailable(reason)) => self.give_up(reason),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            result = result.and_then(|()| self.commit_if_due());
        }
        // Keep what was accepted while the deliveries ended.
        result.inspect_err(|_| drop(self.dead_letters.commit()))
    }

    fn finish(&mut self, (partition, offsets): Location) {
        (self.dead_letters.progress.entry(partition)).and_modify(|progress| progress.finish(offsets));
    }

    fn give_up(&mut self, obstacle: String) {
        self.deliveries.stop.cancel();
        self.tally.obstacle.get_or_insert(obstacle);
    }

    /// Commits the progress. Stops the deliveries if that fails, or if a connector runs, which may have the same keys.
    fn commit_if_due(&mut self) -> Result<(), EngineError> {
        if self.dry_run || Instant::now() < self.commit_due {
            return Ok(());
        }
        let group = self.config.group();
        let member = self.dead_letters.commit().and_then(|()| self.cluster.any_member(group));
        if let Some(member) = member.inspect_err(|_| self.deliveries.stop.cancel())? {
            self.give_up(format!(
                "the group {group} has a member, {member}: stop its connectors, and run the command again"
            ));
        }
        self.commit_due = Instant::now() + COMMIT_INTERVAL;
        Ok(())
    }

    /// Removes the marks of dead letters from the connector's commits. The cluster refuses this if a connector runs.
    fn clear_marks(&self) -> Result<(), EngineError> {
        let reader = PartitionReader::new(&self.config.kafka, self.config.group())?;
        (self.source.topics.iter()).try_for_each(|topic| reader.commit_again(topic, Marks::without_dead_letter))
    }
}
