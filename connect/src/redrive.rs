//! `connect redrive`: copies dead letters back to the topics that they came from.
//!
//! The command reads the dead-letter topic with its own group, and commits a dead letter's offset only after its copy
//! is stored. It can therefore be interrupted and run again. A dead letter is copied twice only if the process is
//! killed, or if the outcome of a copy is unknown.

mod copy;
mod original;
mod reader;

use crate::check::{self, Needs};
use crate::config::{ConfigError, ConnectorConfig};
use crate::dead_letter;
use crate::decode::text_or_binary;
use crate::engine::EngineError;
use crate::exit::{ConnectError, stop_signal};
use crate::produce::{FittingPublisher, PublishError};
use crate::record::Record;
use copy::PendingCopy;
use reader::DeadLetterReader;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use terminal::{errln, outln};

/// The longest time between two checks for a stop signal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of dead letters that were sent back to their source topics and are not acknowledged yet.
const MAX_IN_FLIGHT: usize = 1000;
/// Time between two commits.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The id of the consumer group whose committed offsets record which dead letters were already copied back to their
/// source topics.
fn group(config: &ConnectorConfig) -> String {
    format!("{}-redrive", config.group())
}

/// Copies dead letters back to their source topics, up to the current end of the dead-letter topic. A dry run only
/// lists them.
pub async fn run(config: ConnectorConfig, dry_run: bool) -> Result<(), ConnectError> {
    let (Some(source), Some(topic)) = (&config.source, config.dead_letter()) else {
        let missing = "deliver.dead_letter is missing: it names the topic of the dead letters";
        return Err(ConfigError(missing.into()).into());
    };
    let mut needs = Needs::default();
    needs.reads(topic);
    for topic in &source.topics {
        needs.reads(topic);
        needs.writes(topic);
    }
    needs.joins(group(&config));

    let kafka = config.kafka.clone();
    let topic = topic.to_owned();
    let sources = source.topics.clone();
    let error = match tokio::task::spawn_blocking(move || copy_back(&config, &topic, &sources, dry_run)).await {
        Ok(Err(ConnectError::Engine(error))) => error,
        Ok(result) => return result,
        Err(_) => EngineError::Client("copying failed".into()),
    };
    Err(check::explain(&kafka, needs, error).await)
}

/// Copies dead letters from `topic` back to their source topics. Takes only those that this connector's group wrote for
/// a topic in `sources`. Stops early at a signal. Blocks the thread.
fn copy_back(config: &ConnectorConfig, topic: &str, sources: &[String], dry_run: bool) -> Result<(), ConnectError> {
    let signal = tokio::spawn(stop_signal());
    let mut dead_letters = DeadLetterReader::open(config, topic)?;
    let sources = sources.iter().map(|t| Ok((t.as_str(), dead_letters.partitions(t)?)));
    let sources: BTreeMap<&str, i32> = sources.collect::<Result<_, EngineError>>()?;
    let publisher = (!dry_run).then(|| FittingPublisher::new(&config.kafka)).transpose()?;
    let mut listed = 0u64;
    let mut skipped = 0u64;
    let mut gone = 0u64;
    let mut interrupted = false;
    let mut copies = Copies::default();
    while !dead_letters.are_read() && copies.failed.is_none() {
        if signal.is_finished() {
            interrupted = true;
            break;
        }
        let Some(mut dead_letter) = dead_letters.next(POLL_INTERVAL)? else {
            continue;
        };
        let location = (dead_letter.partition, dead_letter.offset);
        let origin = dead_letter::restore(&mut dead_letter).filter(|origin| origin.group == config.group());
        let found = origin.and_then(|origin| Some((*sources.get(origin.topic.as_str())?, origin)));
        let Some((partitions, origin)) = found else {
            skipped += 1;
            copies.waiting.push_back((location, None));
            continue;
        };
        let id = format!("{}-{}-{}", origin.topic, origin.partition, origin.offset);
        let partition = Some(origin.partition).filter(|p| *p < partitions);
        let record = match (&origin.reference, partition) {
            (None, _) => Some(Record {
                timestamp: origin.timestamp,
                ..dead_letter
            }),
            (Some(_), None) => None,
            (Some(_), Some(_)) => {
                // This dead letter only refers to its original record, and reading that record may fail. First commit
                // the dead letters copied so far, so that running the command again does not copy them twice.
                if !dry_run {
                    copies.settle(0);
                    copies.commit(&dead_letters)?;
                }
                original::read(config, &origin)?
            }
        };
        if copies.failed.is_some() {
            break;
        }
        let Some(record) = record else {
            errln!("{id} is gone: it was deleted or compacted, or its topic was created again");
            gone += 1;
            copies.waiting.push_back((location, None));
            continue;
        };
        let Some(publisher) = &publisher else {
            let key = text_or_binary(record.key.as_deref().unwrap_or_default());
            outln!("{id}  key {key}  {}", origin.reason);
            listed += 1;
            continue;
        };
        // A large record may need several attempts. Wait until it is stored before submitting the next record, which
        // could otherwise overtake it.
        let is_large = record.size() > FittingPublisher::BATCH_BYTES;
        let copy = PendingCopy::submit(publisher, origin.topic, partition, record);
        copies.waiting.push_back((location, Some(copy)));
        copies.settle(if is_large { 0 } else { MAX_IN_FLIGHT });
        copies.commit_if_due(&dead_letters)?;
    }
    let mut text = if dry_run {
        format!("{listed} dead letters to copy back")
    } else {
        format!("{} dead letters copied back", copies.finish(&dead_letters)?)
    };
    if skipped > 0 {
        text += &format!(", {skipped} skipped: they do not belong to this connector");
    }
    if gone > 0 {
        text += &format!(", {gone} too large for {topic} and gone from the source: publish those again");
    }
    if interrupted {
        return Err(ConnectError::Interrupted(text));
    }
    if gone > 0 {
        return Err(ConnectError::Incomplete(text));
    }
    outln!("{text}");
    Ok(())
}

