//! `connect redrive`: copies dead letters back to the topics that they came from.
//!
//! It reads the dead-letter topic with a group of its own, and commits an offset there only after the copy is stored.
//! So it may be interrupted and run again. Only a process that is killed, or a copy whose outcome is unknown, leaves
//! letters that the next run copies a second time.

mod letters;

use crate::config::{ConfigError, ConnectorConfig};
use crate::dead_letter::{self, DeadLetterOrigin};
use crate::engine::EngineError;
use crate::produce::{OutgoingRecord, PublishError, Publisher, Receipt};
use crate::record::Record;
use letters::Letters;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// Longest time between two looks at whether to stop.
const TICK: Duration = Duration::from_millis(100);
/// Copies that wait for the cluster's answer.
const WINDOW: usize = 1000;
/// Time between two commits.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// What became of the dead letters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RedriveSummary {
    /// Letters that were copied back. In a dry run: that would be.
    pub copied: u64,
    /// Letters of other groups or of topics that the connector does not consume, and records that are no dead letters.
    pub skipped: u64,
    /// It was stopped before the end.
    pub interrupted: bool,
}

/// Why dead letters were not copied.
#[derive(Debug, thiserror::Error)]
pub enum RedriveError {
    /// The connector file does not fit.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The cluster does not let the work go on.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A copy was not stored, or may not be. The letter stays to be copied.
    #[error("{copied} copied back, then one for {topic} failed: {error}; run the command again to go on from there")]
    Copy {
        /// Letters that were copied.
        copied: u64,
        /// The topic of the one that was not.
        topic: String,
        /// What the cluster said.
        error: PublishError,
    },
}

/// The group that remembers which letters were copied back.
pub fn group(config: &ConnectorConfig) -> String {
    format!("{}-redrive", config.group())
}

/// Copies dead letters back, up to the end that their topic has now. Each is handed to `show`, too; a dry run does
/// nothing else. `stop` is called ten times a second. Blocks, so it needs a thread where it may.
pub fn redrive(
    config: &ConnectorConfig,
    dry_run: bool,
    mut show: impl FnMut(&Record, &DeadLetterOrigin),
    stop: impl Fn() -> bool,
) -> Result<RedriveSummary, RedriveError> {
    let dead_letter = config.deliver.as_ref().and_then(|d| d.dead_letter.as_ref());
    let (Some(source), Some(topic)) = (&config.source, dead_letter) else {
        let missing = "deliver.dead_letter is missing: it names the topic of the dead letters";
        return Err(ConfigError::Invalid(missing.into()).into());
    };
    let mut letters = Letters::open(config, topic)?;
    let sources = source.topics.iter().map(|t| Ok((t.as_str(), letters.partitions(t)?)));
    let sources: BTreeMap<&str, i32> = sources.collect::<Result<_, EngineError>>()?;
    let publisher = (!dry_run).then(|| Publisher::new(&config.kafka)).transpose()?;
    let mut summary = RedriveSummary::default();
    let mut copies = Copies::default();
    while !letters.are_read() && copies.failed.is_none() {
        if stop() {
            summary.interrupted = true;
            break;
        }
        let Some(mut letter) = letters.next(TICK)? else {
            continue;
        };
        let place = (letter.partition, letter.offset);
        let origin = dead_letter::restore(&mut letter).filter(|origin| origin.group == config.group());
        let found = origin.and_then(|origin| Some((*sources.get(origin.topic.as_str())?, origin)));
        let Some((partitions, origin)) = found else {
            summary.skipped += 1;
            copies.add(place, None);
            continue;
        };
        show(&letter, &origin);
        let Some(publisher) = &publisher else {
            summary.copied += 1;
            continue;
        };
        let record = OutgoingRecord {
            key: letter.key,
            value: letter.value,
            headers: letter.headers,
            partition: Some(origin.partition).filter(|p| *p < partitions),
            timestamp: letter.timestamp,
        };
        let receipt = loop {
            match publisher.submit(&origin.topic, &record) {
                Err(PublishError::QueueFull) => std::thread::sleep(TICK),
                receipt => break receipt,
            }
        };
        copies.add(place, Some((origin.topic, receipt)));
        copies.settle(WINDOW);
        copies.commit_if_due(&letters)?;
    }
    if dry_run {
        return Ok(summary);
    }
    copies.settle(0);
    copies.commit(&letters)?;
    summary.copied = copies.stored;
    match copies.failed {
        None => Ok(summary),
        Some((topic, error)) => Err(RedriveError::Copy {
            copied: copies.stored,
            topic,
            error,
        }),
    }
}

/// A copy on its way: its topic, and its outcome once that is known.
type Copy = (String, Result<Receipt, PublishError>);

/// Copies whose outcome is not known yet, and how far the letters are done.
#[derive(Default)]
struct Copies {
    /// Letters by partition and offset, in the order that they were read. Those without a copy are done.
    waiting: VecDeque<((i32, i64), Option<Copy>)>,
    /// The next letter to be copied, by partition.
    done: BTreeMap<i32, i64>,
    committed: BTreeMap<i32, i64>,
    commit_due: Option<Instant>,
    stored: u64,
    /// The first copy that failed. Nothing behind it in its partition is done.
    failed: Option<(String, PublishError)>,
}

impl Copies {
    fn add(&mut self, place: (i32, i64), copy: Option<Copy>) {
        self.waiting.push_back((place, copy));
    }

    /// Waits for outcomes until at most `left` are open.
    fn settle(&mut self, left: usize) {
        while self.waiting.len() > left
            && let Some(((partition, offset), copy)) = self.waiting.pop_front()
        {
            if let Some((topic, receipt)) = copy {
                match receipt.and_then(Receipt::wait) {
                    Ok(_) => self.stored += 1,
                    Err(error) => drop(self.failed.get_or_insert((topic, error))),
                }
            }
            if self.failed.is_none() {
                self.done.insert(partition, offset + 1);
            }
        }
    }

    fn commit_if_due(&mut self, letters: &Letters) -> Result<(), EngineError> {
        let now = Instant::now();
        if now < *self.commit_due.get_or_insert(now + COMMIT_INTERVAL) {
            return Ok(());
        }
        self.commit_due = Some(now + COMMIT_INTERVAL);
        self.commit(letters)
    }

    fn commit(&mut self, letters: &Letters) -> Result<(), EngineError> {
        if self.done != self.committed {
            letters.commit(&self.done)?;
            self.committed.clone_from(&self.done);
        }
        Ok(())
    }
}