/// Tracks the dead letters that are being copied back to their source topics, and which offsets of the dead-letter
/// topic may be committed.
#[derive(Default)]
struct Copies<'a> {
    /// The dead letters in progress, in the order in which they were read: each one's partition and offset, and its
    /// pending write to the source topic. `None` marks a dead letter that was skipped, and so needs no write.
    waiting: VecDeque<((i32, i64), Option<PendingCopy<'a>>)>,
    /// For each partition of the dead-letter topic, the offset that may be committed. All dead letters before it were
    /// copied back or skipped.
    done: BTreeMap<i32, i64>,
    committed: BTreeMap<i32, i64>,
    commit_due: Option<Instant>,
    stored: u64,
    /// The topic and error of the first dead letter that could not be copied back. No offset beyond that dead letter is
    /// committed.
    failed: Option<(String, PublishError)>,
}

impl Copies<'_> {
    /// Waits until at most `left` dead letters are still being copied back to their source topics. Waits for the oldest
    /// first.
    fn settle(&mut self, left: usize) {
        while self.waiting.len() > left
            && let Some(((partition, offset), copy)) = self.waiting.pop_front()
        {
            if let Some(copy) = copy {
                let topic = copy.topic.clone();
                match copy.wait() {
                    Ok(()) => self.stored += 1,
                    Err(error) => drop(self.failed.get_or_insert((topic, error))),
                }
            }
            if self.failed.is_none() {
                self.done.insert(partition, offset + 1);
            }
        }
    }

    /// Waits for all pending writes, and commits the progress in the dead-letter topic. Returns the number of dead
    /// letters that were copied back.
    fn finish(mut self, dead_letters: &DeadLetterReader) -> Result<u64, ConnectError> {
        self.settle(0);
        self.commit(dead_letters)?;
        match self.failed {
            None => Ok(self.stored),
            Some((topic, error)) => Err(ConnectError::Incomplete(format!(
                "{} copied back, then one for {topic} failed: {error}; run the command again to continue from there",
                self.stored
            ))),
        }
    }

    fn commit_if_due(&mut self, dead_letters: &DeadLetterReader) -> Result<(), EngineError> {
        let now = Instant::now();
        if now < *self.commit_due.get_or_insert(now + COMMIT_INTERVAL) {
            return Ok(());
        }
        self.commit_due = Some(now + COMMIT_INTERVAL);
        self.commit(dead_letters)
    }

    fn commit(&mut self, dead_letters: &DeadLetterReader) -> Result<(), EngineError> {
        if self.done != self.committed {
            dead_letters.commit(&self.done)?;
            self.committed.clone_from(&self.done);
        }
        Ok(())
    }
}
